use std::time::Duration;

use super::*;
use crate::common::error::Class;
use crate::common::log::{LogCode, OngoingError};
use crate::common::lsn::Lsn;
use crate::observability::clock::micros;
use crate::observability::reports::{
    About, Awaited, Backlog, Direction, Progress, Queue, ServerHealth, SnapshotView, Trouble,
};
use crate::observability::status::problems::views::{Obstacle, reasons};
use crate::observability::status::problems::{Problem, ProblemKind, growing_lag};

/// The connector's problems, as if its thread were sending heartbeats.
fn responsive(reporter: &Reporter, now: Now) -> Vec<Problem> {
    let mut problems = problems::current(reporter, &reporter.board.lock(), now);
    problems.retain(|it| it.kind != ProblemKind::Unresponsive);
    problems
}

fn obstacles(reporter: &Reporter, now: Now) -> Vec<Obstacle> {
    views::obstacles(&responsive(reporter, now))
}

fn reporter() -> (Reporter, Now) {
    let now = Now::read();
    let about = About {
        name: "orders".to_owned(),
        direction: Direction::Source,
        slot: Some("orders".to_owned()),
        topic_prefix: Some("shop".to_owned()),
        database: "shop".to_owned(),
        offsets: "file /tmp/offsets".to_owned(),
        dead_letters: None,
    };
    (Reporter::new(about, now), now)
}

fn later(now: Now, seconds: u64) -> Now {
    Now {
        monotonic: now.monotonic + Duration::from_secs(seconds),
        unix_us: now.unix_us + i64::try_from(seconds).unwrap() * 1_000_000,
    }
}

fn at(raw: u64) -> Progress {
    let lsn = Lsn::new(raw);
    Progress {
        received: lsn,
        delivered: lsn,
        stored: lsn,
        confirmed: lsn,
        ..Progress::default()
    }
}

fn waiting() -> Queue {
    Queue {
        waits_for_kafka: true,
        ..Queue::default()
    }
}

fn retrying(seconds: u64) -> State {
    State::Retrying {
        error: "connect to db:5432".to_owned(),
        attempt: 3,
        next_in: Duration::from_secs(seconds),
    }
}

#[test]
fn kafka_or_postgres_being_away_is_live_but_not_ready() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(retrying(20), now);
    assert!(not_live(&reporter, later(now, 59)).is_empty());
    let reasons = not_ready(&reporter, later(now, 5));
    assert_eq!(reasons, ["waiting for attempt 3 after: connect to db:5432"]);
}

#[test]
fn a_loop_without_beat_is_not_live_and_a_long_wait_is_no_silence() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    assert!(not_live(&reporter, later(now, 60)).is_empty());
    assert_eq!(not_live(&reporter, later(now, 61)).len(), 1);
    reporter.board.lock().state(retrying(300), now);
    assert!(not_live(&reporter, later(now, 300)).is_empty());
    assert_eq!(not_live(&reporter, later(now, 361)).len(), 1);
}

#[test]
fn starting_is_not_ready_streaming_and_standby_are_stopping_is_not() {
    let (reporter, now) = reporter();
    assert!(!not_ready(&reporter, now).is_empty());
    let standby = State::Standby {
        holder: "pid 7".to_owned(),
    };
    for state in [State::Streaming, State::Snapshotting, standby] {
        reporter.board.lock().state(state, now);
        assert!(not_ready(&reporter, now).is_empty());
    }
    reporter.board.lock().state(State::Stopping, now);
    assert_eq!(not_ready(&reporter, now), ["stopping"]);
}

#[test]
fn a_stop_on_an_error_is_live_not_ready_and_keeps_its_reason() {
    let (reporter, now) = reporter();
    let stopped = State::Stopped {
        class: Some(Class::Gap),
        error: Some("the slot is gone".to_owned()),
    };
    reporter.board.lock().state(stopped, now);
    assert!(not_live(&reporter, later(now, 3_600)).is_empty());
    assert_eq!(not_ready(&reporter, now), ["stopped: the slot is gone"]);
    assert!(!finished(&reporter));
}

#[test]
fn records_that_kafka_does_not_acknowledge_make_it_unready_and_an_acknowledgement_ready() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    let mut progress = at(1_000);
    progress.undelivered_since_us = Some(now.unix_us);
    reporter.board.lock().progress(&progress, 0, now);
    assert!(not_ready(&reporter, later(now, 30)).is_empty());
    let reasons = not_ready(&reporter, later(now, 31));
    assert!(reasons[0].contains("acknowledgement"), "{reasons:?}");
    reporter.board.lock().progress(&progress, 1, later(now, 32));
    assert!(not_ready(&reporter, later(now, 33)).is_empty());
}

/// Each attempt ends after 16 s: the next one waits for the same answer.
#[test]
fn a_new_attempt_does_not_make_a_stall_young() {
    let (reporter, start) = reporter();
    let mut now = start;
    for attempt in 0..3 {
        reporter.board.lock().state(State::Starting, now);
        reporter.board.lock().state(State::Streaming, now);
        reporter.board.lock().progress(&at(1_000), 0, now);
        // What was read before is read again, and passes Kafka by.
        reporter.board.lock().progress(&at(1_100), 0, now);
        // First the last attempt's error, then also the stall.
        assert_eq!(not_ready(&reporter, now).len(), attempt);
        reporter.board.lock().queue(waiting(), 0, now);
        now = later(now, 16);
        reporter.board.lock().state(retrying(3), now);
        now = later(now, 3);
    }
    reporter.board.lock().state(State::Streaming, now);
    assert!(not_ready(&reporter, now)[0].contains("kafka"));
    reporter.board.lock().progress(&at(1_200), 1, now);
    assert!(not_ready(&reporter, now).is_empty(), "kafka has answered");
}

#[test]
fn a_start_says_whom_it_waits_for_and_what_went_wrong_before() {
    let (reporter, now) = reporter();
    assert_eq!(
        not_ready(&reporter, now),
        ["starting, waiting for postgres"]
    );
    reporter.board.lock().state(retrying(5), now);
    reporter.board.lock().state(State::Starting, now);
    reporter.board.lock().source.awaited = Awaited::Offsets;
    let expected = "starting, waiting for the stored offset (file /tmp/offsets); the last attempt: \
                    connect to db:5432";
    assert_eq!(not_ready(&reporter, now), [expected]);
}

#[test]
fn idle_is_ready_for_ever() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    reporter.board.lock().progress(&at(1_000), 0, now);
    for step in 1..=10 {
        let now = later(now, step * 5);
        reporter.board.lock().source.server(sample(1_000, now), now);
        assert!(not_ready(&reporter, now).is_empty());
    }
}

#[test]
fn a_server_ahead_of_a_silent_stream_makes_it_unready() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    reporter.board.lock().progress(&at(1_000), 0, now);
    for step in 1..=8 {
        let now = later(now, step * 5);
        reporter
            .board
            .lock()
            .source
            .server(sample(1_000 + step * 100, now), now);
    }
    let reasons = not_ready(&reporter, later(now, 40));
    assert!(reasons[0].contains("nothing has arrived"), "{reasons:?}");
}

/// Inside a transaction whose first record waits for Kafka nothing is read: the reason is Kafka.
#[test]
fn a_record_of_an_unfinished_transaction_that_waits_is_the_reason() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    reporter.board.lock().progress(&at(1_000), 0, now);
    reporter.board.lock().queue(waiting(), 0, now);
    for step in 1..=8 {
        let now = later(now, step * 5);
        reporter.board.lock().source.server(sample(2_000, now), now);
        let reasons = not_ready(&reporter, now);
        assert!(
            reasons.iter().all(|text| text.contains("acknowledgement")),
            "{reasons:?}"
        );
    }
    assert!(!not_ready(&reporter, later(now, 40)).is_empty());
}

/// Reports a complete transaction of this age, with `records` queued and `acknowledged` in all.
fn report(reporter: &Reporter, age: u64, records: usize, acknowledged: u64, now: Now) {
    let progress = Progress {
        undelivered_since_us: Some(now.unix_us - micros(Duration::from_secs(age))),
        ..at(1_000)
    };
    let mut board = reporter.board.lock();
    board.progress(&progress, acknowledged, now);
    board.queue(
        Queue {
            records,
            ..waiting()
        },
        acknowledged,
        now,
    );
}

#[test]
fn an_old_backlog_is_ready_only_while_it_is_being_acknowledged() {
    let (reporter, start) = reporter();
    reporter.board.lock().state(State::Streaming, start);
    report(&reporter, 48, 100, 0, start);
    assert!(not_ready(&reporter, later(start, 2)).is_empty());
    assert!(not_ready(&reporter, later(start, 4))[0].contains("52 s old"));
    for step in 1..=5 {
        let now = later(start, step * 10);
        report(&reporter, 48 + step * 10, 100 - step as usize, step, now);
        assert!(not_ready(&reporter, later(now, 9)).is_empty());
    }
}

#[test]
fn an_old_transaction_without_records_needs_no_acknowledgement() {
    let (reporter, start) = reporter();
    reporter.board.lock().state(State::Streaming, start);
    let deletes = Progress {
        receiving_since_us: Some(start.unix_us - micros(Duration::from_secs(3_600))),
        ..at(1_000)
    };
    reporter.board.lock().progress(&deletes, 0, start);
    let now = later(start, 10);
    assert_eq!(not_ready(&reporter, now), [""; 0]);
    reporter.board.lock().progress(&deletes, 0, now);
    reporter.board.lock().queue(waiting(), 0, now);
    assert_eq!(not_ready(&reporter, later(now, 2)), [""; 0]);
    assert!(not_ready(&reporter, later(now, 4))[0].contains("oldest undelivered"));
}

#[test]
fn a_source_that_delivers_is_unready_while_its_lag_grows_in_bytes_and_seconds() {
    let (reporter, start) = reporter();
    reporter.board.lock().state(State::Streaming, start);
    // Writes are twice as fast as delivery, and stop after 150 s.
    for second in 1..300 {
        let now = later(start, second);
        let progress = Progress {
            received: Lsn::new(second * 100 + 50),
            undelivered_since_us: Some(now.unix_us - micros(Duration::from_secs(second) / 2)),
            ..at(second * 100)
        };
        let mut board = reporter.board.lock();
        board.source.server(sample(second.min(150) * 200, now), now);
        board.progress(&progress, second, now);
        let reason = growing_lag(&board, now);
        assert_eq!(
            reason.is_some(),
            (151..181).contains(&second),
            "{second}: {reason:?}"
        );
    }
}

#[test]
fn a_source_that_catches_up_with_a_burst_is_ready_despite_the_wal_of_other_tables() {
    let (reporter, start) = reporter();
    let mut board = reporter.board.lock();
    board.state(State::Streaming, start);
    for second in 1..300 {
        let now = later(start, second);
        let progress = Progress {
            undelivered_since_us: Some(start.unix_us),
            ..at(second * 100)
        };
        board.source.server(sample(second * 200, now), now);
        board.progress(&progress, second, now);
        assert!(growing_lag(&board, now).is_none(), "{second}");
    }
}

#[test]
fn acknowledgements_of_other_partitions_do_not_hide_a_stalled_one() {
    let (reporter, start) = reporter();
    reporter.board.lock().state(State::Streaming, start);
    for second in 0..40 {
        let now = later(start, second);
        report(&reporter, second, 1, second, now);
        assert_eq!(
            not_ready(&reporter, now).is_empty(),
            second <= 31,
            "{second}"
        );
    }
}

#[test]
fn a_snapshot_is_stalled_only_while_neither_tables_nor_kafka_advance() {
    let (reporter, start) = reporter();
    let stalls_at = |second| reasons(&responsive(&reporter, later(start, second))).concat();
    let finish_empty_table = |tables_done, second| {
        let view = SnapshotView {
            tables_done,
            ..SnapshotView::default()
        };
        reporter
            .board
            .lock()
            .source
            .snapshot(Some(view), later(start, second));
    };
    reporter
        .board
        .lock()
        .source
        .server(sample(1_000, start), start);
    reporter
        .board
        .lock()
        .state(State::Snapshotting, later(start, 20));
    assert_eq!(stalls_at(50), "");
    reporter.board.lock().snapshot_advanced(later(start, 50));
    assert_eq!(stalls_at(80), "");

    finish_empty_table(1, 80);
    finish_empty_table(2, 110);
    finish_empty_table(2, 130);
    assert_eq!(stalls_at(140), "");
    assert!(stalls_at(141).contains("nothing has arrived"));
    let shown = obstacles(&reporter, later(start, 141));
    assert_eq!(shown[0].what, "the snapshot waits for postgres");

    // Records of an open Kafka transaction do not count as delivered.
    reporter.board.lock().queue(waiting(), 0, later(start, 150));
    reporter.board.lock().snapshot_advanced(later(start, 170));
    finish_empty_table(3, 190);
    assert_eq!(stalls_at(200), "");
    assert!(stalls_at(201).contains("without an acknowledgement"));
}

#[test]
fn only_a_new_step_restarts_the_startup_timer() {
    let (reporter, start) = reporter();
    let mut board = reporter.board.lock();
    board.startup_reached("first", later(start, 20));
    board.state(retrying(1), later(start, 30));
    board.state(State::Starting, later(start, 31));
    board.startup_reached("first", later(start, 50));
    assert_eq!(board.interrupted_for(later(start, 60)).as_secs(), 40);
}

#[test]
fn attempts_that_repeat_the_same_records_are_no_progress() {
    let (reporter, mut now) = reporter();
    for attempt in 0..3 {
        reporter.board.lock().state(State::Snapshotting, now);
        reporter
            .board
            .lock()
            .queue(Queue::default(), attempt + 1, now);
        assert_eq!(not_ready(&reporter, now).len() as u64, attempt);
        now = later(now, 16);
        if attempt < 2 {
            reporter.board.lock().state(retrying(0), now);
        }
    }
    assert!(not_ready(&reporter, now)[0].contains("2 attempts"));
    reporter.board.lock().queue(Queue::default(), 4, now);
    assert!(
        not_ready(&reporter, later(now, 9)).is_empty(),
        "it got further"
    );
    reporter.board.lock().progress(&at(1_000), 4, now);
    assert!(
        not_ready(&reporter, now).is_empty(),
        "the position advanced"
    );
}

#[test]
fn lost_connections_of_an_idle_source_with_heartbeats_are_no_retry_loop() {
    let (reporter, mut now) = reporter();
    for heartbeats in 1..=3 {
        reporter.board.lock().state(retrying(0), now);
        now = later(now, 1);
        reporter.board.lock().state(State::Streaming, now);
        reporter.board.lock().source.server(sample(1_000, now), now);
        reporter
            .board
            .lock()
            .progress(&at(1_000), heartbeats - 1, now);
        reporter
            .board
            .lock()
            .queue(Queue::default(), heartbeats, now);
        assert_eq!(not_ready(&reporter, now), [""; 0]);
        now = later(now, 20);
    }
}

#[test]
fn a_server_that_was_ahead_and_no_longer_answers_makes_it_unready() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    reporter.board.lock().progress(&at(1_000), 0, now);
    reporter.board.lock().source.server(sample(2_000, now), now);
    assert!(not_ready(&reporter, later(now, 31))[0].contains("nothing has arrived"));
}

#[test]
fn a_sink_whose_lag_measurement_hangs_is_unready() {
    let (source, now) = reporter();
    let sink = Reporter::new(
        About {
            slot: None,
            ..source.about
        },
        now,
    );
    sink.board.lock().state(State::Streaming, now);
    sink.board.lock().backlog(Some(Backlog::default()), 0, now);
    assert!(not_ready(&sink, later(now, 30)).is_empty());
    assert!(not_ready(&sink, later(now, 31))[0].contains("could not be measured"));
}

#[test]
fn a_lost_slot_makes_it_unready() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    reporter.board.lock().progress(&at(1_000), 0, now);
    let mut told = sample(1_000, now);
    if let Some(told) = &mut told {
        told.wal_status = Some("lost".to_owned());
    }
    reporter.board.lock().source.server(told, now);
    assert_eq!(not_ready(&reporter, now).len(), 1);
}

#[test]
fn a_known_trouble_makes_it_unready_until_it_is_over_or_a_new_attempt_begins() {
    let (reporter, now) = reporter();
    let text = "the publication does not publish inserts";
    let trouble = || Some(OngoingError::new(LogCode::TableNotPublished, text));
    reporter.board.lock().state(State::Streaming, now);
    reporter
        .board
        .lock()
        .source
        .trouble(Trouble::Publication, trouble());
    assert_eq!(not_ready(&reporter, now), [text]);
    reporter
        .board
        .lock()
        .source
        .trouble(Trouble::Publication, None);
    assert!(not_ready(&reporter, now).is_empty());
    reporter
        .board
        .lock()
        .source
        .trouble(Trouble::Publication, trouble());
    reporter.board.lock().state(State::Starting, now);
    reporter.board.lock().state(State::Streaming, now);
    assert!(not_ready(&reporter, now).is_empty());
}

#[test]
fn a_wait_for_the_registry_is_not_blamed_on_kafka() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    reporter.board.lock().queue(waiting(), 0, now);
    reporter.board.lock().source.waits_for_registry = true;
    assert_eq!(
        not_ready(&reporter, later(now, 31)),
        ["waiting for the schema registry"]
    );
    reporter.board.lock().state(State::Starting, now);
    reporter.board.lock().state(State::Streaming, now);
    assert!(not_ready(&reporter, now).is_empty());
}

#[test]
fn saying_the_same_state_again_does_not_make_a_stall_young() {
    let (reporter, now) = reporter();
    reporter.board.lock().state(State::Streaming, now);
    let mut progress = at(1_000);
    progress.undelivered_since_us = Some(now.unix_us);
    reporter.board.lock().progress(&progress, 0, now);
    reporter
        .board
        .lock()
        .state(State::Streaming, later(now, 20));
    assert!(!not_ready(&reporter, later(now, 31)).is_empty());
}

#[test]
fn a_cause_stays_until_delivery_makes_progress_or_nothing_is_left() {
    let failure = State::Retrying {
        error: "produce to topic t: denied; grant WRITE".to_owned(),
        attempt: 1,
        next_in: Duration::ZERO,
    };
    // The attempt's age, position, acknowledgements, whether a record waits, and the server's position.
    for (case, age, position, acks, waits, server, is_resolved) in [
        ("only streaming", 1, 1_000, 0, false, None, false),
        (
            "not read again yet",
            20,
            1_000,
            0,
            false,
            Some(2_000),
            false,
        ),
        ("waiting again", 20, 1_000, 0, true, Some(1_000), false),
        ("repeated records", 1, 1_000, 5, true, None, false),
        ("a keepalive", 1, 1_100, 0, false, Some(2_000), false),
        ("delivered", 1, 1_100, 1, true, Some(2_000), true),
        ("a long transaction", 11, 1_000, 5, true, None, true),
        ("nothing left", 1, 1_000, 0, false, Some(1_000), true),
        ("idle, without a sample", 11, 1_000, 0, false, None, true),
    ] {
        let (reporter, start) = reporter();
        reporter.board.lock().error_code = LogCode::KafkaAclMissing;
        let is_named = |now| {
            let shown = format!("{:?}", obstacles(&reporter, now));
            let is_named = shown.contains("topic t") && shown.contains("grant the permission");
            assert_eq!(not_ready(&reporter, now).is_empty(), !is_named, "{case}");
            is_named
        };
        reporter.board.lock().state(State::Streaming, start);
        reporter
            .board
            .lock()
            .source
            .server(sample(1_000, start), start);
        reporter.board.lock().progress(&at(1_000), 0, start);
        for state in [failure.clone(), State::Starting, State::Streaming] {
            reporter.board.lock().state(state, start);
            assert!(is_named(start), "{case}");
        }
        let now = later(start, age);
        if let Some(server) = server {
            reporter
                .board
                .lock()
                .source
                .server(sample(server, now), now);
        }
        if waits {
            reporter.board.lock().queue(waiting(), 0, now);
        }
        reporter.board.lock().progress(&at(position), acks, now);
        assert_eq!(is_named(now), !is_resolved, "{case}");
    }
}

fn sample(position: u64, now: Now) -> Option<ServerHealth> {
    Some(ServerHealth {
        wal_position: Lsn::new(position).unwrap(),
        clock_us: None,
        wal_status: None,
        safe_wal_size: None,
        retained_bytes: None,
        invalidation_reason: None,
        inactive_seconds: None,
        seconds_to_limit: None,
        limit_bytes: None,
        at: now.monotonic,
    })
}
