//! Whether the publication or the connector may have left out an operation that is now wanted.

use crate::config::SourceConnector;
use crate::source::tables::known::KnownTables;
use crate::source::tables::known::tally::OptionsHistory;
use crate::source::tables::listing::CapturedTables;

/// Stores the publication's options in `now`, which must have its name. Returns whether an operation may have been
/// left out since `before`.
pub(super) fn follow_options(
    connector: &SourceConnector,
    before: &KnownTables,
    captured: &CapturedTables,
    now: &mut KnownTables,
) -> bool {
    now.options = captured.options.or(before.options);
    now.tally.clone_from(&captured.tally);
    let (Some(earlier), Some(options)) = (before.options, now.options) else {
        return false;
    };
    if connector.publication.tolerate_mismatch {
        return false;
    }
    if earlier.skipped_wanted(connector) {
        return true;
    }
    let was_pending = before.pending_rows().is_some();
    if before.publication != now.publication {
        return was_pending || earlier.lack_wanted(connector);
    }
    if !was_pending && !options.may_have_lacked(earlier, connector) {
        return false;
    }
    if earlier.lack_wanted(connector) {
        return true;
    }
    let (Some(stored), Some(listed)) = (&before.tally, &captured.tally) else {
        return true;
    };
    match stored.history_until(listed, &before.statistics_wait) {
        OptionsHistory::Unchanged => false,
        OptionsHistory::MayHaveChanged => true,
        OptionsHistory::Pending(tally) => {
            now.tally = Some(tally);
            false
        }
    }
}
