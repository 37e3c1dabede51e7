//! Migrations that rename or copy a hidden column, or add one beside it.

use serde_json::json;

use super::{ACCEPT_LIST, EXCLUDE_LIST, STRATEGY, Site, TABLE_LIST, alternative_in, setting_in};
use crate::support::advice::{Step, exit_message, paste, wait_for_disconnect};
use crate::support::{Scene, consumer, wait};

const HIDDEN_NAMES: &str = "walpost_hidden_names";

#[test]
fn a_renamed_column_stops_until_the_file_hides_or_accepts_it() {
    let mut site = Site::new("renamed");
    let walpost = site.start();
    site.sql("alter table item rename ssn to tax_id; insert into item values (2, 'b', $secret)");
    let cause = "column public.item.tax_id";
    let error = site.expect_stop(walpost, cause);
    site.expect_failed_start(cause);
    let line = setting_in(&error);
    assert_eq!(
        line,
        "column.exclude.list=public.item.ssn,public.item.tax_id"
    );
    site.run(&["check"]).expect(2).says(&[cause, &line]);

    site.paste(&line);
    site.run(&["check"]).expect(0);
    let walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2");

    site.sql("alter table item rename tax_id to code; insert into item values (3, 'c', 'shown')");
    let error = site.expect_stop(walpost, "column public.item.code");
    site.paste(&alternative_in(&error));
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2 c3");
    assert_eq!(site.rows("item")[2]["code"], "shown");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn unreadable_hidden_names_stop_a_start_until_the_offset_is_replaced() {
    let mut site = Site::new("unreadable");
    let walpost = site.start();
    site.stop(walpost);
    let bootstrap = site.scene.kafka.bootstrap();
    let topic = site.scene.offset_topic();
    let last = consumer::read(&bootstrap, &[&topic]).pop().unwrap();
    let mut offset = last.json();
    assert!(offset[HIDDEN_NAMES].is_string());
    offset[HIDDEN_NAMES] = "{".into();
    consumer::write(&bootstrap, &topic, last.key_text(), &*offset.to_string());
    site.sql("alter table item rename ssn to tax_id; insert into item values (2, 'b', $secret)");

    site.run(&["check"]).expect(3).says(&[HIDDEN_NAMES]);
    let mut walpost = site.spawn();
    walpost.expect_exit(3, &[HIDDEN_NAMES, "offset_invalid"]);
    let steps = Step::logged_in(&exit_message(&mut walpost));
    assert_eq!(steps.len(), 1, "{steps:?}");
    wait_for_disconnect(site.scene.client());

    paste(&steps[0].text, 0).expect(0);
    site.set(EXCLUDE_LIST, "public.item.tax_id");
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_new_column_stops_until_the_file_hides_or_accepts_it() {
    let mut site = Site::new("copied");
    let walpost = site.start();
    site.sql("alter table item add tax_id text");
    site.sql("update item set tax_id = ssn");
    let error = site.expect_stop(walpost, "column public.item.tax_id is new");
    site.paste(&setting_in(&error));
    let walpost = site.start();
    assert_eq!(site.changes("item"), "r1 u1");

    site.sql("alter table item add city text; insert into item values (2, 'b', $secret, $secret, 'Rome')");
    let error = site.expect_stop(walpost, "column public.item.city is new");
    site.paste(&alternative_in(&error));
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 u1 c2");
    assert_eq!(
        site.rows("item")[1],
        json!({"id": 2, "note": "b", "city": "Rome"})
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_wildcard_accepts_new_columns_but_no_renamed_one() {
    let mut site = Site::new("wildcard");
    site.set(ACCEPT_LIST, "public[.]item[.].*");
    let walpost = site.start();
    site.stop(walpost);
    site.sql("alter table item add city text; insert into item values (2, 'b', $secret)");
    site.sql(
        "alter table item rename city to town; insert into item values (3, 'c', $secret, 'Rome')",
    );
    let walpost = site.start();
    assert_eq!(site.rows("item")[2]["town"], "Rome");

    site.sql("alter table item rename ssn to tax_id; insert into item values (4, 'd', $secret)");
    let error = site.expect_stop(walpost, "column public.item.tax_id");
    site.paste(&setting_in(&error));
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2 c3 c4");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_name_that_the_catalog_never_shows_stops_each_start_until_the_rule_has_it() {
    for exactly_once in [false, true] {
        let mut site = Site::new("transient");
        site.worker = site.scene.worker_for(exactly_once);
        let walpost = site.start();
        site.sql(
            "insert into item values (2, 'b', $secret); alter table item rename ssn to tax_id;
             insert into item values (3, 'c', $secret); alter table item rename tax_id to ssn;
             insert into item values (4, 'd', $secret)",
        );
        let cause = "column public.item.tax_id";
        site.expect_stop(walpost, cause);
        let checked = site.run(&["check"]).expect(2);
        let error = site.expect_failed_start(cause);
        checked.says(&["would stop at an event", cause, &setting_in(&error)]);

        site.paste(&setting_in(&error));
        site.run(&["check"]).expect(0);
        let mut walpost = site.start();
        assert_eq!(site.changes("item"), "r1 c2 c3 c4");
        walpost.stop();
        site.assert_secret_is_in_no_topic();
    }
}

#[test]
fn a_hidden_column_that_takes_the_name_of_a_published_one_stops() {
    let mut site = Site::new("swapped");
    let walpost = site.start();
    site.sql(
        "alter table item drop note; alter table item rename ssn to note;
         insert into item values (2, $secret)",
    );
    let error = site.expect_stop(walpost, "column public.item.note");
    site.paste(&setting_in(&error));
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_rule_that_was_renamed_with_its_column_stops_at_the_backlog() {
    let mut site = Site::new("backlog");
    let walpost = site.start();
    site.stop(walpost);
    site.sql("insert into item values (2, 'b', $secret); alter table item rename ssn to tax_id");
    site.set(EXCLUDE_LIST, "public.item.tax_id");
    let error = site.expect_failed_start("column public.item.ssn");
    site.paste(&setting_in(&error));
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn the_first_partition_of_a_table_stops_at_a_renamed_column() {
    let mut site = Site::new("partitioned");
    site.sql(
        "drop table item; create table item (id int primary key, ssn text) partition by range (id)",
    );
    site.set("publish.via.partition.root", "true");
    let walpost = site.start();
    site.sql(
        "alter table item rename ssn to tax_id; create table part partition of item default;
         insert into item values (1, $secret)",
    );
    let error = site.expect_stop(walpost, "column public.item.tax_id");
    site.paste(&setting_in(&error));
    let mut walpost = site.start();
    assert_eq!(site.rows("item"), json!([{"id": 1}]));
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_copy_of_the_table_stops_while_all_tables_are_selected() {
    // Postgres sends the copy's rows at once, or walpost would add the copy to the publication.
    for (tables, mode) in [("all tables", "disabled"), ("table item", "filtered")] {
        let mut site = Site::new("backup");
        site.create_topic("item_backup");
        site.unset(TABLE_LIST);
        site.set("publication.autocreate.mode", mode);
        site.sql(&format!("create publication $publication for {tables}"));
        let walpost = site.start();
        site.sql(
            "create table item_backup as table item; alter table item_backup add primary key (id);
             insert into item values (2, 'b', $secret)",
        );
        if mode == "filtered" {
            walpost.check_catalog();
        }
        let cause = "column public.item_backup.ssn has the name of the hidden public.item.ssn";
        let error = site.expect_stop(walpost, cause);

        site.paste(&setting_in(&error));
        let mut walpost = site.start();
        let copied = site.scene.tail("public.item_backup").at_least(1)[0].json();
        assert_eq!(copied["after"], json!({"id": 1, "note": "a"}));
        assert_eq!(site.changes("item"), "r1 c2");
        walpost.stop();
        site.assert_secret_is_in_no_topic();
    }
}

#[test]
fn a_rule_that_was_lost_with_warn_stops_without_it() {
    let mut site = Site::new("warned");
    site.set(STRATEGY, "warn");
    let mut walpost = site.start().allowing_codes(&["table_withheld"]);
    site.sql("alter table item rename ssn to tax_id; insert into item values (2, 'b', 'shown')");
    assert_eq!(site.rows("item")[1]["tax_id"], "shown");
    wait::until("the status has the loss", wait::SOON, || {
        let status = walpost.get("/status").body;
        status.contains("Hidden values are being published")
    });
    site.stop(walpost);

    site.sql("insert into item values (3, 'c', $secret)");
    site.unset(STRATEGY);
    let error = site.expect_failed_start("column public.item.tax_id");
    site.paste(&setting_in(&error));
    let mut walpost = site.start();
    // The snapshot that was withheld follows.
    let changes = site.changes("item");
    assert!(changes.starts_with("r1 c2 c3"), "{changes}");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn an_outbox_stops_at_a_new_column_only_with_a_dead_letter_queue() {
    let scene = Scene::new("letters");
    let connector = scene.connector().set(EXCLUDE_LIST, "public.outbox.ssn");
    let mut site = Site::of(scene, connector);
    site.sql("alter table outbox add ssn text");
    let walpost = site.start();
    site.sql("alter table outbox add city text");
    site.scene.event("k", 1);
    site.stop(walpost);

    site.set("errors.tolerance", "all");
    site.set(
        "errors.deadletterqueue.topic.name",
        &site.scene.topic("dead"),
    );
    let walpost = site.start();
    site.sql(
        "alter table outbox add tax_id text;
         insert into outbox (aggregatetype, payload, ssn, city, tax_id)
         values ('not a topic', '{}', $secret, 'Rome', $secret)",
    );
    site.scene.event("k", 2);
    let error = site.expect_stop(walpost, "column public.outbox.tax_id is new");

    site.paste(&setting_in(&error));
    let mut walpost = site.start().allowing("goes to the dead-letter topic");
    site.scene.tail("order").exactly(2);
    let letter = site.scene.tail("dead").exactly(1)[0].json();
    assert_eq!(letter["row"]["city"], "Rome");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_connector_that_hides_nothing_remembers_no_names_and_never_stops() {
    let mut site = Site::new("plain");
    site.sql("delete from item");
    site.unset(EXCLUDE_LIST);
    let walpost = site.start();
    site.sql(
        "alter table item rename ssn to tax_id; alter table item add city text;
         insert into item values (2)",
    );
    assert_eq!(site.changes("item"), "c2");
    site.stop(walpost);
    let offsets = site.scene.offset_topic();
    let stored = |site: &Site| {
        let mut tail = site.scene.follow(&[&offsets]);
        let records = tail.so_far();
        assert!(!records.is_empty());
        records
            .iter()
            .any(|record| record.value_text().contains(HIDDEN_NAMES))
    };
    assert!(!stored(&site));

    site.set(EXCLUDE_LIST, "public.item.tax_id");
    let walpost = site.start();
    site.stop(walpost);
    assert!(stored(&site));
}
