use serde_json::{Value, json};

use super::*;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::offset::SnapshotMembers;
use crate::publish::incremental::waits::{FailedStep, JobObstacle};

fn job(oid: u32) -> Job {
    Job::new(format!("s.t{oid}"), Oid(oid), Wanted::All)
}

fn load_of(tables: u32) -> Queue {
    let mut queue = Queue::new(SnapshotMembers::default(), Vec::new(), Lsn::MIN);
    queue
        .work
        .begin_load((0..tables).map(job).collect(), &HashSet::new());
    queue
}

fn checkpoint(queue: &mut Queue, number: u64) -> SnapshotMembers {
    let mut stored = SnapshotMembers::default();
    queue.checkpoint(|members| {
        stored = members;
        number
    });
    stored
}

fn restarted(mut queue: Queue) -> Queue {
    Queue::new(checkpoint(&mut queue, 1), Vec::new(), Lsn::MIN)
}

fn end_front(queue: &mut Queue, state: SnapshotPhase) {
    let id = queue.work.jobs.front_id().unwrap();
    queue.end(id, state, None);
}

fn state(queue: &Queue) -> Option<SnapshotPhase> {
    queue.work.load.view(&queue.work.jobs).map(|it| it.state)
}

#[test]
fn a_load_is_complete_once_its_end_is_durable() {
    let mut queue = load_of(50);
    queue.work.jobs.front_mut().unwrap().scan.rows = 7;
    end_front(&mut queue, SnapshotPhase::Completed);
    let mut queue = restarted(queue);
    let view = queue.work.load.view(&queue.work.jobs).unwrap();
    assert_eq!((view.tables, view.tables_done, view.rows), (50, 1, 7));
    assert_eq!(queue.views(0).len(), 1);
    for _ in 1..50 {
        end_front(&mut queue, SnapshotPhase::Completed);
    }
    assert_eq!(checkpoint(&mut queue, 2).work, None);
    assert!(!queue.work.load.on_stored(1));
    assert_eq!(state(&queue), Some(SnapshotPhase::Running));
    assert!(queue.work.load.on_stored(2));
    assert_eq!(state(&queue), Some(SnapshotPhase::Completed));
    assert!(queue.views(2).is_empty());
}

#[test]
fn an_unloaded_table_needs_a_whole_snapshot_or_a_drop() {
    let mut queue = load_of(2);
    for result in [SnapshotPhase::Stopped, SnapshotPhase::Failed] {
        end_front(&mut queue, result);
        assert!(queue.work.load.take_new_failure());
    }
    let mut queue = restarted(queue);
    assert!(queue.work.load.forget_failures_of(|oid| oid == Oid(1)));
    for wanted in [Wanted::Where("id > 1".to_owned()), Wanted::All] {
        assert_eq!(state(&queue), Some(SnapshotPhase::Failed));
        assert!(checkpoint(&mut queue, 1).has_unfinished_load());
        queue.work.jobs.push_back(Job { wanted, ..job(0) });
        end_front(&mut queue, SnapshotPhase::Completed);
        checkpoint(&mut queue, 1);
    }
    assert!(queue.work.load.on_stored(1));
}

#[test]
fn failures_beyond_the_stored_list_last_until_a_dismissal() {
    let mut queue = load_of(101);
    for _ in 0..101 {
        end_front(&mut queue, SnapshotPhase::Stopped);
    }
    queue.work.load.forget_failures_of(|_| true);
    let mut queue = restarted(queue);
    assert_eq!(state(&queue), Some(SnapshotPhase::Failed));
    queue.work.load.dismiss(&queue.work.jobs);
    assert_eq!(state(&queue), None);
}

#[test]
fn a_new_snapshot_replaces_only_the_tables_that_it_covers() {
    let mut queue = load_of(3);
    queue.work.jobs.front_mut().unwrap().scan.rows = 7;
    queue
        .work
        .begin_load(vec![job(2)], &HashSet::from([Oid(1), Oid(2)]));
    let jobs = queue.work.jobs.iter().map(|it| (it.oid, it.scan.rows));
    assert_eq!(Vec::from_iter(jobs), [(Oid(0), 0), (Oid(2), 0)]);
    assert_eq!(queue.work.jobs.initial_count(), 2);
}

#[test]
fn earlier_releases_find_each_owed_table_among_the_jobs() {
    let text = checkpoint(&mut load_of(50), 1).whole_work().unwrap();
    let work: Value = serde_json::from_str(&text).unwrap();
    let last = &work["jobs"][49];
    let members = ["table", "oid", "wanted", "is_initial"].map(|name| &last[name]);
    assert_eq!(json!(members), json!(["s.t49", 49, "all", true]));
    assert!(last["scan"].is_object());
}

#[test]
fn a_wait_is_timed_behind_a_running_snapshot() {
    let mut queue = load_of(2);
    queue.work.jobs.front_mut().unwrap().obstacle = Some(JobObstacle {
        cause: "the topic does not exist".into(),
        code: LogCode::TransientError,
        since: tokio::time::Instant::now(),
        step: FailedStep::Publish,
    });
    queue.work.jobs.move_front_to_back();
    let views = queue.views(0);
    assert_eq!(views[0].state, SnapshotPhase::Running);
    assert!(views[1].waiting_seconds.is_some());
}
