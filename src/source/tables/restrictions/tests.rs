//! The rule on names, on a catalog that each test writes down.

use super::current::{ListedTable, Restrictions};
use super::judge::Judge;
use super::loss::LostRestriction;
use super::seen::{Membership, SeenFilter, SeenTable};
use super::stored::LastListing;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{ExcludedTable, HiddenNames, UNKNOWN_OID};
use crate::postgres::row::Column;
use crate::source::row::Relation;
use crate::source::{RuleNames, TableRouting};

const EXCLUDED: (&str, &str) = ("column.exclude.list", "s.item.ssn");
const ACCEPT: &str = "column.rule.mismatch.accept.list";
const WILDCARD: (&str, &str) = (ACCEPT, "s[.]item[.].*");
const ITEM: Table = table(1, "item", "id note ssn");

/// `names` has the table's name, followed by that of its root. `columns` has `-` for each dropped one.
#[derive(Clone, Copy)]
struct Table {
    oid: u32,
    names: &'static str,
    columns: &'static str,
    has_filter: bool,
}

const fn table(oid: u32, names: &'static str, columns: &'static str) -> Table {
    Table {
        oid,
        names,
        columns,
        has_filter: false,
    }
}

fn filtered(table: Table) -> Table {
    Table {
        has_filter: true,
        ..table
    }
}

fn routing<'c>(_: &'c SourceConnector, _: &str, _: &str) -> TableRouting<'c> {
    TableRouting::ChangeEvents(|_, _, _| unreachable!("there are no transforms"))
}

fn connector(properties: &[(&str, &str)]) -> SourceConnector {
    let mut properties = properties.to_vec();
    properties.extend([("change.events", "true"), ("table.include.list", "")]);
    SourceConnector::for_test(&properties)
}

fn see(connector: &SourceConnector, table: Table) -> SeenTable {
    let numbered = (1..).zip(table.columns.split(' ').map(str::to_owned));
    let catalog: Vec<(i16, String)> = numbered.filter(|it| it.1 != "-").collect();
    let columns = catalog.iter().map(|(number, name)| Column {
        name: name.clone(),
        key: *number == 1,
        type_oid: 25,
        type_modifier: -1,
    });
    let relation = Relation {
        oid: table.oid,
        schema: "s".to_owned(),
        table: table.names.split(' ').next().unwrap().to_owned(),
        replica_identity: b'd',
        columns: columns.collect(),
    };
    let names = table.names.split(' ').map(|it| format!("s.{it}"));
    let names = RuleNames::from_names(names.collect());
    let rules = names.rules(connector, &relation);
    let names = names.into_names();
    let membership = Membership {
        is_published: true,
        row_filter: table.has_filter.then(|| SeenFilter {
            since: Xid::new(700),
            came_with_name: false,
            condition: Some("id > 0".to_owned()),
        }),
        ..Membership::default()
    };
    SeenTable {
        catalog,
        membership: Some(membership),
        ..SeenTable::new(connector, routing, &relation, None, &rules, names)
    }
}

fn list(connector: &SourceConnector, tables: &[Table]) -> Restrictions {
    let mut listed = Restrictions::default();
    for table in tables {
        let seen = see(connector, *table);
        listed.existing.insert(table.oid);
        if connector.tables.excludes("s", table.names) {
            listed.excluded.push(ExcludedTable {
                oid: table.oid,
                name: ("s".to_owned(), table.names.to_owned()),
                is_partition: false,
                is_dropped_by_transform: false,
            });
        } else {
            listed.tables.push(ListedTable {
                seen,
                ..ListedTable::default()
            });
        }
    }
    listed
}

/// What the offset has.
#[derive(Default, Clone)]
struct Stored(Option<String>);

impl Stored {
    fn after(properties: &[(&str, &str)], tables: &[Table]) -> Self {
        let mut stored = Self::default();
        assert_eq!(stored.start(properties, tables), "");
        stored
    }

    fn names(&self) -> HiddenNames {
        let text = self.0.as_deref();
        text.map_or_else(HiddenNames::default, |it| serde_json::from_str(it).unwrap())
    }

    /// Returns why the connector stops. If it does not, the stream passes the `tables`.
    fn start(&mut self, properties: &[(&str, &str)], tables: &[Table]) -> String {
        let connector = connector(properties);
        let listed = list(&connector, tables);
        let mut earlier = LastListing::of_first_start();
        earlier.names = self.names();
        let mut names = earlier.names_at_start(&connector, &listed);
        let losses = listed.losses_since(&connector, &earlier, &names);
        let stopping = Vec::from_iter(losses.iter().filter(|it| it.stops_connector()));
        if let Some(stop) = LostRestriction::stop(&connector, &stopping) {
            let summary = stop.diagnostic().summary;
            return summary.split_once(": ").unwrap().1.to_owned();
        }
        names.follow(&connector, &listed);
        self.0 = names.encode().map(|it| it.to_string());
        String::new()
    }

    fn stop(&self, properties: &[(&str, &str)], tables: &[Table]) -> String {
        self.clone().start(properties, tables)
    }

    fn in_another_database(&self) -> Self {
        let mut names = self.names();
        for table in names.tables.values_mut() {
            table.move_to(UNKNOWN_OID);
        }
        Self(names.encode().map(|it| it.to_string()))
    }
}

#[test]
fn a_connector_that_hides_nothing_stores_nothing_and_never_stops() {
    let mut stored = Stored::after(&[], &[ITEM]);
    let later = [table(1, "item", "id tax extra"), table(2, "copy", "id ssn")];
    assert_eq!(stored.start(&[], &later), "");
    assert_eq!(stored.0, None);
}

#[test]
fn each_rule_stops_at_a_renamed_column_until_the_file_decides() {
    for rule in [
        "column.exclude.list",
        "column.mask.with.3.chars",
        "column.truncate.to.2.chars",
    ] {
        let old = (rule, "s.item.ssn");
        let stored = Stored::after(&[old], &[ITEM]);
        let renamed = [table(1, "item", "id note tax")];
        let stop = "column s.item.tax was hidden as ssn";
        assert_eq!(stored.stop(&[old], &renamed), stop, "{rule}");
        assert_eq!(stored.stop(&[old, WILDCARD], &renamed), stop, "{rule}");
        assert_eq!(stored.stop(&[old, (ACCEPT, "s.item.tax")], &renamed), "");
        assert_eq!(
            stored.stop(&[(rule, "s.item.ssn,s.item.tax")], &renamed),
            ""
        );
    }
}

#[test]
fn a_renamed_table_keeps_its_hidden_names() {
    let stored = Stored::after(&[EXCLUDED], &[ITEM]);
    let renamed = [table(1, "product", "id note ssn")];
    assert_eq!(
        stored.stop(&[EXCLUDED], &renamed),
        "column s.product.ssn is no longer hidden"
    );
    assert_eq!(stored.stop(&[(EXCLUDED.0, "s.product.ssn")], &renamed), "");
}

#[test]
fn a_new_column_needs_a_decision_and_only_once() {
    let mut stored = Stored::after(&[EXCLUDED], &[ITEM]);
    let added = [table(1, "item", "id note ssn tax")];
    assert_eq!(
        stored.stop(&[EXCLUDED], &added),
        "column s.item.tax is new in a table that hides another"
    );
    let warn = ("column.rule.mismatch.strategy", "warn");
    assert_eq!(stored.stop(&[EXCLUDED, warn], &added), "");
    assert_eq!(stored.start(&[EXCLUDED, WILDCARD], &added), "");
    assert_eq!(stored.start(&[EXCLUDED], &added), "");
}

#[test]
fn a_pattern_counts_only_while_every_hidden_column_exists() {
    let stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]);
    let copied_and_dropped = [table(1, "item", "id note - tax")];
    assert_ne!(stored.stop(&[EXCLUDED, WILDCARD], &copied_and_dropped), "");
    let exact = (ACCEPT, "s.item.tax");
    assert_eq!(stored.stop(&[EXCLUDED, exact], &copied_and_dropped), "");
}

#[test]
fn a_pattern_counts_again_when_the_file_has_caught_up_with_a_migration() {
    let mut stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]);
    let mut renamed = stored.clone();
    let both = [(EXCLUDED.0, "s.item.ssn,s.item.tax"), WILDCARD];
    assert_eq!(renamed.start(&both, &[table(1, "item", "id note tax")]), "");
    assert_eq!(
        renamed.stop(&both, &[table(1, "item", "id note tax extra")]),
        ""
    );

    let dropped = [table(1, "item", "id note -")];
    let added = [table(1, "item", "id note - extra")];
    assert_eq!(stored.start(&[EXCLUDED, WILDCARD], &dropped), "");
    assert_ne!(stored.stop(&[EXCLUDED, WILDCARD], &added), "");
    assert_eq!(stored.start(&[WILDCARD], &dropped), "");
    assert_eq!(stored.stop(&[WILDCARD], &added), "");
}

#[test]
fn dropping_a_column_or_the_rule_stops_nothing() {
    let stored = Stored::after(&[EXCLUDED], &[ITEM]);
    for columns in ["id note -", "id - ssn"] {
        assert_eq!(stored.stop(&[EXCLUDED], &[table(1, "item", columns)]), "");
    }
    assert_eq!(stored.stop(&[], &[ITEM]), "");
}

#[test]
fn a_hidden_column_is_caught_under_a_published_name() {
    let stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]);
    for columns in ["id - note", "id ssn note"] {
        assert_eq!(
            stored.stop(&[EXCLUDED, WILDCARD], &[table(1, "item", columns)]),
            "column s.item.note was hidden as ssn"
        );
    }
}

#[test]
fn an_accepted_name_does_not_cover_the_hidden_column_that_takes_it() {
    let accepted = (ACCEPT, "s.item.extra");
    let mut stored = Stored::after(&[EXCLUDED], &[ITEM]);
    assert_eq!(
        stored.start(
            &[EXCLUDED, accepted],
            &[table(1, "item", "id note ssn extra")]
        ),
        ""
    );
    let taken = [table(1, "item", "id note extra -")];
    assert_eq!(
        stored.stop(&[EXCLUDED, accepted], &taken),
        "column s.item.extra may be the hidden column ssn"
    );
    assert_eq!(stored.stop(&[accepted], &taken), "");
    assert_eq!(
        stored.stop(&[(EXCLUDED.0, "s.item.ssn,s.item.extra"), accepted], &taken),
        ""
    );
}

#[test]
fn a_restored_table_is_judged_by_its_names() {
    let stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]).in_another_database();
    let restored = |columns| stored.stop(&[EXCLUDED, WILDCARD], &[table(9, "item", columns)]);
    assert_eq!(restored("id note ssn"), "");
    assert_eq!(
        restored("id note tax"),
        "column s.item.tax may be the hidden column ssn"
    );
    assert_eq!(
        restored("id note"),
        "column s.item.note may be the hidden column ssn"
    );
}

#[test]
fn a_later_table_must_not_publish_a_name_that_is_hidden_elsewhere() {
    let first = [ITEM, table(2, "person", "id ssn")];
    let stored = Stored::after(&[EXCLUDED], &first);
    assert_eq!(stored.stop(&[EXCLUDED], &first), "");
    assert_eq!(
        stored.stop(&[EXCLUDED], &[ITEM, table(3, "tag", "id note")]),
        ""
    );
    let copied = [ITEM, table(3, "backup", "id note ssn")];
    let stop = "column s.backup.ssn has the name of the hidden s.item.ssn";
    assert_eq!(stored.stop(&[EXCLUDED], &copied), stop);
    assert_eq!(stored.stop(&[EXCLUDED, (ACCEPT, ".*")], &copied), stop);
    assert_eq!(
        stored.stop(&[EXCLUDED, (ACCEPT, "s.backup.ssn")], &copied),
        ""
    );
}

#[test]
fn a_table_keeps_its_names_when_another_takes_its_place() {
    let warning = [EXCLUDED, ("column.rule.mismatch.strategy", "warn")];
    let mut stored = Stored::after(&warning, &[ITEM]);
    let swapped = [
        table(2, "item", "id note ssn"),
        table(1, "old", "id note ssn"),
    ];
    assert_eq!(stored.start(&warning, &swapped), "");
    assert_eq!(
        stored.stop(&[EXCLUDED], &swapped),
        "column s.old.ssn is no longer hidden"
    );
    assert_eq!(stored.start(&warning, &swapped[..1]), "");
    assert_eq!(stored.names().displaced, []);
}

#[test]
fn a_new_partition_continues_its_root() {
    let first = table(1, "item_1 item", "id note ssn");
    let stored = Stored::after(&[EXCLUDED], &[first]);
    let second = table(2, "item_2 item", "id note ssn");
    assert_eq!(stored.stop(&[EXCLUDED], &[first, second]), "");
    let replaced = table(2, "item_2 item", "id note tax");
    assert_ne!(stored.stop(&[EXCLUDED], &[replaced]), "");
}

#[test]
fn an_include_list_needs_no_decisions() {
    let included = ("column.include.list", "s.item.id,s.item.note");
    let stored = Stored::after(&[included], &[ITEM]);
    let later = [
        table(1, "item", "id note tax extra"),
        table(2, "copy", "id ssn"),
    ];
    assert_eq!(stored.stop(&[included], &later), "");
}

#[test]
fn a_table_keeps_its_row_filter_unless_the_file_gives_it_up() {
    let mut stored = Stored::after(&[], &[filtered(ITEM)]);
    let replaced = table(2, "item", "id note ssn");
    assert_eq!(stored.stop(&[], &[filtered(replaced)]), "");
    for table in [ITEM, replaced] {
        assert_eq!(stored.stop(&[], &[table]), "s.item has lost its row filter");
    }
    assert_ne!(stored.stop(&[(ACCEPT, ".*")], &[ITEM]), "");
    assert_eq!(stored.start(&[(ACCEPT, "s.item")], &[ITEM]), "");
    assert_eq!(stored.0, None);
}

#[test]
fn changes_from_before_a_restored_filter_do_not_count_as_filtered() {
    let connector = connector(&[]);
    let mut names = Stored::after(&[], &[filtered(ITEM)]).names();
    let seen = see(&connector, filtered(ITEM));
    let unfiltered_before =
        |names: &HiddenNames| Judge::new(&connector, names).unfiltered_before(&seen);
    assert_eq!(unfiltered_before(&names), None);
    assert!(names.note_absent_filter(&see(&connector, ITEM)));
    assert_eq!(unfiltered_before(&names), Some(Xid::new(700)));
}

#[test]
fn an_excluded_table_needs_a_decision_unless_it_takes_a_published_name() {
    let excluded = ("table.exclude.list", "s.secret");
    let stored = Stored::after(&[excluded], &[ITEM, table(2, "secret", "id token")]);
    let renamed = [ITEM, table(2, "vault", "id token")];
    assert_eq!(
        stored.stop(&[excluded], &renamed),
        "s.vault has lost the exclusion that it had as s.secret"
    );
    assert_eq!(stored.stop(&[excluded, (ACCEPT, "s.vault")], &renamed), "");
    assert_eq!(
        stored.stop(&[(excluded.0, "s.secret,s.vault")], &renamed),
        ""
    );
    assert_eq!(
        stored.stop(&[excluded], &[table(2, "item", "id token")]),
        ""
    );
    let restored = [
        table(8, "item", "id note ssn"),
        table(9, "vault", "id token"),
    ];
    assert_eq!(
        stored.stop(&[excluded], &restored),
        "s.vault may be the excluded table s.secret"
    );
}
