//! Where the proof begins: at the offset from which the connector first streams with verification on. That
//! includes its backlog and its initial snapshot. Earlier rows are left to `walpost verify --all`.

use super::requirements::background_interval;
use crate::common::error::Failure;
use crate::common::lsn::ResumePoint;
use crate::common::xid::{FullXid, Xid, XidTime};
use crate::config::SourceConnector;
use crate::offset::{
    Horizon, HorizonTracker, RowScope, TableBaseline, VerifiedPosition, VerifiedRouting,
};
use crate::postgres::Session;
use crate::source::ReplicationSlot;
use crate::verify::outbox::horizon::ServerReading;
use crate::verify::outbox::routing::{converters_checksum, last_routing_change, note_routing};

/// Starts background verification for an initial snapshot. `now` must have been read before the snapshot's
/// slot was created.
pub(crate) fn begin_with_snapshot(
    connector: &SourceConnector,
    tracker: &HorizonTracker,
    now: &ServerReading,
) {
    note_routing(connector, tracker, Some(now));
    if background_interval(connector).is_none() {
        return;
    }
    let mut position = if tracker.current().1.scope == RowScope::All {
        of_all_rows(connector)
    } else if connector.snapshot.select_overrides.is_empty() {
        // The first run adds the unsent rows.
        starting_at(connector, now.xmin, now.xid_time())
    } else {
        // Any row may be among those that the statement selects.
        starting_at(connector, FullXid::ZERO, now.xid_time())
    };
    position.started_ms = now.time_ms;
    tracker.begin_verifying(position);
}

/// Starts or resumes background verification for a replication stream that begins at `at`. Call
/// this before the stream delivers its first event, and after [`note_routing`].
pub(crate) async fn begin_with_stream(
    session: &Session,
    connector: &SourceConnector,
    tracker: &HorizonTracker,
    at: ResumePoint,
    now: &ServerReading,
) -> Result<(), Failure> {
    let (_, horizon) = tracker.current();
    let is_on = background_interval(connector).is_some();
    if !is_on {
        tracker.stop_counting_events();
    }
    if let Some(stored) = &horizon.verified
        && !(is_on && stored.is_for_cause)
    {
        let position = resumed(stored.clone(), connector, horizon.scope, now);
        tracker.update(|horizon| horizon.verified = Some(position));
        return Ok(());
    }
    if !is_on {
        return Ok(());
    }
    let (below, beginning) = match horizon.samples.last() {
        Some(sample) => (sample.xmin, sample.oldest_open()),
        None => {
            let oldest = ReplicationSlot::of(session, connector)
                .catalog_xmin()
                .await?;
            // The rows in between may be another connector's, and count only if the stream delivers them.
            let beginning = at.commit().map_or(now.xid_time(), |commit| {
                let next = Xid::new(commit.xid).widen_up_to(now.xmax).next();
                XidTime::new(
                    next.clamp(oldest, now.xmax.max(oldest)),
                    commit.time_us / 1_000,
                )
            });
            (oldest.min(beginning.xid), beginning)
        }
    };
    let rerouted = last_routing_change(connector, &horizon);
    // The comparison that clears a cause must cover its rows.
    let since = horizon.open_cause.map_or(beginning, |cause| cause.since);
    let mut position = starting_at(connector, below.min(since.xid), beginning.min(since));
    position.started_ms = position.beginning.time_ms;
    position.routing.changed = rerouted;
    position.missing = horizon.verified.and_then(|stored| stored.missing);
    tracker.begin_verifying(position);
    Ok(())
}

/// The starting position for a one-off verification after an incident that may have lost events,
/// while background verification is off. It covers all rows that the connector is responsible for.
pub(super) fn for_cause(connector: &SourceConnector, horizon: &Horizon) -> VerifiedPosition {
    let mut position = match horizon.scope {
        RowScope::All => of_all_rows(connector),
        RowScope::From(start) => starting_at(connector, start.xid, start),
        RowScope::Unknown => starting_at(connector, FullXid::ZERO, XidTime::ZERO),
    };
    position.is_for_cause = true;
    position.routing.changed = last_routing_change(connector, horizon);
    position
}

fn of_all_rows(connector: &SourceConnector) -> VerifiedPosition {
    VerifiedPosition {
        baseline: Some(TableBaseline::OF_NO_ROWS),
        ..starting_at(connector, FullXid::ZERO, XidTime::ZERO)
    }
}

fn starting_at(
    connector: &SourceConnector,
    below: FullXid,
    beginning: XidTime,
) -> VerifiedPosition {
    VerifiedPosition {
        below,
        beginning,
        from_ms: beginning.time_ms,
        routing: VerifiedRouting {
            properties: connector.recovery.routing_checksum,
            converters: Some(converters_checksum(connector)),
            ..VerifiedRouting::default()
        },
        ..VerifiedPosition::default()
    }
}

/// Updates the stored verification position when the connector starts. A change of the routing
/// settings is recorded as made at `now`, because earlier rows were published as different records.
fn resumed(
    mut position: VerifiedPosition,
    connector: &SourceConnector,
    scope: RowScope,
    now: &ServerReading,
) -> VerifiedPosition {
    position.migrate(scope);
    let properties = connector.recovery.routing_checksum;
    let converters = converters_checksum(connector);
    let routing = &mut position.routing;
    // `last_routing_change` does not fit here. It ignores a switch to or from a connector without properties, and
    // would undo the rewinding of `changed` after a restore.
    if routing.properties != properties
        || routing.converters.is_some_and(|known| known != converters)
    {
        routing.changed = Some(now.xid_time());
    }
    routing.properties = properties;
    routing.converters = Some(converters);
    position
}
