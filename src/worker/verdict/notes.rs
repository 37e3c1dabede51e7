//! Completes a connector's list of problems with those that follow from its figures and from its
//! status in Kafka Connect.

use super::words::{lasting, many};
use super::{ObservedConnector, marks, reconciliation};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::LogCode;
use crate::common::text::and_more;
use crate::observability::{
    ConnectorStatus, DeadLetterStatus, Direction, MarkingStatus, PossibleLossStatus, Problem,
    ProblemKind, Severity, SnapshotPhase, TableSnapshot,
};
use crate::outbound::http_client::encode_component;
use crate::sink::REPLAY_CAVEAT;
use crate::worker::herder::{Kind, State};

/// The lag in seconds from which events are late, as in the alert `WalpostLate`.
const LATE: f64 = 60.0;

/// A replication slot needs attention if it will reach its WAL retention limit within this many
/// seconds.
const NEAR: f64 = 4.0 * 3600.0;

/// For how many seconds a slot must have grown before its forecast counts. After a start or a burst
/// of writes, a healthy slot grows too, until Postgres has advanced `restart_lsn` once or twice.
const LASTING_GROWTH: u64 = 60;

/// The fill ratio from which the producer's queue counts as full. It dips with each acknowledgement.
const FULL_QUEUE: f64 = 0.9;

/// How many ids of missing events a problem lists.
const NAMED_IDS: usize = 3;

/// What to know about change events that Kafka lacks.
const STAYS: &str = "This stays until a comparison ends with “verified”. To accept the topics as they are, use \
                     --dismiss instead of --repair.";

const UNNOTICED: &str = "Until verification works, a loss would go unnoticed.";

/// Only the operator knows the ids of the events, so there is no command to paste.
const RESEND: &str =
    "with the table's function outbox_resend, or else with walpost's command resend";

fn repair_topics() -> Step {
    Step::walpost("Repair the topics", &["verify", "--repair"])
}

fn dismiss(instruction: &str) -> Step {
    Step::walpost(instruction, &["verify", "--dismiss"]).manual()
}

/// The step that ends a count of lost events. A sink does not store the count.
fn dismiss_count(figures: &ConnectorStatus) -> Step {
    match figures.direction {
        Direction::Source => dismiss("Then clear this"),
        _ => Step::walpost("Then clear this by restarting the connector", &["restart"]).manual(),
    }
}

/// The `parts` of an error, or else its `text`.
fn whole_error(text: &str, parts: Option<&Diagnostic>) -> Diagnostic {
    parts.cloned().unwrap_or_else(|| text.into())
}

/// Returns all problems of a connector, unsorted. The list is empty only if the connector is
/// healthy.
pub(super) fn notes(seen: &ObservedConnector) -> Vec<Problem> {
    let paused = paused(seen);
    let figures = match &seen.figures {
        Ok(figures) => figures,
        Err(why) => {
            let unknown = || Problem::new("Status unavailable", why, LogCode::StatusUnavailable);
            let known = failure(seen).or(paused).or_else(|| starting_task(seen));
            return vec![known.unwrap_or_else(unknown)];
        }
    };
    let reported = &figures.reported_problems;
    let reported_if = |is_wanted: fn(&Problem) -> bool| {
        let problems = reported.iter().filter(move |it| is_wanted(it));
        problems.cloned()
    };
    // Among problems of one level, this order decides which one the summary names.
    let mut notes = Vec::from_iter(reported_if(|it| it.is_obstacle));
    let has_obstacle = !notes.is_empty();
    if !has_obstacle {
        notes.extend(failure(seen).or_else(|| not_ready(figures, reported)));
    }
    notes.extend(losses(figures));
    notes.extend(reported_if(|it| matches!(it.kind, ProblemKind::Concern(_))));
    notes.extend(pending_dead_letters(&figures.dead_letters));
    notes.extend(reported_if(|it| it.kind == ProblemKind::ReadModel));
    notes.extend(verification(figures));
    notes.extend(unreadable_topics(figures));
    let is_shown = |it: &&PossibleLossStatus| it.is_current && has_obstacle;
    let causes = figures.source.loss_causes.iter().filter(|it| !is_shown(it));
    notes.extend(causes.map(|cause| possible_loss(cause, figures)));
    notes.extend(figures.source.marking.as_ref().and_then(marking));
    let changes = &figures.change_events;
    notes.extend(changes.incremental_snapshots.iter().filter_map(snapshot));
    notes.extend(marks::notes(
        &changes.marks.marked_tables,
        changes.is_listing_tables,
    ));
    notes.extend(delays(figures, reported));
    notes.extend(paused);
    if notes.is_empty() {
        notes.extend(starting_task(seen));
    }
    notes
}

/// Returns a problem while the task is not `RUNNING` yet, because the connector's statistics may
/// still be those of its previous run.
fn starting_task(seen: &ObservedConnector) -> Option<Problem> {
    let mut tasks = seen.status.tasks.iter();
    let is_starting = seen.status.connector.state == State::Running
        && tasks.any(|task| task.standing.state == State::Unassigned);
    let note = Problem::new("Starting", "Wait a moment.", LogCode::ConnectorStarting);
    is_starting.then(|| note.at(Severity::Waiting))
}

fn snapshot(snapshot: &TableSnapshot) -> Option<Problem> {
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
            // Changes are still published, so the connector is not stalled.
            Severity::of_wait(seconds).max(Severity::Attention),
        ),
        _ => return None,
    };
    let title = format!("The snapshot of {} {state}", snapshot.table);
    let note = Problem::new(&title, remedy, code).at(level);
    Some(
        note.since(snapshot.waiting_seconds)
            .caused_by(
                snapshot
                    .cause_parts
                    .clone()
                    .or_else(|| snapshot.cause.as_ref().map(Into::into)),
            )
            .with_cause_code(snapshot.cause_code),
    )
}

fn paused(seen: &ObservedConnector) -> Option<Problem> {
    let title = match seen.status.connector.state {
        State::Paused => "Paused",
        State::Stopped => "Stopped",
        _ => return None,
    };
    // The worker does not know the address and the credentials that the reader needs, so there is no command.
    let name = encode_component(&seen.status.name);
    let resume = format!(
        "Resume the connector with the button on its page in the web UI, or with PUT /connectors/{name}/resume in the REST API."
    );
    let note = match seen.status.kind {
        Kind::Source => {
            let remedy = format!("{resume} Until then, its slot retains WAL.");
            Problem::new(title, &remedy, LogCode::ConnectorPaused).explained_in("wal-retention.md")
        }
        _ => Problem::new(title, &resume, LogCode::ConnectorPaused),
    };
    Some(note.at(Severity::Paused))
}

/// Returns the problem for an error trace in the connector's Kafka Connect status, such as an
/// invalid configuration or a failure on another worker.
fn failure(seen: &ObservedConnector) -> Option<Problem> {
    let tasks = seen.status.tasks.iter().map(|task| &task.standing);
    let mut standings = tasks.chain([&seen.status.connector]);
    let standing = standings.find(|one| one.trace.is_some())?;
    let note = match standing.state {
        State::Failed => {
            let remedy = "Fix the reported problem, then restart the connector.";
            let code = seen.failure_code.unwrap_or(LogCode::CauseUnknown);
            Problem::new("Stopped by an error", remedy, code).at(Severity::Failed)
        }
        _ => {
            let remedy = "Run the connector in Kafka Connect, or delete it.";
            Problem::new("Not run by walpost", remedy, LogCode::ConnectorUnsupported)
                .at(Severity::Paused)
        }
    };
    Some(note.caused_by(standing.trace.as_ref()))
}

/// Sums up the `reported` problems of a connector that fails the readiness check without an
/// obstacle, so that it is never shown as healthy.
fn not_ready(figures: &ConnectorStatus, reported: &[Problem]) -> Option<Problem> {
    let problems = Vec::from_iter(reported.iter().filter(|it| it.is_readiness_only()));
    let cause_code = problems.first()?.code;
    let note = match figures.state.as_str() {
        // Without an obstacle, it has finished or was told to stop.
        "stopped" => return None,
        "starting" => Problem::new("Starting", "Wait a moment.", LogCode::ConnectorStarting)
            .at(Severity::Waiting),
        "stopping" => Problem::new("Stopping", "Wait a moment.", LogCode::ConnectorStopping)
            .at(Severity::Waiting),
        _ => Problem::new(
            "Not ready",
            "Fix the reported problem; the connector keeps running.",
            LogCode::ConnectorNotReady,
        ),
    };
    let reasons = problems.iter().flat_map(|it| it.readiness_reasons.clone());
    let reasons = Vec::from_iter(reasons);
    let note = note
        .caused_by(Some(reasons.join("; ")))
        .with_cause_code(Some(cause_code));
    Some(note.failing_readiness(reasons))
}

/// Returns the problems for skipped events, and for dead-letter records that Kafka has deleted.
/// Neither is retried, so the problems stay until an operator clears them.
fn losses(figures: &ConnectorStatus) -> impl Iterator<Item = Problem> {
    const CAVEAT: &str = "A resent event can overwrite the newer state of its key.";
    let skipped = figures.skipped_events;
    let lost = figures.dead_letters.lost;
    let skipped = (skipped > 0).then(|| {
        let title = format!("{} skipped", many(skipped, "event"));
        let code = LogCode::EventDropped;
        if figures.has_change_events() {
            return Problem::new(&title, "Find the cause in the log, and fix it.", code)
                .step(repair_topics())
                .with_caveat(STAYS);
        }
        let remedy = format!("Find the cause in the log. Resend the events if needed, {RESEND}.");
        Problem::new(&title, &remedy, code)
            .step(dismiss_count(figures))
            .with_caveat(CAVEAT)
    });
    let lost = (lost > 0).then(|| {
        Problem::new(
            &format!("{} deleted by Kafka", many(lost, "pending dead letter")),
            &format!("Resend their events, {RESEND}."),
            LogCode::DeadLettersLost,
        )
        .with_caveat(CAVEAT)
        .step(dismiss_count(figures))
    });
    skipped.into_iter().chain(lost)
}

fn pending_dead_letters(letters: &DeadLetterStatus) -> Option<Problem> {
    const UNCOUNTED: LogCode = LogCode::DeadLettersUncounted;
    // Without a count, the connector still knows its blocking records and the previous count.
    // The same holds for a topic that was deleted before the first count.
    let counted = letters
        .pending
        .filter(|pending| *pending > 0 || letters.lost > 0);
    let known = letters.blocking_letters.max(letters.last_pending);
    let pending = counted.or(known).unwrap_or(0);
    if pending == 0 && letters.counting {
        return Some(
            Problem::new("Counting dead letters", "Wait a moment.", UNCOUNTED)
                .at(Severity::Waiting)
                .with_cause_code(Some(LogCode::KafkaAwaited)),
        );
    } else if pending == 0 {
        let cause = letters.pending_error.as_ref()?;
        let cause = whole_error(cause, letters.pending_error_parts.as_ref());
        let list = "List any pending records, which needs the same access to the topic";
        let note = Problem::new("Dead letters cannot be counted", "", UNCOUNTED)
            .step(Step::walpost(list, &["dlq", "list"]));
        let note = note.with_cause_code(letters.pending_error_code);
        return Some(note.caused_by(Some(cause)));
    }
    let mut title = format!("{} pending", many(pending, "dead letter"));
    if let Some(blocked @ 1..) = letters.blocked_aggregates {
        title += &format!(", {} blocked", many(blocked, "aggregate"));
    }
    let mut caveat = "If some must not be delivered, discard them before the replay.".to_owned();
    if letters.replay_may_reorder {
        caveat += &format!(" The sink blocks no key, so {REPLAY_CAVEAT}.");
    }
    let note = Problem::new(&title, "", LogCode::EventDeadLettered)
        .with_caveat(&caveat)
        .step(Step::walpost(
            "List them with their causes",
            &["dlq", "list"],
        ))
        .step(Step::walpost(
            "Fix the cause, and replay them",
            &["dlq", "replay", "--all"],
        ));
    Some(note)
}

fn marking(marking: &MarkingStatus) -> Option<Problem> {
    (marking.error.is_some() || marking.lag_seconds > LATE).then(|| {
        // An error names its own cause.
        let remedy = if marking.error.is_some() {
            ""
        } else {
            "Look for row locks."
        };
        Problem::new(
            "Delivered rows are not marked as sent",
            remedy,
            LogCode::MarkingIncomplete,
        )
        .step(Step::walpost("Test the statement", &["check"]))
        .with_caveat("Delivery continues.")
        .caused_by(
            marking
                .error
                .as_ref()
                .map(|text| whole_error(text, marking.error_parts.as_ref())),
        )
        .with_cause_code(marking.error_code)
    })
}

fn verification(figures: &ConnectorStatus) -> impl Iterator<Item = Problem> {
    const LEFT_OUT: &str =
        "A repair leaves out an event that could overwrite a newer one on a compacted topic.";
    let missing = figures.source.missing().map(|(events, ids)| {
        let named = (!ids.is_empty()).then(|| {
            let shown = &ids[..ids.len().min(NAMED_IDS)];
            let more = and_more(events.saturating_sub(shown.len() as u64));
            format!("no record has the id {}{more}", shown.join(", "))
        });
        Problem::new(
            &format!("{} missing from Kafka", many(events, "event")),
            "",
            LogCode::EventsMissing,
        )
        .with_caveat(LEFT_OUT)
        .step(Step::walpost(
            "Publish them with Repair on the connector's page, or with this command",
            &["verify", "--all", "--repair"],
        ))
        .caused_by(named.as_ref())
    });
    let verification = figures.source.verification.as_ref();
    let error = verification.and_then(|it| it.error.as_ref());
    let parts = verification.and_then(|status| status.error_parts.as_ref());
    let failing = error.map(|error| {
        Problem::new(
            "Delivery cannot be verified",
            "",
            LogCode::VerificationFailed,
        )
        .with_caveat(UNNOTICED)
        .step(Step::walpost("Test what verification needs", &["check"]))
        .caused_by(Some(whole_error(error, parts)))
        .with_cause_code(verification.and_then(|it| it.error_code))
    });
    missing.into_iter().chain(failing)
}

fn unreadable_topics(figures: &ConnectorStatus) -> Option<Problem> {
    let topics = &figures.source.verification.as_ref()?.unreadable_topics;
    (!topics.is_empty()).then(|| {
        let remedy = format!(
            "Grant the connector's principal the Read ACL on {}.",
            topics.join(", ")
        );
        Problem::new(
            "Verification lacks the Read ACL",
            &remedy,
            LogCode::KafkaAclMissing,
        )
        .with_caveat(&format!(
            "{UNNOTICED} The next background verification clears this."
        ))
    })
}

fn possible_loss(cause: &PossibleLossStatus, figures: &ConnectorStatus) -> Problem {
    const COMPARES: &str = "Wait while the connector compares the outbox with Kafka. It then clears this or \
                            reports the missing events.";
    let parts = whole_error(&cause.cause, cause.cause_parts.as_ref());
    if cause.existing_rows && !cause.clearable {
        let rows = match figures.state.as_str() {
            "snapshotting" => "The snapshot publishes every row that still exists",
            _ => "Every row that still exists is in Kafka",
        };
        let caveat = format!(
            "{rows}. No comparison can find the other events, so the dismissal is the only step left."
        );
        let code = LogCode::ExistingRowsUnverified;
        return Problem::new("Events of deleted rows may be missing", "", code)
            .with_caveat(&caveat)
            .step(dismiss("To accept their possible loss, clear this"))
            .caused_by(Some(parts))
            .since(Some(cause.seconds));
    }
    if cause.existing_rows {
        let caveat = if cause.is_offset_set && !figures.has_change_events() {
            "This stays after the repair if the records of some rows may have expired. A snapshot would \
             publish expired events again, as duplicates after newer events. To accept the topics as they \
             are, use --dismiss instead of --all --repair."
        } else {
            "If this stays after the repair, start once with snapshot.mode=always: that snapshot \
             publishes every row, so consumers get duplicates. To accept the topics as they are, use \
             --dismiss instead of --all --repair."
        };
        let code = LogCode::ExistingRowsUnverified;
        return Problem::new("Kafka may lack existing rows", "", code)
            .with_caveat(caveat)
            .step(Step::walpost(
                "Run the repair, and follow its output",
                &["verify", "--all", "--repair"],
            ))
            .caused_by(Some(parts))
            .since(Some(cause.seconds));
    }
    if figures.has_change_events() {
        let title = "Topics may differ from their tables";
        let note = match &cause.why_not {
            Some(why) if !cause.clearable => Problem::new(title, "", LogCode::TopicsMayDiffer)
                .with_caveat(&format!(
                    "A comparison with Kafka cannot clear this: {why}."
                ))
                .step(dismiss("Only to accept the topics as they are, clear this")),
            _ => Problem::new(title, "", LogCode::TopicsMayDiffer)
                .step(repair_topics())
                .with_caveat(STAYS),
        };
        return note.caused_by(Some(parts)).since(Some(cause.seconds));
    }
    let why = cause.why_not.as_deref();
    let remedy = match (cause.clearable, why) {
        (true, None) => COMPARES.to_owned(),
        (true, Some(error)) => format!("{COMPARES} Its last attempt has failed: {error}."),
        (false, _) => format!("Resend the events if needed, {RESEND}."),
    };
    let mut note = Problem::new(
        "Events may be missing",
        &remedy,
        LogCode::EventsMayBeMissing,
    );
    if !cause.clearable {
        let why = why.unwrap_or("the rows cannot be compared");
        note = note.step(dismiss("Then clear this")).with_caveat(&format!(
            "A comparison with Kafka cannot clear this: {why}."
        ));
    } else if why.is_some() {
        note = note.step(dismiss(
            "Only to accept the possible loss without a comparison, clear this",
        ));
    }
    note.caused_by(Some(parts)).since(Some(cause.seconds))
}

/// Whether the queue is full although Kafka acknowledges records, and `auto` would use the other transport.
fn may_be_limited_by_transport(figures: &ConnectorStatus, reported: &[Problem]) -> bool {
    let source = &figures.source;
    let transport = source.figures.transport.as_ref();
    let has_error = reported
        .iter()
        .any(|problem| problem.kind == ProblemKind::KafkaClient);
    source.queue.fill_ratio >= FULL_QUEUE
        && figures.events_per_second > 0.0
        && !has_error
        && transport.is_some_and(|transport| transport.auto_differs)
}

/// Returns the problems that do not stop a connector: high lag, a slot near its WAL limit, events
/// that wait for an earlier version, and differences that a reconciliation has found.
fn delays(figures: &ConnectorStatus, reported: &[Problem]) -> Vec<Problem> {
    let mut notes = Vec::new();
    let late = figures
        .source
        .delivered_lag()
        .seconds
        .filter(|lag| *lag > LATE);
    let is_blocked = reported.iter().any(Problem::blocks_delivery);
    if late.is_some() && !is_blocked && figures.state != "paused" {
        let remedy = if figures.events_per_second > 0.0 {
            "Watch the lag, and find the bottleneck if it does not shrink. Events are flowing."
        } else {
            "Look for a large transaction in progress, because no events are reaching Kafka."
        };
        let mut note = Problem::new("Events are late", remedy, LogCode::EventsLate).since(late);
        if may_be_limited_by_transport(figures, reported) {
            note = note.step(Step::setting(
                "The queue is full, so librdkafka may be the bottleneck. Try the batching transport",
                "producer.override.transport",
                "auto",
            ));
        }
        notes.push(note);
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
            notes.push(Problem::new(
                &format!("The slot will reach its WAL retention limit{left}"),
                "Restore delivery, or raise max_slot_wal_keep_size. At the limit, Postgres invalidates the \
                 slot and events are lost.",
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
        let note = Problem::new(
            &format!("Waiting for an earlier version: {}", many(events, "event")),
            &format!(
                "Replay the earlier event if it is a dead letter, or resend it at its source, {RESEND}. \
                 If it will never arrive, skip it with the inbox's function inbox_repair."
            ),
            LogCode::SinkVersionAwaited,
        );
        notes.push(note.since(oldest));
    }
    notes.extend(reconciliation::note(figures));
    notes
}
