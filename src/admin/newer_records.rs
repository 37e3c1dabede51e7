//! Keeps a repair from overwriting a newer record on a compacted topic.
//!
//! Kafka has no conditional write. So the partitions' ends are noted before the comparison takes its
//! snapshot, and what has arrived since is read just before a repair, and again after it.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::quality::FixedState;
use rdkafka::Message as _;
use rdkafka::message::Headers as _;
use tokio_util::sync::CancellationToken;

use crate::common::error::Failure;
use crate::common::event_id::decode_event_id;
use crate::common::record::Record;
use crate::config::SourceConnector;
use crate::kafka::{Offsets, ScanStart, TopicReader, spawn_detached};
use crate::records::id_header;
use crate::verify::outbox::may_publish_to;

/// A long repair reads a topic's end again after this time.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The ids of the events that a newer record of their key has overtaken during a repair.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Conflicts {
    /// The record arrived in time, so they were not published.
    pub(crate) withheld: Vec<String>,
    /// They follow the record, which compaction will therefore remove.
    pub(crate) overwriting: Vec<String>,
}

pub(super) struct NewerRecords {
    reader: Arc<TopicReader>,
    id_header: String,
    /// Where the next read begins.
    ends: Offsets,
    /// When each topic of the repair was last read; `None` if it is not compacted.
    read_at: HashMap<String, Option<Instant>>,
    keys: Keys,
}

impl NewerRecords {
    /// Notes the ends of the connector's topics.
    pub(super) async fn watch(connector: &Arc<SourceConnector>) -> Result<Self, Failure> {
        let client_id = format!("walpost-verify-{}", connector.name);
        // A repair writes, so its requests keep their own name in the broker's logs.
        let mut java = connector.delivery.producer.clone();
        java.0
            .entry("client.id".to_owned())
            .or_insert(client_id.clone());
        let reader = Arc::new(TopicReader::open(&java, &client_id)?);
        let inspector = reader.inspector.clone();
        let source = Arc::clone(connector);
        let ends = blocking(move || {
            let ends = inspector.end_offsets(|topic, _| may_publish_to(&source, topic));
            ends.map_err(|error| error.read_failure("list the topics' end offsets"))
        });
        Ok(Self {
            ends: ends.await?,
            reader,
            id_header: id_header(connector)?,
            read_at: HashMap::new(),
            keys: Keys::default(),
        })
    }

    /// Whether [`NewerRecords::read`] must precede the next record for this topic. A topic whose
    /// configuration may not be read counts as compacted.
    pub(super) async fn is_due(&mut self, topic: &str) -> Result<bool, Failure> {
        if let Some(read_at) = self.read_at.get(topic) {
            return Ok(read_at.is_some_and(|at| at.elapsed() > READ_AGAIN_AFTER));
        }
        let settings = self.reader.inspector.topic_settings(topic).await;
        let settings = settings.map_err(|error| error.failure("describe the event topics"))?;
        self.read_at.insert(topic.to_owned(), None);
        Ok(settings.is_compacted() != Some(false))
    }

    /// Reads a topic up to its end.
    pub(super) async fn read(&mut self, topic: &str) -> Result<(), Failure> {
        // The first read may be long, and more records arrive meanwhile.
        if self.read_once(topic).await? {
            self.read_once(topic).await?;
        }
        self.read_at.insert(topic.to_owned(), Some(Instant::now()));
        Ok(())
    }

    /// Whether the record of event `id` may be sent, which the caller must then do.
    pub(super) fn admits(&mut self, record: &Record<'_>, id: &str) -> bool {
        let is_compacted = matches!(self.read_at.get(&*record.topic), Some(Some(_)));
        let Some(key) = record.key.as_deref().filter(|_| is_compacted) else {
            return true;
        };
        let header = record
            .headers
            .iter()
            .rfind(|header| header.name == self.id_header);
        let header = header.and_then(|header| header.value.as_deref());
        self.keys.admit(hashes(&record.topic, key, header), id)
    }

    /// Call this once Kafka has acknowledged the repair.
    pub(super) async fn finish(mut self) -> Result<Conflicts, Failure> {
        for (topic, read_at) in std::mem::take(&mut self.read_at) {
            if read_at.is_some() {
                self.read_once(&topic).await?;
            }
        }
        Ok(self.keys.conflicts)
    }

    /// Returns whether there was anything to read.
    async fn read_once(&mut self, topic: &str) -> Result<bool, Failure> {
        let reader = Arc::clone(&self.reader);
        let id_header = self.id_header.clone();
        let topics = [topic.to_owned()];
        let start = ScanStart::Offsets(self.ends.clone());
        let mut keys = std::mem::take(&mut self.keys);
        let reading = blocking(move || {
            let scanned = reader.scan(&topics, &start, &CancellationToken::new(), |record| {
                let headers = record.headers().into_iter().flat_map(|all| all.iter());
                let header = headers.filter(|header| header.key == id_header).last();
                if let Some(key) = record.key() {
                    keys.observe(hashes(
                        record.topic(),
                        key,
                        header.and_then(|one| one.value),
                    ));
                }
            })?;
            Ok((keys, scanned))
        });
        let (keys, scanned) = reading.await?;
        self.keys = keys;
        let has_read = scanned.iter().any(|one| one.from < one.end);
        let ends = scanned.into_iter();
        self.ends
            .extend(ends.map(|one| ((one.topic, one.partition), one.end)));
        Ok(has_read)
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let outcome = spawn_detached(work).await;
    outcome.map_err(|error| Failure::internal("read the event topics").caused_by(error))?
}

/// Of a record's topic and key, and of its event id.
type Hashes = (u64, u64);

fn hashes(topic: &str, key: &[u8], id_header: Option<&[u8]>) -> Hashes {
    let hasher = FixedState::default();
    let id = id_header.map(decode_event_id);
    (hasher.hash_one((topic, key)), hasher.hash_one(id))
}

#[derive(Default)]
struct Keys {
    /// The keys of records that the repair has not sent.
    newer: HashSet<u64>,
    /// The ids of the events that it has sent.
    sent: HashMap<Hashes, String>,
    conflicts: Conflicts,
}

impl Keys {
    fn admit(&mut self, record: Hashes, id: &str) -> bool {
        let is_overtaken = self.newer.contains(&record.0);
        if is_overtaken {
            self.conflicts.withheld.push(id.to_owned());
        } else {
            self.sent.insert(record, id.to_owned());
        }
        !is_overtaken
    }

    /// Takes the records of a partition in their order.
    fn observe(&mut self, record: Hashes) {
        match self.sent.get(&record) {
            Some(id) if self.newer.contains(&record.0) => {
                self.conflicts.overwriting.push(id.clone());
            }
            Some(_) => {}
            None => self.newer.extend([record.0]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A step is `>` for a repair or `<` for a record that is read, then a key and an event id.
    #[test]
    fn only_a_record_before_the_repair_of_its_key_is_a_conflict() {
        for (steps, withheld, overwriting) in [
            (">a1 <a1", "", ""),
            ("<b9 >a1 <b8 <a1", "", ""),
            (">a1 <a1 <a9", "", ""),
            (">a1 <a1 >a2 <a2", "", ""),
            ("<a9 >a1 >b2 >a3 <b2", "13", ""),
            (">a1 <a9 <a1", "", "1"),
            (">a1 >a2 <a1 <a9 <a2 >a3", "3", "2"),
        ] {
            let mut keys = Keys::default();
            for step in steps.split(' ') {
                let key = &step[1..2];
                let id = &step[2..];
                let record = hashes("t", key.as_bytes(), Some(id.as_bytes()));
                if step.starts_with('>') {
                    assert_eq!(keys.admit(record, id), !withheld.contains(id), "{steps}");
                } else {
                    keys.observe(record);
                }
            }
            let found = [keys.conflicts.withheld, keys.conflicts.overwriting];
            assert_eq!(
                found.map(|ids| ids.concat()),
                [withheld, overwriting],
                "{steps}"
            );
        }
    }
}
