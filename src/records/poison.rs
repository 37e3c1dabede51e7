//! An event that cannot become a record.

use std::fmt;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::common::lsn::Lsn;

/// One event that cannot become a record, and why. Never holds a payload, a key or another value
/// of the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Poison {
    pub(crate) cause: PoisonCause,
    /// What is wrong, and what to do.
    pub(crate) reason: String,
    /// The step with which the event can be published, if there is one to paste.
    pub(crate) remedy: Option<Box<Step>>,
    /// Event id, where the event has one that can be read.
    pub(crate) event_id: Option<String>,
    /// `schema.table`; `None` for a logical message.
    pub(crate) table: Option<String>,
    /// The column at fault.
    pub(crate) column: Option<String>,
    /// WAL position of the event.
    pub(crate) lsn: Lsn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PoisonCause {
    /// The connector cannot publish the event either.
    Unpublishable,
    /// A command that may not register schemas has found none for the event. The connector would register it.
    UnregisteredSchema,
    /// Its NULL payload may not be meant. Debezium or an earlier release may have published it all the same.
    NullPayload,
}

impl fmt::Display for Poison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("route ")?;
        match &self.event_id {
            Some(id) => write!(f, "event {id:?}")?,
            None => f.write_str("an event")?,
        }
        match &self.table {
            Some(table) => write!(f, " of table {table}")?,
            None => f.write_str(" of a logical message")?,
        }
        write!(f, " at {}: ", self.lsn)?;
        if let Some(column) = &self.column {
            write!(f, "column {column:?}: ")?;
        }
        f.write_str(&self.reason)
    }
}

impl std::error::Error for Poison {}

impl Poison {
    /// Adds the consequence and the remedy to a `message` about this event.
    pub(crate) fn advise(&self, mut message: Diagnostic) -> Diagnostic {
        if self.cause == PoisonCause::NullPayload {
            message = message.detail(
                "Consumers would take its record for the deletion of its key. If the row has a payload by now, \
                 let the event go to the dead-letter queue, discard it there, and resend the row.",
            );
        }
        message.steps(self.remedy.as_deref().cloned())
    }
}

impl From<Poison> for Failure {
    fn from(poison: Poison) -> Self {
        Failure::of(Class::Poison, poison.advise(poison.to_string().into()))
    }
}
