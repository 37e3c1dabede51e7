//! Decodes the known tables of a stored offset.

use super::StartupFacts;
use crate::common::log::{LogCode, warn};
use crate::config::SourceConnector;
use crate::offset::Offset;
use crate::source::tables::{KnownTables, LastListing};

/// Returns the known tables of the stored offset in `facts`.
pub(crate) fn known_in(facts: &StartupFacts) -> KnownTables {
    let mut known = decode_tables(facts.known_tables());
    known.note_loss(facts.possible_losses.as_ref());
    known.upgrade(&facts.stored_tables().all());
    known
}

/// Returns the published tables, and what was hidden of them, from the stored offset in `facts`.
pub(crate) fn listing_in(facts: &StartupFacts) -> LastListing {
    let offset = facts.lineage.offset.as_deref();
    let is_of_this_database = facts.stored_in_this_database().is_some();
    let names = facts
        .lineage
        .kept_names()
        .or_else(|| offset.map(|offset| offset.hidden_names(is_of_this_database)));
    let mut listing = LastListing::new(
        &known_in(facts),
        names.unwrap_or_default(),
        facts.stored.as_ref(),
    );
    listing.knows_matched_entries =
        facts.stored.is_none() || offset.is_some_and(Offset::knows_matched_entries);
    listing
}

pub(crate) fn decode_tables(text: Option<&str>) -> KnownTables {
    let known = text.and_then(|text| warn_if_invalid(KnownTables::decode(text)));
    known.unwrap_or_default()
}

pub(crate) fn warn_if_invalid<T>(decoded: Option<T>) -> Option<T> {
    if decoded.is_none() {
        warn!(
            LogCode::OffsetInvalid,
            "the offset has an invalid state of incremental snapshots; request unfinished ones again"
        );
    }
    decoded
}

/// Whether the file leaves `include.unknown.datatypes` unset, and the offset shows that the records so far have lacked
/// the columns of unknown types. An offset of 0.9.0 or earlier, or one that has lost its tables, does not show that.
pub(crate) fn has_omitted_unknown_types(connector: &SourceConnector, facts: &StartupFacts) -> bool {
    let (Some(stored), Some(offset)) = (&facts.stored, &facts.lineage.offset) else {
        return false;
    };
    if connector.change_events.is_none() || connector.routing.values.include_unknown.is_some() {
        return false;
    }
    let is_of_debezium = stored.identity.is_none();
    let known = known_in(facts);
    let is_recorded = offset.metadata.stamp.release.is_some() && known.is_listed();
    known.all_types.is_none() && (is_of_debezium || is_recorded)
}
