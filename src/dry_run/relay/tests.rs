use std::borrow::Cow;

use super::compare::{Comparison, Evidence, Likeness, MarkerDoubt, Part};
use super::pairs::{Message, Row, Topic};
use crate::common::record::{Header, Record};
use crate::kafka::KeyPartitioner;

const NOW: i64 = 1_800_000_000_000;
const EVENTS: std::ops::Range<u32> = 0..6;

/// The key, the value and the headers of an event, in which `#` stands for its number.
type Template<'a> = (&'a str, &'a str, &'a [(&'a str, &'a str)]);

const PAYLOAD: &str = r#"{"secret": #, "state": "placed"}"#;
const ID: (&str, &str) = ("id", "0190-event-id-#");
const OURS: Template<'_> = ("key-#", PAYLOAD, &[ID]);
const BARE: Template<'_> = ("key-#", PAYLOAD, &[]);
const WRAPPED: Template<'_> = ("key-#", r#"{"data": {"state":"placed","secret":#}}"#, &[]);
const FOREIGN: Template<'_> = ("key-#", r#"{"invoice": #}"#, &[("source", "billing")]);

fn record((key, value, headers): Template<'_>, n: u32) -> Record<'static> {
    let bytes = |text: &str| {
        (!text.is_empty()).then(|| Cow::Owned(text.replace('#', &n.to_string()).into_bytes()))
    };
    let header = |(name, value): &(&str, &str)| Header {
        name: (*name).to_owned().into(),
        value: bytes(value),
    };
    Record {
        topic: "orders".into(),
        partition: None,
        key: bytes(key),
        value: bytes(value),
        headers: headers.iter().map(header).collect(),
        timestamp_ms: Some(NOW),
    }
}

fn rows(template: Template<'_>, events: std::ops::Range<u32>) -> Vec<Row> {
    let row = |n: u32| {
        let columns = [
            ("id", format!("0190-event-id-{n}")),
            ("kind", "Placed".to_owned()),
            ("customer", format!("customer-{n}")),
            ("parity", (n % 2).to_string()),
        ];
        Row {
            record: Message::new(&record(template, n)),
            columns: columns
                .map(|(name, value)| (name.to_owned(), value.into_bytes()))
                .into(),
        }
    };
    events.rev().map(row).collect()
}

/// A topic with one partition, which starts at `offset`.
fn topic(
    name: &str,
    offset: i64,
    records: impl Iterator<Item = Record<'static>>,
) -> (String, Topic) {
    let mut topic = Topic::default();
    topic.partition_count = 1;
    for (offset, mut record) in (offset..).zip(records) {
        record.topic = name.to_owned().into();
        record.partition = Some(0);
        topic.add(&record, offset);
    }
    (name.to_owned(), topic)
}

fn all<'a>(producers: &'a [Template<'a>]) -> impl Iterator<Item = Record<'static>> + 'a {
    EVENTS.flat_map(move |n| producers.iter().map(move |it| record(*it, n)))
}

/// Each of the `producers` has written a record for each sent row.
fn evidence(ours: Template<'_>, producers: &[Template<'_>]) -> Evidence {
    Evidence {
        sent: rows(ours, EVENTS),
        topics: [topic("orders", 0, all(producers))].into(),
        ..Evidence::default()
    }
}

/// Checks that the output has these texts, and no payload or key.
#[track_caller]
fn expect(evidence: &Evidence, texts: &[&str]) -> Comparison {
    let comparison = evidence.compare(KeyPartitioner::default());
    let warnings: Vec<&str> = comparison.warnings().map(String::as_str).collect();
    let output = format!("{}. {}", comparison.likeness, warnings.join(". "));
    assert!(
        texts.iter().all(|it| output.contains(it)),
        "{texts:?}: {output}"
    );
    assert!(
        !output.contains("secret") && !output.contains("key-1"),
        "{output}"
    );
    comparison
}

#[test]
fn each_part_of_a_record_is_compared() {
    let cases: [(Template<'_>, &[Part], &str); 17] = [
        (BARE, &[], "identical for 6 records"),
        (
            ("key-#", r#"{"state":"placed","secret":#.0}"#, &[]),
            &[],
            "6 values are equal JSON",
        ),
        (
            ("key-#", r#"{"state":"placed","secret":#}"#, &[ID]),
            &[],
            "identical for 6",
        ),
        (
            ("key-#", r#"{"secret": #.00, "state": "placed"}"#, &[]),
            &[],
            "id collision",
        ),
        (WRAPPED, &[Part::Value], "wraps the payload"),
        (
            (
                "key-#",
                r#"{"payload": "{\"secret\":#,\"state\":\"placed\"}"}"#,
                &[],
            ),
            &[Part::Value],
            "wraps",
        ),
        (
            ("key-#", r#""{\"secret\":#,\"state\":\"placed\"}""#, &[]),
            &[Part::Value],
            "wraps",
        ),
        (
            (
                "key-#",
                "\0\0\0\0\u{1}{\"secret\":#,\"state\":\"placed\"}",
                &[],
            ),
            &[Part::Value],
            "wraps",
        ),
        (("", WRAPPED.1, &[]), &[Part::Key, Part::Value], "--no-key"),
        (
            ("key-#", r#"{"Secret": #, "State": "placed", "v": 1}"#, &[]),
            &[Part::Value],
            "converts",
        ),
        (
            ("key-#", "avro #", &[("uuid", ID.1)]),
            &[Part::Value, Part::Headers],
            "--header id:uuid",
        ),
        (
            ("customer-#", PAYLOAD, &[]),
            &[Part::Key],
            "give --key-column customer",
        ),
        (
            ("other-#", PAYLOAD, &[]),
            &[Part::Key],
            "if the relay uses another column",
        ),
        (
            ("key-#", PAYLOAD, &[("type", "Placed")]),
            &[Part::Headers],
            "give --header kind:type",
        ),
        (
            ("key-#", PAYLOAD, &[("trace", "t#")]),
            &[Part::Headers],
            "headers trace would be lost; no column",
        ),
        (
            ("key-#", PAYLOAD, &[("id", "theirs-#")]),
            &[Part::Headers],
            "walpost replaces it",
        ),
        (
            ("key-#", PAYLOAD, &[("added", "b")]),
            &[Part::Headers],
            "added would have other values",
        ),
    ];
    for (relay, parts, text) in cases {
        let ours = ("key-#", PAYLOAD, &[ID, ("added", "a")][..]);
        let comparison = expect(&evidence(ours, &[relay, FOREIGN]), &[text]);
        let found: Vec<Part> = match &comparison.likeness {
            Likeness::Different(parts) => parts.iter().map(|(part, _)| *part).collect(),
            other => {
                assert_eq!(*other, Likeness::Identical(6));
                Vec::new()
            }
        };
        assert_eq!(found, parts, "{relay:?}");
        assert_eq!(comparison.changes_values(), parts.contains(&Part::Value));
        assert_eq!(comparison.marker, None);
    }
}

#[test]
fn an_envelope_in_the_row_or_in_base64_is_a_difference() {
    let envelope = ("key-#", WRAPPED.1, &[ID][..]);
    expect(
        &evidence(envelope, &[BARE]),
        &["sends only a part", "--computed"],
    );
    let encoded = ("", r#"{"payload": "c2VjcmV0IQ=="}"#, &[][..]);
    expect(
        &evidence(("", "secret!", &[]), &[encoded]),
        &["wraps", "--computed"],
    );
}

#[test]
fn another_envelope_of_the_same_columns_is_a_difference_even_with_short_ids() {
    let compare = |ours: &str, theirs: &str| {
        let mut evidence = evidence(("k", ours, &[("id", "e#")]), &[("k", theirs, &[])]);
        for (row, n) in evidence.sent.iter_mut().zip(EVENTS.rev()) {
            let payload = format!(r#"{{"secret": {n}}}"#);
            row.columns.remove("parity");
            row.columns
                .insert("id".to_owned(), format!("e{n}").into_bytes());
            row.columns
                .insert("payload".to_owned(), payload.into_bytes());
        }
        expect(&evidence, &[])
    };
    for (ours, identifies_row) in [
        (r#"{"v": "new", "data": {"secret":#}}"#, true),
        (r#"{"v": "new", "id": "e#", "type": "Placed"}"#, true),
        (r#"{"v": "new", "type": "Placed"}"#, false),
    ] {
        let comparison = compare(ours, &ours.replace("new", "old"));
        assert_eq!(comparison.changes_values(), identifies_row, "{ours}");
        let names_option = comparison.warnings().any(|it| it.contains("--computed"));
        assert_eq!(names_option, identifies_row, "{ours}");
        let other_events = compare(ours, &ours.replace('#', "10#"));
        assert!(!other_events.changes_values(), "{ours}");
    }
}

#[test]
fn a_partition_and_a_topic_are_compared() {
    let mut grown = evidence(OURS, &[BARE]);
    grown
        .topics
        .values_mut()
        .for_each(|it| it.partition_count = 64);
    expect(&grown, &["different", "would be in another partition"]);

    let mut moved = evidence(OURS, &[]);
    assert!(moved.finds_no_row());
    moved.other_topics = [topic("a", 0, all(&[WRAPPED])), topic("b", 0, all(&[BARE]))].into();
    expect(&moved, &["in topic b, not in orders"]);
    moved.other_topics.remove("b");
    assert!(!expect(&moved, &["topic, value"]).changes_values());
}

#[test]
fn records_of_walpost_and_of_other_producers_prove_nothing() {
    let quoting = ("key-#", r#"{"cause": "0190-event-id-#"}"#, &[][..]);
    let audit = ("audit", WRAPPED.1, &[][..]);
    let cases: [(&[Template<'_>], &str); 5] = [
        (&[], "not proven: the topics have no records"),
        (
            &[OURS],
            "not proven: the 6 records of recent rows have walpost's id",
        ),
        (
            &[OURS, ("key-#", PAYLOAD, &[("trace", "t")])],
            "trace would be lost",
        ),
        (&[BARE, quoting, audit], "identical for 6"),
        (
            &[BARE, WRAPPED],
            "not proven: the topics have each payload both",
        ),
    ];
    for (producers, text) in cases {
        let comparison = expect(&evidence(OURS, producers), &[text]);
        assert!(!comparison.changes_values() && comparison.marker.is_none());
    }
    // walpost has taken over from a relay that wrapped.
    let mut mixed = evidence(OURS, &[]);
    let records = EVENTS.map(|n| record(if n < 2 { WRAPPED } else { OURS }, n));
    mixed.topics = [topic("orders", 0, records)].into();
    expect(&mixed, &["2 values differ"]);
    // The relay wraps some events, in a topic whose first records are gone.
    let records = EVENTS.map(|n| record(if n == 3 { WRAPPED } else { BARE }, n));
    mixed.topics = [topic("orders", 5000, records)].into();
    expect(
        &mixed,
        &["1 value differs", "topic orders, partition 0, offset 5003"],
    );
    // It has run with another file.
    let mut rerun = evidence(OURS, &[("key-#", WRAPPED.1, &[ID])]);
    expect(&rerun, &["wraps"]);
    rerun.has_run = true;
    expect(&rerun, &["not proven"]);
    // Its records of older rows have the same payload.
    let mut constant = evidence(("k", "ping-pong", &[ID]), &[]);
    let records = (10..20).map(|n| record(("k", "ping-pong", &[ID]), n));
    constant.topics = [topic("orders", 0, records)].into();
    expect(&constant, &["not proven"]);
    // Records that quote older rows cannot be told from a relay that wraps only some events.
    let mut shared = evidence(OURS, &[]);
    let records = all(&[quoting])
        .collect::<Vec<_>>()
        .into_iter()
        .chain([record(BARE, 5)]);
    shared.topics = [topic("orders", 5000, records)].into();
    expect(&shared, &["5 values differ"]);
}

#[test]
fn the_marker_is_in_doubt_if_a_topic_with_records_has_no_sent_row() {
    let tombstone = ("key-#", "", &[ID][..]);
    let cases: [(Template<'_>, &[Template<'_>], i64, bool); 4] = [
        (OURS, &[FOREIGN], 0, true),
        (OURS, &[FOREIGN], 5000, true),
        (OURS, &[], 0, false),
        (tombstone, &[FOREIGN], 0, false),
    ];
    for (ours, producers, offset, is_lacking) in cases {
        let mut evidence = evidence(ours, &[]);
        evidence.topics = [topic("orders", offset, all(producers))].into();
        assert_eq!(
            expect(&evidence, &["not proven"]).marker,
            is_lacking.then_some(MarkerDoubt::Lacking(6)),
            "{ours:?} {producers:?} {offset}"
        );
    }
    let mut unmarked = evidence(OURS, &[FOREIGN]);
    unmarked.is_unmarked = true;
    assert_eq!(expect(&unmarked, &["not proven"]).marker, None);
    let inverted = Evidence {
        sent: rows(OURS, 10..12),
        unsent: rows(OURS, EVENTS),
        topics: [topic("orders", 5000, all(&[BARE]))].into(),
        ..Evidence::default()
    };
    let doubt = expect(&inverted, &["no sampled record has the key"]).marker;
    assert_eq!(doubt, Some(MarkerDoubt::Lacking(2)));
}

#[test]
fn a_lacking_row_that_is_newer_than_a_found_one_prevents_a_proof() {
    let cases: [(&[u32], &[&str]); 4] = [
        (
            &[0, 2, 4],
            &[
                "not proven: Kafka lacks 3 of the 6",
                "parity separates the 3 sent rows",
                "(give --where), or it converts or routes",
            ],
        ),
        (&[0, 5], &["not proven: Kafka lacks 4 of the 6"]),
        (&[2, 3, 4], &["not proven: Kafka lacks 1 of the 4"]),
        (&[3, 4, 5], &["identical for 3"]),
    ];
    let with = |events: &[u32], relay| {
        let mut evidence = evidence(OURS, &[]);
        evidence.topics = [topic("orders", 0, events.iter().map(|n| record(relay, *n)))].into();
        evidence
    };
    for (events, texts) in cases {
        let comparison = expect(&with(events, BARE), texts);
        assert!(!comparison.changes_values() && comparison.marker.is_none());
    }
    let traced = ("key-#", PAYLOAD, &[("trace", "t")][..]);
    expect(&with(&[0, 5], traced), &["different", "Kafka lacks 4 of"]);
    let mut unmarked = with(&[2, 3, 4], BARE);
    unmarked.is_unmarked = true;
    expect(&unmarked, &["identical for 3"]);
    let mut split = evidence(OURS, &[BARE]);
    split.sent[5].record.topic = "absent".to_owned();
    expect(
        &split,
        &["not proven: Kafka lacks 1 of the 6 latest sent rows, in topic absent"],
    );
}

#[test]
fn without_sent_rows_header_names_and_shapes_are_compared() {
    let typed = ("key-#", PAYLOAD, &[("type", "Placed")][..]);
    let envelope = ("key-#", WRAPPED.1, &[ID][..]);
    // The texts, whether values change, and whether a marker would be in doubt.
    let cases: [(Template<'_>, &[Template<'_>], &str, bool, bool); 8] = [
        (OURS, &[], "the topics have no records", false, false),
        (
            OURS,
            &[BARE, FOREIGN],
            "6 records have the header names and",
            false,
            true,
        ),
        (
            OURS,
            &[typed, FOREIGN],
            "headers type would be lost; give --header kind:type",
            false,
            true,
        ),
        (OURS, &[WRAPPED, FOREIGN], "wraps", true, true),
        (OURS, &[WRAPPED, OURS], "wraps", true, true),
        (envelope, &[BARE], "sends only a part", true, true),
        (
            OURS,
            &[FOREIGN],
            "no record has the value shape",
            false,
            false,
        ),
        (
            OURS,
            &[("", "\0avro", &[])],
            "is binary data, and walpost's would be a JSON object",
            true,
            false,
        ),
    ];
    for (ours, producers, text, changes_values, is_unused) in cases {
        let mut evidence = evidence(ours, producers);
        evidence.sent = Vec::new();
        evidence.unsent = rows(ours, 10..12);
        evidence.deletes = true;
        let comparison = expect(&evidence, &[text]);
        assert_eq!(
            (comparison.changes_values(), comparison.marker),
            (changes_values, None),
            "{text}"
        );
        evidence.deletes = false;
        assert_eq!(
            expect(&evidence, &[]).marker,
            is_unused.then_some(MarkerDoubt::Unused),
            "{text}"
        );
        evidence.unsent.clear();
        assert_eq!(expect(&evidence, &["no row to compare"]).marker, None);
    }
    let mut running = evidence(OURS, &[OURS, ("", "\0avro", &[])]);
    running.sent = Vec::new();
    running.unsent = rows(OURS, 10..12);
    running.has_run = true;
    expect(&running, &["may be walpost's own"]);
}

#[test]
fn an_empty_table_beside_records_causes_a_warning_about_its_marker() {
    let cases: [(&[Template<'_>], bool, bool, bool); 4] = [
        (&[BARE], false, false, true),
        (&[], false, false, false),
        (&[BARE], true, false, false),
        (&[BARE], false, true, false),
    ];
    for (producers, deletes, is_unmarked, warns) in cases {
        let mut evidence = evidence(OURS, producers);
        evidence.sent = Vec::new();
        evidence.deletes = deletes;
        evidence.is_unmarked = is_unmarked;
        let comparison = expect(&evidence, &["not proven: the table has no row"]);
        let has_warning = comparison.warnings().any(|it| it.contains("--delete-sent"));
        assert_eq!((has_warning, comparison.marker), (warns, None));
    }
}

#[test]
fn advice_on_headers_is_quoted_and_possible() {
    for (name, advice) in [
        ("event type", "give --header 'kind:event type'"),
        ("$(x)", "give --header 'kind:$(x)'"),
        ("ce:type", "no column can supply"),
        ("a,b", "no column can supply"),
        ("${env}", "no column can supply"),
        (" type", "no column can supply"),
        ("a\nb", "no column can supply"),
    ] {
        let headers = [(name, "Placed")];
        expect(
            &evidence(OURS, &[("key-#", PAYLOAD, &headers[..])]),
            &[advice],
        );
    }
}
