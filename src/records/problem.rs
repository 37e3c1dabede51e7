//! Why one row cannot become a record, before it is known which row that is.

use super::PoisonCause;
use super::convert::avro::WriteError;
use crate::common::diagnostic::Step;

/// A reason, and the column it lies in. Never quotes a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RowProblem {
    pub(super) cause: PoisonCause,
    /// These are boxes, because the result of every column has room for a problem.
    pub(super) reason: Box<str>,
    pub(super) column: Option<Box<str>>,
    pub(super) remedy: Option<Box<Step>>,
}

impl RowProblem {
    /// A problem that no single column causes.
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self {
            cause: PoisonCause::Unpublishable,
            reason: reason.into().into_boxed_str(),
            column: None,
            remedy: None,
        }
    }

    /// A problem with one column.
    pub(super) fn column(column: &str, reason: impl Into<String>) -> Self {
        Self {
            column: Some(column.into()),
            ..Self::new(reason)
        }
    }

    pub(super) fn of_avro(error: WriteError) -> Self {
        Self {
            cause: error.cause,
            ..Self::new(error.reason)
        }
    }
}
