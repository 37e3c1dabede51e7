//! What recorded cases cannot show: cached schemas, lookups without a row, and deliberate differences.

use std::sync::Arc;

use super::{ChainState, Routed, final_topic, router_for, run_draft};
use crate::config::{SourceConnector, WorkerPairs, source_from_pairs};
use crate::records::Dropped;
use crate::records::convert::avro::AvroWriters;
use crate::records::draft::{Draft, Part};
use crate::records::problem::RowProblem;
use crate::records::schema::{Kind, Schema};
use crate::records::value::Value;

/// Each element of `chain` is a class and its options, separated by blanks.
pub(super) fn connector(chain: &[&str]) -> SourceConnector {
    let aliases: Vec<String> = (0..chain.len()).map(|at| format!("t{at}")).collect();
    let mut text = format!(
        "name=shop change.events=true database.hostname=db database.dbname=shop database.user=u \
         predicates=all,header predicates.all.type=TopicNameMatches predicates.all.pattern=all \
         predicates.header.type=HasHeaderKey predicates.header.name=h transforms={}",
        aliases.join(",")
    );
    for (alias, transform) in aliases.iter().zip(chain) {
        for option in format!("type={transform}").split(' ') {
            text += &format!(" transforms.{alias}.{option}");
        }
    }
    let pairs = text.split(' ').map(|pair| pair.split_once('=').unwrap());
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let worker = WorkerPairs(vec![("bootstrap.servers".into(), "localhost:9092".into())]);
    source_from_pairs("test", pairs.collect(), &worker).unwrap()
}

/// The key and value of an insert.
fn insert() -> (Part<'static>, Part<'static>) {
    let record = |name, field, part: Part<'static>| {
        let schema = Schema::record(name, [(field, part.schema.unwrap())]);
        Part::of_struct(&Arc::new(schema), vec![part.value])
    };
    let fields = [Kind::Int64, Kind::String, Kind::Bytes].map(Schema::new);
    let [id, text, bytes] = fields.map(Arc::new);
    let key = Part {
        schema: Some(Arc::clone(&id)),
        value: Value::Int64(1),
    };
    let row = Schema::record("t.Value", [("id", id), ("text", text), ("bytes", bytes)]);
    let row = Arc::new(row.or_null());
    let values = vec![
        Value::Int64(1),
        Value::String("20".into()),
        Value::Bytes(vec![1]),
    ];
    let values = vec![Value::Null, Part::of_struct(&row, values).value];
    let envelope = Schema::record("t.Envelope", [("before", row.clone()), ("after", row)]);
    let value = Part::of_struct(&Arc::new(envelope), values);
    (record("t.Key", "id", key), value)
}

/// The results for the same insert, twice.
fn run_twice(connector: &SourceConnector) -> [Result<Routed<'_>, RowProblem>; 2] {
    let avro = AvroWriters::new(connector);
    let mut state = ChainState::new(&connector.routing.transforms, &avro);
    let insert = insert();
    [insert.clone(), insert.clone()].map(|(key, value)| {
        let draft = Draft {
            topic: "t".to_owned(),
            partition: None,
            key,
            value,
            headers: Vec::new(),
            timestamp_ms: 86_400_000,
            altered: false,
        };
        run_draft(connector, &mut state, draft)
    })
}

const UNWRAP: &str = "ExtractNewRecordState";
const LOGICAL: &str = "ByLogicalTableRouter topic.regex=t topic.replacement=all";

#[test]
fn derived_schemas_are_the_same_for_each_record() {
    let chain = [
        LOGICAL,
        "InsertHeader header=h value.literal=[\"__deleted\"]",
        "ExtractNewRecordState delete.handling.mode=rewrite drop.fields.header.name=h",
        "TimestampConverter$Value field=id target.type=unix",
        "MaskField$Value fields=text",
        "ValueToKey fields=id",
        "ReplaceField$Value renames=text:note",
        "HeaderFrom$Value fields=note headers=n operation=move",
        "SetSchemaMetadata$Value schema.name=Row",
        "ExtractField$Key field=id",
        "TimestampConverter$Key target.type=Date",
    ];
    for length in 1..=chain.len() {
        let connector = connector(&chain[..length]);
        let [first, second] = run_twice(&connector).map(|it| it.unwrap().unwrap());
        for (first, second) in [(first.key, second.key), (first.value, second.value)] {
            assert_eq!(first.value, second.value);
            let first = first.schema.unwrap();
            let second = second.schema.unwrap();
            assert!(Arc::ptr_eq(&first, &second), "{}", chain[length - 1]);
        }
    }
}

#[test]
fn a_record_that_a_transform_cannot_read_is_rejected() {
    let header = "InsertHeader header=h value.literal=text";
    let text = "TimestampConverter$Value field=text target.type=unix";
    let two_digit_year = format!("{text} format=yy");
    let cases: [(&[&str], &str); 12] = [
        (&["ReplaceField$Value exclude=after", UNWRAP], "no such"),
        (&["ReplaceField$Value exclude=before", LOGICAL], "no such"),
        (&["ExtractNewRecordState add.fields=a.b"], "no such"),
        (
            &["ExtractNewRecordState add.fields=after.after"],
            "cannot add a struct",
        ),
        (
            &[header, "ExtractNewRecordState drop.fields.header.name=h"],
            "must be a list",
        ),
        (&["ExtractField$Key field=id", LOGICAL], "requires a struct"),
        (
            &["ByLogicalTableRouter topic.regex=t topic.replacement=a key.field.name=id"],
            "two fields",
        ),
        (&[UNWRAP, "MaskField$Value fields=bytes"], "cannot mask"),
        (&["TimestampConverter$Value target.type=unix"], "reads only"),
        (&[UNWRAP, text], "needs the option format"),
        (
            &["PartitionRouting partition.payload.fields=after partition.topic.num=2"],
            "no stable hash",
        ),
        (&[UNWRAP, &two_digit_year], "two-digit year"),
    ];
    for (chain, reason) in cases {
        for result in run_twice(&connector(chain)) {
            let problem = result.unwrap_err();
            assert!(problem.reason.contains(reason), "{chain:?}: {problem:?}");
        }
    }
}

#[test]
fn a_router_takes_a_table_only_while_its_value_is_an_envelope() {
    let behind_topic = "EventRouter predicate=all";
    let cases: [(&[&str], bool); 9] = [
        (&[LOGICAL, behind_topic], true),
        (&[behind_topic, LOGICAL], false),
        (&["TimestampRouter topic.format=all", behind_topic], true),
        (&[UNWRAP, "EventRouter"], false),
        (
            &["ExtractNewRecordState predicate=all", "EventRouter"],
            true,
        ),
        (&["ExtractField$Value field=after", "EventRouter"], false),
        (&["ExtractField$Key field=id", "EventRouter"], true),
        (
            &["SetSchemaMetadata$Value schema.name=a", "EventRouter"],
            false,
        ),
        (
            &[
                "HeaderFrom$Value fields=op headers=h operation=copy",
                "EventRouter predicate=header",
            ],
            true,
        ),
    ];
    for (chain, is_routed) in cases {
        let connector = connector(chain);
        let dropped = router_for(&connector, "t".into(), Vec::new()).err();
        let expected = (!is_routed).then_some(Dropped::NotRouted);
        assert_eq!(dropped, expected, "{chain:?}");
    }
}

#[test]
fn the_final_topic_is_known_unless_a_column_gives_it() {
    let topic = |chain: &[&str]| final_topic(&connector(chain).routing.transforms, "t".to_owned());
    assert_eq!(topic(&[UNWRAP, LOGICAL]).as_deref(), Some("all"));
    assert_eq!(topic(&["ExtractNewRecordState route.by.field=a"]), None);
}
