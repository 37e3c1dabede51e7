//! Decodes the Avro keys or values of a sink. Only [`Reader::fetch`] does I/O.
//!
//! With Confluent's API and `TopicNameStrategy`, an id is looked up in the context that has the topic's
//! subject. A URL that ends with `/contexts/NAME` names the context instead.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Message;
use rdkafka::message::Headers as _;

use super::client::{Client, ReusedId};
use crate::avro::frame::{self, SchemaId};
use crate::avro::{self, Schema, Side};
use crate::common::error::{Class, Failure};
use crate::config::{AvroConverter, RegistryApi, SubjectStrategy};

/// When the cache is full, it starts over.
const MAX_BYTES: usize = 16 << 20;
const ENTRY_OVERHEAD: usize = 512;
/// How long an unusable id is not requested again.
const REJECTION_TTL: Duration = Duration::from_secs(1);
/// How long a schema is used before the registry is asked whether its id still names it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Records wait for a recheck, so it is short, and a failed one suspends all others.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(1);
const RECHECK_PAUSE: Duration = Duration::from_secs(30);
/// Names the topic of the original record in a dead-letter record.
const ORIGINAL_TOPIC: &str = "__walpost.errors.topic";

pub(crate) struct Reader {
    side: Side,
    client: Client,
    /// By topic, because its subject selects Confluent's context, and each context has its own ids.
    schemas: HashMap<Box<str>, HashMap<SchemaId, Entry>>,
    bytes: usize,
    rechecks_from: Instant,
}

struct Entry {
    schema: Result<Arc<Schema>, String>,
    expires: Instant,
}

/// A decoded key or value.
pub(crate) struct Decoded<'r> {
    pub(crate) json: String,
    pub(crate) schema: Arc<Schema>,
    pub(crate) datum: &'r [u8],
}

impl Reader {
    pub(crate) fn new(side: Side, options: &AvroConverter) -> Self {
        Self {
            side,
            client: Client::new(options),
            schemas: HashMap::new(),
            bytes: 0,
            rechecks_from: Instant::now(),
        }
    }

    /// The schema that must be fetched before `record` can be decoded.
    pub(crate) fn missing(&self, record: &impl Message) -> Option<SchemaId> {
        let (id, _) = self.unframe(record)?.ok()?;
        let now = Instant::now();
        let is_usable = |entry: &Entry| {
            now < entry.expires || (entry.schema.is_ok() && now < self.rechecks_from)
        };
        (!self.entry(record, id).is_some_and(is_usable)).then_some(id)
    }

    /// Fetches the schema of `record`. An unknown id is left for [`Reader::decode`] to report.
    pub(crate) async fn fetch(&mut self, record: &impl Message) -> Result<(), Failure> {
        let Some(id) = self.missing(record) else {
            return Ok(());
        };
        let topic = topic(record);
        // As in Java, a strategy that needs the schema gives no subject.
        let subject = (self.client.options.subject == SubjectStrategy::TopicAndSide)
            .then(|| format!("{topic}-{}", self.side.name()));
        let cached = self.schemas.get_mut(topic).and_then(|it| it.get_mut(&id));
        let request = self.client.for_reading(id, subject);
        if let Some(entry) = cached.filter(|entry| entry.schema.is_ok()) {
            match tokio::time::timeout(RECHECK_TIMEOUT, request).await {
                Ok(Err(failure)) if failure.is_caused_by::<ReusedId>() => return Err(failure),
                Ok(Ok(schema)) => entry.schema = Ok(Arc::new(schema)),
                Ok(Err(failure)) if failure.class() == Class::Poison => {}
                _ => self.rechecks_from = Instant::now() + RECHECK_PAUSE,
            }
            entry.expires = Instant::now() + RECHECK_INTERVAL;
            return Ok(());
        }
        let (schema, ttl) = match request.await {
            Ok(schema) => (Ok(Arc::new(schema)), RECHECK_INTERVAL),
            Err(failure) if failure.class() == Class::Poison => {
                (Err(failure.to_string()), REJECTION_TTL)
            }
            Err(failure) => return Err(failure),
        };
        let weight = ENTRY_OVERHEAD + schema.as_deref().map_or(0, Schema::weight);
        self.bytes += weight;
        if self.bytes > MAX_BYTES {
            self.schemas = HashMap::new();
            self.bytes = weight;
        }
        let expires = Instant::now() + ttl;
        let of_topic = self.schemas.entry(topic.into()).or_default();
        of_topic.insert(id, Entry { schema, expires });
        Ok(())
    }

    /// The key or value; `None` if it is null.
    pub(crate) fn decode<'r>(
        &self,
        record: &'r impl Message,
    ) -> Result<Option<Decoded<'r>>, String> {
        let explain = |error: avro::Error| format!("decode the {}: {error}", self.side.name());
        let Some((id, datum)) = self.unframe(record).transpose().map_err(explain)? else {
            return Ok(None);
        };
        let entry = self
            .entry(record, id)
            .ok_or("the record's schema was not fetched")?;
        let schema = Arc::clone(entry.schema.as_ref()?);
        let json = match self.client.options.api {
            RegistryApi::Confluent => schema.decode_confluent(datum),
            RegistryApi::ApicurioV2 | RegistryApi::ApicurioV3 => schema.decode(datum),
        };
        let json = json.map_err(explain)?;
        Ok(Some(Decoded {
            json,
            schema,
            datum,
        }))
    }

    fn entry(&self, record: &impl Message, id: SchemaId) -> Option<&Entry> {
        self.schemas.get(topic(record))?.get(&id)
    }

    fn unframe<'r>(
        &self,
        record: &'r impl Message,
    ) -> Option<Result<(SchemaId, &'r [u8]), avro::Error>> {
        let bytes = self.side.pick(record.key(), record.payload())?;
        let framing = self.client.options.framing;
        Some(frame::read(framing, self.side, bytes, |name| {
            header(record, name)
        }))
    }
}

fn header<'r>(record: &'r impl Message, name: &str) -> Option<&'r [u8]> {
    let headers = record.headers()?.iter();
    headers.filter(|header| header.key == name).last()?.value
}

/// The topic that the record was first written to.
fn topic(record: &impl Message) -> &str {
    let original = header(record, ORIGINAL_TOPIC).and_then(|name| std::str::from_utf8(name).ok());
    original.unwrap_or(record.topic())
}
