use std::collections::HashSet;

use super::EntryTest;
use super::hiding::hash;
use super::unmatched::warnings;
use crate::common::table::{Oid, TableName};
use crate::config::{Renamed, SourceConnector};
use crate::offset::HiddenNames;
use crate::source::catalog::CatalogNames;

const CHANGES: (&str, &str) = ("change.events", "true");

fn catalog() -> CatalogNames {
    let table = |schema: &str, table: &str, columns: &str| {
        let columns = columns.split(' ').map(str::to_owned).collect();
        (TableName::new(schema, table), columns)
    };
    CatalogNames {
        schemas: ["empty", "public", "t1"].map(str::to_owned).into(),
        tables: vec![
            table("public", "item", "id ssn"),
            table("public", "outbox", "id seq"),
            table("t1", "Orders", "id note"),
        ],
    }
}

fn unmatched(connector: &SourceConnector) -> Vec<String> {
    let entries = Vec::from_iter(connector.named.iter());
    warnings(&entries, &connector.tables, catalog())
}

#[test]
fn an_entry_without_a_match_is_named_with_the_nearest_name() {
    #[rustfmt::skip]
    let cases = [
        ("schema.include.list", "public,empty,t2", "t2", "no schema"),
        ("schema.exclude.list", "pubilc", "pubilc", "public"),
        ("table.include.list", "public.item,outbox", "outbox", "public.outbox"),
        ("table.include.list", r"empty\..*,public\.itme", r"public\.itme", "public.item"),
        ("table.include.list", "T1.ORDERS,public.orders", "public.orders", "t1.Orders"),
        ("table.include.list", r"public.(item|x),emtpy\..*", r"emtpy\..*", ""),
        ("column.include.list", "public.item.id,db.public.item.ssn", "db.public.item.ssn", "public.item.ssn"),
        ("column.exclude.list", r".*\.ssn,item.ssn", "item.ssn", "public.item.ssn"),
        ("column.mask.with.3.chars", "public.item.snn", "public.item.snn", "public.item.ssn"),
        ("column.truncate.to.3.chars", "note", "note", "t1.Orders.note"),
        ("column.rule.mismatch.accept.list", "public.iten.ssn", "public.iten.ssn", "public.item.ssn"),
        ("column.propagate.source.type", ".*,item.id", "item.id", "public.item.id"),
        ("message.key.columns", "public.item:id,sn", "public.item.sn", "public.item.ssn"),
        ("replica.identity.autoset.values", "public.item:FULL,item:FULL", "item", "public.item"),
        ("snapshot.include.collection.list", "public.items", "public.items", "public.item"),
        ("signal.data.collection", "public.\"Items\"", "public.Items", "public.item"),
        ("migration.pruned.tables", "orders", "orders", "t1.Orders"),
    ];
    for (property, value, entry, nearest) in cases {
        let found = unmatched(&SourceConnector::for_test(&[CHANGES, (property, value)]));
        let start = format!("\"{entry}\" in {property} matches ");
        assert!(
            matches!(&found[..], [text] if text.starts_with(&start) && text.ends_with(nearest)),
            "{value}: {found:?}"
        );
    }
}

#[test]
fn an_expression_that_spells_out_a_name_is_told_to_escape_its_special_characters() {
    for (table, list, is_unmatched) in [
        ("a$b", "public.a$b", true),
        ("A+b", r"public\.A+b", true),
        ("a$b", r"public.a\$b", false),
    ] {
        let connector = SourceConnector::for_test(&[CHANGES, ("table.include.list", list)]);
        let mut names = catalog();
        names
            .tables
            .push((TableName::new("public", table), Vec::new()));
        let entries = Vec::from_iter(connector.named.iter());
        let found = warnings(&entries, &connector.tables, names);
        assert_eq!(found.len(), usize::from(is_unmatched), "{list}: {found:?}");
        assert!(
            found.iter().all(|text| text.ends_with("need a backslash")),
            "{found:?}"
        );
    }
}

#[test]
fn exact_names_keep_their_case_and_outbox_columns_need_a_selected_table() {
    let found = unmatched(&SourceConnector::for_test(&[
        ("outbox.sequence.column", "seq"),
        ("outbox.version.column", "ssn"),
        ("snapshot.select.statement.overrides", "t1.orders"),
        ("snapshot.select.statement.overrides.t1.orders", "SELECT 1"),
    ]));
    assert_eq!(
        found,
        [
            "\"ssn\" in outbox.version.column matches no column of a selected table",
            "\"t1.orders\" in snapshot.select.statement.overrides matches no table (as schema.table); the \
             nearest name is t1.Orders",
        ]
    );
}

#[test]
fn a_renamed_outbox_still_has_its_former_name() {
    let connector = SourceConnector::for_test(&[
        ("table.include.list", "public.old"),
        ("column.exclude.list", "public.old.seq"),
    ]);
    assert_eq!(unmatched(&connector).len(), 2);
    let renamed = Renamed {
        oid: Oid(1),
        before: TableName::new("public", "old"),
        now: TableName::new("public", "outbox"),
    };
    assert_eq!(unmatched(&connector.following(vec![renamed])).len(), 0);
}

/// The summary, the details and the lines of the test's problem. A transform finds only the field `ssn` of the value.
fn entry_problem(properties: &[(&str, &str)], stored: &HiddenNames) -> Option<(String, String)> {
    let all_tables = ("table.include.list", "");
    let connector = SourceConnector::for_test(&[&[CHANGES, all_tables], properties].concat());
    let fields = HashSet::from([("transforms.value.fields".to_owned(), "ssn".to_owned())]);
    let problem = EntryTest::of(&connector, stored, catalog(), &fields).problem?;
    let lines: Vec<&str> = problem
        .steps
        .iter()
        .map(|step| step.text.as_str())
        .collect();
    Some((problem.summary.clone(), lines.join(" ")))
}

#[test]
fn a_hiding_entry_without_a_match_gets_a_correction_only_if_a_name_is_near() {
    const COLUMNS: &str = "column.exclude.list";
    const ABSENT: &str = "column.rule.absent.list";
    #[rustfmt::skip]
    let cases = [
        ("schema.exclude.list", "emtpy", "schema.exclude.list", "empty"),
        ("table.exclude.list", "item", "table.exclude.list", "public.item"),
        ("table.exclude.list", r"t1\..*,public\.itme", "table.exclude.list", "t1[.].*,public.item"),
        ("table.exclude.list", "public.secret", ABSENT, "public.secret"),
        ("column.mask.with.3.chars", "public.item.snn", "column.mask.with.3.chars", "public.item.ssn"),
        ("column.truncate.to.3.chars", "note", "column.truncate.to.3.chars", "t1.Orders.note"),
        (COLUMNS, "public.iten.ssn", COLUMNS, "public.item.ssn"),
        (COLUMNS, "id", COLUMNS, "public.item.id,public.outbox.id,t1.Orders.id"),
        (COLUMNS, ".*[.]snn", COLUMNS, ".*[.]ssn"),
        (COLUMNS, "public.item.(id|snn)", COLUMNS, "public.item.(id|ssn)"),
        (COLUMNS, "public.(?:iten|outbox).id", COLUMNS, "public.(?:item|outbox).id"),
        (COLUMNS, "public.item.id|t1.orders.ntoe", COLUMNS, "public.item.id|t1.Orders.note"),
        (COLUMNS, "public.item.(ssn|tax_id)", ABSENT, "public.item.tax_id"),
        (COLUMNS, "public.item.ssn,public.item.ssn2", ABSENT, "public.item.ssn2"),
        (COLUMNS, "public.item.reset_password_token", ABSENT, "public.item.reset_password_token"),
        (COLUMNS, "public.item.ip", ABSENT, "public.item.ip"),
        (COLUMNS, r".*\.password", ABSENT, ".*[.]password"),
    ];
    let nothing = HiddenNames::default();
    for (property, value, edited, line) in cases {
        let (_, lines) = entry_problem(&[(property, value)], &nothing).expect(value);
        let mut lines = lines.split(' ');
        assert_eq!(lines.next().unwrap(), format!("{edited}={line}"));
        assert_eq!(lines.count(), usize::from(edited != ABSENT), "{value}");
        let mut pasted = vec![(edited, line)];
        if edited != property {
            pasted.push((property, value));
        }
        assert_eq!(entry_problem(&pasted, &nothing), None, "{value}");
    }
    for value in [
        ".*",
        "empty[.].*",
        "public.item.(?!id|x).*",
        "public.item.(s|n|x)+",
        "public.item.[s|x]sn",
    ] {
        assert_eq!(
            entry_problem(&[(COLUMNS, value)], &nothing),
            None,
            "{value}"
        );
    }
    let (_, lines) =
        entry_problem(&[(COLUMNS, "public.item.snn,public.item.later")], &nothing).unwrap();
    assert_eq!(
        lines,
        format!(
            "{COLUMNS}=public.item.ssn,public.item.later {ABSENT}=public.item.later \
             {ABSENT}=public.item.snn,public.item.later"
        )
    );
}

#[test]
fn an_entry_that_has_matched_earlier_passes_in_any_rule_and_spelling() {
    let earlier = SourceConnector::for_test(&[("column.exclude.list", r"public\.item\.gone")]);
    let stored = HiddenNames {
        matched: vec![hash(&earlier.hiding_entries()[0])],
        ..HiddenNames::default()
    };
    assert_eq!(stored.matched, [crc32c::crc32c(b"column:public.item.gone")]);
    let remembered = r#"{"tables":{"public.item":{"columns":{"gone":{"is":"hidden"},"lost":{"is":"published"}}}}}"#;
    let undecided = r#"{"tables":{"public.item":{"undecided":{"gone":"new"}}}}"#;
    let [remembered, undecided] =
        [remembered, undecided].map(|text| HiddenNames::decode(Some(text), true));
    for stored in [stored, remembered, undecided] {
        for (property, value, passes) in [
            ("column.mask.with.3.chars", "public[.]item[.]gone", true),
            ("column.exclude.list", "public.item.(gone|ssn)", true),
            ("column.exclude.list", "public.item.lost", false),
            ("table.exclude.list", "public.item.gone", false),
        ] {
            let problem = entry_problem(&[(property, value)], &stored);
            assert_eq!(problem.is_none(), passes, "{value}");
        }
    }
}

#[test]
fn a_field_must_be_found_by_its_own_transform() {
    let problem = |alias: &str, options: &str| {
        let options: Vec<(String, &str)> = options
            .split(' ')
            .map(|option| option.split_once('=').unwrap())
            .map(|(name, value)| (format!("transforms.{alias}.{name}"), value))
            .collect();
        let mut properties = vec![("table.include.list", "public.item"), ("transforms", alias)];
        properties.extend(options.iter().map(|(name, value)| (name.as_str(), *value)));
        entry_problem(&properties, &HiddenNames::default())
    };
    assert_eq!(problem("value", "type=MaskField$Value fields=ssn"), None);
    let (_, lines) = problem("value", "type=MaskField$Value fields=snn").unwrap();
    assert_eq!(
        lines,
        "transforms.value.fields=ssn column.rule.absent.list=snn"
    );
    for options in [
        "type=MaskField$Key fields=ssn",
        "type=ReplaceField$Key exclude=ssn",
    ] {
        let (summary, lines) = problem("key", options).unwrap();
        assert!(summary.contains("matches no field"), "{summary}");
        assert_eq!(lines, "");
    }
    for (target, coarsens) in [
        ("Date", true),
        ("string format=yyyy", true),
        ("string format=yyyyMMddHHmmss", false),
        ("unix", false),
    ] {
        let options = format!("type=TimestampConverter$Value field=born target.type={target}");
        assert_eq!(problem("date", &options).is_some(), coarsens, "{target}");
    }
}

#[test]
fn a_field_of_a_transform_is_a_column_unless_the_chain_makes_other_names() {
    let keeping = [
        CHANGES,
        ("table.include.list", "public.item"),
        ("transforms", "row,keep"),
        ("transforms.row.type", "ExtractNewRecordState"),
        ("transforms.row.add.fields", "op"),
        ("transforms.keep.type", "ReplaceField$Value"),
        ("transforms.keep.include", "snn,id,__op"),
    ];
    assert_eq!(
        unmatched(&SourceConnector::for_test(&keeping)),
        [
            "\"snn\" in transforms.keep.include matches no column of a selected table; the nearest name is ssn"
        ]
    );
    let renaming = [&keeping[..], &[("transforms.keep.renames", "ssn:snn")]].concat();
    assert_eq!(unmatched(&SourceConnector::for_test(&renaming)).len(), 0);
}
