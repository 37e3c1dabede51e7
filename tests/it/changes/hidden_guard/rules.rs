//! Rules and transforms that do not hide what they are meant to.

use serde_json::json;

use super::{
    ACCEPT_LIST, EXCLUDE_LIST, Site, TABLE_LIST, alternative_in, setting_in, wait_undecided,
};
use crate::commands::init_for::{members, prepare};
use crate::support::manual::indented_block;
use crate::support::{Kafka, Postgres, Scene};

#[test]
fn a_misspelled_rule_stops_a_first_start_before_it_creates_anything() {
    let mut site = Site::new("misspelled");
    site.set(EXCLUDE_LIST, "public.item.snn");
    let cause = "matches no column (as schema.table.column); the nearest name is public.item.ssn";
    let checked = site.run(&["check"]).expect(2).says(&[cause]);
    let error = site.expect_failed_start(cause);
    assert_eq!(members(&mut site.scene), None);
    assert_eq!(site.scene.confirmed(), None);
    assert_eq!(setting_in(&checked.text()), setting_in(&error));
    let text = checked.text();
    assert!(
        text.find("exclude.list=").unwrap() < text.find("absent.list=").unwrap(),
        "{text}"
    );

    site.paste(&setting_in(&error));
    site.run(&["check"]).expect(0);
    let mut walpost = site.start();
    assert_eq!(site.rows("item"), json!([{"id": 1, "note": "a"}]));
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_misspelled_rule_keeps_a_further_table_out_of_the_publication() {
    let mut site = Site::new("added");
    site.create_topic("person");
    site.sql(
        "create table person (id int primary key, email text); insert into person values (1, $secret)",
    );
    let walpost = site.start();
    site.stop(walpost);
    site.sql("insert into item values (2, 'b', $secret)");

    site.set(TABLE_LIST, "public.item,public.person");
    site.set(EXCLUDE_LIST, "public.item.ssn,public.person.emial");
    let cause = "the nearest name is public.person.email";
    let line = setting_in(&site.expect_failed_start(cause));
    for options in [&[][..], &["--print-sql"]] {
        let refused = prepare(&site.scene, &site.connector, options)
            .expect(2)
            .says(&["nothing was changed", cause]);
        assert_eq!(refused.stdout, "");
        assert_eq!(setting_in(&refused.text()), line);
    }
    assert_eq!(members(&mut site.scene).unwrap(), "item");

    site.paste(&line);
    prepare(&site.scene, &site.connector, &[]).expect(0);
    assert_eq!(members(&mut site.scene).unwrap(), "item person");
    let mut walpost = site.start();
    site.scene.tail("public.person").at_least(1);
    assert_eq!(site.rows("person"), json!([{"id": 1}]));
    assert_eq!(site.changes("item"), "r1 c2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn an_entry_that_is_declared_absent_hides_its_future_column() {
    let mut site = Site::new("absent");
    let sample = indented_block("docs/hide-columns.md", "column.exclude.list=")
        .replace("customers.email", "item.ssn")
        .replace("customers.contact", "item.tax_id");
    let (both_names, absent) = sample.split_once('\n').unwrap();
    site.paste(both_names);
    let error = site.expect_failed_start("\"public.item.tax_id\" in column.exclude.list");
    let line = setting_in(&error);
    assert_eq!(line, "column.rule.absent.list=public.item.tax_id");
    assert_eq!(line, absent);

    site.paste(&line);
    let mut walpost = site.start();
    site.sql("alter table item rename ssn to tax_id; insert into item values (2, 'b', $secret)");
    assert_eq!(site.changes("item"), "r1 c2");
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_mask_before_the_unwrapping_stops_a_first_start() {
    let mut site = Site::new("unwrapped");
    site.unset(EXCLUDE_LIST);
    site.set("transforms", "mask,unwrap");
    site.set(
        "transforms.mask.type",
        "org.apache.kafka.connect.transforms.MaskField$Value",
    );
    site.set("transforms.mask.fields", "ssn");
    site.set(
        "transforms.unwrap.type",
        "io.debezium.transforms.ExtractNewRecordState",
    );
    let cause = "put the transform after the unwrapping";
    site.run(&["check"]).expect(2).says(&[cause]);
    site.expect_failed_start(cause);

    site.set("transforms", "unwrap,mask");
    site.set("transforms.mask.predicate", "item");
    site.set("predicates", "item");
    site.set(
        "predicates.item.type",
        "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
    );
    site.set("predicates.item.pattern", "public.item");
    site.expect_failed_start("predicate matches the whole name");

    site.set("predicates.item.pattern", ".*[.]public.item");
    let mut walpost = site.start();
    assert_eq!(
        site.scene.tail("public.item").exactly(1)[0].json(),
        json!({"id": 1, "note": "a", "ssn": ""})
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_type_that_no_mask_fits_stops_both_snapshots_until_the_file_decides() {
    for (method, hides) in [("transaction", true), ("incremental", false)] {
        let mut site = Site::new("unmasked");
        site.sql("alter table item alter ssn type int using 7");
        site.unset(EXCLUDE_LIST);
        site.set("column.mask.with.3.chars", "public.item.ssn");
        site.set("snapshot.method", method);
        let cause = "public.item.ssn is not masked";
        site.run(&["check"]).expect(2).says(&[cause]);
        let error = site.expect_failed_start(cause);

        let (line, row) = if hides {
            (setting_in(&error), json!({"id": 1, "note": "a"}))
        } else {
            (
                alternative_in(&error),
                json!({"id": 1, "note": "a", "ssn": 7}),
            )
        };
        site.paste(&line);
        let mut walpost = site.start();
        assert_eq!(
            site.scene.tail("public.item").exactly(1)[0].json()["after"],
            row
        );
        walpost.stop();
    }
}

#[test]
fn a_column_that_no_mask_fits_after_a_migration_is_left_out() {
    let mut site = Site::new("retyped");
    site.unset(EXCLUDE_LIST);
    site.unset("migration.strategy");
    site.set("column.mask.with.3.chars", ".*ssn.*");
    let mut walpost = site.start();
    assert_eq!(site.changes("item"), "r1");
    site.sql(
        "alter table item alter ssn type jsonb using to_jsonb(ssn), add has_ssn boolean default true;
         insert into item values (2, 'b', to_jsonb($secret::text))",
    );
    let cause = "public.item.has_ssn is not hidden by its mask";
    let decision = wait_undecided(&mut walpost, cause);
    assert_eq!(
        decision.hide,
        format!("{EXCLUDE_LIST}=public.item.has_ssn,public.item.ssn")
    );
    assert_eq!(site.rows("item")[1], json!({"id": 2, "note": "b"}));
    site.stop(walpost);
    site.run(&["check"]).expect(0).says(&[cause]);
    let preview = site.run(&["preview"]).expect(0).stdout;
    assert!(!preview.contains("\"has_ssn\""), "{preview}");

    let mut walpost = site.start();
    assert_eq!(wait_undecided(&mut walpost, cause), decision);
    site.set(EXCLUDE_LIST, "public.item.ssn");
    let mut walpost = site.decide(walpost, &format!("{ACCEPT_LIST}=public.item.has_ssn"));
    site.scene.tail("public.item").at_least(4);
    assert_eq!(
        site.rows("item")[0],
        json!({"id": 1, "note": "a", "has_ssn": true})
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_new_table_outside_the_include_list_is_withheld_until_the_file_decides() {
    let mut site = Site::new("unlisted");
    site.create_topic("tag");
    site.sql("create publication $publication for all tables");
    site.set("publication.autocreate.mode", "disabled");
    site.unset(EXCLUDE_LIST);
    site.unset(TABLE_LIST);
    site.set("column.include.list", "public.item.id,public.item.note");
    let mut walpost = site.start().allowing_codes(&["table_withheld"]);
    site.sql(
        "create table tag (id int primary key, label text); insert into tag values (1, 'x');
         insert into item values (2, 'b', $secret)",
    );
    assert_eq!(site.changes("item"), "r1 c2");
    let cause = "names no column of the new table public.tag";
    let decision = wait_undecided(&mut walpost, cause);
    site.stop(walpost);
    site.run(&["check"]).expect(0).says(&[cause]);

    site.sql("insert into tag values (2, 'y'); insert into item values (3, 'c', $secret)");
    let walpost = site.start().allowing_codes(&["table_withheld"]);
    assert_eq!(site.changes("item"), "r1 c2 c3");
    assert_eq!(site.changes("tag"), "");
    let mut walpost = site.decide(walpost, &decision.publish);
    site.scene.tail("public.tag").at_least(2);
    assert_eq!(
        site.rows("tag"),
        json!([{"id": 1, "label": "x"}, {"id": 2, "label": "y"}])
    );
    walpost.stop();
    site.assert_secret_is_in_no_topic();
}

#[test]
fn an_outbox_stops_at_a_payload_that_no_mask_fits() {
    let scene = Scene::bare("unmasked_outbox", Postgres::shared(), Kafka::shared());
    let connector = scene
        .connector()
        .set("column.mask.with.3.chars", "public.outbox.payload");
    let mut site = Site::of(scene, connector);
    site.sql(
        "create table outbox (id int primary key, aggregatetype text, aggregateid text, payload text)",
    );
    let walpost = site.start();
    site.sql(
        "alter table outbox alter payload type jsonb using null;
         insert into outbox values (1, 'order', 'k', to_jsonb($secret::text))",
    );
    let error = site.expect_stop(walpost, "public.outbox.payload is not masked");
    assert!(alternative_in(&error).starts_with(ACCEPT_LIST), "{error}");
    site.assert_secret_is_in_no_topic();
}

#[test]
fn a_truncation_of_all_columns_fails_for_an_array_but_not_for_a_short_key() {
    let mut site = Site::new("truncated");
    site.unset(EXCLUDE_LIST);
    site.set("column.truncate.to.100.chars", ".*");
    site.run(&["check"]).expect(0);
    site.sql("alter table item add tags text[]");
    site.run(&["check"])
        .expect(2)
        .says(&["public.item.tags is not truncated"]);
}
