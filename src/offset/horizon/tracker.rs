//! Holds samples, witnesses and events back until the offset has reached them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{
    ComparedEvents, DeleteStatistics, DeliveredEvents, EventBatch, Horizon, VerifiedPosition,
    Witness, XminSample,
};
use crate::common::lsn::Lsn;
use crate::common::xid::XidTime;
use crate::kafka::TopicEnds;

/// Tracks which outbox rows a running connector has delivered and verified, as the [`Horizon`] to
/// store with its offset. The stream and the offset store share it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct HorizonTracker(Arc<Mutex<TrackerState>>);

#[derive(Debug, Default)]
struct TrackerState {
    horizon: Horizon,
    samples: VecDeque<XminSample>,
    witnesses: VecDeque<(String, Witness)>,
    deletes: VecDeque<(Lsn, DeleteStatistics)>,
    events: VecDeque<(Lsn, EventBatch)>,
    /// The events that the offset has reached, and that verification has yet to compare.
    delivered: DeliveredEvents,
    /// The newest offset that is stored, or being stored.
    offset: Option<Lsn>,
    /// Kafka has acknowledged or committed all events up to this LSN.
    stored: Option<Lsn>,
    changed: bool,
    /// The horizon has made routine progress, which need not be stored before the next idle offset.
    advanced: bool,
    /// The connector's Postgres role cannot compare all outbox tables with Kafka, so it cannot
    /// recover skipped events from the tables.
    cannot_recover: bool,
}

impl HorizonTracker {
    /// Discards all tracked state, and continues from the stored `offset` and from `horizon`, the
    /// delivery history that was stored with it.
    pub(crate) fn reset(&self, mut horizon: Horizon, offset: Option<Lsn>) {
        horizon.recovering = None;
        *self.0.lock() = TrackerState {
            delivered: DeliveredEvents::of_count(horizon.uncompared),
            horizon,
            offset,
            ..TrackerState::default()
        };
    }

    /// Replaces the tracked delivery history with `horizon` after a recovery. Queued samples of
    /// open transactions, whose LSNs no stored offset has reached yet, are kept.
    pub(crate) fn replace_keeping_new_samples(&self, mut horizon: Horizon) {
        horizon.recovering = None;
        let mut state = self.0.lock();
        state.horizon = horizon;
        state.offset = None;
    }

    pub(crate) fn members(&self) -> u64 {
        self.0.lock().horizon.members
    }

    pub(crate) fn has_late_tables(&self) -> bool {
        !self.0.lock().horizon.late.is_empty()
    }

    pub(crate) fn set_can_recover(&self, can_recover: bool) {
        self.0.lock().cannot_recover = !can_recover;
    }

    /// Whether the rows that tables had before they were added to the publication cannot be
    /// recovered yet, for example for lack of a privilege.
    pub(crate) fn is_recovery_postponed(&self) -> bool {
        let state = self.0.lock();
        state.cannot_recover && !state.horizon.late.is_empty()
    }

    /// The LSN of the newest offset that is stored or being stored, and a copy of the delivery
    /// history that is kept with the offset.
    pub(crate) fn current(&self) -> (Option<Lsn>, Horizon) {
        let state = self.0.lock();
        (state.offset, state.horizon.clone())
    }

    /// The LSN at which the stream has started, or the last one that it has stored. An idle offset counts
    /// before it is written, since it adds no event.
    pub(crate) fn stored(&self) -> Option<Lsn> {
        self.0.lock().stored
    }

    pub(crate) fn set_stored(&self, lsn: Lsn) {
        self.0.lock().stored = Some(lsn);
    }

    /// Applies `change` to the delivery history that is kept with the offset. If anything changes,
    /// the offset is stored again even if its LSN does not advance.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Horizon)) {
        let mut state = self.0.lock();
        let before = state.horizon.clone();
        change(&mut state.horizon);
        state.changed |= state.horizon != before;
    }

    /// Records that the rows of all transactions before the sample at `lsn` are marked as sent.
    pub(crate) fn set_marked_through(&self, lsn: Lsn) {
        let state = &mut *self.0.lock();
        if let Some(sample) = state.horizon.sample_at(lsn) {
            state.advanced |= state.horizon.marked_below.replace(sample.xmin) != Some(sample.xmin);
        }
    }

    pub(crate) fn add_sample(&self, sample: XminSample) {
        self.0.lock().samples.push_back(sample);
    }

    /// Queues delete statistics, which were read before `lsn`, until the stored offset has reached that LSN.
    pub(crate) fn add_deletes(&self, lsn: Lsn, statistics: DeleteStatistics) {
        self.0.lock().deletes.push_back((lsn, statistics));
    }

    /// Records the topics' end offsets. They are stored with the next offset, whatever its LSN.
    pub(crate) fn add_checkpoint(&self, at: XidTime, ends: BTreeMap<String, TopicEnds>) {
        self.0.lock().horizon.add_checkpoint(at, ends);
    }

    pub(crate) fn add_witness(&self, table: &str, witness: Witness) {
        self.0
            .lock()
            .witnesses
            .push_back((table.to_owned(), witness));
    }

    /// Queues streamed events for verification until the stored offset has reached `end`, the end of their
    /// last commit.
    pub(crate) fn add_events(&self, end: Lsn, events: EventBatch) {
        self.0.lock().events.push_back((end, events));
    }

    pub(crate) fn delivered_events(&self) -> DeliveredEvents {
        self.0.lock().delivered.clone()
    }

    pub(crate) fn unnamed_events(&self) -> Option<u64> {
        self.0.lock().delivered.unnamed()
    }

    /// Starts background verification at `position`, and forgets the events that were delivered so far.
    pub(crate) fn begin_verifying(&self, position: VerifiedPosition) {
        let mut state = self.0.lock();
        state.horizon.verified = Some(position);
        state.delivered = DeliveredEvents::of_count(Some(0));
        state.changed = true;
    }

    /// Marks the number of delivered events as unknown, because the stream counts none while verification is
    /// off.
    pub(crate) fn stop_counting_events(&self) {
        self.0.lock().delivered = DeliveredEvents::of_count(None);
    }

    /// Sets the verified position and forgets the `compared` events in one step, so that the same offset
    /// stores both changes. Does nothing if `is_current` returns false.
    pub(crate) fn set_verified(
        &self,
        position: Option<VerifiedPosition>,
        compared: Option<&ComparedEvents>,
        is_current: impl FnOnce() -> bool,
    ) {
        let mut state = self.0.lock();
        if !is_current() {
            return;
        }
        if let Some(compared) = compared {
            state.delivered.remove(compared);
        }
        // A first run also lacks the oldest rows of the snapshot if a cleanup has run since, so its finding counts
        // only while the position lists it.
        if let (Some(before), Some(after)) = (&state.horizon.verified, &position)
            && before.has_run()
            && after.rows_deleted_ms() > before.rows_deleted_ms()
        {
            state.horizon.vanished_ms = after.rows_deleted_ms();
        }
        match (&state.horizon.verified, &position) {
            (before, after) if before == after => {}
            (Some(before), Some(after)) if after.only_advances(before) => state.advanced = true,
            _ => state.changed = true,
        }
        state.horizon.verified = position;
    }

    /// The newest sample of the server's oldest open transaction, even if the stored offset has not
    /// reached the sample's LSN.
    pub(crate) fn newest_sample(&self) -> Option<XminSample> {
        let state = self.0.lock();
        state
            .samples
            .back()
            .or(state.horizon.samples.last())
            .copied()
    }

    /// Whether the server's oldest open transaction should be sampled: there is no sample yet, or
    /// the offset has passed the LSN of the newest one.
    pub(crate) fn needs_sample(&self) -> bool {
        let newest = self.newest_sample();
        newest.is_none_or(|sample| self.0.lock().offset > Some(sample.lsn))
    }

    /// Whether the delivery history that is kept with the offset has changed, so that the offset
    /// should be stored again at the same LSN.
    pub(crate) fn has_unstored_changes(&self) -> bool {
        let state = self.0.lock();
        let is_reached = |sample: &XminSample| state.offset >= Some(sample.lsn);
        state.changed || state.advanced || state.samples.front().is_some_and(is_reached)
    }

    /// Whether an offset at `at` would store more than samples and routine progress.
    pub(crate) fn has_urgent_changes(&self, at: Lsn) -> bool {
        let state = self.0.lock();
        state.changed || state.events.front().is_some_and(|(end, _)| *end <= at)
    }

    /// Adds the queued samples and events up to the LSN `at` to the delivery history, and encodes
    /// that history for storing with the offset; `None` if it is empty.
    pub(crate) fn encode_for_offset(&self, at: Lsn) -> Option<String> {
        let state = &mut *self.0.lock();
        while let Some(sample) = state.samples.pop_front_if(|sample| sample.lsn <= at) {
            state.horizon.add_sample(sample);
        }
        while let Some((table, witness)) = state.witnesses.pop_front_if(|(_, one)| one.lsn <= at) {
            state.horizon.add_witness(table, witness);
        }
        while let Some((lsn, statistics)) = state.deletes.pop_front_if(|(lsn, _)| *lsn <= at) {
            state.horizon.add_deletes(lsn.as_u64(), statistics);
        }
        while let Some((_, events)) = state.events.pop_front_if(|(end, _)| *end <= at) {
            state.delivered.add(events);
        }
        state.horizon.uncompared = state.delivered.count();
        let recovered = &mut state.horizon.recovered;
        recovered.retain(|(_, until)| *until > at.as_u64());
        state.offset = Some(at);
        state.changed = false;
        state.advanced = false;
        (state.horizon != Horizon::default()).then(|| state.horizon.encode())
    }

    /// Encodes the only part of the history that an unfinished snapshot keeps: the possible loss that awaits a
    /// comparison, and that rows have vanished.
    pub(crate) fn encode_for_snapshot(&self) -> Option<String> {
        let state = self.0.lock();
        let horizon = Horizon {
            open_cause: state.horizon.open_cause.clone(),
            vanished_ms: state.horizon.vanished_ms,
            ..Horizon::default()
        };
        (horizon != Horizon::default()).then(|| horizon.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::at_second;
    use super::super::{ROWS_DELETED, UnverifiedPeriod};
    use super::*;
    use crate::common::table::Oid;

    #[test]
    fn vanished_rows_outlast_the_position_for_a_month_unless_only_the_first_run_lacked_them() {
        for (runs, is_remembered) in [(1, false), (2, true)] {
            let tracker = HorizonTracker::default();
            let mut position = VerifiedPosition::default();
            tracker.begin_verifying(position.clone());
            position.members = vec![Oid(1)];
            for second in 1..=runs {
                let period = UnverifiedPeriod {
                    until_ms: at_second(second).0.time_ms,
                    ..UnverifiedPeriod::default()
                };
                position.add_unverified(ROWS_DELETED, period);
                tracker.set_verified(Some(position.clone()), None, || true);
            }
            assert!(tracker.current().1.last_vanished_ms().is_some());
            tracker.update(|horizon| horizon.verified = None);
            for (day, expected) in [(29, is_remembered), (31, false)] {
                let sample = at_second(day * 86_400).0;
                tracker.add_sample(sample);
                let stored = Horizon::decode(&tracker.encode_for_offset(sample.lsn).unwrap());
                assert_eq!(stored.unwrap().last_vanished_ms().is_some(), expected);
            }
        }
    }

    #[test]
    fn a_sample_or_witness_is_stored_only_with_an_offset_that_has_reached_it() {
        let tracker = HorizonTracker::default();
        let (sample, witness) = at_second(5);
        tracker.add_sample(sample);
        tracker.add_witness("t", witness.clone());
        assert_eq!(tracker.encode_for_offset(at_second(4).0.lsn), None);
        assert!(!tracker.needs_sample() && !tracker.has_unstored_changes());

        let stored = Horizon::decode(&tracker.encode_for_offset(at_second(6).0.lsn).unwrap());
        let stored = stored.unwrap();
        assert_eq!(
            (stored.witnesses_of("t"), &*stored.samples),
            (&[witness][..], &[sample][..])
        );
        assert!(tracker.needs_sample());
        tracker.add_sample(at_second(6).0);
        assert!(!tracker.needs_sample() && tracker.has_unstored_changes());
    }

    #[test]
    fn samples_and_runs_without_a_row_can_wait_for_the_next_offset() {
        let tracker = HorizonTracker::default();
        let sample = at_second(5).0;
        let store = || {
            let changes = (
                tracker.has_unstored_changes(),
                tracker.has_urgent_changes(sample.lsn),
            );
            tracker.encode_for_offset(sample.lsn);
            changes
        };
        let mut position = VerifiedPosition::default();
        tracker.begin_verifying(position.clone());
        assert_eq!(store(), (true, true));
        tracker.add_sample(sample);
        assert_eq!(store(), (true, false));
        for is_new in [true, false] {
            tracker.set_marked_through(sample.lsn);
            assert_eq!(store(), (is_new, false));
        }
        position.through_ms += 1;
        tracker.set_verified(Some(position.clone()), None, || true);
        assert_eq!(store(), (true, false));
        position.events += 1;
        tracker.set_verified(Some(position), None, || true);
        assert_eq!(store(), (true, true));
    }
}
