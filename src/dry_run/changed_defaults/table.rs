//! The defaults that differ from Debezium's or from an earlier release's, and what each of them affects.
//!
//! A default that can only keep a connector from starting has no row, because `check` then fails with its own remedy.
//! `docs/migrating-from-debezium.md` has the lines of the rows that differ from Debezium.

use super::facts::SourceFacts;
use crate::config::{
    Converter, ErrorPolicy, Place, Router, SinkConnector, SourceConnector, TransformKind,
};
use crate::offset::Release;
use crate::records::{null_defaults, writes_no_schema};

pub(super) struct ChangedDefault {
    /// What this release does.
    pub(super) now: &'static str,
    /// What its predecessor does, as the predicate of a sentence.
    pub(super) before: &'static str,
    pub(super) differs_from_debezium: bool,
    /// `None` if every release has this default.
    pub(super) changed_in: Option<Release>,
    pub(super) lines: Lines,
    /// Where it would affect a source that has none of its lines.
    pub(super) cases: for<'c> fn(&SourceFacts<'c>) -> Vec<Case<'c>>,
    pub(super) affects_sink: fn(&SinkConnector) -> bool,
}

/// The settings that keep the former result.
#[derive(Clone, Copy)]
pub(super) enum Lines {
    /// A connector that sets the first of these properties has made its choice.
    OfConnector(&'static [(&'static str, &'static str)]),
    /// An option of the value's converter, and its value.
    OfConverter(&'static str, &'static str),
    /// An option of a transform, and its value.
    OfTransform(&'static str, &'static str),
    /// Updates, in addition to the operations that the connector skips already.
    SkippedUpdates,
}

/// One place where a default has an effect.
pub(super) struct Case<'c> {
    /// The transform that applies the default.
    pub(super) alias: Option<&'c str>,
    /// The table or column; `None` if no particular one is affected.
    pub(super) object: Option<String>,
}

const V0_10: Option<Release> = Some(Release {
    major: 0,
    minor: 10,
});

const V0_11: Option<Release> = Some(Release {
    major: 0,
    minor: 11,
});

const OF_DEBEZIUM: ChangedDefault = ChangedDefault {
    now: "",
    before: "",
    differs_from_debezium: true,
    changed_in: None,
    lines: Lines::OfConnector(&[]),
    cases: |_| Vec::new(),
    affects_sink: |_| false,
};

const OF_DEBEZIUM_AND_0_9: ChangedDefault = ChangedDefault {
    changed_in: V0_10,
    ..OF_DEBEZIUM
};

const OF_0_9: ChangedDefault = ChangedDefault {
    differs_from_debezium: false,
    ..OF_DEBEZIUM_AND_0_9
};

pub(super) static CHANGED_DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        now: "records have no __debezium.context.* headers",
        before: "adds them in its recent versions",
        lines: Lines::OfConnector(&[("extended.headers.enabled", "true")]),
        cases: |_| whole_connector_if(true),
        ..OF_DEBEZIUM
    },
    ChangedDefault {
        now: "a record's timestamp is the time of the commit",
        before: "uses the time of processing",
        lines: Lines::OfConnector(&[("record.timestamp", "processing")]),
        cases: records_without_time_column,
        ..OF_DEBEZIUM
    },
    ChangedDefault {
        now: "the partitions and children of a selected table are published too",
        before: "publishes them only if the table lists match their own names",
        lines: Lines::OfConnector(&[("include.partitions", "false")]),
        cases: unlisted_parts,
        ..OF_DEBEZIUM
    },
    ChangedDefault {
        now: "JsonConverter keeps a NULL",
        before: "publishes the column's default instead",
        lines: Lines::OfConverter("replace.null.with.default", "true"),
        cases: |facts| match facts.value_converter().0 {
            Converter::Json(_) => nulls_for_converter(facts),
            _ => Vec::new(),
        },
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "AvroConverter keeps a NULL",
        before: "publishes the column's default instead",
        lines: Lines::OfConverter("ignore.default.for.nullables", "false"),
        cases: |facts| match facts.value_converter().0 {
            Converter::Avro(avro) if !avro.uses_registered_schema() => nulls_for_converter(facts),
            _ => Vec::new(),
        },
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "a transform keeps a NULL",
        before: "publishes the column's default instead",
        lines: Lines::OfTransform("replace.null.with.default", "true"),
        cases: nulls_for_transforms,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "JSON expansion keeps null members",
        before: "leaves them out",
        lines: Lines::OfTransform("table.json.payload.null.behavior", "ignore"),
        cases: expansions_without_schema,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "JSON expansion keeps empty arrays",
        before: "leaves them out",
        lines: Lines::OfTransform("table.json.payload.empty.array.behavior", "ignore"),
        cases: expansions_without_schema,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "a logical message keeps its null members",
        before: "leaves them out",
        lines: Lines::OfTransform("fields.null.include", "false"),
        cases: |facts| {
            if writes_no_schema(facts.value_converter().0) {
                message_decoders(facts.connector)
            } else {
                Vec::new()
            }
        },
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "an outbox row is published with the updates of the transaction that inserts it",
        before: "publishes the row as it was inserted",
        lines: Lines::SkippedUpdates,
        cases: merged_updates,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "a later update of an outbox row is only counted",
        before: "logs a warning",
        lines: Lines::OfTransform("table.op.invalid.behavior", "warn"),
        cases: logged_updates,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "an update has its unchanged large values",
        before: "publishes a placeholder for them",
        lines: Lines::OfConnector(&[(
            "unavailable.value.placeholder",
            "__debezium_unavailable_value",
        )]),
        cases: omitted_values,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "a column of an unknown type is published",
        before: "leaves it out",
        lines: Lines::OfConnector(&[("include.unknown.datatypes", "false")]),
        cases: unknown_types,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "a table gets a snapshot after a migration has changed its values without events",
        before: "leaves the topic as it is",
        lines: Lines::OfConnector(&[("migration.strategy", "report")]),
        cases: |facts| whole_connector_if(facts.change_tables().next().is_some()),
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "the outbox and its topics are read once a minute, to verify the delivery",
        before: "does not read them",
        lines: Lines::OfConnector(&[("verify.interval.ms", "0")]),
        cases: |facts| {
            let verifies = facts.connector.recovery.verifies_by_default;
            whole_connector_if(
                verifies && facts.connector.has_event_ids() && facts.outboxes().next().is_some(),
            )
        },
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "an outbox recovers by itself after a lost slot",
        before: "stops",
        changed_in: V0_11,
        lines: Lines::OfConnector(&[("offset.gap.strategy", "stop")]),
        cases: |facts| {
            let recovers = facts.connector.recovery.recovers_gaps();
            whole_connector_if(recovers && facts.outboxes().next().is_some())
        },
        ..OF_0_9
    },
    ChangedDefault {
        now: "an event is poison if a value cannot be converted",
        before: "publishes null instead of that value",
        lines: LOSSY_CONVERSION,
        cases: unconvertible_values,
        ..OF_DEBEZIUM
    },
    ChangedDefault {
        now: "an event is poison if its inferred or registered schema cannot hold a value",
        before: "alters that value, or leaves it out",
        lines: LOSSY_CONVERSION,
        cases: narrow_schemas,
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "the connector leaves out a new or renamed column or table that could expose hidden values, or stops",
        before: "publishes those values",
        lines: Lines::OfConnector(&[("column.rule.mismatch.strategy", "warn")]),
        cases: |facts| {
            whole_connector_if(facts.connector.hides_columns() || facts.connector.hides_by_name())
        },
        ..OF_DEBEZIUM_AND_0_9
    },
    ChangedDefault {
        now: "a dead-letter record blocks the later events of its key",
        before: "lets them overtake it",
        lines: Lines::OfConnector(&[("errors.deadletterqueue.order", "none")]),
        cases: |facts| whole_connector_if(has_default_order(&facts.connector.errors)),
        affects_sink: |sink| has_default_order(&sink.errors),
        ..OF_0_9
    },
    ChangedDefault {
        now: "a payload of JSON's null is a value, also if the source's JsonConverter has written it for a delete",
        before: "takes it for a tombstone",
        lines: Lines::OfConnector(&[
            (
                "value.converter",
                "org.apache.kafka.connect.json.JsonConverter",
            ),
            ("value.converter.schemas.enable", "false"),
        ]),
        affects_sink: |sink| {
            sink.converters.value == Converter::String && !sink.explicit_converters.value
        },
        ..OF_0_9
    },
    // The check of the publication names the same line for a stored payload, whatever the predecessor is.
    ChangedDefault {
        now: "an event is poison if it lacks the member that its payload is computed from",
        before: "publishes a tombstone",
        changed_in: V0_11,
        lines: Lines::OfTransform("route.tombstone.on.empty.payload", "true"),
        cases: member_payloads,
        ..OF_0_9
    },
];

const LOSSY_CONVERSION: Lines =
    Lines::OfConnector(&[("event.converting.failure.handling.mode", "warn")]);

impl Lines {
    /// The properties and their values, as they are without a particular file.
    pub(super) fn general(self) -> Vec<(String, String)> {
        self.with("value.converter.", "ALIAS", "u,t")
    }

    /// The lines for this source and transform. `None` if the file has made its choice.
    pub(super) fn for_source(
        self,
        facts: &SourceFacts<'_>,
        alias: Option<&str>,
    ) -> Option<Vec<(String, String)>> {
        let connector = facts.connector;
        let lines = self.with(
            &facts.value_converter().1,
            alias.unwrap_or_default(),
            &skipped_with_updates(connector),
        );
        if matches!(self, Self::SkippedUpdates) {
            // The line would also drop the updates of the other tables.
            if facts.change_tables().next().is_some() {
                return Some(Vec::new());
            }
            // A list without updates was no choice while updates had no effect.
            return Some(lines);
        }
        let (property, _) = lines.first()?;
        if connector.set_properties.contains(property) {
            return None;
        }
        if matches!(self, Self::OfTransform(..)) {
            let declaration = router_declaration(connector, alias?);
            return Some([declaration, lines].concat());
        }
        Some(lines)
    }

    fn with(self, converter_prefix: &str, alias: &str, skipped: &str) -> Vec<(String, String)> {
        match self {
            Self::OfConnector(lines) => lines
                .iter()
                .map(|&(property, value)| (property.to_owned(), value.to_owned()))
                .collect(),
            Self::OfConverter(option, value) => {
                vec![(format!("{converter_prefix}{option}"), value.to_owned())]
            }
            Self::OfTransform(option, value) => {
                vec![(format!("transforms.{alias}.{option}"), value.to_owned())]
            }
            Self::SkippedUpdates => vec![("skipped.operations".to_owned(), skipped.to_owned())],
        }
    }
}

/// The lines that a file without `transforms` needs before it can set an option of its default router.
fn router_declaration(connector: &SourceConnector, alias: &str) -> Vec<(String, String)> {
    const ROUTER: &str = "io.debezium.transforms.outbox.EventRouter";
    let class = format!("transforms.{alias}.type");
    if connector.set_properties.contains(&class) {
        return Vec::new();
    }
    vec![
        ("transforms".to_owned(), alias.to_owned()),
        (class, ROUTER.to_owned()),
    ]
}

fn skipped_with_updates(connector: &SourceConnector) -> String {
    let mut operations = "u".to_owned();
    if !connector.routing.delete_events {
        operations += ",d";
    }
    if !connector.routing.truncate_events {
        operations += ",t";
    }
    operations
}

impl<'c> Case<'c> {
    fn of(object: String) -> Self {
        Self {
            alias: None,
            object: Some(object),
        }
    }

    fn in_transform(alias: &'c str, object: Option<String>) -> Self {
        Self {
            alias: Some(alias),
            object,
        }
    }
}

fn whole_connector_if<'c>(is_affected: bool) -> Vec<Case<'c>> {
    if !is_affected {
        return Vec::new();
    }
    vec![Case {
        alias: None,
        object: None,
    }]
}

fn has_default_order(errors: &ErrorPolicy) -> bool {
    errors
        .letters_in_use()
        .is_some_and(|letters| letters.is_order_default)
}

fn records_without_time_column<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    let has_router_without_column = facts
        .outboxes()
        .map(|(_, alias, router)| (alias, router))
        .chain(facts.message_routers())
        .any(|(_, router)| router.timestamp.is_none());
    whole_connector_if(has_router_without_column || facts.change_tables().next().is_some())
}

fn unlisted_parts<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    facts
        .tables
        .iter()
        .filter(|table| table.has_unlisted_part)
        .map(|table| Case::of(table.label.clone()))
        .collect()
}

/// Whether a router puts `column` into one of these places. The payload counts as part of the envelope.
fn is_placed(router: &Router, column: &str, places: &[Place]) -> bool {
    router.payload == column
        || router
            .placements
            .iter()
            .any(|placement| placement.column == column && places.contains(&placement.place))
}

fn nulls_for_converter<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    let mut cases = Vec::new();
    for table in &facts.tables {
        for column in &table.columns {
            let reaches_converter = table.router.is_none_or(|(_, router)| {
                !router.null_to_default && is_placed(router, &column.name, &[Place::Envelope])
            });
            if column.has_null_default && reaches_converter {
                cases.push(Case::of(table.path(&column.name)));
            }
        }
    }
    cases
}

fn nulls_for_transforms<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    let mut cases = Vec::new();
    for table in &facts.tables {
        for column in table
            .columns
            .iter()
            .filter(|column| column.has_null_default)
        {
            let aliases = match table.router {
                None => null_defaults::transforms_with_option(facts.connector)
                    .map(|transform| transform.property_alias())
                    .collect(),
                Some((alias, router))
                    if is_placed(router, &column.name, &[Place::Envelope, Place::Header]) =>
                {
                    vec![alias]
                }
                Some(_) => Vec::new(),
            };
            for alias in aliases {
                cases.push(Case::in_transform(alias, Some(table.path(&column.name))));
            }
        }
    }
    cases
}

/// The payloads that a router expands. A computed payload is not among the table's columns.
fn expansions<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    let mut cases = Vec::new();
    for (table, alias, router) in facts.outboxes() {
        let payload = table
            .columns
            .iter()
            .find(|column| column.name == router.payload);
        if router.expand.is_some() && payload.is_none_or(|column| column.is_text) {
            cases.push(Case::in_transform(alias, Some(table.path(&router.payload))));
        }
    }
    for (alias, router) in facts.message_routers() {
        if router.expand.is_some() {
            cases.push(Case::in_transform(alias, None));
        }
    }
    cases
}

fn expansions_without_schema<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    if writes_no_schema(facts.value_converter().0) {
        expansions(facts)
    } else {
        Vec::new()
    }
}

fn message_decoders(connector: &SourceConnector) -> Vec<Case<'_>> {
    connector
        .routing
        .transforms
        .iter()
        .filter(|transform| matches!(transform.kind, TransformKind::DecodeMessage { .. }))
        .map(|transform| Case::in_transform(transform.property_alias(), None))
        .collect()
}

fn narrow_schemas<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    let (converter, _) = facts.value_converter();
    let is_registered = converter
        .avro()
        .is_some_and(|avro| avro.uses_registered_schema());
    let is_inferred = !writes_no_schema(converter)
        && (facts.connector.decodes_messages() || !expansions(facts).is_empty());
    whole_connector_if(is_registered || is_inferred)
}

fn merged_updates<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    if !facts.publishes_updates || facts.connector.routing.transaction_buffer.is_none() {
        return Vec::new();
    }
    facts
        .outboxes()
        .map(|(table, ..)| Case::of(table.label.clone()))
        .collect()
}

fn member_payloads<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    facts
        .outboxes()
        .filter(|(.., router)| router.has_member_as_payload() && router.doubts_null_payloads())
        .map(|(table, alias, _)| Case::in_transform(alias, Some(table.label.clone())))
        .collect()
}

fn logged_updates<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    if !facts.publishes_updates || !facts.connector.routing.update_events {
        return Vec::new();
    }
    facts
        .outboxes()
        .map(|(table, alias, _)| Case::in_transform(alias, Some(table.label.clone())))
        .collect()
}

fn omitted_values<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    if !facts.publishes_updates {
        return Vec::new();
    }
    facts
        .tables
        .iter()
        .flat_map(|table| table.omittable.iter().map(|name| table.path(name)))
        .map(Case::of)
        .collect()
}

fn unknown_types<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    facts
        .tables
        .iter()
        .flat_map(|table| table.unknown.iter().map(|name| table.path(name)))
        .map(Case::of)
        .collect()
}

fn unconvertible_values<'c>(facts: &SourceFacts<'c>) -> Vec<Case<'c>> {
    let mut cases = Vec::new();
    for table in &facts.tables {
        for column in &table.columns {
            if column.may_be_unconvertible {
                cases.push(Case::of(table.path(&column.name)));
            }
        }
    }
    cases
}
