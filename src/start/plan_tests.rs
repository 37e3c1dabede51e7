use super::*;
use crate::common::error::Class;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::table::Oid;
use crate::common::xid::FullXid;
use crate::config::{OffsetMismatch, SnapshotMode, WorkerPairs, source_from_pairs};
use crate::offset::fixture::TestOffset;
use crate::offset::{
    CommitStamp, DecodingOptions, Horizon, LateJoin, LoadedOffsets, NextStep, RecoveryMark,
    SeenCommits, SnapshotMembers, WalEvidence, XminSample,
};
use crate::postgres::ServerIdentity;
use crate::source::{Replayed, SlotState};
use crate::start::facts::{Findings, Readings, identity};
use crate::start::probes::FoundLateTables;
use crate::start::{location, position};

const OFFSET: u64 = 100;
const LAST_COMMIT: u64 = 96;
const CONFIRMED: u64 = 90;

/// What the offset store has.
#[derive(Debug, Clone, Copy, PartialEq)]
enum History {
    Nothing,
    TableWait,
    UnfinishedSnapshot,
    UnfinishedLoad,
    Streamed,
    WithoutHorizon,
    WithoutEvidence,
}

/// Who has stored that.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Writer {
    Itself,
    /// A connector that may have run on a copy of the server. Any other one stops a start before its plan.
    OtherHost,
}

/// What has happened to the slot or the server since.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Incident {
    Nothing,
    SlotInUse,
    LateTable,
    /// The promoted standby lacks only WAL without a commit.
    PromotedWhileIdle,
    /// The stream has followed the promotion, but has not stored the new timeline.
    PromotedWhileStreaming,
    SlotDropped,
    SlotInvalidated,
    SlotAdvanced,
    PublicationDropped,
    OtherCluster,
    OtherSlotName,
    TimelineForked,
    Restored,
    RestoredAndCaughtUp,
    RestoredAndInterrupted,
}

const HISTORIES: [History; 7] = [
    History::Nothing,
    History::TableWait,
    History::UnfinishedSnapshot,
    History::UnfinishedLoad,
    History::Streamed,
    History::WithoutHorizon,
    History::WithoutEvidence,
];

const WRITERS: [Writer; 2] = [Writer::Itself, Writer::OtherHost];

const HARMLESS: [Incident; 5] = [
    Incident::Nothing,
    Incident::SlotInUse,
    Incident::LateTable,
    Incident::PromotedWhileIdle,
    Incident::PromotedWhileStreaming,
];

const GAPS: [Incident; 10] = [
    Incident::OtherSlotName,
    Incident::SlotDropped,
    Incident::SlotInvalidated,
    Incident::SlotAdvanced,
    Incident::PublicationDropped,
    Incident::OtherCluster,
    Incident::TimelineForked,
    Incident::Restored,
    Incident::RestoredAndCaughtUp,
    Incident::RestoredAndInterrupted,
];

pub(in crate::start) fn lsn(raw: u64) -> Lsn {
    Lsn::new(raw).unwrap()
}

pub(in crate::start) fn connector(extra: &[(&str, &str)]) -> SourceConnector {
    let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let common = [
        ("name", "c"),
        ("topic.prefix", "p"),
        ("slot.name", "s"),
        ("table.include.list", "public.t"),
    ];
    let worker = WorkerPairs(vec![pair(&("bootstrap.servers", "unused"))]);
    source_from_pairs("c", common.iter().chain(extra).map(pair).collect(), &worker).unwrap()
}

const DEFAULT_OUTBOX: (&str, &str) = ("change.events", "false");

/// Every combination of the settings that decide about a gap.
fn connectors() -> Vec<SourceConnector> {
    use OffsetMismatch::{NoValidation, Stop, TrustGreaterLsn, TrustOffset, TrustSlot};
    use SnapshotMode::{Always, Initial, InitialOnly, NoData, WhenNeeded};
    let mut all = Vec::new();
    for kind in [
        DEFAULT_OUTBOX,
        ("offset.gap.strategy", "stop"),
        ("offset.gap.strategy", "recover"),
        ("change.events", "true"),
    ] {
        for mut connector in [
            connector(&[kind]),
            connector(&[kind, ("snapshot.existing.slot", "stream")]),
            connector(&[kind, ("snapshot.existing.slot", "snapshot")]),
        ] {
            for mode in [Always, Initial, InitialOnly, NoData, WhenNeeded] {
                for mismatch in [NoValidation, Stop, TrustGreaterLsn, TrustOffset, TrustSlot] {
                    connector.snapshot.mode = mode;
                    connector.offset_mismatch = mismatch;
                    // `when_needed` turns the default recovery off.
                    if kind == DEFAULT_OUTBOX && mode == WhenNeeded {
                        continue;
                    }
                    all.push(connector.clone());
                }
            }
        }
    }
    all
}

/// A start, a reconnect and, for an outbox, `walpost recover`.
fn requests(connector: &SourceConnector) -> Vec<Request<'_>> {
    let request = |starting, command| Request {
        connector,
        policy: Policy {
            starting,
            ..Policy::of(connector)
        },
        command,
        is_dry_run: false,
    };
    let mut all = vec![request(true, None), request(false, None)];
    if Mode::of(connector) == Mode::Outbox {
        all.push(request(true, Some(RecoverOptions::default())));
    }
    all
}

/// The facts of a connector that can resume.
pub(in crate::start) fn healthy(connector: &SourceConnector) -> StartupFacts {
    let past = Past {
        history: History::WithoutEvidence,
        writer: Writer::Itself,
        incident: Incident::Nothing,
    };
    past.facts(connector)
}

/// All that has happened before a start.
#[derive(Debug, Clone, Copy)]
struct Past {
    history: History,
    writer: Writer,
    incident: Incident,
}

impl Past {
    /// Only change events have an initial load.
    fn occurs_in(self, mode: Mode) -> bool {
        let needs_changes = self.history == History::UnfinishedLoad;
        let has_offset = !matches!(self.history, History::Nothing | History::TableWait);
        (mode == Mode::ChangeEvents || !needs_changes)
            && (has_offset || self.writer == Writer::Itself)
    }

    /// The offset before the incident.
    fn offset(self, connector: &SourceConnector, server: &ServerIdentity) -> Option<TestOffset> {
        let sample = XminSample {
            lsn: lsn(OFFSET),
            xmin: FullXid::ZERO,
            time_ms: 0,
            began_ms: 0,
        };
        let mut offset = TestOffset {
            identity: identity(connector, server),
            lsn: Some(lsn(OFFSET)),
            horizon: Horizon {
                samples: vec![sample],
                ..Horizon::default()
            },
            wal_evidence: Some(WalEvidence {
                at: OFFSET,
                seen: SeenCommits {
                    last: Some(CommitStamp {
                        lsn: LAST_COMMIT,
                        stamp: 1,
                    }),
                    ..SeenCommits::none_since(8)
                },
                options: DecodingOptions::default(),
            }),
            snapshots: SnapshotMembers::default(),
        };
        if Mode::of(connector) == Mode::ChangeEvents {
            offset.snapshots.known = Some("{}".into());
        }
        match self.history {
            History::Nothing | History::TableWait => return None,
            History::UnfinishedSnapshot => (offset.lsn, offset.wal_evidence) = (None, None),
            History::UnfinishedLoad => {
                offset.snapshots.work = Some(r#"{"load":{"is_unfinished":true}}"#.into())
            }
            History::Streamed => {}
            History::WithoutHorizon => offset.horizon.samples.clear(),
            History::WithoutEvidence => offset.wal_evidence = None,
        }
        match self.incident {
            Incident::OtherSlotName => offset.identity.slot = "old".to_owned(),
            Incident::RestoredAndInterrupted => {
                offset.horizon.recovering = Some(RecoveryMark {
                    slot_lost: false,
                    wal_end: Some(OFFSET - 1),
                });
            }
            _ => {}
        }
        Some(offset)
    }

    /// What the store and the server show, before the slot is decoded.
    fn readings(self, connector: &SourceConnector) -> Readings {
        let mut server = ServerIdentity {
            system_id: "700".to_owned(),
            timeline: 1,
            version: 170_000,
            database: "shop".to_owned(),
            wal_position: lsn(2 * OFFSET),
            in_recovery: false,
            wal_sender_timeout: None,
        };
        let offset = self.offset(connector, &server);
        let mut slot = SlotState {
            plugin: Some("pgoutput".to_owned()),
            confirmed: Some(lsn(CONFIRMED)),
            ..SlotState::default()
        };
        let mut found = Findings {
            has_waited: self.history == History::TableWait,
            ..Findings::default()
        };
        match self.incident {
            Incident::SlotInUse => slot.active_pid = Some(1),
            Incident::SlotInvalidated => slot.wal_status = Some("lost".to_owned()),
            Incident::SlotAdvanced => slot.confirmed = Some(lsn(OFFSET + 1)),
            Incident::OtherCluster => server.system_id.push('1'),
            Incident::OtherSlotName if offset.is_some() && self.writer == Writer::Itself => {
                found.previous_slot = Some("old".to_owned());
            }
            Incident::PromotedWhileIdle => found.past_timelines = vec![(1, lsn(OFFSET - 1))],
            Incident::TimelineForked | Incident::PromotedWhileStreaming => {
                found.past_timelines = vec![(1, lsn(LAST_COMMIT - 1))];
            }
            Incident::Restored => server.wal_position = lsn(OFFSET - 1),
            _ => {}
        }
        if !found.past_timelines.is_empty() {
            server.timeline = 2;
        }
        let slot = (!matches!(
            self.incident,
            Incident::SlotDropped | Incident::OtherSlotName
        ))
        .then_some(slot);

        let reader = connector.clone();
        let mut writer = reader.clone();
        match self.writer {
            Writer::Itself => {}
            Writer::OtherHost => {
                writer.name.push('0');
                writer.recovery.host_checksum = 2;
            }
        }
        let here = location(connector, slot.as_ref(), &server);
        let offsets = match offset {
            Some(offset) => offset.load(&writer, &reader, here),
            None => LoadedOffsets::none(here),
        };
        Readings {
            offsets,
            slot,
            server,
            found,
        }
    }

    /// Decodes the slot where `gather` would, and derives the facts.
    fn facts(self, connector: &SourceConnector) -> StartupFacts {
        let mut readings = self.readings(connector);
        let facts = StartupFacts::new(connector, &readings);
        readings.found.has_commit_after_fork = self.incident == Incident::PromotedWhileStreaming
            && position::commit_after_fork(&facts, connector).is_some();
        let facts = StartupFacts::new(connector, &readings);
        if let Some((mut evidence, _)) = position::comparable_evidence(&facts, connector) {
            if self.incident == Incident::RestoredAndCaughtUp {
                evidence.seen.last = None;
            }
            readings.found.replayed = Some(Replayed {
                seen: evidence.seen,
                lacks_publication: false,
            });
        }
        readings.found.is_wal_checked = true;
        readings.found.lacks_publication =
            self.incident == Incident::PublicationDropped && facts.offset().is_some();
        StartupFacts::new(connector, &readings)
    }
}

/// Visits every combination with every connector.
fn for_each_start(
    histories: &[History],
    writers: &[Writer],
    incidents: &[Incident],
    mut visit: impl FnMut(&SourceConnector, Past, &StartupFacts),
) {
    // The facts depend on no other setting.
    fn group(connector: &SourceConnector) -> (bool, bool) {
        (
            connector.change_events.is_some(),
            connector.snapshot.mode == SnapshotMode::InitialOnly,
        )
    }
    let mut connectors = connectors();
    connectors.sort_by_key(group);
    for alike in connectors.chunk_by(|one, other| group(one) == group(other)) {
        for &history in histories {
            for &writer in writers {
                for &incident in incidents {
                    let past = Past {
                        history,
                        writer,
                        incident,
                    };
                    if past.occurs_in(Mode::of(&alike[0])) {
                        let facts = past.facts(&alike[0]);
                        for connector in alike {
                            visit(connector, past, &facts);
                        }
                    }
                }
            }
        }
    }
}

struct Case<'c> {
    request: &'c Request<'c>,
    past: Past,
    facts: &'c StartupFacts,
}

impl Case<'_> {
    /// The plan for tables with rows, unless it is rejected, and the probes that it has asked for.
    fn plan(&self) -> (Result<Plan, Failure>, Vec<Probe>) {
        let mut answers = Answers::default();
        let mut asked = Vec::new();
        loop {
            let probe = match plan(self.facts, self.request, &answers) {
                Err(NoPlan::Needs(probe)) => probe,
                Err(NoPlan::Rejected(failure)) => return (Err(failure), asked),
                Ok(plan) => return (Ok(plan), asked),
            };
            assert!(!asked.contains(&probe), "{probe:?} was answered");
            asked.push(probe);
            match probe {
                Probe::Restore { .. } => answers.was_restored = Some(false),
                Probe::LateTables => answers.late_tables = Some(Box::new(self.late_tables())),
                Probe::Rows => answers.has_rows = Some(true),
                Probe::RowsBeforeSlot { .. } => {
                    answers.rows_before_slot = Some(RowsBeforeSlot::MaybePublished);
                }
                Probe::ChangesBeforeSlot => {
                    answers.changes_before_slot = Some(crate::start::ChangesBeforeSlot::default());
                }
                Probe::Divergence { .. } => answers.diverged_by_ms = Some(i64::MAX),
            }
        }
    }

    fn late_tables(&self) -> FoundLateTables {
        let mut horizon = Horizon::default();
        if self.past.incident == Incident::LateTable {
            horizon.late.push(LateJoin {
                oid: Oid(1),
                table: "public.t".to_owned(),
                noticed_ms: 0,
                witness: None,
            });
        }
        FoundLateTables {
            horizon,
            is_postponed: false,
        }
    }
}

/// Asserts that `holds` for the plan of every combination with every request.
fn assert_plans(
    histories: &[History],
    writers: &[Writer],
    incidents: &[Incident],
    holds: impl Fn(&Case<'_>, &Plan, &[Probe]) -> bool,
) {
    let mut plans = 0;
    for_each_start(histories, writers, incidents, |connector, past, facts| {
        for request in &requests(connector) {
            let case = Case {
                request,
                past,
                facts,
            };
            if let (Ok(plan), asked) = case.plan() {
                assert!(
                    holds(&case, &plan, &asked),
                    "{}, {past:?}, {:?}: {plan:?} after {asked:?}",
                    facts.mode,
                    request.policy
                );
                plans += 1;
            }
        }
    });
    assert!(plans > 100, "{plans}");
}

fn takes_snapshot(plan: &Plan) -> bool {
    matches!(
        plan.start,
        Start::Decided(Decision::Create { snapshot: true } | Decision::SnapshotAgain { .. })
    )
}

#[test]
fn no_plan_passes_a_gap_unless_it_recovers_or_a_setting_asks_for_it() {
    use OffsetMismatch::{NoValidation, TrustGreaterLsn, TrustSlot};
    let with_lsn = [
        History::UnfinishedLoad,
        History::Streamed,
        History::WithoutHorizon,
    ];
    assert_plans(&with_lsn, &[Writer::Itself], &GAPS, |case, plan, _| {
        let policy = &case.request.policy;
        // `snapshot.mode=initial_only` has no stream, and replays no WAL.
        let cannot_notice = case.past.incident == Incident::RestoredAndCaughtUp
            && policy.snapshot == SnapshotMode::InitialOnly;
        if cannot_notice {
            return true;
        }
        let asks_for_snapshot = match policy.snapshot {
            SnapshotMode::WhenNeeded => true,
            SnapshotMode::Always => policy.starting,
            SnapshotMode::InitialOnly => case.past.history == History::UnfinishedLoad,
            SnapshotMode::Initial | SnapshotMode::NoData => false,
        };
        let trusts_slot = case.past.incident == Incident::SlotAdvanced
            && matches!(policy.mismatch, NoValidation | TrustGreaterLsn | TrustSlot);
        let is_asked_for = trusts_slot || (asks_for_snapshot && takes_snapshot(plan));
        // No snapshot has the deletes of change events, so they need a stored warning as well.
        let needs_warning = Mode::of(case.request.connector) == Mode::ChangeEvents;
        match &plan.start {
            Start::Decided(Decision::Stop(_) | Decision::Done) => true,
            Start::Recover(recovery) => recovery.resume.is_none(),
            Start::Decided(_) => is_asked_for && plan.raises_gap_loss == needs_warning,
        }
    });
}

#[test]
fn no_plan_leaves_out_existing_rows_without_a_warning_unless_a_setting_asks_for_it() {
    let incidents = [&HARMLESS[..], &GAPS].concat();
    assert_plans(&HISTORIES, &WRITERS, &incidents, |case, plan, _| {
        let connector = case.request.connector;
        let wants_no_rows = connector.snapshot.mode == SnapshotMode::NoData;
        let has_same_slot =
            case.facts.slot.is_some() && case.past.incident != Incident::OtherCluster;
        let is_asked_for = match (case.past.history, case.past.writer) {
            (History::TableWait | History::UnfinishedSnapshot, Writer::Itself) => false,
            (History::UnfinishedSnapshot, _) if has_same_slot => false,
            // Its own offset shows that the rows were published.
            (_, Writer::Itself) if case.facts.stored.is_some() => true,
            _ => wants_no_rows || connector.snapshot.expects_existing_slot,
        };
        match &plan.start {
            Start::Decided(Decision::Stop(_) | Decision::Wait { .. } | Decision::Done) => true,
            Start::Recover(_) => true,
            Start::Decided(_) => {
                takes_snapshot(plan) || plan.existing_rows_loss.is_some() || is_asked_for
            }
        }
    });
}

#[test]
fn an_intact_slot_raises_no_warning_and_only_a_recovery_needs_probes() {
    assert_plans(
        &[History::Streamed],
        &[Writer::Itself],
        &HARMLESS,
        |case, plan, asked| {
            let request = case.request;
            let may_recover =
                request.command.is_some() || request.connector.recovery.requires_recovery();
            !matches!(plan.start, Start::Decided(Decision::Stop(_)))
                && !plan.raises_gap_loss
                && plan.existing_rows_loss.is_none()
                && (may_recover || asked.is_empty())
        },
    );
}

#[test]
fn a_stream_resumes_at_the_last_position_that_this_server_is_known_to_have() {
    let with_lsn = [History::Streamed, History::WithoutEvidence];
    assert_plans(&with_lsn, &WRITERS, &HARMLESS, |case, plan, _| {
        let Start::Decided(Decision::Resume { at, .. }) = plan.start else {
            return true;
        };
        let past = case.past;
        let expected = if past.incident == Incident::PromotedWhileIdle {
            OFFSET - 1
        } else {
            OFFSET
        };
        at.lsn() == lsn(expected)
    });
}

#[test]
fn a_slot_is_replaced_or_passed_over_only_if_it_cannot_deliver() {
    let incidents = [&HARMLESS[..], &GAPS].concat();
    assert_plans(&HISTORIES, &WRITERS, &incidents, |case, plan, _| {
        let incident = case.past.incident;
        let is_outbox = case.facts.mode == Mode::Outbox;
        let is_recovery = matches!(plan.start, Start::Recover(_));
        match plan.slot {
            SlotAction::Create { replaces: true, .. } => incident == Incident::SlotInvalidated,
            SlotAction::Create {
                replaces: false, ..
            } => case.facts.slot.is_none(),
            SlotAction::AddTemporary => {
                is_recovery
                    || incident == Incident::PublicationDropped
                    || (is_outbox && case.request.policy.over_existing_slot)
            }
            SlotAction::StreamFrom(_) | SlotAction::Supplement(_) => {
                is_outbox && takes_snapshot(plan)
            }
            SlotAction::CatchUp(_) => !is_outbox && takes_snapshot(plan),
            SlotAction::Leave | SlotAction::Advance(_) => !is_recovery && !takes_snapshot(plan),
        }
    });
}

#[test]
fn a_standby_waits_without_a_probe() {
    assert_plans(
        &HISTORIES,
        &WRITERS,
        &[Incident::SlotInUse],
        |_, plan, asked| {
            matches!(plan.start, Start::Decided(Decision::Wait { .. }))
                && asked.is_empty()
                && !plan.raises_gap_loss
        },
    );
}

#[test]
fn an_automatic_recovery_stops_on_a_server_that_may_be_a_clone() {
    let mut connector = connector(&[("offset.gap.strategy", "recover")]);
    let host = connector.recovery.host_checksum;
    // The offset's newest time is 0.
    for (incident, has_other_host, diverged_by_ms, recovers) in [
        (Incident::Restored, false, 1, true),
        (Incident::Restored, false, -1, false),
        (Incident::Restored, true, 1, false),
        (Incident::SlotDropped, false, -1, true),
        (Incident::SlotDropped, true, 1, false),
        (Incident::TimelineForked, true, 1, true),
        (Incident::TimelineForked, false, -1, false),
    ] {
        let past = Past {
            history: History::WithoutEvidence,
            writer: Writer::Itself,
            incident,
        };
        connector.recovery.host_checksum = host;
        let facts = past.facts(&connector);
        connector.recovery.host_checksum = host ^ u32::from(has_other_host);
        let answers = Answers {
            was_restored: Some(false),
            diverged_by_ms: Some(diverged_by_ms),
            ..Answers::default()
        };
        let automatic = plan(&facts, &Request::dry_run(&connector, None), &answers);
        assert_eq!(automatic.is_ok(), recovers, "{past:?}: {automatic:?}");
        let command = Request::dry_run(&connector, Some(RecoverOptions::default()));
        assert!(plan(&facts, &command, &answers).is_ok(), "{past:?}");
    }
}

#[test]
fn no_setting_passes_a_gap_on_a_server_that_may_be_a_clone() {
    let answers = Answers {
        was_restored: Some(false),
        has_rows: Some(true),
        diverged_by_ms: Some(i64::MAX),
        ..Answers::default()
    };
    let incidents = [
        Incident::SlotDropped,
        Incident::SlotInvalidated,
        Incident::SlotAdvanced,
        Incident::PublicationDropped,
        Incident::Restored,
        Incident::RestoredAndCaughtUp,
    ];
    let histories = [History::Streamed];
    for_each_start(
        &histories,
        &[Writer::Itself],
        &incidents,
        |original, past, facts| {
            if original.snapshot.mode == SnapshotMode::InitialOnly {
                return;
            }
            let mut connector = original.clone();
            connector.recovery.host_checksum ^= 1;
            match plan(facts, &Request::dry_run(&connector, None), &answers) {
                Err(NoPlan::Rejected(failure))
                | Ok(Plan {
                    start: Start::Decided(Decision::Stop(failure)),
                    ..
                }) => assert!(
                    failure.to_string().contains("may be a clone"),
                    "{past:?}: {failure}"
                ),
                other => panic!("{past:?}, {:?}: {other:?}", Policy::of(&connector)),
            }
        },
    );
}

#[test]
fn the_default_recovery_replaces_only_stops() {
    let incidents = [&HARMLESS[..], &GAPS].concat();
    assert_plans(&HISTORIES, &WRITERS, &incidents, |case, plan, _| {
        let request = case.request;
        if request.command.is_some() || request.connector.recovery.requires_recovery() {
            return true;
        }
        let mut stopping = request.connector.clone();
        stopping.recovery.automatic = crate::config::AutomaticRecovery::Never;
        let request = Request {
            connector: &stopping,
            policy: request.policy.clone(),
            ..*request
        };
        let without_recovery = Case {
            request: &request,
            ..*case
        };
        let start = without_recovery.plan().0.unwrap().start;
        !matches!(plan.start, Start::Recover(_))
            || matches!(start, Start::Decided(Decision::Stop(_)))
    });
}

#[test]
fn initial_only_repeats_an_unfinished_load() {
    assert_plans(
        &[History::UnfinishedLoad],
        &[Writer::Itself],
        &[Incident::Nothing],
        |case, plan, _| {
            case.request.policy.snapshot != SnapshotMode::InitialOnly || takes_snapshot(plan)
        },
    );
}

/// The only step that the message of a gap names.
fn advised_step(failure: &Failure) -> NextStep {
    let text = failure.to_string();
    let first = failure.diagnostic().steps.remove(0).text;
    if let Some(lsn) = first.strip_prefix("walpost offsets set ") {
        return NextStep::MoveOffset {
            to: lsn.rsplit(' ').next().unwrap().parse().unwrap(),
            changes_snapshot_mode: text.contains("snapshot.mode=when_needed"),
        };
    }
    let mut steps = vec![
        ("slot.name=old", NextStep::UseSlot("old".to_owned())),
        ("walpost recover", NextStep::Recover),
        ("snapshot.mode=when_needed", NextStep::Snapshot),
        ("walpost offsets reset", NextStep::ResetOffset),
    ];
    steps.retain(|(words, _)| text.contains(words));
    assert_eq!(steps.len(), 1, "{text}");
    steps.remove(0).1
}

/// Takes each advised step until the connector runs, and returns the steps. The outbox has lost its rows, so a
/// recovery of a gap needs `--force`.
fn follow_advice(first: &SourceConnector, past: Past, mut facts: StartupFacts) -> Vec<NextStep> {
    let mut connector = first.clone();
    let mut command = None;
    let mut taken = Vec::new();
    loop {
        let request = Request::dry_run(&connector, command.take());
        let case = Case {
            request: &request,
            past,
            facts: &facts,
        };
        let step = match case.plan().0.map(|plan| plan.start) {
            // `snapshot.mode=initial_only` rejects any existing slot, which is no gap.
            Ok(Start::Decided(Decision::Stop(failure)))
                if failure.code() == LogCode::SlotUnsuitable =>
            {
                return taken;
            }
            Ok(Start::Decided(Decision::Stop(failure))) | Err(failure) => {
                assert_eq!(failure.class(), Class::Gap, "after {taken:?}: {failure}");
                advised_step(&failure)
            }
            Ok(Start::Recover(recovery)) if !recovery.request.force => {
                recovery.request.if_rows_are_gone
            }
            Ok(_) => return taken,
        };
        assert!(
            !taken.contains(&step),
            "{past:?}, {:?}: {step:?} after {taken:?}",
            Policy::of(first)
        );
        match &step {
            NextStep::UseSlot(name) => {
                connector.slot.name.clone_from(name);
                facts.slot = healthy(&connector).slot;
                facts.previous_slot = None;
            }
            NextStep::Recover | NextStep::ForceRecovery { .. } => {
                command = Some(RecoverOptions {
                    since_ms: None,
                    force: step != NextStep::Recover,
                });
            }
            NextStep::Snapshot => connector.snapshot.mode = SnapshotMode::WhenNeeded,
            // The connector streams, and so has passed its start.
            NextStep::DeliverSlot | NextStep::DeliverUntilGap => {
                taken.push(step);
                return taken;
            }
            NextStep::ResetOffset => facts = facts.with_offset(None),
            NextStep::SetOffset(at) | NextStep::MoveOffset { to: at, .. } => {
                if matches!(
                    step,
                    NextStep::MoveOffset {
                        changes_snapshot_mode: true,
                        ..
                    }
                ) {
                    connector.snapshot.mode = SnapshotMode::WhenNeeded;
                }
                let mut stored = healthy(&connector).stored.unwrap();
                stored.position = Some(ResumePoint::restored(*at, None));
                stored.identity = Some(identity(&connector, &facts.server));
                facts = facts.with_offset(Some(stored));
                facts.horizon = Horizon::default();
            }
        }
        taken.push(step);
    }
}

#[test]
fn no_next_step_leads_back_to_its_stop() {
    let mut kinds = std::collections::HashSet::new();
    let incidents = [&HARMLESS[..], &GAPS].concat();
    for_each_start(
        &HISTORIES,
        &WRITERS,
        &incidents,
        |connector, past, facts| {
            let steps = follow_advice(connector, past, facts.clone());
            kinds.extend(steps.iter().map(std::mem::discriminant));
        },
    );
    assert_eq!(kinds.len(), 9, "{kinds:?}");
}
