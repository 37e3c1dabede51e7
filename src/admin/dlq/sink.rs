//! The dead-letter queue of a sink.

use super::{Entry, Selection, Settled, all_blocked, letters, none};
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{DiscardedLetters, FoundLetter};
use crate::sink::{self, Replayed, Selector, SinkLetter};

type Found = FoundLetter<SinkLetter>;

/// Applies the matching pending records.
pub(super) async fn replay(
    sink: &SinkConnector,
    topics: &DeadLetters,
    filter: &Selection,
    by: &str,
) -> Result<Settled, Failure> {
    let catches_up = matches!(filter, Selection::Matching(_));
    let selected: Selector<'_> = &|found: &Found| filter.takes(Entry::Sink(found));
    let by = (by, wall_clock_ms());
    let Replayed {
        count,
        blocked,
        ahead,
        warnings,
        failure,
    } = sink::replay(sink, topics, (selected, catches_up), by).await?;
    let mut notes: Vec<_> = warnings.iter().map(|it| format!("warning: {it}")).collect();
    if ahead > 0 {
        notes.push(format!(
            "left {} whose events the sink has yet to read again, as after a crash or a restore, or has \
             rejected only a moment ago; let it catch up, and replay again",
            letters(ahead)
        ));
    }
    match (failure, count, blocked) {
        (Some(failure), ..) => {
            // A summary is one line, so the rest of the result goes into the details.
            let mut failure = failure.within(&format!("replayed {}", letters(count)));
            if blocked > 0 {
                failure = failure.detail(format!(
                    "The replay left {} blocked by earlier records of the same key.",
                    letters(blocked)
                ));
            }
            for note in notes {
                failure = failure.detail(format!("{note}."));
            }
            Err(failure)
        }
        (None, 0, 0) => Err(notes.pop().map_or_else(none, Failure::config)),
        (None, 0, _) => Err(all_blocked(blocked)),
        (None, ..) => Ok(Settled::Replayed {
            count,
            blocked,
            notes,
        }),
    }
}

/// Discards the matching pending records, and returns their number.
pub(super) async fn discard(
    sink: &SinkConnector,
    topics: &DeadLetters,
    filter: &Selection,
    by: &str,
) -> Result<DiscardedLetters, Failure> {
    let selected: Selector<'_> = &|found: &Found| filter.takes(Entry::Sink(found));
    // Also without a match, this releases the keys whose records are lost.
    match sink::discard(sink, topics, selected, (by, wall_clock_ms())).await? {
        DiscardedLetters { count: 0, .. } => Err(none()),
        discarded => Ok(discarded),
    }
}
