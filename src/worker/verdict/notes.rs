//! Derives the problems of one connector from its status, each with its cause, next step and
//! runbook.

use serde::Serialize;

use super::words::{lasting, many, sentence, some_of};
use super::{ObservedConnector, marks};
use crate::common::log::LogCode;
use crate::common::shell::HOW_TO_RESEND;
use crate::observability::{
    Concern, ConcernKind, ConnectorStatus, DeadLetterStatus, LossCauseStatus, MarkingStatus,
    Obstacle, SnapshotPhase, TableSnapshot,
};
use crate::offset::Doubt;
use crate::sink::REPLAY_CAVEAT;
use crate::worker::herder::{Kind, State};

/// After this many seconds without progress, the status shows a waiting connector as stalled. The
/// readiness check has the same limit.
pub(crate) const STALL_SECONDS: f64 = 30.0;

/// The lag in seconds from which events are late, as in the alert `WalpostLate`.
const LATE: f64 = 60.0;

/// A replication slot needs attention if it will reach its WAL retention limit within this many
/// seconds.
const NEAR: f64 = 4.0 * 3600.0;

/// For how many seconds a slot must have grown before its forecast counts. After a start or a burst
/// of writes, a healthy slot grows too, until Postgres has advanced `restart_lsn` once or twice.
const LASTING_GROWTH: u64 = 60;

/// What to do about change events that Kafka lacks.
const VERIFY: &str = "Run “walpost verify --repair”. This stays until a comparison \
                      ends with “verified”, or until you run “walpost verify --dismiss”.";

/// The severity of a connector's problem. The most severe variant sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Failed,
    Stalled,
    /// The connector is neither failed nor stalled, but has a problem that needs an operator.
    Attention,
    /// The connector is in a wait that should end by itself, such as an outage of less than
    /// [`STALL_SECONDS`].
    Waiting,
    /// An operator has paused or stopped the connector.
    Paused,
    Well,
}

impl Severity {
    /// Returns the name that this severity has in `/status` and in the metrics.
    pub(super) fn label(self) -> &'static str {
        match self {
            Severity::Failed => "failed",
            Severity::Stalled => "stalled",
            Severity::Attention => "attention",
            Severity::Waiting => "waiting",
            Severity::Paused => "paused",
            Severity::Well => "well",
        }
    }

    /// Returns the CSS class with which the web UI shows this severity.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Severity::Failed | Severity::Stalled => "bad",
            Severity::Attention => "look",
            Severity::Waiting => "wait",
            Severity::Paused => "off",
            Severity::Well => "good",
        }
    }
}

/// A problem of a connector as the status shows it, with its cause, next step and runbook.
#[derive(Debug, Serialize)]
pub(crate) struct ProblemNote {
    pub(crate) level: Severity,
    pub(crate) title: String,
    pub(crate) lasting: Option<String>,
    /// The error or warning behind the problem, as it was logged.
    pub(crate) cause: Option<String>,
    #[serde(rename = "next_step")]
    pub(crate) remedy: String,
    pub(crate) runbook: String,
    pub(crate) code: LogCode,
}

impl ProblemNote {
    /// A problem that needs attention, with the runbook of its `code`.
    pub(super) fn new(title: &str, remedy: &str, code: LogCode) -> Self {
        Self {
            level: Severity::Attention,
            title: title.to_owned(),
            lasting: None,
            cause: None,
            remedy: remedy.to_owned(),
            runbook: code.runbook(),
            code,
        }
    }

    /// Links to another `section` of the manual, for a code whose own section is about other cases.
    pub(super) fn explained_in(self, section: &str) -> Self {
        let runbook = format!("docs/{section}");
        Self { runbook, ..self }
    }

    pub(super) fn at(self, level: Severity) -> Self {
        Self { level, ..self }
    }

    pub(super) fn caused_by(self, cause: Option<&String>) -> Self {
        let cause = cause.cloned();
        Self { cause, ..self }
    }

    pub(super) fn since(self, seconds: Option<f64>) -> Self {
        let lasting = seconds.map(lasting);
        Self { lasting, ..self }
    }
}

/// Returns all problems of a connector, unsorted. The list is empty only if the connector is
/// healthy.
pub(super) fn notes(seen: &ObservedConnector) -> Vec<ProblemNote> {
    let paused = paused(seen);
    let figures = match &seen.figures {
        Ok(figures) => figures,
        Err(why) => {
            let unknown =
                || ProblemNote::new("Status unavailable", why, LogCode::StatusUnavailable);
            let known = failure(seen).or(paused).or_else(|| starting_task(seen));
            return vec![known.unwrap_or_else(unknown)];
        }
    };
    let obstacles = figures.obstacles.iter();
    let mut notes: Vec<_> = obstacles.map(|one| obstacle(figures, one)).collect();
    if notes.is_empty() {
        notes.extend(failure(seen).or_else(|| not_ready(figures)));
    }
    notes.extend(losses(figures));
    notes.extend(figures.concerns.iter().map(concern));
    notes.extend(pending_dead_letters(&figures.dead_letters));
    notes.extend(read_model_at_risk(figures));
    notes.extend(verification(figures));
    notes.extend(unreadable_topics(figures));
    let is_shown = |it: &&LossCauseStatus| it.is_current && !figures.obstacles.is_empty();
    let causes = figures.source.loss_causes.iter().filter(|it| !is_shown(it));
    notes.extend(causes.map(|cause| loss_cause(cause, figures)));
    notes.extend(figures.source.marking.as_ref().and_then(marking));
    let changes = &figures.change_events;
    notes.extend(changes.incremental_snapshots.iter().filter_map(snapshot));
    notes.extend(marks::notes(seen, &changes.marks.marked_tables));
    notes.extend(delays(figures));
    notes.extend(paused);
    if notes.is_empty() {
        notes.extend(starting_task(seen));
    }
    notes
}

/// Returns a problem while the task is not `RUNNING` yet, because the connector's statistics may
/// still be those of its previous run.
fn starting_task(seen: &ObservedConnector) -> Option<ProblemNote> {
    let mut tasks = seen.status.tasks.iter();
    let is_starting = seen.status.connector.state == State::Running
        && tasks.any(|task| task.standing.state == State::Unassigned);
    let note = ProblemNote::new("Starting", "Wait a moment.", LogCode::ConnectorStarting);
    is_starting.then(|| note.at(Severity::Waiting))
}

fn concern(concern: &Concern) -> ProblemNote {
    let (title, remedy) = match concern.kind {
        ConcernKind::ExposedColumn => (
            "A hidden column's values are being published",
            "Apply the remedy that the warning names. Records that were published keep the values.",
        ),
        ConcernKind::GuardedColumn | ConcernKind::GuardedTable => (
            "A rule does not hide its column, so the table's next change stops the connector",
            "Extend the rule, or name the column in column.rule.mismatch.accept.list, and restart the connector.",
        ),
        ConcernKind::WithheldTable => (
            "A table is not published, because hidden values would be exposed",
            "Hide the values again, or leave the table out. To publish them, add the table to the \
             publication, and request a snapshot with its exact name.",
        ),
        ConcernKind::WithheldSnapshot => (
            "Hidden values are being published, and their table gets no snapshot",
            "Hide the values again, or leave the table out. To publish all rows, request a snapshot with its exact name.",
        ),
        ConcernKind::LargeOffset => (
            "The connector is close to its limit on tables",
            "Raise the limit and restart the connector, or divide the tables among connectors.",
        ),
        ConcernKind::UnsentPartition => (
            "Changes of an attached partition may be missing",
            "Restart the connector once it has caught up. Rows that are deleted until then stay in Kafka.",
        ),
        ConcernKind::RejectedWrites => (
            "Postgres rejects the updates and deletes of a published table",
            "Give the table a replica identity, as the warning describes. This then clears within 10 s.",
        ),
        ConcernKind::BlockedSession => (
            "Another database session is blocked",
            "Cancel that session's statement and repeat it after the read, or stop the connector meanwhile.",
        ),
        ConcernKind::AwaitedTable => (
            "Waiting for a table",
            "Run the application's migrations, or fix the reported problem. The connector then starts by \
             itself.",
        ),
        ConcernKind::DeletedBeforePublication => (
            "Events may be missing",
            "If the application has deleted events before their table was published, write them again. \
             Then clear this with “walpost verify --dismiss”.",
        ),
        ConcernKind::LostOffset => (
            "The connector's offset was lost",
            "If Kafka has lost records too, start once with snapshot.mode=always to publish the remaining \
             rows again. Otherwise clear this with “walpost verify --dismiss”.",
        ),
        ConcernKind::UnintendedTombstone => (
            "An event was published as a tombstone",
            "Correct the template or the application, and publish such events again. A restart of the \
             connector clears this.",
        ),
        ConcernKind::UnknownTable => (
            "Changes of an unknown table were skipped",
            "If it was a partition, its changes are missing. A restart of the connector clears this.",
        ),
    };
    let note = ProblemNote::new(title, remedy, concern.kind.code()).caused_by(Some(&concern.cause));
    if concern.kind == ConcernKind::RejectedWrites {
        return note.explained_in("change-events-tables.md#replica-identity");
    }
    note
}

fn snapshot(snapshot: &TableSnapshot) -> Option<ProblemNote> {
    let (state, code, remedy, level) = match (snapshot.state, snapshot.waiting_seconds) {
        (SnapshotPhase::Failed, _) => (
            "has failed",
            LogCode::IncrementalSnapshotFailed,
            "Fix the cause, and start the snapshot again. To do without its rows, stop it.",
            Severity::Attention,
        ),
        (SnapshotPhase::Waiting, Some(seconds)) => (
            "is waiting",
            LogCode::IncrementalSnapshotWaiting,
            "If the cause lasts, fix it. The snapshot then continues, after any others ahead of it. Changes are \
             published meanwhile.",
            if seconds < STALL_SECONDS {
                Severity::Waiting
            } else {
                Severity::Attention
            },
        ),
        _ => return None,
    };
    let title = format!("The snapshot of {} {state}", snapshot.table);
    let note = ProblemNote::new(&title, remedy, code).at(level);
    Some(
        note.since(snapshot.waiting_seconds)
            .caused_by(snapshot.cause.as_ref()),
    )
}

fn paused(seen: &ObservedConnector) -> Option<ProblemNote> {
    let title = match seen.status.connector.state {
        State::Paused => "Paused",
        State::Stopped => "Stopped",
        _ => return None,
    };
    let note = match seen.status.kind {
        Kind::Source => {
            let remedy = "Resume the connector. Until then, its slot retains WAL.";
            ProblemNote::new(title, remedy, LogCode::ConnectorPaused)
                .explained_in("wal-retention.md")
        }
        _ => ProblemNote::new(title, "Resume the connector.", LogCode::ConnectorPaused),
    };
    Some(note.at(Severity::Paused))
}

/// Returns the problem for an error trace in the connector's Kafka Connect status, such as an
/// invalid configuration or a failure on another worker.
fn failure(seen: &ObservedConnector) -> Option<ProblemNote> {
    let tasks = seen.status.tasks.iter().map(|task| &task.standing);
    let mut standings = tasks.chain([&seen.status.connector]);
    let standing = standings.find(|one| one.trace.is_some())?;
    let note = match standing.state {
        State::Failed => {
            let remedy = "Fix the reported problem, then restart the connector.";
            let code = seen.failure_code.unwrap_or(LogCode::CauseUnknown);
            ProblemNote::new("Stopped by an error", remedy, code).at(Severity::Failed)
        }
        _ => {
            let remedy = "Run the connector in Kafka Connect, or delete it.";
            ProblemNote::new("Not run by walpost", remedy, LogCode::ConnectorUnsupported)
                .at(Severity::Paused)
        }
    };
    Some(note.caused_by(standing.trace.as_ref()))
}

/// Returns a problem for a connector that fails the readiness check but reports no specific cause
/// under `obstacles` in `/status`, so that it is never shown as healthy.
fn not_ready(figures: &ConnectorStatus) -> Option<ProblemNote> {
    let is_wait = |it: &Concern| it.kind == ConcernKind::AwaitedTable;
    let note = match figures.state.as_str() {
        // The wait has a note of its own.
        "starting" if figures.concerns.iter().any(is_wait) => return None,
        // Without an obstacle, it has finished or was told to stop.
        "stopped" => return None,
        "starting" => ProblemNote::new("Starting", "Wait a moment.", LogCode::ConnectorStarting)
            .at(Severity::Waiting),
        "stopping" => ProblemNote::new("Stopping", "Wait a moment.", LogCode::ConnectorStopping)
            .at(Severity::Waiting),
        _ => ProblemNote::new(
            "Not ready",
            "Fix the reported problem; the connector keeps running.",
            LogCode::ConnectorNotReady,
        ),
    };
    (!figures.reasons.is_empty()).then(|| note.caused_by(Some(&figures.reasons.join("; "))))
}

fn obstacle(figures: &ConnectorStatus, obstacle: &Obstacle) -> ProblemNote {
    let level = match (figures.state.as_str(), obstacle.seconds) {
        ("stopped", _) => Severity::Failed,
        _ if !obstacle.blocks_delivery() => Severity::Attention,
        (_, Some(seconds)) if seconds < STALL_SECONDS => Severity::Waiting,
        _ => Severity::Stalled,
    };
    let title = sentence(&obstacle.what);
    let note = ProblemNote::new(
        title.trim_end_matches('.'),
        &sentence(&obstacle.remedy),
        obstacle.code.unwrap_or(LogCode::CauseUnknown),
    );
    note.at(level)
        .since(obstacle.seconds)
        .caused_by(obstacle.cause.as_ref())
}

/// Returns the problems for skipped events, and for dead-letter records that Kafka has deleted.
/// Neither is retried, so the problems stay until an operator clears them.
fn losses(figures: &ConnectorStatus) -> impl Iterator<Item = ProblemNote> {
    const CAVEAT: &str = "A resent event can overwrite the newer state of its key.";
    let skipped = figures.skipped_events;
    let lost = figures.dead_letters.lost;
    let skipped = (skipped > 0).then(|| {
        let remedy = if figures.has_change_events() {
            VERIFY.to_owned()
        } else {
            format!("Resend the events if needed ({HOW_TO_RESEND}); a restart of the connector clears this. {CAVEAT}")
        };
        ProblemNote::new(
            &format!("{} skipped", many(skipped, "event")),
            &format!("The log has the cause. {remedy}"),
            LogCode::EventDropped,
        )
    });
    let lost = (lost > 0).then(|| {
        ProblemNote::new(
            &format!("{} deleted by Kafka", many(lost, "pending dead letter")),
            &format!("Resend their events ({HOW_TO_RESEND}); a restart of the connector clears this. {CAVEAT}"),
            LogCode::DeadLettersLost,
        )
    });
    skipped.into_iter().chain(lost)
}

fn pending_dead_letters(letters: &DeadLetterStatus) -> Option<ProblemNote> {
    const UNCOUNTED: LogCode = LogCode::DeadLettersUncounted;
    // Without a count, the connector still knows its blocking records.
    // The same holds for a topic that was deleted before the first count.
    let counted = letters
        .pending
        .filter(|pending| *pending > 0 || letters.lost > 0);
    let pending = counted.or(letters.blocking_letters).unwrap_or(0);
    if pending == 0 && letters.counting {
        return Some(
            ProblemNote::new("Counting dead letters", "Wait a moment.", UNCOUNTED)
                .at(Severity::Waiting),
        );
    } else if pending == 0 {
        let cause = letters.pending_error.as_ref()?;
        let remedy =
            "Records may be pending. “walpost dlq list” needs the same access to the topic.";
        let note = ProblemNote::new("Dead letters cannot be counted", remedy, UNCOUNTED);
        return Some(note.caused_by(Some(cause)));
    }
    let mut title = format!("{} pending", many(pending, "dead letter"));
    if let Some(blocked @ 1..) = letters.blocked_aggregates {
        title += &format!(", {} blocked", many(blocked, "aggregate"));
    }
    let mut remedy = "Fix the cause, then replay or discard the records.".to_owned();
    if letters.replay_may_reorder {
        remedy += &format!(" The sink blocks no key, so {REPLAY_CAVEAT}.");
    }
    Some(ProblemNote::new(
        &title,
        &remedy,
        LogCode::EventDeadLettered,
    ))
}

fn read_model_at_risk(figures: &ConnectorStatus) -> impl Iterator<Item = ProblemNote> {
    let remedy = "Apply the remedy that the warning names, and check the rows written so far. A restart \
                  of the connector clears a warning about earlier records.";
    let mut codes = figures.sink.warning_codes.iter().copied();
    figures.sink.warnings.iter().map(move |warning| {
        let code = codes.next().unwrap_or(LogCode::CauseUnknown);
        ProblemNote::new("The read model may be wrong", remedy, code).caused_by(Some(warning))
    })
}

fn marking(marking: &MarkingStatus) -> Option<ProblemNote> {
    (marking.error.is_some() || marking.lag_seconds > LATE).then(|| {
        ProblemNote::new(
            "Delivered rows are not marked as sent",
            "Delivery continues. “walpost check” tests the statement; also look for row locks.",
            LogCode::MarkingIncomplete,
        )
        .caused_by(marking.error.as_ref())
    })
}

fn verification(figures: &ConnectorStatus) -> impl Iterator<Item = ProblemNote> {
    let missing = figures.source.missing().map(|(events, ids)| {
        let named = (!ids.is_empty()).then(|| format!("no record has the id {}", some_of(ids, events)));
        ProblemNote::new(
            &format!("{} missing from Kafka", many(events, "event")),
            "Publish them with Repair on the connector's page, or with “walpost verify --all --repair”. \
             A repair leaves out an event that could overwrite a newer one on a compacted topic.",
            LogCode::EventsMissing,
        )
        .caused_by(named.as_ref())
    });
    let error = figures
        .source
        .verification
        .as_ref()
        .and_then(|it| it.error.as_ref());
    let failing = error.map(|error| {
        ProblemNote::new(
            "Delivery cannot be verified",
            "A loss would go unnoticed. “walpost check” tests what verification needs.",
            LogCode::VerificationFailed,
        )
        .caused_by(Some(error))
    });
    missing.into_iter().chain(failing)
}

fn unreadable_topics(figures: &ConnectorStatus) -> Option<ProblemNote> {
    let topics = &figures.source.verification.as_ref()?.unreadable_topics;
    (!topics.is_empty()).then(|| {
        let remedy = format!(
            "A loss would go unnoticed. Grant the connector's principal the Read ACL on {}. The next \
             background verification clears this.",
            topics.join(", ")
        );
        ProblemNote::new("Verification lacks the Read ACL", &remedy, LogCode::KafkaAclMissing)
    })
}

fn loss_cause(cause: &LossCauseStatus, figures: &ConnectorStatus) -> ProblemNote {
    const COMPARES: &str = "The connector compares the outbox with Kafka, and then clears this or \
                            reports the missing events.";
    if cause.existing_rows {
        let remedy = format!(
            "Run “walpost verify --all --repair”, and follow its output. If this stays, {}. To accept the \
             topics as they are, run “walpost verify --dismiss”.",
            Doubt::SNAPSHOT
        );
        let code = LogCode::ExistingRowsUnverified;
        return ProblemNote::new("Kafka may lack existing rows", &remedy, code)
            .caused_by(Some(&cause.cause))
            .since(Some(cause.seconds));
    }
    if figures.has_change_events() {
        let title = "Topics may differ from their tables";
        let note = ProblemNote::new(title, VERIFY, LogCode::TopicsMayDiffer);
        return note
            .caused_by(Some(&cause.cause))
            .since(Some(cause.seconds));
    }
    let why = cause.why_not.as_deref();
    let remedy = match (cause.clearable, why) {
        (true, None) => COMPARES.to_owned(),
        (true, Some(error)) => format!("{COMPARES} Its last attempt has failed: {error}."),
        (false, _) => format!(
            "A comparison with Kafka cannot clear this: {}. Resend the events if needed; then clear \
             this with “walpost verify --dismiss”. To resend, {HOW_TO_RESEND}.",
            why.unwrap_or("the rows cannot be compared")
        ),
    };
    ProblemNote::new(
        "Events may be missing",
        &remedy,
        LogCode::EventsMayBeMissing,
    )
    .caused_by(Some(&cause.cause))
    .since(Some(cause.seconds))
}

/// Returns the problems that do not stop a connector: high lag, a slot near its WAL limit, events
/// that wait for an earlier version, and differences that a reconciliation has found.
fn delays(figures: &ConnectorStatus) -> Vec<ProblemNote> {
    let mut notes = Vec::new();
    let late = figures
        .source
        .delivered_lag()
        .seconds
        .filter(|lag| *lag > LATE);
    let is_blocked = figures.obstacles.iter().any(Obstacle::blocks_delivery);
    if late.is_some() && !is_blocked && figures.state != "paused" {
        let remedy = if figures.events_per_second > 0.0 {
            "Events are flowing. If the lag does not shrink, find the bottleneck."
        } else {
            "No events are reaching Kafka. A large transaction may be in progress."
        };
        notes.push(ProblemNote::new("Events are late", remedy, LogCode::EventsLate).since(late));
    }
    if let Some(slot) = &figures.source.slot {
        let left = slot.seconds_to_limit.map(|left| left as f64);
        // A healthy slot grows and shrinks, so the forecast counts only from a quarter of the limit,
        // as in the alert `WalpostSlotNearLimit`.
        let usage = slot.retained_bytes.zip(slot.limit_bytes);
        let retains_little = usage.is_some_and(|(retained, limit)| retained < limit / 4);
        let is_brief = slot.growing_seconds.is_some_and(|it| it < LASTING_GROWTH);
        let near = left.filter(|left| *left < NEAR && !retains_little && !is_brief);
        let is_unreserved = slot.wal_status.as_deref() == Some("unreserved");
        if near.is_some() || is_unreserved {
            let left = near.map_or(String::new(), |left| format!(" in {}", lasting(left)));
            notes.push(ProblemNote::new(
                &format!("The slot will reach its WAL retention limit{left}"),
                "Postgres then invalidates the slot and events are lost. Restore delivery, or \
                 raise max_slot_wal_keep_size.",
                if is_unreserved {
                    LogCode::SlotAtRisk
                } else {
                    LogCode::SlotRetainsWal
                },
            ));
        }
    }
    let oldest = figures.sink.oldest_waiting_seconds.map(|age| age as f64);
    let oldest = oldest.filter(|age| *age > LATE);
    if let (Some(_), Some(events)) = (oldest, figures.sink.waiting_events) {
        let note = ProblemNote::new(
            &format!("Waiting for an earlier version: {}", many(events, "event")),
            &format!(
                "The earlier event was lost or dead-lettered. Replay or resend it ({HOW_TO_RESEND})."
            ),
            LogCode::SinkVersionAwaited,
        );
        notes.push(note.since(oldest));
    }
    if let differences @ 1.. = figures.differences() {
        notes.push(ProblemNote::new(
            &format!("Reconciliation found {}", many(differences, "difference")),
            "“walpost reconcile” lists the keys, and repairs them with --repair.",
            LogCode::ReconcileFoundDifferences,
        ));
    }
    notes
}
