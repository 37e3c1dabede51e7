//! By default, a snapshot corrects stale values and fills a renamed topic, and a comparison settles what the catalog
//! does not show. Removed rows stay the operator's decision.

use super::Site;
use super::marks::{marks, wait_snapshots};
use crate::changes::incremental::assert_fold_is_table;
use crate::changes::{summary, tail};
use crate::support::manual::snippet;
use crate::support::{Connector, wait};

pub(super) fn by_default(connector: Connector) -> Connector {
    connector
        .without("migration.strategy")
        .without("migration.snapshot.max.rows")
        .set("topic.creation.default.partitions", "1")
}

/// Returns the marks that are left after all automatic snapshots and comparisons.
#[track_caller]
pub(super) fn wait_compared(site: &mut Site) -> Vec<String> {
    marks(site);
    wait::until("no comparison is pending", 2 * wait::SOON, || {
        site.walpost.get("/status").json()["connectors"][0]["pending_comparisons"].is_null()
    });
    marks(site)
}

#[track_caller]
fn wait_marks(site: &mut Site, expected: &[&str]) {
    wait::until("the snapshots have ended their marks", wait::SOON, || {
        marks(site) == expected
    });
    wait_snapshots(site);
}

#[test]
fn a_rewrite_gets_a_snapshot_or_a_comparison_and_only_removed_rows_need_an_operator() {
    let create = "insert into orders values (1, 'a');
        create table emptied (id int primary key, note text); insert into emptied values (1, 'a');
        create table harmless (id int primary key, note text); insert into harmless values (1, 'a');
        alter table harmless add n int not null default 1;
        create type size as (x int); alter table harmless add size size;
        create type pair as (x int); create table paired (id int primary key, pair pair); insert into paired values (1, '(1)');
        create table hiding (id int primary key, note text, ssn text); insert into hiding values (1, 'a', 'marker');
        create table rekeyed (id int primary key); insert into rekeyed values (1);
        create table parts (id int primary key, note text) partition by list (id);
        create table part_1 partition of parts for values in (1); create table part_2 partition of parts default;
        insert into parts values (1, 'a'), (2, 'b');
        create table filled (id int primary key); insert into filled values (1);
        create table computed (id int primary key); insert into computed values (1);
        create table loaded (id int primary key); insert into loaded values (1);
        create table widened (id int primary key); insert into widened values (1);
        create table tenants (id int); insert into tenants values (1);
        alter table tenants add tenant int not null default 1; alter table tenants alter tenant drop default;
        alter table tenants add primary key (tenant, id);
        create table cut (id int primary key) partition by list (id);
        create table cut_1 partition of cut for values in (1); create table cut_2 partition of cut default;
        insert into cut values (1), (2);
        create publication everything for all tables with (publish_via_partition_root)";
    let mut site = Site::new("rewrites", create, |connector| {
        by_default(connector)
            .set("publish.via.partition.root", "true")
            .set("publication.name", "everything")
            .set("publication.autocreate.mode", "disabled")
            .set("column.exclude.list", "public.hiding.ssn")
            .set("column.rule.mismatch.accept.list", "public.hiding.rank")
    })
    .allowing_codes(&[
        "column_undecided",
        "key_changed",
        "name_unmatched",
        "rows_changed_without_events",
        "table_partition_unknown",
        "table_published_late",
    ]);
    site.deliver("truncate emptied; insert into emptied values (2, 'b')");
    assert_eq!(marks(&mut site), ["emptied truncated"]);

    site.walpost.stop();
    site.scene.sql(
        "drop table part_1; alter table harmless alter note set not null;
         alter type size rename attribute x to width; alter type pair add attribute y int;
         alter table rekeyed alter id type bigint using id * 100; alter table hiding add rank int not null default 1",
    );
    for table in ["orders", "emptied", "hiding", "parts"] {
        site.scene.sql(&format!(
            "alter table {table} alter note type text using upper(note)"
        ));
    }
    site.scene.sql(
        "alter table filled add token text default md5(random()::text); alter table filled alter token drop default;
         alter table computed add twice int; alter table computed alter twice type int using id * 2;
         alter table loaded set unlogged; insert into loaded values (2); alter table loaded set logged;
         alter table widened alter id type bigint; truncate cut_1",
    );
    site.scene.sql("vacuum full harmless, orders, tenants");
    site.walpost = site.walpost.again();
    site.walpost.wait_streaming();
    assert_eq!(
        wait_compared(&mut site),
        [
            "cut orphans_found",
            "emptied truncated",
            "parts partition_removed",
            "rekeyed column_retyped,orphans_found,key_changed",
        ],
    );
    for table in ["computed", "filled", "loaded", "orders"] {
        assert_fold_is_table(&mut site.scene, table);
    }
    for (table, expected) in [
        ("cut", "r1 r2"),
        ("emptied", "r1 c2 r2"),
        ("filled", "r1 r1"),
        ("loaded", "r1 r2"),
        ("tenants", "r1"),
        ("widened", "r1"),
        ("harmless", "r1"),
        ("hiding", "r1 r1"),
        ("paired", "r1 r1"),
        ("parts", "r1 r2 r2"),
    ] {
        let records = tail(&site.scene, table).complete().to_vec();
        assert_eq!(summary(&records), expected, "{table}");
        for record in records {
            assert!(!record.value_text().contains("marker"), "{table}");
        }
    }
    let paired = tail(&site.scene, "paired").complete().to_vec();
    // The base64 of `(1,)`.
    assert_eq!(paired[1].json()["after"]["pair"], "KDEsKQ==");

    let [repair, delete] = ["walpost verify FILE --repair", "--delete-old-keys"]
        .map(|start| snippet("docs/table-changes.md", start));
    let options: Vec<&str> = repair.split(' ').skip(3).chain([delete.as_str()]).collect();
    site.result(&options, "repaired");
    for table in ["cut", "emptied", "parts", "rekeyed"] {
        assert_fold_is_table(&mut site.scene, table);
    }
    assert!(marks(&mut site).is_empty());
}

#[test]
fn a_renamed_topic_is_filled_whatever_the_size_of_its_table() {
    let rows = "insert into orders values (1, 'a'), (2, 'b'); analyze orders";
    let mut site = Site::new("renamed_topic", rows, |connector| {
        by_default(connector).set("migration.snapshot.max.rows", "1")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    site.connector = site
        .connector
        .set("transforms", "route")
        .set(
            "transforms.route.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.route.regex", "(.+)")
        .set("transforms.route.replacement", "$1.other");
    site.restart();
    site.walpost.wait_log("incremental snapshot completed");
    wait_marks(&mut site, &[]);
    assert_eq!(
        summary(tail(&site.scene, "orders.other").complete()),
        "r1 r2"
    );
    assert!(!site.walpost.log().contains("rows_changed_without_events"));
}
