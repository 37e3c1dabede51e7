use std::collections::BTreeSet;

use super::facts::PublishedTable;
use super::*;
use crate::common::table::TableName;
use crate::records::{PublishedColumn, router_of};

const UPGRADE: Predecessor = Predecessor::Walpost(None);
const JSON: (&str, &str) = (
    "value.converter",
    "org.apache.kafka.connect.json.JsonConverter",
);
const NO_SCHEMA: (&str, &str) = ("value.converter.schemas.enable", "false");
const EXPAND: (&str, &str) = ("transforms.outbox.table.expand.json.payload", "true");
const UNVERIFIED: (&str, &str) = ("verify.interval.ms", "0");
const STOPS: (&str, &str) = ("offset.gap.strategy", "stop");
const CHANGES: (&str, &str) = ("change.events", "true");

/// What distinguishes the one table of a test, and its publication.
#[derive(Clone, Copy, Default)]
struct Shape {
    /// The column that is nullable and has a default.
    with_default: &'static str,
    publishes_updates: bool,
}

fn notices(predecessor: Predecessor, connector: &SourceConnector, shape: Shape) -> Vec<Diagnostic> {
    let router = router_of(connector, &TableName::new("public", "outbox")).ok();
    let columns = ["payload", "aggregateid", "type"].map(|name| PublishedColumn {
        name: name.to_owned(),
        has_null_default: name == shape.with_default,
        may_be_unconvertible: false,
        is_text: true,
    });
    let facts = SourceFacts {
        connector,
        tables: vec![PublishedTable {
            label: "public.outbox".to_owned(),
            router: router.map(|router| (router.alias, router.options)),
            columns: columns.to_vec(),
            ..PublishedTable::default()
        }],
        publishes_updates: shape.publishes_updates,
    };
    source_notices(predecessor, &facts)
}

/// For a file that declares its router, unless it has change events.
fn lines(predecessor: Predecessor, properties: &[(&str, &str)], shape: Shape) -> Vec<String> {
    let mut properties = properties.to_vec();
    if !properties.contains(&CHANGES) {
        properties.push(("transforms", "outbox"));
        properties.push(("transforms.outbox.type", "EventRouter"));
        properties.push(STOPS);
    }
    notices(predecessor, &SourceConnector::for_test(&properties), shape)
        .into_iter()
        .flat_map(|notice| notice.steps)
        .map(|step| step.text)
        .collect()
}

/// Also checks that a file with the `expected` lines gets no notice.
#[track_caller]
fn expect(properties: &[(&str, &str)], shape: Shape, expected: &[&str]) {
    assert_eq!(lines(UPGRADE, properties, shape), expected);
    let mut edited = properties.to_vec();
    edited.extend(expected.iter().filter_map(|line| line.split_once('=')));
    assert_eq!(lines(UPGRADE, &edited, shape), Vec::<String>::new());
}

#[test]
fn the_predecessor_decides_which_defaults_have_changed() {
    let plain = Shape::default();
    assert_eq!(
        lines(Predecessor::Debezium, &[], plain),
        [
            "extended.headers.enabled=true",
            "record.timestamp=processing",
            "verify.interval.ms=0"
        ]
    );
    expect(&[], plain, &["verify.interval.ms=0"]);
    let current = Release::parse(env!("CARGO_PKG_VERSION"));
    assert_eq!(Predecessor::Walpost(current).changed_defaults().count(), 0);
}

/// Whether an upgrade from 0.10.0 names the setting that restores the stop at a gap.
fn advises_stop(properties: &[(&str, &str)]) -> bool {
    let previous = Predecessor::Walpost(Release::parse("0.10.0"));
    let connector = SourceConnector::for_test(properties);
    notices(previous, &connector, Shape::default())
        .into_iter()
        .flat_map(|notice| notice.steps)
        .any(|step| step.text == "offset.gap.strategy=stop")
}

#[test]
fn the_previous_release_has_stopped_at_a_gap() {
    assert!(advises_stop(&[]));
    assert!(!advises_stop(&[("offset.gap.strategy", "recover")]));
    assert!(!advises_stop(&[("snapshot.mode", "when_needed")]));
}

#[test]
fn a_property_with_its_new_default_is_a_choice_too() {
    let chosen = [
        ("extended.headers.enabled", "false"),
        ("transforms.outbox.table.field.event.timestamp", "at"),
        ("verify.interval.ms", "60000"),
    ];
    assert!(lines(Predecessor::Debezium, &chosen, Shape::default()).is_empty());
}

#[test]
fn json_expansion_depends_on_the_converter() {
    let plain = Shape::default();
    expect(&[UNVERIFIED, JSON, NO_SCHEMA], plain, &[]);
    expect(
        &[UNVERIFIED, JSON, NO_SCHEMA, EXPAND],
        plain,
        &[
            "transforms.outbox.table.json.payload.null.behavior=ignore",
            "transforms.outbox.table.json.payload.empty.array.behavior=ignore",
        ],
    );
    expect(
        &[UNVERIFIED, JSON, EXPAND],
        plain,
        &["event.converting.failure.handling.mode=warn"],
    );
}

#[test]
fn a_router_has_replaced_only_the_nulls_of_the_value_and_the_headers() {
    const ROUTER: &str = "transforms.outbox.replace.null.with.default=true";
    let header = (
        "transforms.outbox.table.fields.additional.placement",
        "type:header",
    );
    for (with_default, expected) in [
        ("aggregateid", &[][..]),
        ("type", &[ROUTER]),
        (
            "payload",
            &["value.converter.replace.null.with.default=true", ROUTER],
        ),
    ] {
        let shape = Shape {
            with_default,
            ..Shape::default()
        };
        expect(&[UNVERIFIED, JSON, header], shape, expected);
    }
}

#[test]
fn an_option_of_the_default_router_comes_with_its_declaration() {
    let shape = Shape {
        with_default: "payload",
        ..Shape::default()
    };
    let found = notices(
        UPGRADE,
        &SourceConnector::for_test(&[UNVERIFIED, STOPS]),
        shape,
    );
    let mut edited = vec![UNVERIFIED, STOPS];
    for step in &found[0].steps {
        edited.push(step.text.split_once('=').unwrap());
    }
    assert_eq!(edited.len(), 5);
    assert!(notices(UPGRADE, &SourceConnector::for_test(&edited), shape).is_empty());
}

#[test]
fn only_the_transforms_that_reach_the_columns_have_replaced_their_nulls() {
    let shape = Shape {
        with_default: "type",
        ..Shape::default()
    };
    let properties = [
        CHANGES,
        ("transforms", "early,unwrap,late"),
        ("transforms.early.type", "ReplaceField$Value"),
        ("transforms.early.renames", "ts_ms:at"),
        ("transforms.unwrap.type", "ExtractNewRecordState"),
        ("transforms.late.type", "ReplaceField$Value"),
        ("transforms.late.renames", "type:kind"),
    ];
    let expected = [
        "transforms.late.replace.null.with.default=true",
        "migration.strategy=report",
        "column.rule.mismatch.strategy=warn",
    ];
    expect(&properties, shape, &expected);
}

#[test]
fn the_option_of_a_converter_belongs_where_that_converter_is_set() {
    const OPTION: (&str, &str) = ("value.converter.replace.null.with.default", "false");
    let instructions = |own: &[(&str, &str)], of_worker: &[(&str, &str)]| -> Vec<String> {
        let owned = |pairs: Vec<(&str, &str)>| -> Vec<(String, String)> {
            pairs
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        };
        let required = [
            ("name", "orders"),
            ("table.include.list", "public.outbox"),
            CHANGES,
            ("migration.strategy", "snapshot"),
        ];
        let worker = owned([&[("bootstrap.servers", "unused")][..], of_worker].concat());
        let connector = crate::config::source_from_pairs(
            "test",
            owned([&required[..], own].concat()),
            &crate::config::WorkerPairs(worker),
        );
        let shape = Shape {
            with_default: "type",
            ..Shape::default()
        };
        notices(UPGRADE, &connector.unwrap(), shape)
            .into_iter()
            .flat_map(|notice| notice.steps)
            .map(|step| step.instruction)
            .collect()
    };
    assert!(instructions(&[], &[JSON, OPTION]).is_empty());
    assert_eq!(instructions(&[JSON], &[JSON, OPTION]), [KEEP]);
    assert!(instructions(&[OPTION], &[JSON])[0].contains("the worker's value.converter"));
}

#[test]
fn the_line_against_merged_updates_keeps_the_other_skipped_operations() {
    const LOG: &str = "transforms.outbox.table.op.invalid.behavior=warn";
    let shape = Shape {
        publishes_updates: true,
        ..Shape::default()
    };
    expect(&[UNVERIFIED], shape, &["skipped.operations=u,t", LOG]);
    let skips_deletes = [UNVERIFIED, ("skipped.operations", "d")];
    expect(&skips_deletes, shape, &["skipped.operations=u,d", LOG]);
}

#[test]
fn only_an_earlier_release_had_a_queue_without_order() {
    let queue = [
        UNVERIFIED,
        ("errors.tolerance", "all"),
        ("errors.deadletterqueue.topic.name", "queue"),
    ];
    let order = "errors.deadletterqueue.order=none";
    expect(&queue, Shape::default(), &[order]);
    let of_debezium = lines(Predecessor::Debezium, &queue, Shape::default());
    assert!(!of_debezium.iter().any(|line| line == order));
}

#[test]
fn the_migration_guide_has_exactly_the_lines_that_differ_from_debezium() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/docs/migrating-from-debezium.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let (_, block) = page.split_once("```properties\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let documented: BTreeSet<String> = block
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
        .collect();
    let declared: BTreeSet<String> = Predecessor::Debezium
        .changed_defaults()
        .flat_map(|default| default.lines.general())
        .map(|(property, value)| format!("{property}={value}"))
        .collect();
    assert_eq!(documented, declared);
}
