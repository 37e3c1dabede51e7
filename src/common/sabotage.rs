//! Ways to break the promises on purpose, for the test of the tests: `make torture-check` builds
//! with the feature `sabotage` and expects each of them to be found. No other build contains this.
//!
//! Each has a name, which is asked for at the one place that breaks its promise. The tables in
//! `tests/torture/check.rs` and `tests/it/kit/sabotage.rs` say what each is and who finds it.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::producer::{BaseProducer, Producer as _, ProducerContext};

use crate::common::error::Failure;
use crate::common::lsn::{CommitInfo, Lsn, ResumePoint};
use crate::common::record::{Origin, Record};

/// Whether the environment asks for this sabotage; without it this build is as honest as any.
pub(crate) fn is(name: &str) -> bool {
    static ASKED: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("WALPOST_SABOTAGE").ok());
    ASKED.as_deref() == Some(name)
}

/// Records from one strike to the next.
const INTERVAL: u64 = 40;

type Held = (Record<'static>, Origin);

/// A record that waits for a later one of its key to overtake it.
static HELD: Mutex<Option<Held>> = Mutex::new(None);

/// What to enqueue in place of `record`; `None` leaves it alone.
pub(crate) fn instead_of(record: &Record<'_>, origin: Origin) -> Option<Vec<Held>> {
    static SEEN: AtomicU64 = AtomicU64::new(0);
    if is("leak") {
        let payload = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
        tracing::debug!(%payload, "enqueued");
    }
    let own = || (record.clone().into_owned(), origin);
    let strikes = SEEN.fetch_add(1, Ordering::Relaxed) % INTERVAL == INTERVAL - 1;
    if strikes && is("lose") {
        return Some(Vec::new());
    }
    if strikes && is("double") {
        return Some(vec![own(), own()]);
    }
    if !is("reorder") {
        return None;
    }
    let mut held = HELD.lock();
    if held
        .as_ref()
        .is_some_and(|(held, _)| held.key == record.key)
    {
        return Some(vec![own(), held.take()?]);
    }
    (strikes && held.is_none()).then(|| {
        *held = Some(own());
        Vec::new()
    })
}

/// A record that was not overtaken goes with its batch.
pub(crate) fn held() -> Option<Held> {
    HELD.lock().take()
}

/// Drops the tombstone of a delete, or the create of a key change, from the records of a held row.
pub(crate) fn without_last_record<T>(mut records: Vec<T>) -> Vec<T> {
    if (records.len() == 2 && is("lose-tombstone")) || (records.len() == 3 && is("lose-create")) {
        records.pop();
    }
    records
}

/// Gives out a position that Kafka has not acknowledged, each once.
pub(crate) fn early(end: Option<ResumePoint>) -> Option<ResumePoint> {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let end = end.filter(|_| is("early"))?;
    let lsn = end.lsn().as_u64();
    (LAST.fetch_max(lsn, Ordering::Relaxed) < lsn).then_some(end)
}

/// Takes a position that could not be written for a stored one.
pub(crate) fn unstored(failure: Failure) -> Result<(), Failure> {
    if is("unstored") { Ok(()) } else { Err(failure) }
}

/// Takes a transaction that has only begun for one that has ended: where its commit will be, plus one,
/// is past it.
pub(crate) fn part(final_lsn: u64, commit: CommitInfo) -> Option<ResumePoint> {
    let end = Lsn::new(final_lsn + 1).filter(|_| is("part"))?;
    Some(ResumePoint::after_commit(end, commit))
}

/// Commits the events by themselves, well before the position behind them.
pub(crate) fn apart(client: &BaseProducer<impl ProducerContext>) {
    if is("apart") {
        let _repeated = client.commit_transaction(Duration::from_secs(5));
        std::thread::sleep(Duration::from_millis(300));
        let _failed = client.begin_transaction();
    }
}

/// Leaves one row out of a recovery.
pub(crate) fn omit_one<Id: Copy + Eq + Hash>(rows: &mut HashSet<Id>) {
    if let Some(row) = rows.iter().next().copied().filter(|_| is("omit")) {
        rows.remove(&row);
    }
}

/// Starts a comparison's scan after the last record, so that it finds no row in Kafka.
pub(crate) fn scan_start(from_ms: Option<i64>) -> Option<i64> {
    if is("ignore-kafka") {
        return Some(i64::MAX);
    }
    from_ms
}

/// Whether a transaction of a sink ends where it was split.
pub(crate) fn interrupts() -> bool {
    static SEEN: AtomicU64 = AtomicU64::new(0);
    SEEN.fetch_add(1, Ordering::Relaxed) % 5 == 4
}

/// Stores the offsets behind all that a member of a group has taken, whether it was applied or not.
pub(crate) fn store_taken(consumer: &BaseConsumer<impl ConsumerContext>) {
    if let Ok(positions) = consumer.position() {
        let _unknown = consumer.commit(&positions, CommitMode::Sync);
    }
}
