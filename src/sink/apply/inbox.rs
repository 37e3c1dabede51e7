//! The statements that pass a batch through the inbox, and the JSON that they take. They work with every
//! released `inbox.sql`.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::io::Write as _;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::config::{Parameter, SinkConnector, SqlType, Statement, Versions};
use crate::postgres::{Transactional, literal, sqlstate};
use crate::sink::consume::event::{Event, JSON_NULL, hash_key};

/// The operation named in the errors of these statements.
pub(in crate::sink) const ATTEMPT: &str = "query the inbox";

/// Adds the remedy to the `failure` of a statement on the inbox, if a part of the inbox is missing.
pub(in crate::sink) fn with_install_step(failure: Failure) -> Failure {
    // An undefined table, column or function.
    if !matches!(sqlstate(&failure), Some("42P01" | "42703" | "42883")) {
        return failure;
    }
    failure.step(Step::walpost_exactly(
        "If the sink is new, or only a part of its inbox is missing, print the inbox's SQL, and run it in the \
         sink's database",
        &["sql", "inbox"],
    ))
}

/// A generous estimate of an event's JSON without its payload.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// The size of a batch of [`repaired`]. It is small, because a rejected batch is retried key by key.
const MAX_REPAIRED_EVENTS: usize = 200;

/// Encodes events as the JSON parameter of `inbox_accept_all`. Digests are computed from the member
/// `event`, so its format must never change. Values that only `apply.statement` needs are named
/// like its parameters.
pub(in crate::sink) fn encode_batch(
    sink: &SinkConnector,
    events: &[&Event<'_>],
) -> Result<String, Failure> {
    fn member(
        json: &mut Vec<u8>,
        name: &str,
        value: Option<impl Serialize>,
    ) -> std::io::Result<()> {
        let Some(value) = value else { return Ok(()) };
        let comma = if json.ends_with(b"{") { "" } else { "," };
        write!(json, "{comma}\"{name}\":")?;
        Ok(serde_json::to_writer(json, &value)?)
    }
    let (key, version) = key_and_version_members(sink);
    let uses_topic = sink.uses("topic");
    // A sink whose events can wait passes these parameters to each statement instead.
    let is_in_batch = |name| sink.uses(name) && sink.versions != Versions::Delta;
    let has_headers = is_in_batch("headers");
    let has_value = is_in_batch("value");
    // Growing by doubling would take several times the memory.
    let size = |event: &&Event<'_>| event.size() + EVENT_OVERHEAD_BYTES;
    let mut json = Vec::with_capacity(events.iter().map(size).sum());
    json.push(b'[');
    let written = events.iter().try_for_each(|event| {
        let json = &mut json;
        json.extend_from_slice(if json.len() == 1 { b"{" } else { b",{" });
        member(json, "id", Some(&event.id))?;
        member(json, "key_hash", event.key_hash)?;
        member(json, key, event.key.as_ref())?;
        member(json, version, event.version.as_ref())?;
        member(json, ":topic", uses_topic.then_some(&event.topic))?;
        member(json, ":type", event.record_name.as_ref())?;
        member(json, ":payload", event.is_json_null.then_some(Value::Null))?;
        member(json, ":skip", event.is_skipped.then_some(true))?;
        if has_headers {
            member(json, ":headers", event.parameter("headers"))?;
        }
        if has_value {
            member(json, ":value", event.parameter("value"))?;
        }
        json.extend_from_slice(br#","event":{"#);
        // The decoder has validated it.
        if let Some(payload) = &event.payload {
            write!(json, "\"payload\":{payload}")?;
        }
        member(json, "sha256", event.value_digest.as_ref())?;
        member(json, "type", event.event_type.as_ref())?;
        json.write_all(b"}}")
    });
    json.push(b']');
    let json = written.ok().and_then(|()| String::from_utf8(json).ok());
    json.ok_or_else(|| Failure::internal("encode a batch for the inbox"))
}

/// The names of the JSON members for an event's key and version. The inbox recognises them only if
/// it is to order events.
fn key_and_version_members(sink: &SinkConnector) -> (&'static str, &'static str) {
    match sink.versions {
        Versions::None => (":key", ":version"),
        Versions::Delta | Versions::Snapshot => ("key", "version"),
    }
}

/// The statement that passes a batch through the inbox. It returns one row per event to apply now,
/// in order: the batch position of the event or of the one that released it and, for an event that
/// had waited, its id, version and content.
pub(in crate::sink) fn accept(sink: &SinkConnector) -> Statement {
    let snapshot = match sink.versions {
        #[cfg(feature = "sabotage")]
        Versions::Delta if crate::common::sabotage::is("leap") => ", true",
        Versions::None | Versions::Delta => "",
        Versions::Snapshot => ", true",
    };
    with_json_parameter(format!(
        "SELECT place, event_id, version, event FROM inbox_accept_all({}, $1{snapshot})",
        literal(&sink.name)
    ))
}

/// As [`accept`], and applies each event through `pg_temp.apply`.
pub(super) fn accept_and_apply(sink: &SinkConnector) -> Statement {
    let (key, version) = key_and_version_members(sink);
    let values = sink.statement.parameters.iter().map(|it| match it.name {
        "id" => "event_id".to_owned(),
        "key" => format!("item ->> '{key}'"),
        "version" => format!("coalesce(version, (item ->> '{version}')::bigint)"),
        "type" => {
            "CASE WHEN event IS NULL THEN coalesce(item -> 'event' ->> 'type', item ->> ':type') \
                   ELSE event::jsonb ->> 'type' END"
                .to_owned()
        }
        "payload" => {
            "CASE WHEN event IS NULL THEN coalesce(item -> 'event' -> 'payload', item -> ':payload') \
                   ELSE event::jsonb -> 'payload' END"
                .to_owned()
        }
        "headers" => "(item ->> ':headers')::jsonb".to_owned(),
        "value" => "(item ->> ':value')::bytea".to_owned(),
        _ => "item ->> ':topic'".to_owned(),
    });
    // OFFSET keeps the server from extracting the item once for each value.
    with_json_parameter(format!(
        "SELECT place, event_id, version, event, \
         CASE WHEN event IS NOT NULL OR item -> ':skip' IS NULL THEN pg_temp.apply({}) END \
         FROM (SELECT *, $1 -> (place - 1)::int AS item FROM ({}) AS due OFFSET 0) AS due",
        values.collect::<Vec<_>>().join(", "),
        accept(sink).sql
    ))
}

/// The statement that counts how many of the `[key, version, id]` entries in its parameter wait for
/// an earlier version.
pub(super) fn count_waiting(sink: &SinkConnector) -> Statement {
    with_json_parameter(format!(
        "SELECT count(*) FROM jsonb_array_elements($1) AS batch (item), \
         LATERAL (SELECT FROM inbox_waiting w WHERE w.consumer = {} AND w.aggregate = item ->> 0 \
         AND w.version = (item ->> 1)::bigint AND w.event_id = item ->> 2 OFFSET 0) AS waits",
        literal(&sink.name)
    ))
}

/// The statement that, for each `[key, version, id, legacy id]`, records under the id what an older
/// version stored under the legacy id.
pub(super) fn adopt_legacy_ids(sink: &SinkConnector) -> Statement {
    let consumer = literal(&sink.name);
    let waiting = match sink.versions {
        Versions::Delta => format!(
            "WITH renamed AS (UPDATE inbox_waiting SET event_id = item ->> 2 \
             FROM jsonb_array_elements($1) AS batch (item) WHERE consumer = {consumer} \
             AND aggregate = item ->> 0 AND version = (item ->> 1)::bigint AND event_id = item ->> 3) "
        ),
        Versions::None | Versions::Snapshot => String::new(),
    };
    with_json_parameter(format!(
        "{waiting}INSERT INTO inbox (consumer, event_id, digest) SELECT {consumer}, item ->> 2, digest \
         FROM jsonb_array_elements($1) AS batch (item), LATERAL (SELECT digest FROM inbox \
         WHERE consumer = {consumer} AND event_id = item ->> 3 OFFSET 0) AS known ON CONFLICT DO NOTHING"
    ))
}

/// The digest of a batch's `item`, as `inbox_accept_all` computes it.
const DIGEST: &str = "sha256(convert_to((item -> 'event')::text, 'UTF8'))";

/// The statement that finds the events of a batch whose id was received with other content. It
/// returns their position, and that content's digest in hexadecimal.
pub(in crate::sink) fn differing_digests(sink: &SinkConnector) -> Statement {
    let consumer = literal(&sink.name);
    let waiting = match sink.versions {
        Versions::Delta => format!(
            "UNION ALL SELECT sha256(convert_to(event, 'UTF8')) FROM inbox_waiting \
             WHERE consumer = {consumer} AND aggregate = item ->> 'key' \
             AND version = (item ->> 'version')::bigint AND event_id = item ->> 'id'"
        ),
        Versions::None | Versions::Snapshot => String::new(),
    };
    with_json_parameter(format!(
        "SELECT place, encode(digest, 'hex') \
         FROM jsonb_array_elements($1) WITH ORDINALITY AS batch (item, place), \
         LATERAL (SELECT digest FROM inbox WHERE consumer = {consumer} AND event_id = item ->> 'id' \
         {waiting} OFFSET 0) AS known WHERE digest <> {DIGEST}"
    ))
}

/// The statement that returns the position of a batch's first event with this hexadecimal digest.
pub(in crate::sink) fn with_digest(digest: &str) -> Statement {
    with_json_parameter(format!(
        "SELECT place FROM jsonb_array_elements($1) WITH ORDINALITY AS batch (item, place) \
         WHERE {DIGEST} = decode({}, 'hex') LIMIT 1",
        literal(digest)
    ))
}

/// The parameter of [`count_waiting`] and [`adopt_legacy_ids`]; `None` without events.
pub(super) fn identities<'e>(events: impl Iterator<Item = &'e Event<'e>>) -> Option<String> {
    let all: Vec<_> = events
        .map(|it| (&it.key, &it.version, &it.id, &it.legacy_id))
        .collect();
    (!all.is_empty()).then(|| serde_json::json!(all).to_string())
}

/// The query for one batch of waiting events that `inbox_repair` has made due or outdated. It
/// returns their id, aggregate, version and content.
///
/// The later events of those aggregates count towards the batch's limits, because its transaction releases them
/// too. A plan that sorts would read all waiting events for each batch.
pub(super) fn repaired(sink: &SinkConnector) -> String {
    format!(
        "SET LOCAL enable_sort = off; \
         SELECT event_id, aggregate, version, event FROM (SELECT *, sum(octet_length(event::text)) OVER \
         (ORDER BY aggregate, version ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS earlier FROM \
         (SELECT * FROM (SELECT event_id, aggregate, version, event, \
         min(version) OVER (PARTITION BY aggregate ORDER BY version) AS lowest, \
         (SELECT version FROM inbox_aggregate a WHERE (a.consumer, a.aggregate) = (w.consumer, w.aggregate)) \
         AS reached FROM inbox_waiting w WHERE consumer = {}) waiting \
         WHERE lowest - 1 <= reached ORDER BY aggregate, version LIMIT {}) batch) sized \
         WHERE version - 1 <= reached AND coalesce(earlier, 0) < {} ORDER BY aggregate, version",
        literal(&sink.name),
        sink.batch_size.min(MAX_REPAIRED_EVENTS),
        crate::sink::consume::assignment::BATCH_BYTES
    )
}

/// The statements that delete events from `inbox_waiting`.
///
/// They first lock the aggregates, in the order of `inbox_accept_all`. Another task and `inbox_repair` lock an
/// aggregate before its waiting events, so the opposite order could deadlock. `WHERE false` locks a row without
/// writing it.
pub(super) fn remove_waiting(sink: &SinkConnector, events: &[Event<'_>]) -> String {
    let consumer = literal(&sink.name);
    let mut keys = BTreeSet::new();
    let mut deletes = Vec::new();
    for event in events {
        let key = literal(event.key.as_deref().unwrap_or_default());
        deletes.push(format!(
            "DELETE FROM inbox_waiting WHERE consumer = {consumer} AND event_id = {} AND aggregate = {key}",
            literal(&event.id)
        ));
        keys.insert(key);
    }
    let keys: Vec<String> = keys.into_iter().collect();
    format!(
        "INSERT INTO inbox_aggregate AS a (consumer, aggregate, version) \
         SELECT {consumer}, key, 0 FROM unnest(ARRAY[{}]::text[]) AS keys (key) ORDER BY key \
         ON CONFLICT (consumer, aggregate) DO UPDATE SET version = a.version WHERE false; {}",
        keys.join(", "),
        deletes.join("; ")
    )
}

/// `texts` as an SQL expression of type `text[]`.
pub(in crate::sink) fn text_array<'t>(texts: impl IntoIterator<Item = &'t str>) -> String {
    let literals: Vec<String> = texts.into_iter().map(literal).collect();
    format!("ARRAY[{}]::text[]", literals.join(", "))
}

/// Those of `ids` that the sink has received, and whether each still waits for an earlier version.
pub(in crate::sink) async fn received(
    db: &Transactional,
    sink: &SinkConnector,
    ids: BTreeSet<&str>,
) -> Result<HashMap<String, bool>, Failure> {
    // Postgres cannot store a NUL, so no such event was accepted.
    let ids = text_array(ids.into_iter().filter(|id| !id.contains('\0')));
    let consumer = literal(&sink.name);
    let filter = format!("WHERE consumer = {consumer} AND event_id = ANY ({ids})");
    let mut sql = format!("SELECT event_id, false FROM inbox {filter}");
    if sink.versions == Versions::Delta {
        sql += &format!(" UNION ALL SELECT event_id, true FROM inbox_waiting {filter}");
    }
    Ok(db.rows(ATTEMPT, &sql).await?.into_iter().collect())
}

/// When each of the `ids` was applied, in milliseconds since the epoch.
pub(in crate::sink) async fn applied_times(
    db: &Transactional,
    sink: &SinkConnector,
    ids: impl Iterator<Item = &String>,
) -> Result<HashMap<String, i64>, Failure> {
    let sql = format!(
        "SELECT event_id, floor(extract(epoch FROM applied_at) * 1000)::bigint FROM inbox \
         WHERE consumer = {} AND event_id = ANY ({}) AND isfinite(applied_at)",
        literal(&sink.name),
        text_array(ids.map(String::as_str))
    );
    Ok(db.rows(ATTEMPT, &sql).await?.into_iter().collect())
}

/// The statement that returns the positions of a batch's events whose id was received with another key.
pub(in crate::sink) fn differing_keys(sink: &SinkConnector) -> Statement {
    // An older inbox lacks the column.
    with_json_parameter(format!(
        "SELECT place FROM jsonb_array_elements($1) WITH ORDINALITY AS batch (item, place), \
         LATERAL (SELECT to_jsonb(inbox) AS known FROM inbox WHERE consumer = {} \
         AND event_id = item ->> 'id' OFFSET 0) AS known WHERE known ->> 'key_hash' <> item ->> 'key_hash'",
        literal(&sink.name)
    ))
}

pub(super) fn with_json_parameter(sql: String) -> Statement {
    Statement {
        sql,
        parameters: vec![Parameter::new("events", SqlType::Jsonb)],
    }
}

/// Builds an event from a row of `inbox_waiting`.
pub(super) fn waiting_event<'e>(
    topic: &'e str,
    id: &'e str,
    key: Option<&'e str>,
    version: Option<String>,
    content: Option<&'e str>,
) -> Result<Event<'e>, Failure> {
    #[derive(Deserialize)]
    struct Content<'e> {
        r#type: Option<String>,
        sha256: Option<String>,
        #[serde(borrow, default, deserialize_with = "present_member")]
        payload: Option<&'e RawValue>,
    }
    let content = content.and_then(|json| serde_json::from_str(json).ok());
    let content: Content<'_> = content.ok_or_else(|| {
        Failure::config("an event in inbox_waiting was not written by a sink; each consumer needs a unique name")
    })?;
    let payload = content.payload.map(RawValue::get);
    Ok(Event {
        id: id.into(),
        has_own_id: true,
        legacy_id: None,
        key: key.map(Cow::Borrowed),
        key_hash: key.map(|key| hash_key(key.as_bytes())),
        event_type: content.r#type.map(Cow::Owned),
        record_name: None,
        value_digest: content.sha256,
        original: None,
        avro: None,
        version: version.map(Cow::Owned),
        payload: payload.map(Cow::Borrowed),
        is_json_null: payload == Some(JSON_NULL),
        is_skipped: false,
        topic: topic.into(),
    })
}

/// Keeps a member that is `null`, which serde would take for a missing one.
fn present_member<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::recorded;

    #[test]
    fn a_waiting_null_differs_from_a_waiting_tombstone() {
        for (content, expected) in [
            (r#"{"type": "T", "payload": null}"#, Some("null")),
            (r#"{"type": "T", "payload": [null]}"#, Some("[null]")),
            (r#"{"type": "T"}"#, None),
        ] {
            let event = waiting_event("topic", "id", Some("key"), None, Some(content)).unwrap();
            assert_eq!(event.get("payload"), expected, "{content}");
            assert_eq!(event.is_tombstone(), expected.is_none(), "{content}");
        }
    }

    /// A replay finds the later events of a key by this hash.
    #[test]
    fn a_waiting_event_has_the_hash_of_its_key() {
        let event = waiting_event("topic", "id", Some("key"), None, Some("{}")).unwrap();
        assert_eq!(event.key_hash, Some(hash_key(b"key")));
    }

    #[test]
    fn the_waiting_null_of_every_release_is_no_tombstone() {
        for deployment in recorded::deployments("sink-rows.json") {
            let content = deployment["tables"]["inbox_waiting"][0]["event"]
                .as_str()
                .unwrap();
            let event = waiting_event("topic", "id", Some("key"), None, Some(content)).unwrap();
            assert_eq!(event.get("payload"), Some("null"), "{content}");
        }
    }
}
