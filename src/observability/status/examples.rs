//! A connector in each state and with each problem that it can report, for the recorded statuses.

use std::time::Duration;

use super::board::Board;
use super::concerns::ConcernKind;
use super::document::ConnectorStatus;
use super::stalls::SinkStall;
use crate::common::diagnostic::ConnectorFiles;
use crate::common::error::Class;
use crate::common::log::{CodedMessage, LogCode, OngoingError};
use crate::common::lsn::Lsn;
use crate::observability::clock::{Now, micros};
use crate::observability::reports::{
    About, Awaited, Backlog, Direction, Progress, Queue, ServerHealth, State, Trouble,
};
use crate::observability::telemetry::Reporter;

/// A named change of a streaming connector's board.
type Report = (&'static str, fn(&mut Board, Now));

const STATES: &[Report] = &[
    ("streaming", |_, _| {}),
    ("starting", |board, now| board.state(State::Starting, now)),
    ("awaits offsets", |board, now| {
        board.state(State::Starting, now);
        board.source.awaited = Awaited::Offsets;
    }),
    ("awaits kafka", |board, now| {
        board.state(State::Starting, now);
        board.source.awaited = Awaited::Kafka;
    }),
    ("retrying", retry),
    ("starting again", |board, now| {
        retry(board, now);
        board.state(State::Starting, now);
    }),
    ("streaming again", |board, now| {
        retry(board, now);
        board.state(State::Streaming, now);
    }),
    ("snapshotting", |board, now| {
        board.state(State::Snapshotting, now);
    }),
    ("standby", |board, now| {
        let holder = "pid 7".to_owned();
        board.state(State::Standby { holder }, now);
    }),
    ("reconciling", |board, now| {
        board.state(State::Reconciling, now);
    }),
    ("paused", |board, now| board.state(State::Paused, now)),
    ("stopping", |board, now| board.state(State::Stopping, now)),
    ("finished", |board, now| {
        let class = None;
        let error = None;
        board.state(State::Stopped { class, error }, now);
    }),
    ("failed", |board, now| {
        board.error_code = LogCode::SlotMissing;
        let class = Some(Class::Gap);
        let error = Some("the slot is gone".to_owned());
        board.state(State::Stopped { class, error }, now);
    }),
];

const OF_SOURCES: &[Report] = &[
    ("unacknowledged", wait_for_kafka),
    ("kafka error", kafka_error),
    ("unacknowledged with an error", |board, now| {
        wait_for_kafka(board, now);
        kafka_error(board, now);
    }),
    ("awaited topic", |board, now| {
        wait_for_kafka(board, now);
        board.source.awaited_topic = Some("orders".to_owned());
    }),
    ("registry", |board, now| {
        wait_for_kafka(board, now);
        board.source.waits_for_registry = true;
    }),
    ("old transaction", |board, now| {
        let progress = Progress {
            undelivered_since_us: Some(now.unix_us - micros(Duration::from_secs(28))),
            ..at(1_000)
        };
        board.progress(&progress, 0, now);
    }),
    ("unstored", |board, now| {
        let delivered = Lsn::new(1_100);
        let progress = Progress {
            delivered,
            ..at(1_000)
        };
        board.progress(&progress, 0, now);
    }),
    ("silent server", silent_server),
    ("awaited standby", |board, now| {
        silent_server(board, now);
        board.source.standby_wait = Some("the standby is down".into());
    }),
    ("lost slot", |board, now| {
        let sample = ServerHealth {
            wal_status: Some("lost".to_owned()),
            ..sample(now)
        };
        board.source.server(Some(sample), now);
    }),
    ("unpublished table", |board, _| {
        trouble(board, Trouble::Publication, LogCode::TableNotPublished);
    }),
    ("retained wal", |board, _| {
        trouble(board, Trouble::Slot, LogCode::SlotRetainsWal);
    }),
    ("blocked slot creation", |board, _| {
        trouble(board, Trouble::SetUp, LogCode::SlotCreationBlocked);
    }),
    ("replay", |board, _| {
        trouble(board, Trouble::SetUp, LogCode::OffsetCheckSlow);
    }),
];

const CONCERNS: &[Report] = &[
    ("awaited table", |board, _| {
        let concerns = &mut board.source.concerns;
        concerns.add(ConcernKind::AwaitedTable, &"no table".into());
    }),
    ("concerns", |board, _| {
        use ConcernKind::*;
        for kind in [
            ExposedColumn,
            UnknownTable,
            WithheldTable,
            WithheldSnapshot,
            GuardedColumn,
            GuardedTable,
            LargeOffset,
            UnsentPartition,
            RejectedWrites,
            BlockedSession,
            DeletedBeforePublication,
            LostOffset,
        ] {
            board.source.concerns.add(kind, &"the warning".into());
        }
    }),
];

const OF_SINKS: &[Report] = &[
    ("idle", |board, now| {
        board.backlog(Some(Backlog::default()), 0, now);
    }),
    ("unknown lag", |board, now| board.backlog(None, 0, now)),
    ("pending records", |board, now| {
        let backlog = Backlog {
            records: [("orders".to_owned(), 3)].into(),
            ..Backlog::default()
        };
        board.backlog(Some(backlog), 0, now);
    }),
    ("stalled partition", |board, now| {
        let cause = CodedMessage::new(LogCode::KafkaTransactionOpen, "an open transaction");
        let stall = SinkStall::of_partition(&("orders".to_owned(), 0), now.monotonic, cause);
        board.sink.stalls.push(stall);
    }),
    ("rejected task", |board, now| {
        board.sink.stalls.push(SinkStall {
            topic: None,
            partition: None,
            since: now.monotonic,
            cause: CodedMessage::new(LogCode::ConsumerGroupConflict, "cannot join"),
            is_certain: true,
        });
    }),
    ("missing topic", |board, _| {
        board.sink.missing_topics = Some("no topic orders".into());
    }),
    ("warning", |board, _| {
        let warning = CodedMessage::new(LogCode::SinkTableUnlogged, "an unlogged table");
        board.sink.warnings.push(warning);
    }),
];

/// Returns the name and status of each example: before and after readiness notices a wait.
pub(crate) fn examples() -> Vec<(String, ConnectorStatus)> {
    let mut examples = Vec::new();
    for (direction, reports) in [(Direction::Source, OF_SOURCES), (Direction::Sink, OF_SINKS)] {
        // A sink takes no snapshot.
        let has_state =
            |state: &&Report| direction == Direction::Source || state.0 != "snapshotting";
        for report in STATES.iter().filter(has_state).chain(reports) {
            for age in [5, 35] {
                examples.push(example(direction, "topic offsets", &[*report], age));
            }
        }
        examples.push(example(direction, "topic offsets", &STATES[..1], 65));
        // Everything at once, which fixes the order of the lists.
        for state in STATES.iter().filter(has_state) {
            let all = [&[*state], reports].concat();
            let (_, status) = example(direction, "file offsets", &all, 35);
            examples.push((format!("{direction:?}, {}, everything", state.0), status));
        }
    }
    for reports in [&[STATES[1], CONCERNS[0]][..], &CONCERNS[1..]] {
        examples.push(example(Direction::Source, "topic offsets", reports, 5));
    }
    examples
}

/// Returns the status of a streaming connector `age` seconds after its `reports`.
fn example(
    direction: Direction,
    offsets: &str,
    reports: &[Report],
    age: u64,
) -> (String, ConnectorStatus) {
    let start = Now::read();
    let about = About {
        name: "orders".to_owned(),
        direction,
        slot: (direction == Direction::Source).then(|| "orders".to_owned()),
        topic_prefix: None,
        database: "shop".to_owned(),
        offsets: offsets.to_owned(),
        dead_letters: None,
    };
    let reporter = Reporter::new(about, start);
    reporter.board.lock().files = Some(ConnectorFiles {
        worker: None,
        connector: "orders".to_owned(),
        is_clustered: true,
    });
    reporter.board.lock().state(State::Streaming, start);
    for (_, report) in reports {
        report(&mut reporter.board.lock(), start);
    }
    let now = Now {
        monotonic: start.monotonic + Duration::from_secs(age),
        unix_us: start.unix_us + micros(Duration::from_secs(age)),
    };
    if let Some(sample) = &mut reporter.board.lock().source.sample {
        sample.at = now.monotonic;
    }
    let names = Vec::from_iter(reports.iter().map(|(name, _)| *name)).join(", ");
    let name = format!("{direction:?}, {names}, {age} s");
    (name, ConnectorStatus::new(&reporter, now))
}

fn retry(board: &mut Board, now: Now) {
    board.error_code = LogCode::PostgresUnreachable;
    let state = State::Retrying {
        error: "connection refused".to_owned(),
        attempt: 2,
        next_in: Duration::from_secs(1),
    };
    board.state(state, now);
}

fn wait_for_kafka(board: &mut Board, now: Now) {
    let queue = Queue {
        waits_for_kafka: true,
        ..Queue::default()
    };
    board.queue(queue, 0, now);
}

fn kafka_error(board: &mut Board, _: Now) {
    trouble(board, Trouble::Kafka, LogCode::KafkaUnreachable);
}

fn silent_server(board: &mut Board, now: Now) {
    board.source.server(Some(sample(now)), now);
}

fn trouble(board: &mut Board, with: Trouble, code: LogCode) {
    let error = OngoingError {
        message: CodedMessage::new(code, format!("the text of {}", code.name())),
        age: (with == Trouble::Kafka).then_some(Duration::from_secs(4)),
    };
    board.source.trouble(with, Some(error));
}

fn at(position: u64) -> Progress {
    let lsn = Lsn::new(position);
    Progress {
        received: lsn,
        delivered: lsn,
        stored: lsn,
        confirmed: lsn,
        ..Progress::default()
    }
}

fn sample(now: Now) -> ServerHealth {
    ServerHealth {
        wal_position: Lsn::new(2_000).unwrap(),
        clock_us: None,
        wal_status: None,
        safe_wal_size: None,
        retained_bytes: None,
        invalidation_reason: None,
        inactive_seconds: None,
        seconds_to_limit: None,
        limit_bytes: None,
        at: now.monotonic,
    }
}
