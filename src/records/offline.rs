//! Routing for tests, which have no schema registry client. A record that needs one is an error here.

use super::{Conversion, Item, Outcome, Poison, PoisonCause, RecordBuilder};
use crate::source::row::{Change, LogicalMessage};

const NO_REGISTRY: &str = "Avro records cannot be written without a schema registry";

impl RecordBuilder {
    /// What becomes of an item. `now_ms` is the wall clock.
    ///
    /// # Errors
    /// It cannot become a record, or needs a schema id.
    pub(super) fn record_of<'a>(
        &'a mut self,
        item: &Item<'a>,
        now_ms: i64,
    ) -> Result<Outcome<'a>, Poison> {
        match self.convert(item, now_ms)? {
            Conversion::Record(record, None) => Ok(Outcome::Record(record)),
            Conversion::Dropped(dropped) => Ok(Outcome::Dropped(dropped)),
            Conversion::Record(record, Some(pending)) => Err(Poison {
                cause: PoisonCause::Unpublishable,
                reason: NO_REGISTRY.to_owned(),
                event_id: record.event_id(),
                table: pending.event.and_then(|event| event.table),
                column: None,
                remedy: None,
                lsn: item.lsn(),
            }),
        }
    }

    /// Routes a change.
    ///
    /// # Errors
    /// As [`RecordBuilder::record_of`].
    pub(super) fn route<'a>(
        &'a mut self,
        change: &Change<'a>,
        now_ms: i64,
    ) -> Result<Outcome<'a>, Poison> {
        self.record_of(&Item::Change(*change), now_ms)
    }

    /// Routes a logical message.
    ///
    /// # Errors
    /// As [`RecordBuilder::record_of`].
    pub(super) fn message<'a>(
        &'a mut self,
        message: &LogicalMessage<'a>,
        now_ms: i64,
    ) -> Result<Outcome<'a>, Poison> {
        self.record_of(&Item::Message(*message), now_ms)
    }
}
