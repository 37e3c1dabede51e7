//! The macros for warnings and errors. They take a [`LogCode`], and then the arguments of the macros of
//! `tracing`, which a test forbids elsewhere. The target is the calling module.
//!
//! A line that reports whatever has failed takes the failure's code. A line about one particular
//! consequence, such as a skipped event, has a code of its own.
//!
//! [`note`] and [`progress`] log at `INFO`, and mark the lines that a command prints without a log option.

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

/// The names of the events of [`note`] and [`progress`]. The log does not show them.
pub(crate) const NOTE: &str = "note";
pub(crate) const PROGRESS: &str = "progress";

/// A fact that the user of a command needs beside its result.
macro_rules! note {
    ($($rest:tt)+) => {
        ::tracing::event!(name: $crate::common::log::NOTE, ::tracing::Level::INFO, $($rest)+)
    };
}

/// What a command is doing or waiting for. It is printed on a terminal.
macro_rules! progress {
    ($($rest:tt)+) => {
        ::tracing::event!(name: $crate::common::log::PROGRESS, ::tracing::Level::INFO, $($rest)+)
    };
}

pub(crate) use {note, progress};

// A macro that is defined as `warn` cannot be exported, because the name also means the attribute.
pub(crate) use coded_error as error;
pub(crate) use coded_warn as warn;
