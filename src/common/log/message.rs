//! Messages that keep their log code on the way to the status.

use std::fmt;
use std::time::Duration;

use super::codes::LogCode;
use crate::common::error::Failure;

/// The text of a warning or an error, with the code of its cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CodedMessage {
    pub(crate) code: LogCode,
    pub(crate) text: String,
}

impl CodedMessage {
    pub(crate) fn new(code: LogCode, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { code, text }
    }
}

impl From<&Failure> for CodedMessage {
    fn from(failure: &Failure) -> Self {
        Self::new(failure.code(), failure.to_string())
    }
}

/// An error that persists without ending the connector's attempt.
#[derive(Debug)]
pub(crate) struct OngoingError {
    pub(crate) message: CodedMessage,
    /// How long the error has lasted, if that is known.
    pub(crate) age: Option<Duration>,
}

impl OngoingError {
    /// Creates an error of unknown age.
    pub(crate) fn new(code: LogCode, text: impl Into<String>) -> Self {
        let message = CodedMessage::new(code, text);
        Self { message, age: None }
    }
}

impl fmt::Display for OngoingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.age {
            Some(age) => write!(f, "{} (for {} s)", self.message.text, age.as_secs()),
            None => f.write_str(&self.message.text),
        }
    }
}
