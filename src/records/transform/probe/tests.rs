//! What chains hide of one table.

use std::sync::Arc;

use super::{found_fields, hidden_columns};
use crate::common::table::{Oid, TableName};
use crate::postgres::row::Column;
use crate::records::transform::tests::connector;
use crate::source::Hiding;
use crate::source::row::{ColumnFacts, PgType, PgTypeKind, Relation, TableFacts};

const UNWRAP: &str = "ExtractNewRecordState";
const MASK: &str = "MaskField$Value fields=ssn";
const MASK_BY_TOPIC: &str = "MaskField$Value fields=ssn predicate=all";

const COLUMNS: [(&str, &str); 6] = [
    ("id", "int4"),
    ("ssn", "text"),
    ("flag", "bool"),
    ("born", "timestamp"),
    ("pay", "numeric"),
    ("area", "circle"),
];

fn people() -> (Relation, TableFacts) {
    let columns = COLUMNS.map(|(name, _)| Column {
        name: name.to_owned(),
        key: name == "id",
        type_oid: Oid(0),
        type_modifier: -1,
    });
    let relation = Relation {
        oid: Oid(1),
        name: TableName::new("public", "people"),
        replica_identity: b'd',
        columns: columns.into(),
    };
    let facts = COLUMNS.map(|(_, type_name)| ColumnFacts {
        pg_type: Arc::new(PgType {
            oid: Oid(0),
            schema: "pg_catalog".to_owned(),
            name: type_name.to_owned(),
            kind: PgTypeKind::Base,
        }),
        not_null: false,
        key: None,
        default: None,
    });
    let facts = TableFacts {
        columns: facts.into(),
    };
    (relation, facts)
}

/// The names of the hidden columns, in parentheses if a part is shown.
fn hidden(chain: &[&str]) -> String {
    let (relation, facts) = people();
    let found = hidden_columns(&connector(chain), &relation, &facts);
    let names = COLUMNS
        .into_iter()
        .zip(found)
        .filter_map(|((name, _), hiding)| match hiding {
            Hiding::Nothing => None,
            Hiding::Part => Some(format!("({name})")),
            Hiding::All => Some(name.to_owned()),
        });
    Vec::from_iter(names).join(" ")
}

#[test]
fn a_column_that_is_only_moved_or_converted_is_not_hidden() {
    for transform in [
        "ReplaceField$Value renames=ssn:tax",
        "ReplaceField$Value exclude=before,source",
        "HeaderFrom$Value fields=ssn headers=h operation=move",
        "TimestampConverter$Value field=born target.type=string format=yyyy-MM-dd",
        "ValueToKey fields=ssn",
        "ExtractField$Key field=id",
        "Flatten$Value",
        MASK_BY_TOPIC,
    ] {
        assert_eq!(hidden(&[transform]), "", "{transform}");
        assert_eq!(hidden(&[UNWRAP, transform]), "", "{transform}");
    }
    assert_eq!(hidden(&[MASK, UNWRAP]), "");
}

#[test]
fn a_transform_finds_only_the_fields_of_its_part_and_its_place() {
    let (relation, facts) = people();
    let coarse = "TimestampConverter$Value field=born target.type=Date";
    let cases: [(&[&str], &str); 8] = [
        (&[UNWRAP, MASK], "ssn"),
        (&[MASK, UNWRAP], ""),
        (&[UNWRAP, MASK_BY_TOPIC], ""),
        (&[UNWRAP, "MaskField$Key fields=id,ssn"], "id"),
        (&[UNWRAP, "ReplaceField$Key exclude=ssn"], ""),
        (&["ReplaceField$Value exclude=source"], "source"),
        (
            &["Flatten$Value", "ReplaceField$Value exclude=before.ssn,ssn"],
            "before.ssn",
        ),
        (&[UNWRAP, coarse], "born"),
    ];
    for (chain, expected) in cases {
        let found = found_fields(&connector(chain), &relation, &facts);
        let fields: Vec<String> = found.into_iter().map(|(_, field)| field).collect();
        assert_eq!(fields.join(" "), expected, "{chain:?}");
    }
}

#[test]
fn a_column_of_any_type_is_hidden_if_the_record_lacks_it() {
    for (transform, expected) in [
        ("MaskField$Value fields=flag,born", "flag born"),
        ("MaskField$Value fields=ssn,pay replacement=0", "ssn pay"),
        ("ReplaceField$Value exclude=pay,area", "pay area"),
        ("ReplaceField$Value include=id,ssn,pay", "flag born area"),
        ("ExtractField$Value field=ssn", "(id) flag born pay area"),
    ] {
        assert_eq!(hidden(&[UNWRAP, transform]), expected, "{transform}");
    }
    let members = "ReplaceField$Value exclude=after.ssn,after.pay.value";
    assert_eq!(hidden(&["Flatten$Value", members]), "ssn (pay)");
    let both = [
        UNWRAP,
        "MaskField$Value fields=id",
        "MaskField$Key fields=id",
    ];
    assert_eq!(hidden(&both), "id");
    let filter = "Filter predicate=all negate=true";
    assert_eq!(hidden(&[filter]), "id ssn flag born pay area");
}

#[test]
fn a_transform_hides_a_column_behind_other_transforms() {
    let chains: [&[&str]; 7] = [
        &["ExtractField$Value field=after", MASK],
        &[
            UNWRAP,
            "TimestampConverter$Value field=born target.type=unix",
            MASK,
        ],
        &[
            UNWRAP,
            "ReplaceField$Value renames=ssn:tax",
            "MaskField$Value fields=tax",
        ],
        &[
            "ByLogicalTableRouter topic.regex=.*people topic.replacement=all",
            UNWRAP,
            MASK_BY_TOPIC,
        ],
        &[
            "ExtractNewRecordState route.by.field=flag",
            "Filter predicate=all",
            MASK_BY_TOPIC,
        ],
        &[
            "ExtractNewRecordState add.fields=table",
            "HeaderFrom$Value fields=__table headers=h operation=copy",
            "ReplaceField$Value exclude=ssn predicate=header",
        ],
        &[
            "InsertHeader header=h value.literal=[\"ssn\"]",
            "ExtractNewRecordState drop.fields.header.name=h",
        ],
    ];
    for chain in chains {
        assert_eq!(hidden(chain), "ssn", "{chain:?}");
    }
}
