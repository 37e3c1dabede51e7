//! The macros for warnings and errors. They take a [`LogCode`], and then the arguments of the macros of
//! `tracing`, which a test forbids elsewhere. The target is the calling module.
//!
//! A line that reports whatever has failed takes the failure's code. A line about one particular
//! consequence, such as a skipped event, has a code of its own.

mod codes;
mod message;
#[cfg(test)]
mod tests;

pub(crate) use codes::LogCode;
pub(crate) use message::{CodedMessage, OngoingError};

macro_rules! coded_warn {
    ($code:expr, $($rest:tt)+) => {
        ::tracing::warn!(code = $crate::common::log::LogCode::name($code), $($rest)+)
    };
}

macro_rules! coded_error {
    ($code:expr, $($rest:tt)+) => {
        ::tracing::error!(code = $crate::common::log::LogCode::name($code), $($rest)+)
    };
}

// A macro that is defined as `warn` cannot be exported, because the name also means the attribute.
pub(crate) use coded_error as error;
pub(crate) use coded_warn as warn;
