//! Schedules partitions at their leaders, and applies the Produce responses.

use std::sync::Arc;

use super::super::wire::{Response, code};
use super::batcher::Sealer;
use super::errors::{BatchOutcome, transactional_error};
use super::leader::Leader;
use super::partitions::PartitionIndex;
use super::{Error, Fault, Identity, Machine, Now, Record};

const OUT_OF_ORDER: Error = Error::Broker(code::OUT_OF_ORDER_SEQUENCE_NUMBER);

impl<R: Record> Machine<R> {
    pub(super) fn enqueue(&mut self, topic: &Arc<str>, number: i32, records: Vec<R>, now: Now) {
        let index = self.partitions.find(topic, number).unwrap_or_else(|| {
            let index = self.partitions.insert(topic, number, &self.config);
            self.partitions[index].leader = self.cluster.leader(topic, number);
            index
        });
        let partition = &mut self.partitions[index];
        if partition.leader.is_none() {
            self.cluster.refresh(topic);
        }
        if partition.batcher.first().is_none() {
            partition.is_lingering = true;
            self.linger.hold(index, now);
        }
        let bytes = partition.batcher.push(records);
        if partition.is_lingering {
            self.linger.add_bytes(bytes);
        } else {
            self.schedule(index, now);
        }
    }

    /// Queues a ready partition at its leader, or requests what it lacks. Every event that can make a
    /// partition ready calls this, so that nothing has to scan all partitions.
    pub(super) fn schedule(&mut self, index: PartitionIndex, now: Now) {
        let partition = &self.partitions[index];
        if !partition.is_ready(now) {
            return;
        }
        if let Some(transaction) = &mut self.transaction
            && !transaction.require(index)
            && !bug!(ProduceBeforeAdd)
        {
            return;
        }
        let Some(id) = partition.leader else {
            return self.cluster.refresh(&partition.topic);
        };
        let leader = self
            .leaders
            .entry(id)
            .or_insert_with(|| Leader::new(id, &self.config));
        leader.ready.insert(index, partition.unsent_bytes());
    }

    fn schedule_due_partitions(&mut self, now: Now) {
        while let Some(&(at, index)) = self.retries.first()
            && self.effects.poll_timer(at, now)
        {
            self.retries.pop_first();
            self.partitions[index].is_backing_off = false;
            self.schedule(index, now);
        }
        for index in self.linger.poll(&mut self.effects, now) {
            self.partitions[index].is_lingering = false;
            self.schedule(index, now);
        }
    }

    pub(super) fn poll_leaders(&mut self, now: Now) {
        self.schedule_due_partitions(now);
        let Identity::Assigned(producer) = self.identity else {
            return;
        };
        let mut sealer = Sealer {
            producer,
            transactional: self.transaction.is_some(),
            max_records: self.config.batch_records,
            compressor: &mut self.compressor,
        };
        let effects = &mut self.effects;
        for (&id, leader) in &mut self.leaders {
            while leader.has_room(&self.config, now)
                && leader.next_partition(&self.partitions, now).is_some()
            {
                let address = self.cluster.address(id);
                if !address.is_some_and(|address| leader.channel.poll_ready(address, effects, now))
                {
                    if address.is_none() || leader.channel.is_down() {
                        self.cluster.refresh_all();
                    }
                    break;
                }
                leader.send(
                    &mut self.partitions,
                    &mut sealer,
                    &self.config,
                    effects,
                    now,
                );
            }
        }
    }

    pub(super) fn on_produce_response(
        &mut self,
        requested: &[PartitionIndex],
        response: Response,
        now: Now,
    ) {
        let Response::Produce(response) = response else {
            return self.fail(Fault::new("send records", Error::BadResponse));
        };
        let results = if bug!(MatchByPosition) {
            let entries = response.topics.iter().flat_map(|topic| &topic.partitions);
            requested.iter().copied().zip(entries).collect()
        } else {
            self.partitions
                .index_entries(&response.topics, |result| result.partition)
        };
        // Rejections are reported last, so that the stored batches of this request count.
        let mut rejected = Vec::new();
        for &index in requested {
            let outcome = BatchOutcome::of(results.get(&index).copied());
            if let Err(error) = self.on_batch_outcome(index, outcome, now) {
                rejected.push((index, error));
            }
        }
        for &(index, error) in &rejected {
            let invalid = results.get(&index).map(|result| &*result.invalid_records);
            self.reject_batch(index, error, invalid.unwrap_or_default());
        }
        if !rejected.is_empty() {
            self.stop(Error::Purged);
        }
    }

    /// Applies the outcome of the partition's oldest batch in flight, unless it must be rejected.
    fn on_batch_outcome(
        &mut self,
        index: PartitionIndex,
        outcome: BatchOutcome,
        now: Now,
    ) -> Result<(), Error> {
        let partition = &mut self.partitions[index];
        #[cfg(test)]
        if let BatchOutcome::Stored { offset } = outcome
            && bug!(ImplicitAck)
        {
            partition.acknowledge_implicitly(offset, &mut self.effects, now);
        }
        match outcome {
            BatchOutcome::Stored { offset } if partition.is_draining() => {
                partition.on_overtaken(offset)
            }
            BatchOutcome::Stored { offset } => {
                if partition
                    .overtaken_at()
                    .is_some_and(|later| later <= offset)
                {
                    return Err(Error::Unconfirmed);
                }
                partition.acknowledge(offset, &mut self.effects, now);
                self.schedule(index, now);
                return Ok(());
            }
            // This is a consequence of the earlier failure, or it will recur.
            BatchOutcome::Rejected(_) if partition.is_draining() => {}
            // If the broker has stored the whole batch, it recognizes only that as a duplicate.
            BatchOutcome::Rejected(OUT_OF_ORDER) if partition.can_rejoin_oldest() => {
                partition.rejoin_oldest();
            }
            BatchOutcome::Rejected(OUT_OF_ORDER) if partition.overtaken_at().is_some() => {
                return Err(Error::Unconfirmed);
            }
            BatchOutcome::Rejected(error) => return Err(error),
            BatchOutcome::RefreshAndRetry => self.cluster.refresh(&partition.topic),
            BatchOutcome::Retry => {}
        }
        self.retry(index, now);
        Ok(())
    }

    /// The partition's oldest batch in flight must be sent again.
    pub(super) fn retry(&mut self, index: PartitionIndex, now: Now) {
        if let Some(delay) = self.partitions[index].on_failed(self.config.retry_backoff) {
            self.retries.insert((now.instant + delay, index));
        }
    }

    fn reject_batch(&mut self, index: PartitionIndex, error: Error, invalid: &[i32]) {
        let error = match error {
            Error::Broker(code) if self.transaction.is_some() => transactional_error(code),
            other => other,
        };
        if matches!(error, Error::Fenced | OUT_OF_ORDER) {
            let partition = &self.partitions[index];
            let attempt = format!(
                "write to partition {} of topic {:?}",
                partition.number, partition.topic
            );
            self.report_fatal(Fault::new(attempt, error));
        }
        // Fencing has nothing to do with the batch, which is purged with the others.
        if error != Error::Fenced {
            self.partitions[index].reject_oldest(error, invalid, &mut self.effects);
        }
    }
}
