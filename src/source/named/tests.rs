use super::new_tables::selects_unlisted_tables;
use super::unmatched::warnings;
use super::unqualified::suspects;
use crate::config::{Renamed, SourceConnector};
use crate::source::Hiding;
use crate::source::catalog::CatalogNames;

const CHANGES: (&str, &str) = ("change.events", "true");

fn catalog() -> CatalogNames {
    let table = |schema: &str, table: &str, columns: &str| {
        let columns = columns.split(' ').map(str::to_owned).collect();
        ((schema.to_owned(), table.to_owned()), columns)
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
        ("schema.include.list", "public,empty,t2", "t2", "t1"),
        ("schema.exclude.list", "pubilc", "pubilc", "public"),
        ("table.include.list", "public.item,outbox", "outbox", "public.outbox"),
        ("table.include.list", r"empty\..*,public\.itme", r"public\.itme", "public.item"),
        ("table.include.list", "T1.ORDERS,public.orders", "public.orders", "t1.Orders"),
        ("table.include.list", r"public.(item|x),emtpy\..*", r"emtpy\..*", ""),
        ("column.include.list", "public.item.id,db.public.item.ssn", "db.public.item.ssn", "public.item.ssn"),
        ("column.exclude.list", r".*\.ssn,item.s+n", "item.s+n", "public.item.ssn"),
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
        let start = format!("\"{entry}\" in {property} matches no ");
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
            .push((("public".to_owned(), table.to_owned()), Vec::new()));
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
            "\"ssn\" in outbox.version.column matches no column of a selected table; the nearest name is seq",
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
        oid: 1,
        before: ("public".to_owned(), "old".to_owned()),
        now: ("public".to_owned(), "outbox".to_owned()),
    };
    assert_eq!(unmatched(&connector.following(vec![renamed])).len(), 0);
}

#[test]
fn a_rule_is_suspect_if_it_hides_more_and_lacks_only_the_start_of_a_name() {
    let tables = ["s.item_1".to_owned(), "s.item".to_owned()];
    for (property, entry, hiding, expected) in [
        (
            "column.exclude.list",
            "item.ssn",
            Hiding::Part,
            "s.item.ssn",
        ),
        (
            "column.exclude.list",
            r"^ITEM_\d\.ssn$",
            Hiding::Nothing,
            "s.item_1.ssn",
        ),
        ("column.exclude.list", "ssn", Hiding::Nothing, "s.item.ssn"),
        ("column.exclude.list", "item.ssn", Hiding::All, ""),
        (
            "column.exclude.list",
            "tem.ssn,s.old.ssn",
            Hiding::Nothing,
            "",
        ),
        (
            "column.mask.with.3.chars",
            "item.(ssn|x)",
            Hiding::Nothing,
            "s.item.ssn",
        ),
        (
            "column.truncate.to.3.chars",
            "item.ssn",
            Hiding::Nothing,
            "s.item.ssn",
        ),
        ("column.truncate.to.3.chars", "item.ssn", Hiding::Part, ""),
    ] {
        let connector = SourceConnector::for_test(&[(property, entry)]);
        let found = suspects(&connector.routing.columns, &tables, "ssn", hiding);
        assert_eq!(found.first().map_or("", |it| &it.path), expected, "{entry}");
        assert!(found.iter().all(|it| it.text().contains(property)));
    }
}

#[test]
fn an_include_list_must_cover_the_tables_that_a_wildcard_will_select() {
    for (tables, columns, expected) in [
        ("public.item,public.(outbox|x)", "public.item.id", false),
        ("", "public.item.id", true),
        (r"empty\..*", "public.item.id", true),
        (r"public.item,empty\..*", r"public.item.id,empty\..*", false),
        ("public.item.*", "public.item.id", true),
        (r"t\d+.orders", "t1.orders.id", true),
        (r"t\d+.orders", r"t\d+.orders.id", false),
    ] {
        let connector = SourceConnector::for_test(&[
            CHANGES,
            ("table.include.list", tables),
            ("column.include.list", columns),
        ]);
        let found = selects_unlisted_tables(&connector, &catalog());
        assert_eq!(found, expected, "{tables} {columns}");
    }
}

#[test]
fn a_field_of_a_transform_is_a_column_unless_the_chain_makes_other_names() {
    let masking = [
        CHANGES,
        ("table.include.list", "public.item"),
        ("transforms", "row,mask,drop"),
        (
            "transforms.row.type",
            "io.debezium.transforms.ExtractNewRecordState",
        ),
        ("transforms.row.add.fields", "op"),
        (
            "transforms.mask.type",
            "org.apache.kafka.connect.transforms.MaskField$Value",
        ),
        ("transforms.mask.fields", "snn,id"),
        (
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        ),
        ("transforms.drop.exclude", "__op"),
    ];
    assert_eq!(
        unmatched(&SourceConnector::for_test(&masking)),
        [
            "\"snn\" in transforms.mask.fields matches no column of a selected table; the nearest name is ssn"
        ]
    );
    let renaming = [&masking[..], &[("transforms.drop.renames", "ssn:snn")]].concat();
    assert_eq!(unmatched(&SourceConnector::for_test(&renaming)).len(), 0);
}
