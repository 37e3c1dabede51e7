//! The record that says "alive, nothing to report", as Debezium's heartbeats do.

use std::borrow::Cow;
use std::sync::Arc;

use super::convert::avro::{AvroWriters, Pending};
use super::draft::{Draft, Part};
use super::schema::{Kind, Schema};
use super::value::Value;
use super::{RecordBuilder, transform};
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::config::SourceConnector;

impl RecordBuilder {
    /// The record of `heartbeat.interval.ms`, unless a transform drops it. Only the chain of a connector
    /// with change events sees it.
    ///
    /// # Errors
    /// `Config` when a transform or a converter cannot handle it.
    pub(crate) fn convert_heartbeat(&mut self, now_ms: i64) -> Result<Option<Heartbeat>, Failure> {
        let connector = &self.connector;
        let mut draft = draft(connector, now_ms);
        if connector.change_events.is_some() {
            draft.timestamp_ms = now_ms;
            let routed = transform::run_draft(connector, &mut self.chain, draft);
            let routed = routed.map_err(|problem| {
                Failure::config(format!(
                    "transform a heartbeat record: {}; exclude topic {:?} from the transform with a \
                     TopicNameMatches predicate, or set heartbeat.interval.ms=0",
                    problem.reason, connector.heartbeat.topic
                ))
            })?;
            let Ok(routed) = routed else { return Ok(None) };
            draft = routed;
        }
        convert(connector, draft, &mut self.avro, now_ms).map(Some)
    }
}

/// A record that may still wait for schema ids.
pub(crate) type Heartbeat = (Record<'static>, Option<Box<Pending>>);

/// The heartbeat of `connector` at `now_ms`, before any transform.
pub(super) fn draft<'a>(connector: &SourceConnector, now_ms: i64) -> Draft<'a> {
    let prefix = Value::String(Cow::Owned(connector.topic_prefix.clone()));
    let key = member(
        "io.debezium.connector.common.ServerNameKey",
        "serverName",
        Kind::String,
        prefix,
    );
    let value = member(
        "io.debezium.connector.common.Heartbeat",
        "ts_ms",
        Kind::Int64,
        Value::Int64(now_ms),
    );
    Draft {
        topic: connector.heartbeat.topic.clone(),
        partition: Some(0),
        key,
        value,
        headers: Vec::new(),
        timestamp_ms: -1,
        altered: false,
    }
}

/// # Errors
/// `Config` when a converter cannot write a struct.
pub(super) fn convert(
    connector: &SourceConnector,
    draft: Draft<'_>,
    avro: &mut AvroWriters,
    now_ms: i64,
) -> Result<Heartbeat, Failure> {
    let topic = draft.topic.clone();
    let converted = draft.finish(&connector.routing.converters, avro, now_ms);
    let converted = converted.map(|(record, pending)| (record.into_owned(), pending));
    converted.map_err(|problem| {
        Failure::config(format!(
            "write a heartbeat record for topic {topic:?}: {}; key.converter and value.converter \
             must accept structs, or set heartbeat.interval.ms=0",
            problem.reason
        ))
    })
}

/// A struct of one member.
fn member(name: &'static str, field: &str, kind: Kind, value: Value<'static>) -> Part<'static> {
    let schema = Schema::record(name, [(field, Schema::new(kind))]);
    Part::of_struct(&Arc::new(schema), vec![value])
}
