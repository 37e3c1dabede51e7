//! Migrations that take away a row filter, a column list or the exclusion of a table.

use serde_json::json;

use super::{EXCLUDE_LIST, ITEM, Site, TABLE_LIST, alternative_in, setting_in, wait_undecided};
use crate::support::advice::{Kind, Step, paste, settle};
use crate::support::consumer::numbers;
use crate::support::{Postgres, Scene, Walpost, wait};

const LOST_FILTER: &str = "public.item has lost its row filter";

/// Only its publication hides anything: it has `member` for the table.
fn restricted(stem: &str, member: &str) -> Site {
    let mut site = Site::on(stem, Postgres::shared_at_least(15));
    site.unset(EXCLUDE_LIST);
    site.sql(&format!(
        "create publication $publication for table {member}"
    ));
    site
}

/// Replaces `item` by a copy, and publishes all of that.
fn replace_item(site: &mut Site) {
    site.sql(
        "create table fresh (like item including all); insert into fresh table item;
         drop table item; alter table fresh rename to item; alter publication $publication add table item",
    );
}

/// Takes the steps of a lost row filter in their order, and returns the process that streams afterwards.
#[track_caller]
fn restore_filter(site: &mut Site, error: &str) -> Walpost {
    let mut walpost = None;
    let mut lsn = String::new();
    for step in Step::logged_in(error) {
        if step.text.starts_with("SELECT") {
            let query = format!("select ({})::text", step.text.trim_end_matches(';'));
            lsn = site.scene.client().query_one(&query, &[]).unwrap().get(0);
        } else if step.kind == Kind::Sql {
            site.scene.sql(&step.text);
        } else if step.text.contains(" verify ") {
            let streaming = walpost.insert(site.start());
            // The new table first gets a snapshot.
            settle(streaming, site.scene.client(), &[]).unwrap();
            paste(&step.text, streaming.port()).expect(0);
            wait::until("all is well", wait::SOON, || {
                streaming.get("/status").json()["verdict"]["level"] == "well"
            });
        } else {
            paste(&step.text.replace(" LSN", &format!(" {lsn}")), 0).expect(0);
        }
    }
    // Restoring the filter has added the outbox to the publication again.
    walpost.unwrap_or_else(|| site.start().allowing_codes(&["table_published_late"]))
}

#[test]
fn a_table_that_was_replaced_without_its_row_filter_is_repaired_under_the_filter() {
    for exactly_once in [false, true] {
        let mut site = restricted("filter", "item where (id > 10)");
        site.worker = site.scene.worker_for(exactly_once);
        site.sql("insert into item values (11, 'a'), (12, 'a')");
        let walpost = site.start();
        replace_item(&mut site);
        site.sql(
            "insert into item values (2, 'b', $secret), (13, 'b', null);
             update item set note = 'b'; delete from item where id = 12",
        );
        let error = site.expect_stop(walpost, LOST_FILTER);
        site.expect_failed_start(LOST_FILTER);
        site.run(&["check"]).expect(2).says(&[LOST_FILTER]);

        let mut walpost = restore_filter(&mut site, &error);
        site.sql("insert into item values (3, 'b', $secret), (14, 'b', null)");
        let expected = [11, 13, 14].map(|id| json!({"id": id, "note": "b", "ssn": null}));
        assert_eq!(site.rows("item"), json!(expected));
        walpost.stop();
        site.assert_secret_is_in_no_topic();
    }
}

#[test]
fn a_restored_row_filter_does_not_release_the_waiting_changes() {
    let mut site = restricted("waiting", "item where (id > 10)");
    let walpost = site.start();
    site.stop(walpost);
    replace_item(&mut site);
    site.sql("insert into item values (2, 'b', $secret), (11, 'b', null)");
    site.sql("alter publication $publication set table item where (id > 10)");
    let error = site.expect_failed_start("public.item has waiting changes");

    let mut walpost = restore_filter(&mut site, &error);
    assert_eq!(
        site.rows("item"),
        json!([{"id": 11, "note": "b", "ssn": null}])
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
    let repair = Step::logged_in(&error).pop().unwrap();
    assert!(repair.needs_stream, "no step starts the connector: {error}");
}

#[test]
fn a_row_filter_that_was_removed_on_purpose_needs_one_line() {
    let mut site = restricted("unfiltered", "item where (id > 10)");
    site.sql("update item set ssn = null");
    let walpost = site.start();
    site.sql("alter publication $publication set table item");
    site.sql("insert into item values (2), (11)");
    let error = site.expect_stop(walpost, LOST_FILTER);

    site.paste(&alternative_in(&error));
    let mut walpost = site.start();
    // The row that the filter had left out comes with a snapshot.
    site.scene.tail("public.item").at_least(3);
    let changes = site.changes("item");
    assert!(changes.starts_with("c2 c11 r1"), "{changes}");
    walpost.stop();
}

#[test]
fn an_outbox_that_was_replaced_without_its_row_filter_is_recovered_under_the_filter() {
    let scene = Scene::since(15, "filtered_outbox");
    let connector = scene.connector();
    let mut site = Site::of(scene, connector);
    site.sql(
        "alter table outbox replica identity full;
         create publication $publication for table outbox where (aggregatetype = 'order')",
    );
    let private =
        "insert into outbox (aggregatetype, payload) values ('private', to_jsonb($secret::text))";
    let walpost = site.start();
    site.scene.event("k", 1);
    site.sql(private);
    site.scene.tail("order").exactly(1);
    site.sql(
        "create table fresh (like outbox including all); insert into fresh table outbox;
         drop table outbox; alter table fresh rename to outbox; alter publication $publication add table outbox",
    );
    site.sql(private);
    site.scene.event("k", 2);
    let error = site.expect_stop(walpost, "public.outbox has lost its row filter");

    let mut walpost = restore_filter(&mut site, &error);
    site.sql(private);
    site.scene.event("k", 3);
    assert_eq!(numbers(site.scene.tail("order").complete()), [1, 2, 3]);
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_table_that_was_replaced_without_its_column_list_leaves_out_the_column() {
    let mut site = restricted("column_list", "item (id, note)");
    let mut walpost = site.start();
    replace_item(&mut site);
    site.sql("insert into item values (2, 'b', $secret)");
    let decision = wait_undecided(&mut walpost, "column public.item.ssn");
    assert_eq!(site.changes("item"), "r1 c2");

    let mut walpost = site.decide(walpost, &decision.hide);
    assert_eq!(
        site.rows("item"),
        json!([{"id": 1, "note": "a"}, {"id": 2, "note": "b"}])
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

/// Publishes all tables but `private`, and hides no column.
fn excluding(stem: &str) -> Site {
    let mut site = Site::new(stem);
    site.unset(EXCLUDE_LIST);
    site.unset(TABLE_LIST);
    site.set("table.exclude.list", "public.private");
    site.set("publication.autocreate.mode", "disabled");
    site.sql("create publication $publication for all tables");
    site.sql("alter table item rename to private");
    site.sql(ITEM);
    site
}

#[test]
fn a_renamed_excluded_table_stops_until_the_file_excludes_or_accepts_it() {
    let mut site = excluding("excluded");
    let walpost = site.start();
    site.sql(
        "alter table private rename to vault; insert into vault values (2, 'b', $secret);
         insert into item values (1)",
    );
    let cause = "public.vault has lost the exclusion that it had as public.private";
    let error = site.expect_stop(walpost, cause);
    site.paste(&setting_in(&error));
    let walpost = site.start();
    assert_eq!(site.changes("item"), "c1");

    site.create_topic("shown");
    site.sql("delete from vault");
    site.sql("alter table vault rename to shown; insert into shown values (3, 'c')");
    let error = site.expect_stop(walpost, "public.shown has lost the exclusion");
    site.paste(&alternative_in(&error));
    let mut walpost = site.start();
    assert_eq!(
        site.rows("shown"),
        json!([{"id": 3, "note": "c", "ssn": null}])
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_copy_of_an_excluded_table_is_withheld_until_the_file_decides() {
    let mut site = excluding("copied_table");
    site.create_topic("backup");
    let mut walpost = site.start();
    // No listing sees the columns that the excluded table has when it is copied.
    site.sql(
        "alter table private add pin text; create table backup as table private;
         alter table backup add primary key (id); insert into item values (1)",
    );
    let cause =
        "public.backup was created with exactly the columns of the excluded table public.private";
    wait_undecided(&mut walpost, cause);
    site.stop(walpost);
    site.sql("alter table backup drop pin; insert into backup values (2, 'b', $secret); update backup set ssn = null");
    let mut walpost = site.start();
    let decision = wait_undecided(&mut walpost, cause);
    assert_eq!(
        decision.hide,
        "table.exclude.list=public.private,public.backup"
    );
    assert_eq!(site.changes("item"), "c1");
    assert_eq!(site.changes("backup"), "");

    let mut walpost = site.decide(walpost, &decision.publish);
    site.scene.tail("public.backup").at_least(2);
    assert_eq!(site.changes("backup"), "r1 r2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_copy_without_a_key_is_reported_as_a_copy() {
    let mut site = Site::new("keyless_copy");
    site.sql("create table private (id int primary key, pin text)");
    site.unset(TABLE_LIST);
    site.set("table.exclude.list", "public.private");
    let walpost = site.start();
    site.stop(walpost);
    site.sql("create table backup as table private");
    site.run(&["check"])
        .expect(0)
        .says(&["public.backup was created with exactly the columns"]);
}

#[test]
fn an_excluded_table_that_is_swapped_in_for_a_published_one_needs_no_decision() {
    let mut site = excluding("swapped_in");
    site.sql("update private set ssn = null");
    let mut walpost = site.start();
    site.sql(
        "drop table item; alter table private rename to item; insert into item values (2, 'b')",
    );
    walpost.check_catalog();
    site.scene.tail("public.item").at_least(2);
    assert_eq!(
        site.rows("item"),
        json!([{"id": 1, "note": "a", "ssn": null}, {"id": 2, "note": "b", "ssn": null}])
    );
    walpost.stop();
}

#[test]
fn an_empty_table_that_becomes_a_partition_stops_nothing() {
    let mut site = Site::new("prepared");
    site.create_topic("item_2");
    site.unset(TABLE_LIST);
    site.set("publication.autocreate.mode", "disabled");
    site.sql(&format!(
        "drop table item; {ITEM} partition by list (id);
         create table item_1 partition of item for values in (1); create publication $publication for all tables"
    ));
    let walpost = site.start();
    site.stop(walpost);

    site.sql("create table item_2 (like item including all)");
    let mut walpost = site.start();
    wait_undecided(&mut walpost, "public.item_2.ssn");
    site.sql("alter table item attach partition item_2 for values in (2)");
    site.sql("insert into item values (2, 'b', $secret)");
    site.scene.tail("public.item_2").at_least(1);
    assert_eq!(site.rows("item_2"), json!([{"id": 2, "note": "b"}]));
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}
