//! The rule on names, on a catalog that each test writes down.

use super::copies::hash_of_columns;
use super::current::{ListedTable, Restrictions};
use super::judge::Judge;
use super::loss::LostRestriction;
use super::seen::{Membership, SeenFilter, SeenTable};
use super::stored::LastListing;
use super::undecided::{self, left_out_of};
use crate::common::table::{Oid, TableName};
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{ExcludedTable, HiddenNames, UNKNOWN_OID};
use crate::postgres::row::Column;
use crate::source::row::Relation;
use crate::source::{RuleNames, TableRouting};

const EXCLUDED: (&str, &str) = ("column.exclude.list", "s.item.ssn");
const INCLUDED: (&str, &str) = ("column.include.list", "s.item.id,s.item.note");
const ACCEPT: &str = "column.rule.mismatch.accept.list";
const WILDCARD: (&str, &str) = (ACCEPT, "s[.]item[.].*");
const ITEM: Table = table(1, "item", "id note ssn");

/// `names` has the table's name, followed by that of its root. `columns` has `-` for each dropped one.
#[derive(Clone, Copy)]
struct Table {
    oid: Oid,
    names: &'static str,
    columns: &'static str,
    has_filter: bool,
}

const fn table(oid: u32, names: &'static str, columns: &'static str) -> Table {
    Table {
        oid: Oid(oid),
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

fn routing<'c>(_: &'c SourceConnector, _: &TableName) -> TableRouting<'c> {
    TableRouting::ChangeEvents(super::Probes {
        chain: |_, _, _| unreachable!("there are no transforms"),
        unfit: |_, _, _, _| Vec::new(),
    })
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
        type_oid: Oid(25),
        type_modifier: -1,
    });
    let relation = Relation {
        oid: table.oid,
        name: TableName::new("s", table.names.split(' ').next().unwrap()),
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
        is_listed: true,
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
        if connector.tables.excludes(&TableName::new("s", table.names)) {
            listed.excluded.push(ExcludedTable {
                oid: table.oid,
                name: TableName::new("s", table.names),
                is_partition: false,
                is_dropped_by_transform: false,
                is_copy: false,
            });
            let hash = hash_of_columns(seen.columns.iter().map(|column| &column.name));
            listed
                .excluded_columns
                .insert(hash, TableName::new("s", table.names));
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
        HiddenNames::decode(text, true)
    }

    /// Returns why the connector stops, or what it leaves out. Unless it stops, the stream passes the `tables`.
    fn start(&mut self, properties: &[(&str, &str)], tables: &[Table]) -> String {
        let connector = connector(properties);
        let listed = list(&connector, tables);
        let mut earlier = LastListing::of_first_start();
        earlier.names = self.names();
        let mut names = earlier.names_at_start(&connector, &listed);
        let verdict = listed.verdict_since(&connector, &earlier, &names);
        let mut findings = Vec::new();
        for loss in verdict.losses.iter().filter(|loss| loss.awaits_decision()) {
            let summary = LostRestriction::stop(&connector, &[loss])
                .unwrap()
                .diagnostic()
                .summary;
            let cause = summary.split_once(": ").unwrap().1;
            if !loss.skips_rows() {
                return format!("stop: {cause}");
            }
            names.note_copy(&loss.cause);
            findings.push(cause.to_owned());
        }
        for (_, columns) in &verdict.undecided {
            findings.push(undecided::describe(&connector, columns, None).summary);
        }
        names.follow(&connector, &listed);
        self.0 = names.encode().map(|it| it.to_string());
        findings.join("; ")
    }

    fn verdict(&self, properties: &[(&str, &str)], tables: &[Table]) -> String {
        self.clone().start(properties, tables)
    }

    /// The columns that a waiting change of [`ITEM`] with the `streamed` ones lacks, if the table has `present` ones.
    fn left_out_of_change(&self, streamed: &'static str, present: &'static str) -> String {
        let connector = connector(&[EXCLUDED]);
        let seen = SeenTable {
            is_listed: false,
            catalog: see(&connector, table(1, "item", present)).catalog,
            ..see(&connector, table(1, "item", streamed))
        };
        left_out_of(&connector, &self.names(), &seen).join(" ")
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
fn each_rule_leaves_out_a_renamed_column_until_the_file_decides() {
    for rule in [
        "column.exclude.list",
        "column.mask.with.3.chars",
        "column.truncate.to.2.chars",
    ] {
        let old = (rule, "s.item.ssn");
        let stored = Stored::after(&[old], &[ITEM]);
        let renamed = [table(1, "item", "id note tax")];
        let doubt = "column s.item.tax was hidden as ssn";
        assert_eq!(stored.verdict(&[old], &renamed), doubt, "{rule}");
        assert_eq!(stored.verdict(&[old, WILDCARD], &renamed), doubt, "{rule}");
        assert_eq!(stored.verdict(&[old, (ACCEPT, "s.item.tax")], &renamed), "");
        assert_eq!(
            stored.verdict(&[(rule, "s.item.ssn,s.item.tax")], &renamed),
            ""
        );
    }
}

#[test]
fn a_renamed_table_keeps_its_hidden_names() {
    let stored = Stored::after(&[EXCLUDED], &[ITEM]);
    let renamed = [table(1, "product", "id note ssn")];
    assert_eq!(
        stored.verdict(&[EXCLUDED], &renamed),
        "column s.product.ssn is no longer hidden"
    );
    assert_eq!(
        stored.verdict(&[(EXCLUDED.0, "s.product.ssn")], &renamed),
        ""
    );
}

#[test]
fn a_new_column_needs_a_decision_and_only_once() {
    let mut stored = Stored::after(&[EXCLUDED], &[ITEM]);
    let added = [table(1, "item", "id note ssn tax")];
    assert_eq!(
        stored.verdict(&[EXCLUDED], &added),
        "column s.item.tax is new in a table that hides another"
    );
    let warn = ("column.rule.mismatch.strategy", "warn");
    assert_eq!(stored.verdict(&[EXCLUDED, warn], &added), "");
    assert_eq!(stored.start(&[EXCLUDED, WILDCARD], &added), "");
    assert_eq!(stored.start(&[EXCLUDED], &added), "");
}

#[test]
fn a_pattern_counts_only_while_every_hidden_column_exists() {
    let stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]);
    let copied_and_dropped = [table(1, "item", "id note - tax")];
    assert_ne!(
        stored.verdict(&[EXCLUDED, WILDCARD], &copied_and_dropped),
        ""
    );
    let exact = (ACCEPT, "s.item.tax");
    assert_eq!(stored.verdict(&[EXCLUDED, exact], &copied_and_dropped), "");
}

#[test]
fn a_pattern_counts_again_when_the_file_has_caught_up_with_a_migration() {
    let mut stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]);
    let mut renamed = stored.clone();
    let both = [(EXCLUDED.0, "s.item.ssn,s.item.tax"), WILDCARD];
    assert_eq!(renamed.start(&both, &[table(1, "item", "id note tax")]), "");
    assert_eq!(
        renamed.verdict(&both, &[table(1, "item", "id note tax extra")]),
        ""
    );

    let dropped = [table(1, "item", "id note -")];
    let added = [table(1, "item", "id note - extra")];
    assert_eq!(stored.start(&[EXCLUDED, WILDCARD], &dropped), "");
    assert_ne!(stored.verdict(&[EXCLUDED, WILDCARD], &added), "");
    assert_eq!(stored.start(&[WILDCARD], &dropped), "");
    assert_eq!(stored.verdict(&[WILDCARD], &added), "");
}

#[test]
fn dropping_a_column_needs_no_decision() {
    let stored = Stored::after(&[EXCLUDED], &[ITEM]);
    for columns in ["id note -", "id - ssn"] {
        assert_eq!(
            stored.verdict(&[EXCLUDED], &[table(1, "item", columns)]),
            ""
        );
    }
}

#[test]
fn a_hidden_column_stays_hidden_under_an_older_file() {
    let truncated = ("column.truncate.to.2.chars", "s.item.ssn");
    for rule in [EXCLUDED, truncated] {
        let mut stored = Stored::after(&[rule], &[ITEM]);
        for older in [&[][..], &[WILDCARD], &[]] {
            assert_eq!(
                stored.start(older, &[ITEM]),
                "column s.item.ssn is no longer hidden"
            );
        }
        assert_eq!(stored.verdict(&[rule], &[ITEM]), "");
        assert_eq!(stored.verdict(&[(ACCEPT, "s.item.ssn")], &[ITEM]), "");
    }
}

#[test]
fn a_replay_lacks_an_undecided_column_that_was_dropped_since() {
    let mut stored = Stored::after(&[EXCLUDED], &[ITEM]);
    assert_ne!(stored.start(&[], &[ITEM]), "");
    assert_eq!(stored.start(&[], &[table(1, "item", "id note -")]), "");
    let connector = connector(&[]);
    assert_eq!(
        left_out_of(&connector, &stored.names(), &see(&connector, ITEM)),
        ["ssn"]
    );
}

#[test]
fn an_undecided_column_stays_so_under_any_name_and_concerns_no_other_table() {
    let mut stored = Stored::after(&[EXCLUDED], &[ITEM]);
    let added = table(1, "item", "id note ssn tax");
    assert_ne!(stored.start(&[EXCLUDED], &[added]), "");
    assert_eq!(
        stored.verdict(&[EXCLUDED], &[added, table(2, "rate", "id tax")]),
        "column s.item.tax is new in a table that hides another"
    );
    assert_eq!(
        stored.start(&[EXCLUDED], &[table(1, "item", "id - ssn note")]),
        "column s.item.note is new in a table that hides another"
    );

    let mut stored = Stored::after(&[EXCLUDED], &[ITEM]);
    assert_ne!(
        stored.start(&[EXCLUDED], &[ITEM, table(2, "backup", "id ssn")]),
        ""
    );
    assert_eq!(
        stored.start(&[EXCLUDED], &[ITEM, table(2, "backup", "id code")]),
        "column s.backup.code was hidden as ssn"
    );
}

#[test]
fn a_published_column_stays_published_under_a_new_name() {
    let stored = Stored::after(&[EXCLUDED], &[ITEM]);
    assert_eq!(
        stored.verdict(&[EXCLUDED], &[table(1, "item", "id memo ssn")]),
        ""
    );
    assert_eq!(
        stored.verdict(&[EXCLUDED], &[table(1, "item", "code note ssn")]),
        ""
    );
    assert_ne!(
        stored.verdict(&[EXCLUDED], &[table(2, "item", "id memo ssn")]),
        ""
    );
    for (streamed, present, left_out) in [
        ("id memo ssn", "id memo ssn", ""),
        ("id memo ssn", "id memo ssn later", ""),
        ("id memo tax", "id memo tax", "tax"),
        ("id memo", "id memo -", ""),
        // Each of these changes may have the hidden values under a name that the published column has now.
        ("id note memo", "id memo ssn", "memo"),
        ("id ssn memo", "id memo ssn", "memo"),
        ("id note ssn memo", "id memo ssn -", "memo"),
    ] {
        assert_eq!(
            stored.left_out_of_change(streamed, present),
            left_out,
            "{streamed} / {present}"
        );
    }
}

#[test]
fn the_first_decision_after_a_dropped_column_brings_the_wildcard_back() {
    let file = [EXCLUDED, WILDCARD];
    let mut stored = Stored::after(&file, &[ITEM]);
    assert_eq!(stored.start(&file, &[table(1, "item", "id note -")]), "");
    let added = [table(1, "item", "id note - a")];
    assert_eq!(
        stored.start(&file, &added),
        "column s.item.a may have the values of the dropped hidden column ssn"
    );
    for decided in [
        [(EXCLUDED.0, "s.item.ssn,s.item.a"), WILDCARD],
        [EXCLUDED, (ACCEPT, "s[.]item[.].*,s.item.a")],
    ] {
        let mut stored = stored.clone();
        assert_eq!(stored.start(&decided, &added), "");
        assert_eq!(
            stored.start(&decided, &[table(1, "item", "id note - a b")]),
            ""
        );
    }
}

#[test]
fn a_table_that_a_rule_names_counts_as_hiding() {
    for entry in [
        "s.item.pin",
        r"s\.(item|other)\.pin",
        "s[.]item[.](pin|puk)",
    ] {
        let file = [(EXCLUDED.0, entry)];
        let stored = Stored::after(&file, &[ITEM, table(2, "tag", "id")]);
        assert_eq!(
            stored.verdict(
                &file,
                &[
                    table(1, "item", "id note ssn pin_code"),
                    table(2, "tag", "id more")
                ]
            ),
            "column s.item.pin_code is new in a table that hides another",
            "{entry}"
        );
    }
}

#[test]
fn a_column_of_the_key_cannot_be_left_out() {
    let keyed = [EXCLUDED, ("message.key.columns", "s.item:id,tax")];
    let stored = Stored::after(&keyed, &[ITEM]);
    assert_eq!(
        stored.verdict(&keyed, &[table(1, "item", "id note tax extra")]),
        "stop: column s.item.tax was hidden as ssn"
    );
}

#[test]
fn the_line_that_hides_replaces_a_wildcard_of_the_include_list() {
    let file = [
        ("column.include.list", "s.tag.id,s[.]item[.].*"),
        ("column.mask.with.3.chars", "s.item.ssn"),
    ];
    let mut earlier = LastListing::of_first_start();
    earlier.names = Stored::after(&file, &[ITEM]).names();
    let connector = connector(&file);
    let listed = list(&connector, &[table(1, "item", "id note ssn tax")]);
    let verdict = listed.verdict(&connector, &earlier);
    let warning = undecided::warning(&connector, &verdict.undecided, &listed, &earlier);
    let lines: Vec<&str> = warning
        .steps
        .iter()
        .map(|step| step.text.as_str())
        .collect();
    assert_eq!(
        lines,
        [
            "column.include.list=s.tag.id,s.item.id,s.item.note,s.item.ssn",
            "column.rule.mismatch.accept.list=s.item.tax"
        ]
    );
}

#[test]
fn the_line_that_publishes_names_what_would_prevent_the_snapshot() {
    let file = [EXCLUDED, (ACCEPT, "s[.]item[.]a.*")];
    let mut earlier = LastListing::of_first_start();
    earlier.names = Stored::after(&file, &[ITEM]).names();
    earlier.unreviewed.insert((Oid(1), 4));
    let connector = connector(&file);
    let listed = list(&connector, &[table(1, "item", "id note ssn age tax")]);
    let verdict = listed.verdict(&connector, &earlier);
    let warning = undecided::warning(&connector, &verdict.undecided, &listed, &earlier);
    assert_eq!(
        warning.steps[1].text,
        format!("{ACCEPT}=s[.]item[.]a.*,s.item.age,s.item.tax")
    );
}

#[test]
fn a_new_table_with_the_columns_of_an_excluded_one_is_withheld() {
    let excluded = ("table.exclude.list", "s.secret");
    let secret = table(2, "secret", "id token");
    let mut stored = Stored::after(&[excluded], &[ITEM, secret]);
    assert_eq!(stored.verdict(&[], &[ITEM, secret]), "");
    assert_eq!(
        stored.verdict(
            &[excluded],
            &[ITEM, secret, table(3, "other", "id token note")]
        ),
        ""
    );
    let cause = "s.backup was created with exactly the columns of the excluded table s.secret";
    assert_eq!(
        stored.start(&[excluded], &[ITEM, secret, table(3, "backup", "token id")]),
        cause
    );
    let altered = [ITEM, table(3, "backup", "token id note")];
    assert_eq!(stored.start(&[excluded], &altered), cause);
    assert_eq!(stored.verdict(&[excluded, (ACCEPT, ".*")], &altered), cause);
    assert_eq!(
        stored.verdict(&[excluded, (ACCEPT, "s.backup")], &altered),
        ""
    );
    assert_eq!(
        stored.verdict(&[(excluded.0, "s.secret,s.backup")], &altered),
        ""
    );
}

#[test]
fn a_hidden_column_is_caught_under_a_published_name() {
    let stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]);
    for columns in ["id - note", "id ssn note"] {
        assert_eq!(
            stored.verdict(&[EXCLUDED, WILDCARD], &[table(1, "item", columns)]),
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
        stored.verdict(&[EXCLUDED, accepted], &taken),
        "column s.item.extra may be the hidden column ssn"
    );
    assert_eq!(stored.verdict(&[accepted], &taken), "");
    assert_eq!(
        stored.verdict(&[(EXCLUDED.0, "s.item.ssn,s.item.extra"), accepted], &taken),
        ""
    );
}

#[test]
fn a_restored_table_is_judged_by_its_names() {
    let stored = Stored::after(&[EXCLUDED, WILDCARD], &[ITEM]).in_another_database();
    let restored = |columns| stored.verdict(&[EXCLUDED, WILDCARD], &[table(9, "item", columns)]);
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
    assert_eq!(stored.verdict(&[EXCLUDED], &first), "");
    assert_eq!(
        stored.verdict(&[EXCLUDED], &[ITEM, table(3, "tag", "id note")]),
        ""
    );
    let copied = [ITEM, table(3, "backup", "id note ssn")];
    let doubt = "column s.backup.ssn has the name of the hidden s.item.ssn";
    assert_eq!(stored.verdict(&[EXCLUDED], &copied), doubt);
    assert_eq!(stored.verdict(&[EXCLUDED, (ACCEPT, ".*")], &copied), doubt);
    assert_eq!(
        stored.verdict(&[EXCLUDED, (ACCEPT, "s.backup.ssn")], &copied),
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
        stored.verdict(&[EXCLUDED], &swapped),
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
    assert_eq!(stored.verdict(&[EXCLUDED], &[first, second]), "");
    let replaced = table(2, "item_2 item", "id note tax");
    assert_ne!(stored.verdict(&[EXCLUDED], &[replaced]), "");
}

#[test]
fn a_column_outside_an_include_list_stays_hidden_until_a_list_names_it() {
    let mut stored = Stored::after(&[INCLUDED], &[ITEM]);
    for columns in ["id - note", "id ssn note"] {
        assert_eq!(
            stored.verdict(&[INCLUDED], &[table(1, "item", columns)]),
            "column s.item.note was hidden as ssn"
        );
    }
    let wider = [(INCLUDED.0, "s.item.id,s.item.note,s.item.ssn")];
    assert_eq!(stored.verdict(&wider, &[ITEM]), "");

    let mut moved = stored.clone();
    let renamed = [table(1, "product", "id note ssn")];
    assert_eq!(moved.start(&[INCLUDED], &[]), "");
    assert_eq!(moved.start(&[INCLUDED], &renamed), "");
    assert_eq!(
        moved.verdict(&[(INCLUDED.0, "s.product[.].*")], &renamed),
        "column s.product.ssn is no longer hidden"
    );

    assert_eq!(
        stored.start(&[], &[ITEM]),
        "column s.item.ssn is no longer hidden"
    );
    assert_eq!(stored.verdict(&wider, &[ITEM]), "");
}

#[test]
fn an_include_list_does_not_publish_what_a_mask_has_hidden() {
    let mask = ("column.mask.with.3.chars", "s.item.note");
    let mut stored = Stored::after(&[INCLUDED, mask], &[ITEM]);
    assert_ne!(stored.verdict(&[INCLUDED], &[ITEM]), "");
    let renamed = [table(1, "item", "id memo ssn")];
    assert_eq!(stored.start(&[INCLUDED, mask], &renamed), "");
    assert_eq!(
        stored.verdict(&[(INCLUDED.0, "s.item.id,s.item.memo"), mask], &renamed),
        "column s.item.memo is no longer hidden"
    );
}

#[test]
fn a_listed_column_that_is_renamed_is_reported_until_the_list_changes() {
    for (before, after) in [("id note ssn", "id memo ssn"), ("id note", "id memo")] {
        let mut stored = Stored::after(&[INCLUDED], &[table(1, "item", before)]);
        let renamed = [table(1, "item", after)];
        assert_eq!(stored.start(&[INCLUDED], &renamed), "");
        for (entries, is_reported) in [
            (INCLUDED.1, true),
            ("s.item.id", false),
            ("s.item.id,s.item.note,s.item.memo", false),
        ] {
            let file = [(INCLUDED.0, entries)];
            let connector = connector(&file);
            let listed = list(&connector, &renamed);
            let warning = undecided::renamed_out_of_list(&connector, &stored.names(), &listed);
            assert_eq!(warning.is_some(), is_reported, "{after}: {entries}");
            if let Some(warning) = warning {
                assert_eq!(warning.steps[0].text, "column.include.list=s.item.id");
            }
            assert_eq!(stored.verdict(&file, &renamed), "");
        }
    }
}

#[test]
fn an_include_list_needs_a_decision_only_on_a_new_table() {
    let stored = Stored::after(&[INCLUDED], &[ITEM]);
    let later = [
        table(1, "item", "id note tax extra"),
        table(2, "copy", "id ssn"),
    ];
    assert_eq!(stored.verdict(&[INCLUDED], &later[..1]), "");
    assert_eq!(
        stored.verdict(&[INCLUDED], &later),
        "column.include.list names no column of the new table s.copy"
    );
}

#[test]
fn a_table_keeps_its_row_filter_unless_the_file_gives_it_up() {
    let mut stored = Stored::after(&[], &[filtered(ITEM)]);
    let replaced = table(2, "item", "id note ssn");
    assert_eq!(stored.verdict(&[], &[filtered(replaced)]), "");
    for table in [ITEM, replaced] {
        assert_eq!(
            stored.verdict(&[], &[table]),
            "stop: s.item has lost its row filter"
        );
    }
    assert_ne!(stored.verdict(&[(ACCEPT, ".*")], &[ITEM]), "");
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
        stored.verdict(&[excluded], &renamed),
        "stop: s.vault has lost the exclusion that it had as s.secret"
    );
    assert_eq!(
        stored.verdict(&[excluded, (ACCEPT, "s.vault")], &renamed),
        ""
    );
    assert_eq!(
        stored.verdict(&[(excluded.0, "s.secret,s.vault")], &renamed),
        ""
    );
    assert_eq!(
        stored.verdict(&[excluded], &[table(2, "item", "id token")]),
        ""
    );
    let restored = [
        table(8, "item", "id note ssn"),
        table(9, "vault", "id token"),
    ];
    assert_eq!(
        stored.verdict(&[excluded], &restored),
        "stop: s.vault may be the excluded table s.secret"
    );
}
