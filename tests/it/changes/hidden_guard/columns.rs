//! Migrations that rename or copy a hidden column, or add one beside it.

use serde_json::json;

use super::{
    ACCEPT_LIST, EXCLUDE_LIST, STOPS, STRATEGY, Site, TABLE_LIST, UNDECIDED, setting_in,
    undecided_problem, wait_undecided,
};
use crate::support::advice::{Step, exit_message, paste, wait_for_disconnect};
use crate::support::connector::write_files;
use crate::support::{Scene, Walpost, consumer, wait};

const HIDDEN_NAMES: &str = "walpost_hidden_names";

#[test]
fn a_renamed_column_is_left_out_only_if_it_was_hidden() {
    let mut site = Site::new("renamed");
    site.sql("alter table item replica identity full");
    let mut walpost = site.start();
    site.sql(
        "alter table item rename ssn to tax_id; alter table item rename note to memo;
         insert into item values (2, 'b', $secret); update item set memo = 'c' where id = 1",
    );
    let cause = "column public.item.tax_id was hidden as ssn";
    let decision = wait_undecided(&mut walpost, cause);
    assert_eq!(
        decision.hide,
        "column.exclude.list=public.item.ssn,public.item.tax_id"
    );
    assert_eq!(
        site.rows("item"),
        json!([{"id": 1, "memo": "c"}, {"id": 2, "memo": "b"}])
    );
    site.run(&["check"])
        .expect(0)
        .says(&[cause, &decision.hide]);

    let mut walpost = site.decide(walpost, &decision.hide);
    assert_eq!(site.changes("item"), "r1 c2 u1");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn an_older_file_publishes_no_hidden_column() {
    let mut site = Site::new("older");
    let walpost = site.start();
    site.stop(walpost);
    site.sql("insert into item values (2, 'b', $secret)");
    site.unset(EXCLUDE_LIST);
    let mut walpost = site.start();
    let decision = wait_undecided(&mut walpost, "column public.item.ssn is no longer hidden");
    site.sql("insert into item values (3, 'c', $secret)");

    let mut walpost = site.decide(walpost, &decision.hide);
    assert_eq!(site.changes("item"), "r1 c2 c3");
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
fn a_new_column_is_left_out_until_the_file_hides_or_accepts_it() {
    let mut site = Site::new("copied");
    site.unset("migration.strategy");
    let mut walpost = site.start();
    site.sql("alter table item add tax_id text default ''; update item set tax_id = ssn");
    let decision = wait_undecided(&mut walpost, "column public.item.tax_id is new");
    let preview = site.run(&["preview"]).expect(0);
    assert!(preview.stdout.contains(r#""after":{"id":1,"note":"a"}"#));
    site.ask(
        &mut walpost,
        &["snapshot", "--table", "public.item", "--wait"],
    )
    .expect(0);
    site.ask(&mut walpost, &["verify"]).expect(0);
    let mut walpost = site.decide(walpost, &decision.hide);
    assert_eq!(walpost.get("/status").json()["verdict"]["level"], "well");

    // The process may well end before any listing has shown this column.
    site.sql("alter table item add city text; insert into item values (2, 'b', $secret, $secret, 'Rome')");
    assert_eq!(site.changes("item"), "r1 u1 r1 c2");
    assert_eq!(site.rows("item")[1], json!({"id": 2, "note": "b"}));
    let mut walpost = site.decide(walpost, &format!("{ACCEPT_LIST}=public.item.city"));
    site.scene.tail("public.item").at_least(6);
    assert_eq!(
        site.rows("item"),
        json!([{"id": 1, "note": "a", "city": null}, {"id": 2, "note": "b", "city": "Rome"}])
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn an_accepted_column_leaves_its_topic_outdated_until_a_repair() {
    let mut site = Site::new("accepted");
    let mut walpost = site.start();
    site.sql("alter table item add city text default 'Rome'; alter table item rename note to memo");
    let decision = wait_undecided(&mut walpost, "column public.item.city is new");
    let refused = site.ask(&mut walpost, &["verify", "--repair"]);
    refused.says(&["has an undecided column"]);
    assert_eq!(site.changes("item"), "r1");

    let mut walpost = site.decide(walpost, &decision.publish);
    wait::until("the topic is outdated", wait::SOON, || {
        walpost.get("/status").body.contains("column_replaced")
    });
    site.ask(&mut walpost, &["verify", "--repair"]).expect(0);
    assert_eq!(
        site.rows("item"),
        json!([{"id": 1, "memo": "a", "city": "Rome"}])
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
    let mut walpost = site.start();
    assert_eq!(site.rows("item")[2]["town"], "Rome");

    site.sql("alter table item rename ssn to tax_id; insert into item values (4, 'd', $secret)");
    wait_undecided(&mut walpost, "column public.item.tax_id");
    assert_eq!(site.changes("item"), "r1 c2 c3 c4");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_name_that_the_catalog_never_shows_is_left_out_without_a_decision() {
    for exactly_once in [false, true] {
        let mut site = Site::new("transient");
        site.worker = site.scene.worker_for(exactly_once);
        let mut walpost = site.start();
        site.sql(
            "insert into item values (2, 'b', $secret); alter table item rename ssn to tax_id;
             insert into item values (3, 'c', $secret); alter table item rename tax_id to ssn;
             insert into item values (4, 'd', $secret)",
        );
        walpost.wait_complaint(&[UNDECIDED, "public.item.tax_id"]);
        assert_eq!(site.changes("item"), "r1 c2 c3 c4");
        assert_eq!(site.rows("item")[2], json!({"id": 3, "note": "c"}));
        site.stop(walpost);

        let mut walpost = site.start();
        assert_eq!(undecided_problem(&mut walpost), None);
        walpost.stop();
        site.assert_secret_is_in_no_topic();
    }
}

#[test]
fn a_hidden_column_that_takes_the_name_of_a_published_one_is_left_out() {
    let mut site = Site::new("swapped");
    let mut walpost = site.start();
    site.sql(
        "alter table item drop note; alter table item rename ssn to note;
         insert into item values (2, $secret)",
    );
    wait_undecided(&mut walpost, "column public.item.note was hidden as ssn");
    assert_eq!(site.changes("item"), "r1 c2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_rule_that_was_renamed_with_its_column_still_hides_the_backlog() {
    let mut site = Site::new("backlog");
    let walpost = site.start();
    site.stop(walpost);
    site.sql("insert into item values (2, 'b', $secret); alter table item rename ssn to tax_id");
    site.set(EXCLUDE_LIST, "public.item.tax_id");
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1 c2");
    assert_eq!(undecided_problem(&mut walpost), None);
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn the_first_partition_of_a_table_leaves_out_a_renamed_column() {
    let mut site = Site::new("partitioned");
    site.sql(
        "drop table item; create table item (id int primary key, ssn text) partition by range (id)",
    );
    site.set("publish.via.partition.root", "true");
    let mut walpost = site.start();
    site.sql(
        "alter table item rename ssn to tax_id; create table part partition of item default;
         insert into item values (1, $secret)",
    );
    wait_undecided(&mut walpost, "column public.item.tax_id");
    assert_eq!(site.rows("item"), json!([{"id": 1}]));
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_copy_of_the_table_gets_its_snapshot_after_the_decision() {
    // Postgres sends the copy's rows at once, or walpost adds the copy to the publication.
    for (tables, mode) in [("all tables", "disabled"), ("table item", "filtered")] {
        let mut site = Site::new("backup");
        site.create_topic("item_backup");
        site.unset(TABLE_LIST);
        site.set("publication.autocreate.mode", mode);
        site.sql(&format!("create publication $publication for {tables}"));
        let mut walpost = site.start();
        site.sql(
            "create table item_backup as table item; alter table item_backup add primary key (id);
             insert into item values (2, 'b', $secret)",
        );
        let cause = "column public.item_backup.ssn has the name of the hidden public.item.ssn";
        let decision = wait_undecided(&mut walpost, cause);
        site.sql("insert into item_backup values (3, 'c', $secret)");
        let streamed = site.changes("item_backup");
        assert!(
            streamed.ends_with("c3") && !streamed.contains('r'),
            "{streamed}"
        );

        let mut walpost = site.decide(walpost, &decision.hide);
        site.scene
            .tail("public.item_backup")
            .at_least(streamed.split(' ').count() + 2);
        let rows = site.rows("item_backup");
        assert!(
            rows.as_array()
                .unwrap()
                .contains(&json!({"id": 1, "note": "a"})),
            "{rows}"
        );
        assert_eq!(site.changes("item"), "r1 c2");
        walpost.stop();
        site.assert_secret_is_in_no_topic();
    }
}

#[test]
fn a_rule_that_was_lost_with_warn_leaves_its_column_out_without_it() {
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
    let mut walpost = site.start();
    wait_undecided(&mut walpost, "column public.item.tax_id");
    assert_eq!(site.changes("item"), "r1 c2 c3");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_dead_letter_lacks_a_new_column_unless_the_router_needs_it() {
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
    let mut walpost = site.start().allowing("goes to the dead-letter topic");
    site.sql(
        "alter table outbox add tax_id text;
         insert into outbox (aggregatetype, payload, ssn, city, tax_id)
         values ('not a topic', '{}', $secret, 'Rome', $secret)",
    );
    site.scene.event("k", 2);
    wait_undecided(&mut walpost, "column public.outbox.tax_id is new");
    site.scene.tail("order").exactly(2);
    let letter = site.scene.tail("dead").exactly(1)[0].json();
    assert_eq!(letter["row"]["city"], "Rome");

    site.sql(
        "alter table outbox drop aggregateid; alter table outbox rename ssn to aggregateid;
         insert into outbox (aggregatetype, aggregateid, payload) values ('order', $secret, '{}')",
    );
    site.expect_stop(walpost, "the Event Router reads it");
    site.assert_secret_is_in_no_topic();
}

#[test]
fn an_undecided_column_in_the_key_stops_the_connector_but_not_the_process() {
    let mut site = Site::new("keyed");
    site.create_topic("tag");
    site.sql("create table tag (id int primary key)");
    site.set(TABLE_LIST, "public.item,public.tag");
    let mut arguments = write_files(&site.worker, &[&site.connector]);
    arguments.insert(0, "--keep-running".to_owned());
    let mut walpost = Walpost::start_files(arguments, &[]).allowing_codes(&[
        "column_rule_mismatch",
        "column_undecided",
        "key_changed",
        "name_unmatched",
        "rows_changed_without_events",
    ]);
    walpost.wait_streaming();
    site.sql(
        "alter table item rename ssn to tax_id; alter table item drop constraint item_pkey, add primary key (tax_id);
         insert into item values (2, 'b', $secret || '2'); insert into tag values (1)",
    );
    walpost.wait_log("the process keeps running");
    let status = walpost.get("/status");
    assert_eq!(status.json()["verdict"]["level"], "failed");
    assert!(status.body.contains(STOPS), "{}", status.body);
    assert_eq!(walpost.get("/metrics").status, 200);
    assert_eq!(walpost.terminate().0, Some(2));
    wait_for_disconnect(site.scene.client());

    let line = setting_in(&site.expect_failed_start("the key of its records has it"));
    assert_eq!(line, "table.include.list=public.tag");
    site.paste(&line);
    let mut walpost = site.start().allowing_codes(&[
        "key_changed",
        "name_unmatched",
        "publication_mismatch",
        "table_withheld",
    ]);
    assert_eq!(site.changes("tag"), "c1");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_renamed_column_is_left_out_if_only_a_transform_has_coarsened_it() {
    let mut site = Site::new("coarsened");
    site.unset(EXCLUDE_LIST);
    site.sql("alter table item drop ssn, add born date default '1984-05-06'");
    for line in [
        "transforms=unwrap,year",
        "transforms.unwrap.type=io.debezium.transforms.ExtractNewRecordState",
        "transforms.year.type=org.apache.kafka.connect.transforms.TimestampConverter$Value",
        "transforms.year.field=born",
        "transforms.year.target.type=string",
        "transforms.year.format=yyyy",
        "time.precision.mode=connect",
    ] {
        site.paste(line);
    }
    let walpost = site.start();
    site.stop(walpost);
    site.sql("alter table item rename born to birthday; insert into item values (2, 'b')");
    let mut walpost = site.start();
    wait_undecided(
        &mut walpost,
        "column public.item.birthday was hidden as born",
    );
    let mut tail = site.scene.tail("public.item");
    let records = tail.exactly(2);
    assert_eq!(records[0].json()["born"], "1984");
    assert_eq!(records[1].json(), json!({"id": 2, "note": "b"}));
    walpost.stop();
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
