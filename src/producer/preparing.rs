//! The part of the producer that comes before a record: its topic, and whether it can be sent at all.

use super::Producer;
use crate::error::Failure;
use crate::record::{Origin, Record};

impl Producer {
    /// Something was refused before: from now on each topic is asked what it refuses, so that the
    /// next such record is known without reading everything again.
    pub fn be_wary(&mut self) {
        self.topics.rules.be_wary();
    }

    /// Whether [`Producer::prepare_for`] must be called before this record: it names a partition that its
    /// topic did not have when last looked at, or may be one that the topic refuses.
    pub fn is_unsure(&mut self, record: &Record<'_>) -> bool {
        let named = record.partition;
        named.is_some_and(|partition| self.topics.outgrown(&record.topic, partition))
            || self.topics.rules.lacks(record)
    }

    /// [`Producer::prepare`] for the topic of a record, with what has to be known of it for this one.
    ///
    /// # Errors
    /// As [`Producer::prepare`]; `Retriable` when the topic wants smaller batches than this producer makes.
    pub async fn prepare_for(&mut self, record: &Record<'_>) -> Result<(), Failure> {
        self.prepare(&record.topic).await?;
        // The first result may come from a listing that predates the record's partition.
        if record
            .partition
            .is_some_and(|partition| self.topics.outgrown(&record.topic, partition))
        {
            self.prepare(&record.topic).await?;
        }
        if self.topics.rules.lacks(record) {
            let rules = self.topics.learn_rules(&record.topic);
            let batch_bytes = self.dispatcher.during(rules).await?;
            return match batch_bytes {
                Some(bytes) => self.client.fit(&record.topic, bytes),
                None => Ok(()),
            };
        }
        Ok(())
    }

    /// Looks the topic up once per run. A missing one is created as `topic.creation.*` says, or by
    /// the broker. Cancel-safe.
    ///
    /// # Errors
    /// `Config` names topic, property and right; `Retriable` when no broker answers in time.
    pub async fn prepare(&mut self, topic: &str) -> Result<(), Failure> {
        if self.topics.partitions(topic).is_none() {
            let lookup = self.topics.prepare(topic, &self.client);
            let leaders = self.dispatcher.during(lookup).await?;
            self.dispatcher.set_leaders(topic, &leaders);
        }
        Ok(())
    }

    /// Keeps sending the queued records while `work` is awaited.
    pub(crate) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        self.dispatcher.during(work).await
    }

    /// Whether `record` could be enqueued, as far as that is known without sending it.
    ///
    /// # Errors
    /// As [`Producer::enqueue`] for the record itself, or a topic that was not prepared.
    pub fn judge(&self, record: &Record<'_>, origin: Origin) -> Result<(), Failure> {
        let Some(partitions) = self.topics.partitions(&record.topic) else {
            return Err(Failure::internal(format!(
                "topic {:?} was not prepared before its first record",
                record.topic
            )));
        };
        if let Some(partition) = record.partition.filter(|p| !(0..partitions).contains(p)) {
            return Err(unsendable(
                record,
                origin,
                &format!("partition {partition} does not exist, the topic has {partitions}"),
            ));
        }
        if record.timestamp_ms.is_some_and(|time| time < 0) {
            return Err(unsendable(
                record,
                origin,
                "the timestamp is before 1970, which Kafka cannot store",
            ));
        }
        if let Some(why) = self.topics.rules.refusal(record) {
            return Err(unsendable(record, origin, &why));
        }
        let limit = self.record_limit;
        if wire_size(record) > limit {
            let why = format!("larger than the client limit max.request.size ({limit} bytes)");
            return Err(unsendable(record, origin, &why));
        }
        Ok(())
    }
}

/// The size that librdkafka compares with its limit.
fn wire_size(record: &Record<'_>) -> usize {
    const RECORD_OVERHEAD: usize = 36;
    let varint = |length: usize| (length * 2).max(1).ilog2() as usize / 7 + 1;
    let lengths = record.headers.iter().map(|header| {
        varint(header.name.len()) + varint(header.value.as_deref().map_or(0, <[u8]>::len))
    });
    RECORD_OVERHEAD + record.size() + lengths.sum::<usize>()
}

fn unsendable(record: &Record<'_>, origin: Origin, why: &str) -> Failure {
    let event = record
        .event_id()
        .map_or("an event".to_owned(), |id| format!("event {id}"));
    Failure::poison(format!(
        "produce {event} at {} ({} bytes with key and headers) to topic {:?}: {why}",
        origin.lsn,
        record.size(),
        record.topic
    ))
    .at(origin)
}
