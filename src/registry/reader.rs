//! Decodes the Avro keys or values of a sink. Only [`Reader::fetch`] does I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rdkafka::Message;
use rdkafka::message::Headers as _;

use super::client::Client;
use crate::avro::frame::{self, SchemaId};
use crate::avro::{self, Schema, Side};
use crate::config::{AvroConverter, RegistryApi};
use crate::error::{Class, Failure};

/// When the cache is full, it starts over.
const MAX_BYTES: usize = 16 << 20;
const ENTRY_OVERHEAD: usize = 512;
/// How long an unusable id is not requested again.
const REJECTION_TTL: Duration = Duration::from_secs(1);

pub(crate) struct Reader {
    side: Side,
    client: Client,
    schemas: HashMap<SchemaId, Result<Schema, (String, Instant)>>,
    bytes: usize,
}

impl Reader {
    pub(crate) fn new(side: Side, options: &AvroConverter) -> Self {
        Self {
            side,
            client: Client::new(options),
            schemas: HashMap::new(),
            bytes: 0,
        }
    }

    /// The schema that must be fetched before `record` can be decoded.
    pub(crate) fn missing(&self, record: &impl Message) -> Option<SchemaId> {
        let (id, _) = self.unframe(record)?.ok()?;
        match self.schemas.get(&id) {
            Some(Ok(_)) => None,
            Some(Err((_, since))) if since.elapsed() < REJECTION_TTL => None,
            _ => Some(id),
        }
    }

    /// Fetches a schema. An unknown id is left for [`Reader::decode`] to report.
    pub(crate) async fn fetch(&mut self, id: SchemaId) -> Result<(), Failure> {
        let entry = match self.client.for_reading(id).await {
            Ok(schema) => Ok(schema),
            Err(failure) if failure.class() == Class::Poison => {
                Err((failure.to_string(), Instant::now()))
            }
            Err(failure) => return Err(failure),
        };
        let weight = ENTRY_OVERHEAD + entry.as_ref().map_or(0, Schema::weight);
        self.bytes += weight;
        if self.bytes > MAX_BYTES {
            (self.schemas, self.bytes) = (HashMap::new(), weight);
        }
        self.schemas.insert(id, entry);
        Ok(())
    }

    /// The key or value as JSON; `None` if it is null.
    pub(crate) fn decode(&self, record: &impl Message) -> Result<Option<String>, String> {
        let explain = |error: avro::Error| format!("decode the {}: {error}", self.side.name());
        let Some((id, datum)) = self.unframe(record).transpose().map_err(explain)? else {
            return Ok(None);
        };
        let entry = self
            .schemas
            .get(&id)
            .ok_or("the record's schema was not fetched")?;
        let schema = entry.as_ref().map_err(|(reason, _)| reason)?;
        let json = match self.client.options.api {
            RegistryApi::Confluent => schema.decode_confluent(datum),
            RegistryApi::ApicurioV2 | RegistryApi::ApicurioV3 => schema.decode(datum),
        };
        json.map(Some).map_err(explain)
    }

    fn unframe<'r>(
        &self,
        record: &'r impl Message,
    ) -> Option<Result<(SchemaId, &'r [u8]), avro::Error>> {
        let bytes = self.side.pick(record.key(), record.payload())?;
        let header = |name: &str| {
            record
                .headers()?
                .iter()
                .filter(|header| header.key == name)
                .last()?
                .value
        };
        Some(frame::read(
            self.client.options.framing,
            self.side,
            bytes,
            header,
        ))
    }
}
