//! Stores the state of incremental snapshots with the offset that it belongs to.
//!
//! The state depends on the stream, so an offset must have the one that held at its LSN, neither an older
//! nor a newer one. Publishing a chunk changes the state without moving the LSN.
//!
//! A replay applies signals and key changes to that state again. A chunk's progress is stored once its rows and all
//! earlier records have been acknowledged, or in its Kafka transaction.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::backlog::Backlog;
use crate::common::lsn::Lsn;

/// The state of incremental snapshots in an offset, as texts that the offset store does not
/// interpret.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct SnapshotMembers {
    /// The snapshots that are unfinished or have failed.
    pub(crate) work: Option<Arc<str>>,
    /// The tables that need no automatic snapshot, by OID.
    pub(crate) known: Option<Arc<str>>,
    /// The part of the queue that `work` leaves out, which may be empty. It is set while a snapshot runs, and never
    /// in a loaded offset.
    pub(crate) backlog: Option<Backlog>,
}

impl SnapshotMembers {
    /// Precedes the text of `known` if its OIDs are those of another database. It is stored until the next listing.
    pub(crate) const OF_OTHER_DATABASE: &str = "moved:";

    /// Whether `known` has the tables of this database.
    pub(crate) fn has_listing(&self) -> bool {
        self.known
            .as_ref()
            .is_some_and(|text| !text.starts_with(Self::OF_OTHER_DATABASE))
    }

    pub(super) fn note_other_database(&mut self) {
        if self.has_listing()
            && let Some(text) = &mut self.known
        {
            *text = format!("{}{text}", Self::OF_OTHER_DATABASE).into();
        }
    }

    /// Whether a table of the initial load is still queued, has failed or was stopped.
    pub(crate) fn has_unfinished_load(&self) -> bool {
        let work = self.work.as_deref();
        work.and_then(|text| serde_json::from_str::<Value>(text).ok())
            .is_some_and(|work| work["load"]["is_unfinished"] == true)
    }

    /// The `schema.table` of each unfinished snapshot in a loaded offset.
    pub(crate) fn queued_tables(&self) -> Vec<String> {
        let text = self.work.as_deref().unwrap_or_default();
        let work: Value = serde_json::from_str(text).unwrap_or_default();
        let jobs = work["jobs"].as_array().into_iter().flatten();
        jobs.filter_map(|job| job["table"].as_str().map(str::to_owned))
            .collect()
    }

    /// Returns `work` with its backlog.
    pub(crate) fn whole_work(&self) -> Option<Arc<str>> {
        let work = self.work.as_ref()?;
        Some(match &self.backlog {
            Some(backlog) => backlog.joined_with(work).into(),
            None => Arc::clone(work),
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct SnapshotLog(Mutex<SnapshotVersions>);

#[derive(Debug, Default)]
struct SnapshotVersions {
    /// The state of incremental snapshots in the last offset, which is at the LSN `at`.
    current: SnapshotMembers,
    at: Option<Lsn>,
    later: VecDeque<Version>,
    /// How many versions have been put into an offset, and into one that is durable.
    encoded: u64,
    stored: u64,
    may_delay: bool,
}

#[derive(Debug)]
struct Version {
    lsn: Lsn,
    members: SnapshotMembers,
    /// This version of the snapshot state counts rows as published that Kafka has not acknowledged
    /// yet.
    awaits_rows: bool,
    has_waiting_client: bool,
}

impl SnapshotVersions {
    fn is_next_due(&self) -> bool {
        self.later
            .front()
            .is_some_and(|next| Some(next.lsn) <= self.at && !next.awaits_rows)
    }
}

impl SnapshotLog {
    pub(super) fn recalled(current: SnapshotMembers) -> Self {
        Self(Mutex::new(SnapshotVersions {
            current,
            ..SnapshotVersions::default()
        }))
    }

    pub(crate) fn current(&self) -> SnapshotMembers {
        self.0.lock().current.clone()
    }

    /// Sets the tables that need no automatic snapshot, for the next offset. Call this before the
    /// stream starts.
    pub(crate) fn set_known(&self, known: Arc<str>) {
        self.0.lock().current.known = Some(known);
    }

    /// Sets the snapshot queue for the next offset. Call this before the stream starts.
    pub(crate) fn set_work(&self, work: Option<Arc<str>>, backlog: Option<Backlog>) {
        let mut state = self.0.lock();
        state.current.work = work;
        state.current.backlog = backlog;
    }

    /// The stream starts at `at`, which counts as stored.
    pub(crate) fn start_at(&self, at: Lsn) {
        self.0.lock().at = Some(at);
    }

    /// Queues the state of incremental snapshots as of the resume point `lsn`, and returns its
    /// version number.
    pub(crate) fn push(&self, lsn: Lsn, members: SnapshotMembers, awaits_rows: bool) -> u64 {
        let mut state = self.0.lock();
        state.later.push_back(Version {
            lsn,
            members,
            awaits_rows,
            has_waiting_client: false,
        });
        state.encoded + state.later.len() as u64
    }

    /// Records that a client waits until the newest version is stored.
    pub(crate) fn note_waiting_client(&self) {
        if let Some(version) = self.0.lock().later.back_mut() {
            version.has_waiting_client = true;
        }
    }

    /// Whether an offset at `lsn` would be the first one with a version that a client waits for.
    pub(crate) fn has_waiting_client_at(&self, lsn: Lsn) -> bool {
        self.0
            .lock()
            .later
            .iter()
            .take_while(|version| version.lsn <= lsn && !version.awaits_rows)
            .any(|version| version.has_waiting_client)
    }

    /// Kafka has acknowledged a batch that ends at `lsn`. That may also be the batch before a chunk at the
    /// same LSN, unless nothing is left in flight.
    pub(crate) fn on_delivered(&self, lsn: Lsn, is_everything: bool) {
        for version in &mut self.0.lock().later {
            version.awaits_rows &= !is_everything && version.lsn >= lsn;
        }
    }

    /// Kafka has acknowledged the rows of all versions up to `number`. An LSN cannot show that for the first of two
    /// chunks in flight.
    pub(crate) fn on_rows_delivered(&self, number: u64) {
        let mut state = self.0.lock();
        let delivered = number.saturating_sub(state.encoded) as usize;
        for version in state.later.iter_mut().take(delivered) {
            version.awaits_rows = false;
        }
    }

    pub(crate) fn awaits_rows(&self) -> bool {
        self.0
            .lock()
            .later
            .iter()
            .any(|version| version.awaits_rows)
    }

    /// Sets whether an initial load is running, and neither a chunk nor a client waits for the next offset.
    pub(crate) fn set_may_delay(&self, may_delay: bool) {
        self.0.lock().may_delay = may_delay;
    }

    pub(super) fn may_delay(&self) -> bool {
        self.0.lock().may_delay
    }

    /// The offset that was encoded last is durable.
    pub(crate) fn on_stored(&self) {
        let mut state = self.0.lock();
        state.stored = state.encoded;
    }

    /// The version number of the newest state of incremental snapshots that is durably stored.
    pub(crate) fn stored(&self) -> u64 {
        self.0.lock().stored
    }

    /// Whether the last offset should be written again, because the state of incremental snapshots
    /// has changed.
    pub(super) fn has_unstored(&self) -> bool {
        self.0.lock().is_next_due()
    }

    /// Whether any version is not encoded yet, even one that waits for its LSN or its rows.
    pub(super) fn has_later_version(&self) -> bool {
        !self.0.lock().later.is_empty()
    }

    /// Whether an offset at `lsn` would have a newer state of incremental snapshots than the last one.
    pub(crate) fn has_unstored_at(&self, lsn: Lsn) -> bool {
        let state = self.0.lock();
        let next = state.later.front();
        next.is_some_and(|next| next.lsn <= lsn && !next.awaits_rows)
    }

    /// Returns the state for the offset at `at`, and forgets earlier versions.
    pub(super) fn advance_to(&self, at: Option<Lsn>) -> SnapshotMembers {
        let mut state = self.0.lock();
        state.at = at;
        while state.is_next_due()
            && let Some(version) = state.later.pop_front()
        {
            state.current = version.members;
            state.encoded += 1;
        }
        state.current.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_at_one_lsn_are_stored_one_by_one() {
        let log = SnapshotLog::default();
        let numbers = [(); 3].map(|()| log.push(Lsn::MIN, SnapshotMembers::default(), true));
        for number in numbers {
            assert!(log.awaits_rows());
            log.on_rows_delivered(number);
            log.advance_to(Some(Lsn::MIN));
            log.on_stored();
            assert_eq!(log.stored(), number);
        }
    }

    #[test]
    fn a_waiting_client_hastens_one_offset_and_only_after_all_its_rows() {
        let log = SnapshotLog::default();
        let lsn = Lsn::new(20).unwrap();
        let first_chunk = log.push(lsn, SnapshotMembers::default(), true);
        let last_chunk = log.push(lsn, SnapshotMembers::default(), true);
        log.note_waiting_client();
        log.on_rows_delivered(first_chunk);
        assert!(log.has_unstored_at(lsn) && !log.has_waiting_client_at(lsn));

        log.on_rows_delivered(last_chunk);
        assert!(log.has_waiting_client_at(lsn));
        assert!(!log.has_waiting_client_at(Lsn::new(19).unwrap()));

        log.advance_to(Some(lsn));
        log.push(lsn, SnapshotMembers::default(), false);
        assert!(!log.has_waiting_client_at(lsn));
    }

    #[test]
    fn an_offset_has_the_state_at_its_lsn_whose_rows_are_acknowledged() {
        let log = SnapshotLog::default();
        let lsn = |raw| Lsn::new(raw).unwrap();
        let stored_at = |raw| log.advance_to(Lsn::new(raw)).work.unwrap().to_string();
        log.start_at(lsn(10));
        for (at, text, awaits_rows) in [
            (10, "request", false),
            (10, "chunk", true),
            (20, "move", false),
        ] {
            let work = Some(text.into());
            let members = SnapshotMembers {
                work,
                ..SnapshotMembers::default()
            };
            log.push(lsn(at), members, awaits_rows);
        }
        log.on_delivered(lsn(10), false);
        assert_eq!(
            (stored_at(10), log.has_unstored()),
            ("request".to_owned(), false)
        );
        log.on_delivered(lsn(10), true);
        assert!(log.has_unstored());
        assert_eq!((stored_at(19), log.stored()), ("chunk".to_owned(), 0));
        assert!(log.has_unstored_at(lsn(20)) && !log.has_unstored_at(lsn(19)));
        log.on_stored();
        assert_eq!((stored_at(20), log.stored()), ("move".to_owned(), 2));
    }
}
