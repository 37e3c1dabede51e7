//! Writes a read model's events, and knows the value that each of them must give its row.

use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;
use rdkafka::Timestamp;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::{Value, json};

use super::model::Model;
use crate::support::{Kafka, kafka, wait};

const KEYS: usize = 12;

/// The key of every unusual event. Its row is never deleted, and other keys follow it in its partition.
const UNUSUAL_KEY: usize = 0;

/// The effect of a delete.
pub(super) const DELETED: &str = "(deleted)";

pub(super) const PLACEHOLDER: &str = "__debezium_unavailable_value";

#[derive(Clone)]
pub(super) struct Event {
    key: usize,
    version: i64,
    event_type: &'static str,
    /// `None` is a tombstone.
    payload: Option<Value>,
    /// `None` if the event must write nothing.
    effect: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) enum KeyFormat {
    Plain,
    Quoted,
    Missing,
}

/// The public fields decide on the form of the next records.
pub(super) struct Source {
    kafka: Arc<Kafka>,
    producer: BaseProducer,
    model: Model,
    rng: Rng,
    partitions: usize,
    versions: [i64; KEYS],
    last_time_ms: i64,
    pub(super) topic: String,
    /// Those that the read model must get, in their order.
    pub(super) events: Vec<Event>,
    pub(super) key_format: KeyFormat,
    pub(super) type_header: &'static str,
    /// The member of the payload that has the row's value.
    pub(super) member: &'static str,
    pub(super) has_envelopes: bool,
    pub(super) unwraps_rows: bool,
    pub(super) ships_orders: bool,
}

impl Source {
    /// Creates `topic`.
    pub(super) fn new(kafka: Arc<Kafka>, topic: String, model: Model, rng: Rng) -> Self {
        kafka.create_topic(&topic, 2, &[]);
        let [.., member] = model.names();
        Self {
            producer: producer(&kafka),
            kafka,
            model,
            rng,
            partitions: 2,
            versions: [0; KEYS],
            last_time_ms: 0,
            topic,
            events: Vec::new(),
            key_format: KeyFormat::Plain,
            type_header: "eventType",
            member,
            has_envelopes: false,
            unwraps_rows: false,
            ships_orders: false,
        }
    }

    /// The values that each key's row must have had, in their order.
    pub(super) fn effects(&self) -> BTreeMap<String, Vec<String>> {
        let mut effects: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for event in &self.events {
            let values = effects.entry(event.key.to_string()).or_default();
            values.extend(event.effect.clone());
        }
        effects
    }

    /// The value of the key's row, if it has one.
    fn value(&self, key: usize) -> Option<String> {
        self.events
            .iter()
            .rev()
            .filter(|event| event.key == key)
            .find_map(|event| event.effect.clone())
            .filter(|value| value != DELETED)
    }

    /// Writes one to three events for each key.
    pub(super) fn write(&mut self) {
        let count = self.rng.usize(1..=3);
        self.write_per_key(count);
    }

    pub(super) fn write_per_key(&mut self, count: usize) {
        for number in 0..count * KEYS {
            self.change_row(number % KEYS);
        }
        self.producer.flush(wait::SOON).unwrap();
    }

    fn change_row(&mut self, key: usize) {
        let old = self.value(key);
        let deletes = key != UNUSUAL_KEY && old.is_some() && self.rng.u8(..6) == 0;
        let mut event_type = "Changed";
        let (payload, effect) = match self.model {
            Model::Customers if deletes && !self.unwraps_rows => {
                let delete = json!({"op": "d", "before": {"id": key}, "after": null});
                (Some(delete), DELETED.to_owned())
            }
            Model::Customers | Model::OrdersWithDeletes if deletes => (None, DELETED.to_owned()),
            Model::Loans => {
                let days = self.rng.i64(1..100);
                let sum = days + old.map_or(0, |sum| sum.parse::<i64>().unwrap());
                (Some(json!({"days": days})), sum.to_string())
            }
            Model::TypedOrders => {
                event_type = match old {
                    None => "OrderPlaced",
                    Some(_) if self.ships_orders => "OrderShipped",
                    Some(_) => "OrderPaid",
                };
                let state = event_type.trim_start_matches("Order").to_lowercase();
                (Some(json!({})), state)
            }
            _ => {
                let value = format!("value {}", self.versions[key]);
                (Some(self.payload(key, &value)), value)
            }
        };
        self.publish(key, event_type, payload, Some(effect));
    }

    fn payload(&self, key: usize, value: &str) -> Value {
        let mut row = json!({"id": key, "name": "Ann"});
        row[self.member] = json!(value);
        if self.model == Model::Customers && !self.unwraps_rows {
            json!({"op": "u", "after": row})
        } else {
            row
        }
    }

    pub(super) fn write_value(&mut self, value: &str) {
        let payload = self.payload(UNUSUAL_KEY, value);
        self.publish(
            UNUSUAL_KEY,
            "Changed",
            Some(payload),
            Some(value.to_owned()),
        );
    }

    /// The row must keep its value.
    pub(super) fn write_placeholder(&mut self) {
        let payload = self.payload(UNUSUAL_KEY, PLACEHOLDER);
        let unchanged = self.value(UNUSUAL_KEY);
        self.publish(UNUSUAL_KEY, "Changed", Some(payload), unchanged);
    }

    pub(super) fn write_null(&mut self) {
        self.publish(UNUSUAL_KEY, "Changed", Some(Value::Null), None);
    }

    pub(super) fn skip_version(&mut self) {
        self.versions[UNUSUAL_KEY] += 1;
    }

    /// Sends the last event again, in the current format.
    pub(super) fn resend(&mut self) {
        let event = self.events.last().unwrap().clone();
        self.send(&event);
    }

    fn publish(
        &mut self,
        key: usize,
        event_type: &'static str,
        payload: Option<Value>,
        effect: Option<String>,
    ) {
        self.versions[key] += 1;
        let event = Event {
            key,
            version: self.versions[key],
            event_type,
            payload,
            effect,
        };
        self.send(&event);
        self.events.push(event);
    }

    fn send(&mut self, event: &Event) {
        let key = match self.key_format {
            KeyFormat::Missing => None,
            KeyFormat::Quoted => Some(format!("\"{}\"", event.key)),
            KeyFormat::Plain if self.model == Model::Customers => {
                Some(json!({"id": event.key}).to_string())
            }
            KeyFormat::Plain => Some(event.key.to_string()),
        };
        let value = event.payload.as_ref().map(|payload| {
            if self.has_envelopes {
                json!({"schema": {"type": "struct"}, "payload": payload}).to_string()
            } else {
                payload.to_string()
            }
        });
        let mut headers = OwnedHeaders::new();
        for (name, text) in [
            ("id", format!("{}-{}", event.key, event.version)),
            ("version", event.version.to_string()),
            (self.type_header, event.event_type.to_owned()),
        ] {
            headers = headers.insert(Header {
                key: name,
                value: Some(text.as_str()),
            });
        }
        // Only timestamps order a key's events across partitions, so no two are equal.
        self.last_time_ms = (self.last_time_ms + 1).max(Timestamp::now().to_millis().unwrap());
        let mut record = BaseRecord::<str, str>::to(&self.topic)
            .partition(i32::try_from(event.key % self.partitions).unwrap())
            .timestamp(self.last_time_ms)
            .headers(headers);
        record.key = key.as_deref();
        record.payload = value.as_deref();
        self.producer
            .send(record)
            .map_err(|(error, _)| error)
            .unwrap();
    }

    /// Keys then also move between the old partitions.
    pub(super) fn add_partition(&mut self) {
        self.partitions += 1;
        self.kafka.grow_topic(&self.topic, self.partitions);
        wait::until("the partition exists", wait::SOON, || {
            self.kafka.topics()[&self.topic] == self.partitions
        });
        self.producer = producer(&self.kafka);
    }

    pub(super) fn recreate_topic(&mut self) {
        let partitions = i32::try_from(self.partitions).unwrap();
        self.kafka.delete_topic(&self.topic);
        self.kafka.create_topic(&self.topic, partitions, &[]);
        self.producer = producer(&self.kafka);
    }
}

fn producer(cluster: &Kafka) -> BaseProducer {
    kafka::client_config(&cluster.direct_bootstrap())
        .set("enable.idempotence", "true")
        // A new partition may reject the first request and accept the second.
        .set("max.in.flight.requests.per.connection", "1")
        .create()
        .unwrap()
}
