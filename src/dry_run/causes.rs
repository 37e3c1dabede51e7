//! Why two records differ, and the property that removes the difference.
//!
//! Without `table.field.event.timestamp`, the live timestamp may be the commit time or any later processing time,
//! with a tolerance of one minute for clock skew.

use super::fingerprint::{Encoding, Fingerprint};
use super::{Prediction, poison_reason};
use crate::common::diagnostic::Step;

const CONTEXT: &str = "__debezium.context.";
pub(super) const RUN_ID: &str = "__debezium.context.runId";
const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";
const STRING: &str = "org.apache.kafka.connect.storage.StringConverter";

/// One kind of difference. It never contains a key or a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub(super) struct Cause {
    pub(super) cause: String,
    pub(super) remedy: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) steps: Vec<Step>,
}

impl Cause {
    pub(super) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            remedy: remedy.into(),
            steps: Vec::new(),
        }
    }

    pub(super) fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    /// Adds the command that shows which events walpost does not publish.
    pub(super) fn with_preview(self) -> Self {
        self.step(Step::walpost(
            "Show the filtered and poison events",
            &["preview", "--follow"],
        ))
    }
}

/// The cause for a poison event that the connector does not tolerate.
pub(super) fn would_stop(prediction: &Prediction) -> Option<Cause> {
    let (poison, remedy) = match prediction {
        Prediction::Poison(poison) => (
            poison,
            "for an Avro schema, use the live key.converter.* and value.converter.* options; \
             for a value that cannot be converted, event.converting.failure.handling.mode=warn \
             publishes NULL or the altered record, as Debezium does; errors.tolerance=all continues without the event",
        ),
        Prediction::Rejected(poison) => (
            poison,
            "raise the limit that the cause names, or use the live producer.override.compression.type; \
             for a partition, check COLUMN:partition in table.fields.additional.placement",
        ),
        _ => return None,
    };
    let cause = format!("poison, walpost would stop: {}", poison_reason(poison));
    Some(Cause::new(cause, remedy))
}

/// All differences but the partition's. `router` is the prefix of the Event Router's properties, and
/// `None` for change events.
pub(super) fn between(ours: &Fingerprint, live: &Fingerprint, router: Option<&str>) -> Vec<Cause> {
    let mut causes = Vec::new();
    let our_layout = &ours.layout;
    let live_layout = &live.layout;
    // Change events are paired only within a topic.
    if let Some(router) = router.filter(|_| our_layout.topic != live_layout.topic) {
        causes.push(Cause::new(
            format!(
                "topic: live {:?}, walpost {:?}",
                live_layout.topic, our_layout.topic
            ),
            format!("check {router}route.topic.replacement and {router}route.by.field"),
        ));
    }
    for (part, differs, encodings) in [
        (
            "key",
            ours.key != live.key,
            (our_layout.key, live_layout.key),
        ),
        (
            "value",
            ours.value != live.value,
            (our_layout.value, live_layout.value),
        ),
    ] {
        if differs {
            causes.push(if has_schema_header(live, part) && !has_schema_header(ours, part) {
                Cause::new(
                    format!("{part}: live records are Avro with the schema id in a header"),
                    format!("set {part}.converter to the live connector's AvroConverter, with its registry options"),
                )
            } else {
                of_part(part, encodings, router)
            });
        }
    }
    if !ours.time.allows(live.time) {
        causes.push(Cause::new(
            "timestamp: live records have another timestamp",
            match router {
                Some(router) => format!(
                    "check {router}table.field.event.timestamp, and the clocks of the servers"
                ),
                None => "check the clocks of the servers".to_owned(),
            },
        ));
    }
    of_headers(ours, live, router, &mut causes);
    causes.sort();
    causes.dedup();
    causes
}

fn has_schema_header(record: &Fingerprint, part: &str) -> bool {
    headers(record).any(|(name, ..)| is_schema_header(name) && name.contains(part))
}

fn is_schema_header(name: &str) -> bool {
    name.starts_with("apicurio.") || matches!(name, "__key_schema_id" | "__value_schema_id")
}

pub(super) fn of_part(
    part: &str,
    (ours, live): (Encoding, Encoding),
    router: Option<&str>,
) -> Cause {
    if ours != live {
        return Cause::new(
            format!(
                "{part}: live records have {}, walpost writes {}",
                describe(live),
                describe(ours)
            ),
            encoding_remedy(part, ours, live, router),
        );
    }
    let columns = match (router, part) {
        (None, _) => "the column.* properties, transforms".to_owned(),
        (Some(router), "key") => format!("{router}table.field.event.key"),
        (Some(router), _) => {
            format!("{router}table.field.event.payload, {router}table.fields.additional.placement")
        }
    };
    let more = match live {
        Encoding::AvroFrame => format!(", the registry and id options of {part}.converter"),
        Encoding::CompactJson | Encoding::StructText if router.is_some() && part == "value" => {
            ", value.converter, table.json.payload.null.behavior and table.json.payload.empty.array.behavior \
             (with `ignore`, JSON expansion drops null members and empty arrays as Debezium does)"
                .to_owned()
        }
        Encoding::WithSchema { .. } => ", topic.prefix (part of schema names)".to_owned(),
        _ => format!(", {part}.converter"),
    };
    Cause::new(
        format!("{part}: the content differs"),
        format!(
            "check {columns}{more} and the *.handling.mode properties; --show-values prints both records"
        ),
    )
}

fn describe(encoding: Encoding) -> &'static str {
    match encoding {
        Encoding::Null => "null",
        Encoding::AvroFrame => "Avro framing (a zero byte and a schema id)",
        Encoding::WithSchema { structured: true } => "a JSON object with a schema",
        Encoding::WithSchema { structured: false } => "a JSON scalar with a schema",
        Encoding::JsonString => "a quoted JSON string",
        Encoding::CompactJson => "compact JSON",
        Encoding::StructText => "Struct{…} text",
        Encoding::Raw => "plain text or bytes",
    }
}

fn encoding_remedy(part: &str, ours: Encoding, live: Encoding, router: Option<&str>) -> String {
    use Encoding::{AvroFrame, CompactJson, JsonString, Null, Raw, StructText, WithSchema};
    let json = |schemas| {
        format!("set {part}.converter={JSON} and {part}.converter.schemas.enable={schemas}")
    };
    let mut remedy = match (ours, live) {
        (Null, _) | (_, Null) => {
            return match (router, part) {
                (Some(router), "value") => format!(
                    "set {router}route.tombstone.on.empty.payload={}, or check value.converter",
                    live == Null
                ),
                (Some(router), _) => {
                    format!("check {router}table.field.event.key and {part}.converter")
                }
                (None, "value") => {
                    "check tombstones.on.delete, transforms and value.converter".to_owned()
                }
                (None, _) => format!("check message.key.columns, transforms and {part}.converter"),
            };
        }
        (_, AvroFrame) => {
            return format!(
                "set {part}.converter=io.confluent.connect.avro.AvroConverter and \
                 {part}.converter.schema.registry.url, or Apicurio's equivalents, as in the live worker"
            );
        }
        (_, WithSchema { .. }) => json(true),
        (_, JsonString | CompactJson) => json(false),
        (_, Raw | StructText) => format!("set {part}.converter={STRING}"),
    };
    let structured = |encoding| {
        matches!(
            encoding,
            WithSchema { structured: true } | CompactJson | StructText
        )
    };
    if let Some(router) = router
        && part == "value"
        && structured(ours) != structured(live)
    {
        remedy += &format!(
            ", with {router}table.expand.json.payload={} or the live connector's envelope fields in \
             {router}table.fields.additional.placement",
            structured(live)
        );
        if live == CompactJson && ours != Raw {
            remedy += &format!(
                "; if the column itself holds compact JSON, set only value.converter={STRING}"
            );
        }
    }
    remedy
}

fn headers(record: &Fingerprint) -> impl Iterator<Item = (&str, Encoding, u64)> {
    let all = record.layout.headers.iter().zip(&record.headers);
    all.map(|((name, encoding), digest)| {
        (
            name.as_str(),
            *encoding,
            if name == RUN_ID { 0 } else { *digest },
        )
    })
}

fn of_headers(
    ours: &Fingerprint,
    live: &Fingerprint,
    router: Option<&str>,
    causes: &mut Vec<Cause>,
) {
    if headers(ours).eq(headers(live)) {
        return;
    }
    let before = causes.len();
    let placement = match router {
        Some(router) => format!("{router}table.fields.additional.placement"),
        None => "add.headers".to_owned(),
    };
    let has_context = |record| headers(record).any(|(name, ..)| name.starts_with(CONTEXT));
    for (one, other, is_live) in [(live, ours, true), (ours, live, false)] {
        let side = if is_live {
            "live records"
        } else {
            "walpost's records"
        };
        for header @ (name, encoding, _) in headers(one) {
            if headers(other).any(|counterpart| counterpart == header) {
                continue;
            }
            causes.push(match headers(other).find(|counterpart| counterpart.0 == name) {
                _ if is_schema_header(name) => Cause::new(
                    "headers: the schema registry's headers differ",
                    "check key.converter, value.converter and their registry options",
                ),
                None if name.starts_with(CONTEXT) && !has_context(other) => Cause::new(
                    format!("headers: only {side} have the context headers ({CONTEXT}*)"),
                    format!("set extended.headers.enabled={is_live}"),
                ),
                None => Cause::new(
                    format!("headers: only {side} have {name:?}"),
                    match (router, name, is_live) {
                        (None, ..) => "check add.headers of ExtractNewRecordState, and the other transforms".to_owned(),
                        (_, "traceparent" | "tracestate" | "baggage", _) => format!("set tracing.propagate={is_live}"),
                        (.., true) => format!("add COLUMN:header:{name} to {placement}, or an InsertHeader transform"),
                        (.., false) => format!("remove it from {placement}, or add a DropHeaders transform"),
                    },
                ),
                Some(_) if !is_live => continue,
                Some((_, our_encoding, _)) if our_encoding != encoding && ![our_encoding, encoding].contains(&Encoding::Null) => {
                    of_part("header", (our_encoding, encoding), router)
                }
                Some(_) => Cause::new(
                    format!("headers: the value of {name:?} differs"),
                    if name.starts_with(CONTEXT) {
                        "check topic.prefix".to_owned()
                    } else {
                        format!("check {placement} and header.converter")
                    },
                ),
            });
        }
    }
    if causes.len() == before {
        causes.push(Cause::new(
            "headers: their order or number differs",
            format!("check the order of {placement} and of transforms"),
        ));
    }
}
