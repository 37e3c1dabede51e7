//! Why one row cannot become a record, before it is known which row that is.

use super::PoisonCause;
use super::convert::avro::WriteError;

/// A reason, and the column it lies in. Never quotes a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RowProblem {
    pub(super) cause: PoisonCause,
    pub(super) reason: String,
    /// Smaller than a `String`, because the result of every column has room for a problem.
    pub(super) column: Option<Box<str>>,
}

impl RowProblem {
    /// A problem that no single column causes.
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self {
            cause: PoisonCause::Unpublishable,
            reason: reason.into(),
            column: None,
        }
    }

    /// A problem with one column.
    pub(super) fn column(column: &str, reason: impl Into<String>) -> Self {
        Self {
            cause: PoisonCause::Unpublishable,
            reason: reason.into(),
            column: Some(column.into()),
        }
    }

    pub(super) fn of_avro(error: WriteError) -> Self {
        Self {
            cause: error.cause,
            reason: error.reason,
            column: None,
        }
    }
}
