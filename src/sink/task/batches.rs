//! Applies fetched records: all partitions in one transaction, and partition by partition after an error.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use rdkafka::message::Message as _;
use tracing::{error, warn};

use super::Task;
use crate::config::{SinkConnector, Versions};
use crate::error::{Class, Failure};
use crate::postgres::sqlstate;
use crate::sink::assignment::{Assignment, Blocked, Record, Run};
use crate::sink::bisector::BatchBisector;
use crate::sink::event::Event;
use crate::sink::letters::{Content, Letters, Origin, Refused};
use crate::sink::read_model::{Applied, Rejection};
use crate::sink::store::Changes;
use crate::traces;

/// Batches grow towards `batch.size` while a transaction, and so its locks, lasts less than this.
const TRANSACTION_TIME: Duration = Duration::from_millis(400);

const FOREIGN_KEY_VIOLATION: &str = "23503";

/// The size of the first batch, of slow ones, and of those after an error.
pub(super) fn small_batch(sink: &SinkConnector) -> usize {
    sink.batch_size.min(500)
}

/// The records of all runs by timestamp, which puts most parents before their children. Each run keeps its
/// order.
fn merge<'r, 'g>(runs: &'r [Run<'g>]) -> Vec<&'r Record<'g>> {
    let mut merged = Vec::new();
    for run in runs {
        let mut latest = None;
        for record in &run.records {
            latest = latest.max(record.time_ms());
            merged.push((latest, record));
        }
    }
    merged.sort_by_key(|(time, _)| *time);
    merged.into_iter().map(|(_, record)| record).collect()
}

impl Run<'_> {
    /// The offset after its first `count` records.
    fn after(&self, count: usize) -> i64 {
        let last = self.records[..count].last();
        last.map_or(self.from.next, |record| record.message.offset() + 1)
    }

    fn changes(&self, count: usize) -> Changes {
        let mut changes = Changes::default();
        changes.advance(&self.place, self.from, self.after(count));
        changes
    }

    /// The database has committed its first `count` records.
    fn advance(&mut self, assignment: &mut Assignment<'_>, count: usize) {
        self.from.next = self.after(count);
        self.records.drain(..count);
        assignment.advanced(&self.place, self.from.next);
    }
}

impl Task {
    pub(super) fn apply_buffered(
        &mut self,
        assignment: &mut Assignment<'_>,
    ) -> Result<(), Failure> {
        let is_full = assignment.is_full(self.limit);
        let runs = assignment.take()?;
        if runs.is_empty() || !self.verify_topics(assignment)? {
            return Ok(());
        }
        #[cfg(feature = "sabotage")]
        assignment.group.hurry();
        let is_retrying = self.backoff.attempts() > 0;
        let (mut together, mut apart): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| {
            !is_retrying
                && run.blocked.is_none()
                && run.records.iter().all(|record| record.event.is_ok())
        });
        let oldest = together
            .iter()
            .filter_map(|run| run.records.first()?.time_ms())
            .min();
        if !together.is_empty() && !self.apply_together(assignment, &mut together)? {
            self.limit = small_batch(&self.context.sink);
            apart.append(&mut together);
        }
        for mut run in apart {
            self.apply_run(assignment, &mut run)?;
            assignment.put_back(run);
        }
        if let Some(oldest) = oldest {
            assignment.extend_waits(oldest);
        }
        if is_full {
            self.progress.get().saturated_at = Some(Instant::now());
        }
        self.recovered();
        Ok(())
    }

    /// Applies runs in one transaction, and fetches the next batch meanwhile. Returns `false` if the
    /// database rejects an event.
    fn apply_together(
        &mut self,
        assignment: &mut Assignment<'_>,
        runs: &mut [Run<'_>],
    ) -> Result<bool, Failure> {
        let mut changes = Changes::default();
        for run in &*runs {
            changes.advance(&run.place, run.from, run.after(run.records.len()));
        }
        let (records, began) = (merge(runs), Instant::now());
        let (applied, fetched) = self.block_on(async {
            let transaction = self.transact(&changes, &records, &[]);
            Ok::<_, Failure>(tokio::join!(biased; transaction, assignment.prefetch(self.limit)))
        })?;
        match applied {
            Ok(()) => {}
            Err(rejection) if rejection.failure.class() == Class::Poison => {
                return fetched.map(|()| false);
            }
            Err(rejection) => return Err(rejection.failure),
        }
        let sink = &self.context.sink;
        let fitting = TRANSACTION_TIME.as_micros() * records.len() as u128
            / began.elapsed().as_micros().max(1);
        self.limit = usize::try_from(fitting)
            .unwrap_or(usize::MAX)
            .clamp(small_batch(sink), sink.batch_size);
        for run in runs {
            run.advance(assignment, run.records.len());
        }
        fetched.map(|()| true)
    }

    /// Applies one partition's records and isolates the rejected ones. What is left in `run` is blocked.
    fn apply_run(
        &mut self,
        assignment: &mut Assignment<'_>,
        run: &mut Run<'_>,
    ) -> Result<(), Failure> {
        let mut bisector = BatchBisector::new(small_batch(&self.context.sink));
        if run.blocked.is_some() {
            bisector.refused(1, Some(run.after(1) - 1));
        }
        let mut removed = Vec::new();
        while !run.records.is_empty() && !self.is_stopping() {
            self.report(assignment);
            let count = bisector.next(run.records.iter().map(|record| record.message.offset()));
            let (records, began) = (Vec::from_iter(&run.records[..count]), SystemTime::now());
            let rejection =
                match self.block_on(self.transact(&run.changes(count), &records, &removed)) {
                    Ok(()) => {
                        run.advance(assignment, count);
                        // A wait that timed out also counts for the records that shared it.
                        run.blocked.take_if(|it| {
                            it.since.elapsed() < self.context.sink.foreign_key_timeout
                        });
                        bisector.applied(count);
                        removed.clear();
                        continue;
                    }
                    Err(rejection) if rejection.failure.class() != Class::Poison => {
                        return Err(rejection.failure);
                    }
                    Err(rejection) => rejection,
                };
            let index = rejection.index.or((count == 1).then_some(0));
            if !bisector.refused(
                count,
                index.map(|index| run.records[index].message.offset()),
            ) {
                continue;
            }
            if self.waits_for_parent(run, &rejection.failure) {
                break;
            }
            let (record, failure) = (&run.records[0], &rejection.failure);
            let origin = Origin::of(&record.message);
            if let Some(waited) = rejection.waited {
                // The event that released it is applied without it.
                self.reject(Content::Waited(&waited), origin, &waited.id, failure)?;
                removed.push(*waited);
                continue;
            }
            self.trace(&[record], began, Some(failure));
            let id = record
                .event
                .as_ref()
                .map_or_else(|it| &*it.id, |it| &*it.id);
            let avro_key = self
                .context
                .sink
                .converters
                .key
                .avro()
                .and_then(|_| record.event.as_ref().ok()?.key.as_deref());
            self.reject(
                Content::Record(&record.message, avro_key),
                origin,
                id,
                failure,
            )?;
            self.store(&run.changes(1))?;
            run.advance(assignment, 1);
        }
        Ok(())
    }

    /// Blocks a run whose first record violates a foreign key, unless it has waited long enough.
    fn waits_for_parent(&self, run: &mut Run<'_>, failure: &Failure) -> bool {
        if sqlstate(failure) != Some(FOREIGN_KEY_VIOLATION) {
            return false;
        }
        let (now, offset) = (Instant::now(), run.after(1) - 1);
        let (since, horizon) = match &run.blocked {
            Some(blocked) if offset < blocked.horizon => (blocked.since, blocked.horizon),
            _ => (now, run.after(run.records.len())),
        };
        let waited = now - since;
        run.blocked = Some(Blocked {
            since,
            horizon,
            retry_at: now + (waited / 2).clamp(Duration::from_millis(20), Duration::from_secs(1)),
            cause: format!(
                "offset {offset} violates a foreign key (apply.foreign.key.timeout.ms): {failure}"
            ),
        });
        waited < self.context.sink.foreign_key_timeout
    }

    /// One transaction, with its metrics and traces.
    async fn transact(
        &self,
        changes: &Changes,
        records: &[&Record<'_>],
        removed: &[Event<'static>],
    ) -> Result<(), Box<Rejection>> {
        let events = records.iter().enumerate().map(|(index, record)| {
            record.event.as_ref().map_err(|unreadable| {
                Box::new(Rejection {
                    failure: Failure::poison(unreadable.to_string()),
                    index: Some(index),
                    waited: None,
                })
            })
        });
        let (events, began) = (events.collect::<Result<Vec<_>, _>>()?, SystemTime::now());
        let applied = self.read_model()?.apply(changes, &events, removed).await?;
        self.count(&events, records, &applied);
        self.trace(records, began, None);
        Ok(())
    }

    fn count(&self, events: &[&Event<'_>], records: &[&Record<'_>], applied: &Applied) {
        let telemetry = &self.context.telemetry;
        let mut topics: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for (index, _) in &applied.effects {
            topics.entry(&events[*index].topic).or_default().0 += 1;
        }
        for (event, record) in events.iter().zip(records) {
            topics.entry(&event.topic).or_default().1 += record.size() as u64;
        }
        for (topic, (events, bytes)) in topics {
            telemetry.topic(topic).add(events, bytes);
        }
        telemetry.repeated(applied.duplicates);
        let at_once = applied.effects.iter().filter(|(_, waited)| !waited);
        telemetry.arrived(at_once.filter_map(|(index, _)| {
            Some((records.get(*index)?.time_ms()?.saturating_mul(1000), 1))
        }));
    }

    fn trace(&self, records: &[&Record<'_>], began: SystemTime, failure: Option<&Failure>) {
        let Some(tracer) = &self.tracer else { return };
        let text = failure.map(ToString::to_string);
        let refused = failure.zip(text.as_deref()).map(|(failure, text)| {
            let kind = failure.class().label();
            traces::Refused { kind, text }
        });
        for record in records {
            tracer.tell(&record.message, began, refused);
        }
    }

    /// Passes events that waited for a repaired aggregate through the inbox again. The owner of partition 0
    /// does this for all tasks.
    pub(super) fn release_repaired(&mut self, assignment: &Assignment<'_>) -> Result<(), Failure> {
        let first = assignment.checkpoints().find(|(place, _)| place.1 == 0);
        let Some(((topic, _), _)) = first.filter(|_| self.context.sink.versions == Versions::Delta)
        else {
            return Ok(());
        };
        let unchanged = Changes::default();
        for event in self.block_on(self.read_model()?.repaired(topic))? {
            let (mut events, mut removed) = (vec![&event], vec![event.clone()]);
            loop {
                let rejection =
                    match self.block_on(self.read_model()?.apply(&unchanged, &events, &removed)) {
                        Ok(applied) => break self.count(&events, &[], &applied),
                        Err(it) if it.failure.class() != Class::Poison || events.is_empty() => {
                            return Err(it.failure);
                        }
                        Err(rejection) => rejection,
                    };
                // The inbox does not keep the offset of a waiting event.
                let origin = Origin {
                    topic,
                    partition: -1,
                    offset: -1,
                    time_ms: None,
                };
                let rejected = rejection.waited.as_deref().unwrap_or(&event);
                self.reject(
                    Content::Waited(rejected),
                    origin,
                    &rejected.id,
                    &rejection.failure,
                )?;
                match rejection.waited {
                    Some(waited) => removed.push(*waited),
                    None => events.clear(),
                }
            }
            // There may be more.
            self.auditing.next = Instant::now();
        }
        Ok(())
    }

    /// Handles a poison event as `errors.*` configure: stops, skips it, or writes a dead-letter record.
    fn reject(
        &mut self,
        content: Content<'_>,
        origin: Origin<'_>,
        id: &str,
        failure: &Failure,
    ) -> Result<(), Failure> {
        let Origin {
            topic,
            partition,
            offset,
            ..
        } = origin;
        let event =
            format!("event {id:?}, topic {topic:?}, partition {partition}, offset {offset}");
        let reason = &failure.to_string();
        let (sink, telemetry) = (&self.context.sink, &self.context.telemetry);
        if !sink.errors.tolerate {
            return Err(Failure::poison(format!("{event}: {reason}")).of_event(Some(id.to_owned())));
        }
        telemetry.error(Class::Poison);
        let Some(topics) = &sink.errors.dead_letters else {
            error!("{event}: {reason}; skipped (errors.tolerance=all)");
            telemetry.dropped("poison", 1);
            return Ok(());
        };
        let letters = match self.letters.take() {
            Some(letters) => letters,
            None => self.block_on(Letters::open(sink, topics))?,
        };
        let written = self.block_on(letters.write(&Refused {
            content,
            origin,
            id,
            reason,
        }));
        written.map_err(|failure| failure.within(&event))?;
        self.letters = Some(letters);
        warn!(error = reason, "{event} goes to the dead-letter topic");
        telemetry.dead_letter("poison");
        Ok(())
    }
}
