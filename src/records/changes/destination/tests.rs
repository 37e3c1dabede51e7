use std::sync::Arc;

use super::*;
use crate::common::table::{Oid, TableName};
use crate::postgres::row::Column;
use crate::records::record_shape;
use crate::source::row::{ColumnFacts, PgType, PgTypeKind};
use crate::source::tables::RecordShape;

const AVRO: &str = "key.converter=io.confluent.connect.avro.AvroConverter \
    key.converter.schema.registry.url=http://a";
const APICURIO: &str = "key.converter=io.apicurio.registry.utils.converter.AvroConverter \
    key.converter.apicurio.registry.url=http://a/apis/registry/v3";
const EXTRACT: &str = "transforms=t t.type=ExtractField$Key t.field=id";
const FROM_VALUE: &str =
    "transforms=u,t u.type=ExtractNewRecordState t.type=ValueToKey t.fields=note";
const LOGICAL: &str =
    "transforms=t t.type=ByLogicalTableRouter t.topic.regex=.* t.topic.replacement=all";
const ONE_TOPIC: &str = "transforms=t t.type=RegexRouter t.regex=.* t.replacement=all";
const FILTER: &str = "transforms=u u.type=Filter u.predicate=p predicates=p";
const ITEMS: &str = "predicates.p.type=TopicNameMatches predicates.p.pattern=.*item";
const UNWRAP: &str = "transforms=u u.type=ExtractNewRecordState";
const BY_AMOUNT: &str = "message.key.columns=public.item:amount";
const PARTITIONED: &str = "transforms=t t.type=PartitionRouting t.partition.payload.fields=change.id \
    t.partition.topic.num=2";

/// The records of `item (id int primary key, note text default 'x', amount numeric(8, 2))`. The `settings` are
/// words such as `name=value`, in which `t.` and `u.` stand for the prefixes of two transforms.
fn shape(settings: &str) -> RecordShape {
    let base = "change.events=true topic.prefix=shop table.include.list=public.item \
        key.converter=JsonConverter value.converter=JsonConverter";
    let mut properties = std::collections::BTreeMap::new();
    for word in base.split_whitespace().chain(settings.split_whitespace()) {
        let (name, value) = word.split_once('=').unwrap();
        let prefix = if name.starts_with("t.") || name.starts_with("u.") {
            "transforms."
        } else {
            ""
        };
        properties.insert(format!("{prefix}{name}"), value);
    }
    let pairs = Vec::from_iter(
        properties
            .iter()
            .map(|(name, value)| (name.as_str(), *value)),
    );
    let connector = SourceConnector::for_test(&pairs);
    let mut relation = Relation {
        oid: Oid(1),
        name: TableName::new("public", "item"),
        replica_identity: b'd',
        columns: Vec::new(),
    };
    let mut facts = TableFacts {
        columns: Vec::new(),
    };
    let mut rules = Vec::new();
    for (name, type_name, type_modifier) in [
        ("id", "int4", -1),
        ("note", "text", -1),
        ("amount", "numeric", (8 << 16) + 2 + 4),
    ] {
        relation.columns.push(Column {
            name: name.to_owned(),
            key: name == "id",
            type_oid: Oid(0),
            type_modifier,
        });
        facts.columns.push(ColumnFacts {
            pg_type: Arc::new(PgType {
                oid: Oid(0),
                schema: "pg_catalog".to_owned(),
                name: type_name.to_owned(),
                kind: PgTypeKind::Base,
            }),
            not_null: name == "id",
            key: (name == "id").then_some(0),
            default: (name == "note").then(|| "'x'::text".to_owned()),
        });
        rules.push(ColumnRule {
            is_shown: true,
            mask: None,
            truncate: None,
            hidden_as: None,
            snapshot_type: None,
        });
    }
    record_shape(&connector, &relation, &facts, &rules)
}

fn destination(settings: &str) -> Destination {
    shape(settings).destination
}

#[test]
fn the_final_key_has_the_columns_that_decide_which_record_is_replaced() {
    let by_id = format!("{FROM_VALUE} t.fields=id");
    let renamed = "transforms=u,r,t u.type=ExtractNewRecordState transforms.r.type=ReplaceField$Value \
        transforms.r.renames=id:old,note:id t.type=ValueToKey t.fields=id";
    for (settings, expected) in [
        ("", &[0][..]),
        (EXTRACT, &[0]),
        (LOGICAL, &[0]),
        (ONE_TOPIC, &[0]),
        (&by_id, &[0]),
        (FROM_VALUE, &[1]),
        (renamed, &[1]),
        (BY_AMOUNT, &[2]),
        (PARTITIONED, &[]),
        ("transforms=t t.type=TimestampRouter", &[]),
        ("transforms=t t.type=MaskField$Key t.fields=id", &[]),
        (&format!("{UNWRAP} u.route.by.field=note"), &[]),
        (
            &format!("{EXTRACT} message.key.columns=public.item:id,note"),
            &[],
        ),
    ] {
        assert_eq!(shape(settings).final_key, expected, "{settings}");
    }
    assert!(shape(LOGICAL).has_table_in_key);
    assert!(!shape(ONE_TOPIC).has_table_in_key);
}

/// Whether the topic and the key change if the settings `added` join those `before`.
fn changes(before: &str, added: &str) -> (bool, bool) {
    let earlier = destination(before);
    let later = destination(&format!("{before} {added}"));
    (earlier.topic != later.topic, earlier.key != later.key)
}

#[test]
fn a_setting_that_reaches_the_key_or_its_partition_changes_the_hash() {
    for (before, added) in [
        ("", EXTRACT),
        ("", AVRO),
        ("", FROM_VALUE),
        ("", PARTITIONED),
        ("", "key.converter=StringConverter"),
        ("", "key.converter.schemas.enable=false"),
        ("", "producer.override.partitioner=fnv1a_random"),
        ("", "transforms=t t.type=ReplaceField$Key t.renames=id:code"),
        ("", "transforms=t t.type=MaskField$Key t.fields=id"),
        (
            "",
            "transforms=t t.type=SetSchemaMetadata$Key t.schema.version=2",
        ),
        (
            "",
            "transforms=t t.type=HeaderFrom$Key t.fields=id t.headers=id t.operation=move",
        ),
        ("topic.prefix=my-shop", "schema.name.adjustment.mode=avro"),
        (ONE_TOPIC, "topic.prefix=other"),
        (LOGICAL, "t.key.enforce.uniqueness=false"),
        (LOGICAL, "t.type=ToLogicalTopicRouter"),
        (
            LOGICAL,
            "t.key.field.regex=shop.(.*) t.key.field.replacement=$1",
        ),
        (
            EXTRACT,
            "predicates=p predicates.p.type=RecordIsTombstone t.predicate=p",
        ),
        (FROM_VALUE, "t.fields=id"),
        (FROM_VALUE, "t.replace.null.with.default=false"),
        (
            FROM_VALUE,
            "transforms=u,m,t transforms.m.type=MaskField$Value transforms.m.fields=note",
        ),
        (PARTITIONED, "t.partition.topic.num=3"),
        (BY_AMOUNT, "decimal.handling.mode=string"),
        (BY_AMOUNT, "key.converter.decimal.format=NUMERIC"),
        (AVRO, "key.converter.connect.meta.data=false"),
        (
            AVRO,
            "key.converter.auto.register.schemas=false key.converter.use.schema.id=4",
        ),
        (
            APICURIO,
            "key.converter.apicurio.registry.headers.enabled=true",
        ),
        (APICURIO, "key.converter.apicurio.registry.use-id=globalId"),
    ] {
        assert_eq!(changes(before, added), (false, true), "{before} + {added}");
    }
}

#[test]
fn a_setting_that_leaves_the_key_and_the_topic_changes_no_hash() {
    let elsewhere = format!(
        "{EXTRACT} predicates=p predicates.p.type=TopicNameMatches predicates.p.pattern=.*other t.predicate=p"
    );
    for (before, added) in [
        ("", elsewhere.as_str()),
        ("", "value.converter.schemas.enable=false"),
        ("", "value.converter=StringConverter"),
        (
            "",
            "key.converter=org.apache.kafka.connect.json.JsonConverter key.converter.schemas.enable=TRUE",
        ),
        (
            "",
            "key.converter.replace.null.with.default=false key.converter.decimal.format=NUMERIC",
        ),
        (
            "",
            "decimal.handling.mode=string time.precision.mode=connect field.name.adjustment.mode=avro",
        ),
        ("", "producer.override.partitioner=murmur2_random"),
        (
            "",
            "transforms=t t.type=ExtractNewRecordState t.add.fields=op",
        ),
        (
            "",
            "transforms=t t.type=ReplaceField$Value t.exclude=source",
        ),
        (
            "",
            "transforms=t t.type=HeaderFrom$Key t.fields=id t.headers=id t.operation=copy",
        ),
        (
            "",
            "transforms=t t.type=ByLogicalTableRouter t.topic.regex=other t.topic.replacement=all",
        ),
        (
            "key.converter=StringConverter",
            "key.converter.schemas.enable=false",
        ),
        (
            EXTRACT,
            "t.field.syntax.version=V1 t.replace.null.with.default=false",
        ),
        (
            LOGICAL,
            "t.type=ToLogicalTopicRouter t.key.field.name=__dbz__physicalTableIdentifier",
        ),
        (
            FROM_VALUE,
            "transforms=u,m,t transforms.m.type=MaskField$Value transforms.m.fields=amount",
        ),
        (
            AVRO,
            "key.converter.schema.registry.url=http://b key.converter.max.retries=9",
        ),
        (AVRO, "key.converter.auto.register.schemas=false"),
        (
            APICURIO,
            "key.converter.apicurio.registry.url=http://b/apis/registry/v3",
        ),
        (APICURIO, "key.converter.apicurio.registry.use-id=contentId"),
    ] {
        assert_eq!(changes(before, added), (false, false), "{before} + {added}");
    }
}

#[test]
fn the_alias_and_the_package_of_a_transform_change_no_hash() {
    let renamed =
        "transforms=u u.type=org.apache.kafka.connect.transforms.ExtractField$Key u.field=id";
    assert_eq!(destination(renamed), destination(EXTRACT));
}

#[test]
fn a_route_changes_the_hash_of_the_topic() {
    let dated = "transforms=t t.type=TimestampRouter";
    for (before, added) in [
        ("", ONE_TOPIC),
        ("", "topic.delimiter=_"),
        (ONE_TOPIC, "t.replacement=other"),
        (dated, "t.timestamp.format=yyyy"),
    ] {
        assert!(changes(before, added).0, "{before} + {added}");
    }
}

#[test]
fn each_destination_has_its_released_value() {
    let hash = |texts: &str| fnv1a(texts.replace(' ', "\0").as_bytes());
    assert_eq!(destination("").topic, hash("shop.public.item"));
    assert_eq!(
        destination("transforms=t t.type=TimestampRouter t.timestamp.format=yyyy").topic,
        hash("shop.public.item timestamp.format=yyyy")
    );
    let by_decimal =
        format!("{BY_AMOUNT} decimal.handling.mode=STRING key.converter=StringConverter");
    for (settings, texts) in [
        ("", "schema=shop.public.item.Key schemas converter=json"),
        (
            EXTRACT,
            "transform=ExtractField field=id schemas converter=json",
        ),
        (
            LOGICAL,
            "key.field=__dbz__physicalTableIdentifier:shop.public.item schema=all.Key schemas converter=json",
        ),
        (
            FROM_VALUE,
            r#"{"type":"string","optional":true,"default":"x"} transform=ValueToKey fields=note schemas converter=json"#,
        ),
        (&by_decimal, "decimal.handling.mode=string converter=string"),
        (
            AVRO,
            "schema=shop.public.item.Key metadata id.bytes=4 converter=avro",
        ),
    ] {
        let expected = hash(&format!("{texts} partitioner=murmur2_random"));
        assert_eq!(destination(settings).key, expected, "{settings}");
    }
}

#[test]
fn each_hash_of_drops_has_its_released_value() {
    let by_topic = format!("{FILTER} {ITEMS}");
    let only_tombstones = format!("{UNWRAP} u.delete.handling.mode=drop u.drop.tombstones=false");
    for (settings, added, texts) in [
        ("", "", ""),
        (UNWRAP, "", ""),
        (UNWRAP, "u.delete.tombstone.handling.mode=rewrite", ""),
        (
            UNWRAP,
            "u.delete.tombstone.handling.mode=drop",
            "drop=deletes",
        ),
        (UNWRAP, "u.delete.handling.mode=drop", "drop=deletes"),
        (&only_tombstones, "", ""),
        (
            &only_tombstones,
            "tombstones.on.delete=false",
            "drop=deletes",
        ),
        (&by_topic, "", "drop=records"),
        (&by_topic, "predicates.p.pattern=shop.*", "drop=records"),
        (&by_topic, "predicates.p.pattern=other", ""),
        (&by_topic, "u.negate=true", ""),
        (
            &by_topic,
            "transforms=t,u t.type=TimestampRouter",
            "drop=records if=topic:.*item",
        ),
        (
            FILTER,
            "predicates.p.type=RecordIsTombstone",
            "drop=records if=tombstone",
        ),
        (
            FILTER,
            "predicates.p.type=HasHeaderKey predicates.p.name=h u.negate=true",
            "drop=records unless=header:h",
        ),
    ] {
        let expected = if texts.is_empty() {
            0
        } else {
            fnv1a(texts.replace(' ', "\0").as_bytes())
        };
        assert_eq!(
            destination(&format!("{settings} {added}")).drops,
            expected,
            "{settings} + {added}"
        );
    }
}

#[test]
fn a_filter_changes_neither_the_topic_nor_the_key() {
    for order in ["u,t", "t,u"] {
        let added = format!("{FILTER} {ITEMS} predicates.p.pattern=.* transforms={order}");
        assert_eq!(changes(ONE_TOPIC, &added), (false, false), "{order}");
    }
}
