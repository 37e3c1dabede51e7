use std::sync::Arc;

use super::{ColumnGuard, Review, Update};
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::postgres::row::Column;
use crate::source::catalog::text_type;
use crate::source::row::{ColumnFacts, Relation, TableFacts};
use crate::source::tables::CapturedTables;
use crate::source::{Hiding, ResolvedTable, RuleNames, TableRouting};

const EXCLUDED: (&str, &str) = ("column.exclude.list", "s.t.ssn");

/// As if a transform masked the column `card` of the table `t`.
fn routing<'c>(_: &'c SourceConnector, _: &str, _: &str) -> TableRouting<'c> {
    TableRouting::ChangeEvents(|_, relation, _| {
        let hiding = |it: &Column| match (relation.table.as_str(), it.name.as_str()) {
            ("t", "card") => Hiding::All,
            _ => Hiding::Nothing,
        };
        relation.columns.iter().map(hiding).collect()
    })
}

/// Returns a guard that has seen a committed row of the table with OID 1.
fn guard_after(properties: &[(&str, &str)], tables: &str, columns: &str) -> ColumnGuard {
    let mut properties = properties.to_vec();
    properties.push(("change.events", "true"));
    let mut guard = ColumnGuard::new(Arc::new(SourceConnector::for_test(&properties)), routing);
    let first = review(&guard, 1, tables, columns);
    assert_eq!(first.exposed, []);
    guard.admit(1, first);
    guard.advance(Lsn::MIN);
    guard
}

/// `tables` has the table's name, followed by that of its root if it is a partition.
fn review(guard: &ColumnGuard, oid: u32, tables: &str, columns: &str) -> Review {
    review_behind(guard, oid, tables, columns, columns)
}

/// `catalog` has the columns that the table has by now, and `-` for each dropped one.
fn review_behind(
    guard: &ColumnGuard,
    oid: u32,
    tables: &str,
    columns: &str,
    catalog: &str,
) -> Review {
    let columns = columns.split(' ').map(|name| Column {
        name: name.to_owned(),
        key: false,
        type_oid: 25,
        type_modifier: -1,
    });
    let relation = Relation {
        oid,
        schema: "s".to_owned(),
        table: tables.split(' ').next().unwrap().to_owned(),
        replica_identity: b'd',
        columns: columns.collect(),
    };
    let text = ColumnFacts {
        pg_type: text_type(),
        not_null: false,
        key: None,
        default: None,
    };
    let facts = TableFacts {
        columns: vec![text; relation.columns.len()],
    };
    let names = RuleNames::from_names(tables.split(' ').map(|it| format!("s.{it}")).collect());
    let mut table = ResolvedTable::new(&guard.connector, &relation, facts, &names);
    let numbered = (1..).zip(catalog.split(' ').map(str::to_owned));
    table.numbered_columns = numbered.filter(|it| it.1 != "-").collect();
    table.root = tables.contains(' ').then_some(9);
    guard.review(oid, &relation, &table).unwrap()
}

fn exposed(guard: &ColumnGuard, oid: u32, tables: &str, columns: &str) -> String {
    let exposed = review(guard, oid, tables, columns).exposed.into_iter();
    Vec::from_iter(exposed.map(|it| it.path)).join(" ")
}

#[test]
fn each_rule_is_lost_by_a_rename_until_it_is_extended_or_accepted() {
    for rule in [
        "column.exclude.list",
        "column.mask.with.3.chars",
        "column.truncate.to.2.chars",
    ] {
        let guard = guard_after(&[(rule, "s.t.ssn,s.t.never")], "t", "id ssn");
        assert_eq!(exposed(&guard, 1, "u", "id ssn"), "s.u.ssn");
        assert_eq!(exposed(&guard, 1, "t", "id"), "");
        assert_eq!(exposed(&guard, 1, "t", "key ssn"), "");
        let text = review(&guard, 1, "t", "id tax").exposed.remove(0).text;
        assert!(text.contains(&format!("add s.t.tax to {rule}")), "{text}");

        let extended = guard_after(&[(rule, "s.t.ssn,s.t.tax")], "t", "id ssn");
        assert_eq!(exposed(&extended, 1, "t", "id tax"), "");
        let accept = ("column.rule.mismatch.accept.list", "s.t.tax");
        let accepted = guard_after(&[(rule, "s.t.ssn"), accept], "t", "id ssn");
        assert_eq!(exposed(&accepted, 1, "t", "id tax"), "");
        assert_eq!(exposed(&accepted, 1, "t", "id other"), "s.t.other");
    }
}

#[test]
fn a_transform_is_lost_with_the_name_of_its_field_or_topic() {
    let unwrap = [
        ("transforms", "unwrap"),
        (
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        ),
    ];
    let guard = guard_after(&unwrap, "t", "id card");
    assert_eq!(exposed(&guard, 1, "t", "id pan"), "s.t.pan");
    assert_eq!(exposed(&guard, 1, "u", "id card"), "s.u.card");
}

#[test]
fn a_partition_keeps_the_rules_of_its_root() {
    let guard = guard_after(&[EXCLUDED], "a t", "id ssn");
    assert_eq!(exposed(&guard, 1, "renamed t", "id ssn"), "");
    assert_eq!(exposed(&guard, 1, "a", "id ssn"), "s.a.ssn");
    assert_eq!(exposed(&guard, 2, "b t", "ssn id"), "");
    assert_eq!(exposed(&guard, 2, "b t", "id tax"), "s.t.tax");
    assert_eq!(exposed(&guard, 2, "b u", "id ssn"), "s.u.ssn");
}

#[test]
fn a_new_column_is_reported_unless_it_is_hidden_or_nothing_is() {
    for (rule, expected) in [
        (EXCLUDED, "s.t.ssn_new"),
        (("column.include.list", "s.t.id"), ""),
        (("column.exclude.list", "s.other.ssn"), ""),
    ] {
        let guard = guard_after(&[rule], "t", "id ssn");
        let review = review(&guard, 1, "t", "id ssn ssn_new");
        assert_eq!(review.added.join(" "), expected);
        assert_eq!(review.exposed, []);
    }
}

#[test]
fn the_stored_names_are_never_ahead_of_the_stream() {
    let mut guard = guard_after(&[EXCLUDED], "t", "id ssn");
    assert_eq!(guard.take_unstored().unwrap().len(), 1);
    let without_table = CapturedTables {
        position: Lsn::new(20),
        newest_oid: 5,
        ..CapturedTables::default()
    };
    guard.follow(&without_table, &[]);
    let wider = review(&guard, 1, "t", "id ssn note");
    guard.admit(1, wider);
    assert_eq!(guard.take_unstored(), None);
    guard.advance(Lsn::new(19).unwrap());
    assert_eq!(guard.take_unstored().unwrap()[&1].columns.len(), 3);
    guard.advance(Lsn::new(20).unwrap());
    assert!(guard.take_unstored().unwrap().is_empty());
}

#[test]
fn a_listing_adds_a_hidden_column_unless_the_stream_may_be_newer() {
    let rule = ("column.exclude.list", "s.t.ssn,s.t.pin");
    let mut guard = guard_after(&[rule], "t", "id ssn");
    for expected in ["", "s.t.code"] {
        let listed = review(&guard, 1, "t", "id ssn pin").into_names();
        guard.schedule(Lsn::MIN, vec![Update::Replace(1, listed)]);
        assert_eq!(exposed(&guard, 1, "t", "id ssn code"), expected);
    }
}

#[test]
fn an_include_list_loses_a_column_only_to_a_wildcard() {
    let list = ("column.include.list", "s.t.(id|city|town),s.t..*_id");
    let guard = guard_after(&[list], "t", "id ssn city_new");
    assert_eq!(exposed(&guard, 1, "t", "id tax city"), "");
    assert_eq!(exposed(&guard, 1, "t", "id tax_id city"), "s.t.tax_id");
    let wider = review(&guard, 1, "t", "id ssn city_new town tax_id");
    assert_eq!(wider.added, ["s.t.tax_id"]);

    let mask = ("column.mask.with.3.chars", "s.t.city");
    let masked = guard_after(&[list, mask], "t", "id city");
    assert_eq!(exposed(&masked, 1, "t", "id town"), "s.t.town");
}

#[test]
fn only_fail_stores_the_names_of_any_number_of_tables() {
    for (strategy, expected) in [("warn", 1_000), ("fail", 1_001)] {
        let strategy = ("column.rule.mismatch.strategy", strategy);
        let mut guard = guard_after(&[EXCLUDED, strategy], "t", "id ssn");
        let names = guard.tables.get(&1).cloned();
        for oid in 2..=1_001 {
            guard.set(oid, names.clone());
        }
        assert_eq!(guard.take_unstored().unwrap().len(), expected);
    }
}

#[test]
fn a_backlog_needs_the_rule_of_a_later_name_unless_an_include_list_only_omits_that() {
    for (rule, expected) in [
        (("column.exclude.list", "s.u.tax"), "s.t.ssn"),
        (("column.exclude.list", "s.u.tax,s.t.ssn"), ""),
        (("column.mask.with.3.chars", "s.u.tax"), "s.t.ssn"),
        (("column.include.list", "s.t..*"), ""),
    ] {
        let mut guard = guard_after(&[rule], "t", "id ssn");
        let [stored, listed] = [("t", "id ssn"), ("u", "id tax")].map(|(table, columns)| {
            let mut names = review(&guard, 1, table, columns).names;
            names.columns[1].0 = Some(2);
            Arc::new(names)
        });
        guard.set(1, Some(stored));
        guard.listed_names.insert(1, listed);
        assert_eq!(exposed(&guard, 1, "t", "id ssn"), expected, "{rule:?}");
    }
}

#[test]
fn a_column_that_may_be_a_hidden_one_needs_its_rule_or_the_accept_list() {
    let accept = ("column.rule.mismatch.accept.list", "s.t.old");
    for (properties, expected) in [
        (&[EXCLUDED][..], "s.t.old"),
        (&[("column.mask.with.3.chars", "s.t.ssn")], "s.t.old"),
        (&[("column.exclude.list", "s.t.(ssn|old)")], ""),
        (&[EXCLUDED, accept], ""),
    ] {
        let mut guard = guard_after(properties, "t", "id fax ssn");
        let copying = review_behind(&guard, 1, "t", "id old ssn", "id - - ssn");
        let paths = Vec::from_iter(copying.exposed.iter().map(|it| it.path.as_str()));
        assert_eq!(paths.join(" "), expected, "{properties:?}");
        guard.admit(1, copying);
        let after = review_behind(&guard, 1, "t", "id ssn", "id - - ssn");
        assert_eq!(after.exposed, []);
        let renamed = review_behind(&guard, 1, "t", "id tax", "id - - tax");
        assert_eq!(renamed.exposed.len(), 1);
    }
}

#[test]
fn a_new_partition_may_follow_the_rename_of_a_published_column() {
    let guard = guard_after(&[EXCLUDED], "a t", "id fax ssn");
    assert_eq!(exposed(&guard, 2, "b t", "id phone ssn"), "");
    assert_eq!(exposed(&guard, 2, "b t", "id fax tax"), "s.t.tax");
    let copying = review_behind(&guard, 2, "b t", "id old ssn", "id - - ssn");
    assert_eq!(copying.exposed.len(), 1);
}
