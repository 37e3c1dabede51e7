//! Warnings say what really happens, and their advice works when it is followed.

use serde_json::json;

use super::{connector, json, scene, tail, topic};
use crate::commands::init::{fresh, init};
use crate::support::command::{Finished, run_files};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost};

const FULL: &str = "IDENTITY FULL";
const COLUMN_LIST: &str = "its column list would not cover the identity";

fn check(scene: &Scene, connector: &Connector) -> Finished {
    run_files(&["check"], &scene.worker(), &[connector])
}

fn spawn(scene: &Scene, connector: &Connector) -> Walpost {
    Walpost::start(&scene.worker(), &[connector])
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = spawn(scene, connector);
    walpost.wait_streaming();
    walpost
}

/// The only line of `check` that has this text.
#[track_caller]
fn line(checked: &Finished, text: &str) -> String {
    let findings = checked.findings();
    let lines = Vec::from_iter(findings.lines().filter(|it| it.contains(text)));
    assert_eq!(lines.len(), 1, "{text}: {checked:#?}");
    lines[0].to_owned()
}

#[test]
fn no_message_advises_a_full_identity_beside_a_column_list() {
    let mut scene = Scene::bare("advice", Postgres::at_least(15, &[]), Kafka::shared());
    scene.sql(
        "create table orders (id int primary key, note text, weights float8[] not null);
         alter table orders alter weights set storage external;
         insert into orders values (1, 'old', array_fill(1, array[1000]));
         create table log (id int, line text);
         create publication others for table orders (id, note), log (id)",
    );
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let keyless = connector(&scene).set("table.include.list", "public.log");
    let arguments = ["--change-events", "--table", "log", "--print-sql"];
    for refused in [check(&scene, &keyless), init(&scene, &arguments)] {
        let refused = refused.expect(2).says(&["Give it a primary key"]);
        assert!(!refused.text().contains(FULL), "{refused:#?}");
    }

    let connector = super::with_placeholder(connector(&scene));
    let mut walpost = start(&scene, &connector);
    scene.sql("update orders set note = 'new'");
    walpost.expect_exit(4, &["weights", "dropping NOT NULL", COLUMN_LIST]);
    assert!(!walpost.log().contains(FULL), "{}", walpost.log());
    let checked = check(&scene, &connector).warns(&["poison in public.orders (weights)"]);
    assert!(!checked.text().contains(FULL), "{checked:#?}");

    scene.sql("alter table orders alter weights drop not null");
    let mut walpost =
        start(&scene, &connector).allowing_codes(&["toast_value_omitted", "value_replaced"]);
    walpost.wait_complaint(&["published as null"]);
    walpost.wait_complaint(&["updates of public.orders omit", COLUMN_LIST]);
    assert!(!walpost.log().contains(FULL), "{}", walpost.log());
    walpost.stop();
}

#[test]
fn an_infinite_date_has_one_key() {
    let mut scene = scene("infinite_key");
    scene.sql(
        "alter table orders add until date, drop constraint orders_pkey,
           add primary key (id, until);
         insert into orders (id, until) values (1, 'infinity')",
    );
    let mut walpost = start(&scene, &connector(&scene));
    scene.sql("delete from orders");
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(3);
    assert_eq!(records[0].key_text(), r#"{"id":1,"until":-2147472692}"#);
    assert_eq!(records[0].key_text(), records[1].key_text());
    walpost.stop();
}

#[test]
fn check_predicts_each_unchanged_toast_value_and_finds_an_identity_without_effect() {
    let mut scene = scene("predictions");
    scene.sql(
        "create table docs (id int primary key, words text[], counts int[], weights float8[],
                            flags bool[] not null, card text, total numeric, address inet);
         alter table docs alter weights set storage main;
         create table parts (id int primary key) partition by range (id);
         create table part partition of parts default; alter table parts replica identity full",
    );
    let connector = super::with_placeholder(connector(&scene))
        .set("table.include.list", "public.docs,public.parts")
        .set("column.rule.mismatch.strategy", "fail")
        .set("column.mask.with.3.chars", "public.docs.card");
    let checked = check(&scene, &connector).expect(0);
    for (effect, columns) in [
        ("has unavailable.value.placeholder", "docs (words, counts) "),
        ("has null instead", "docs (weights) "),
        ("is poison in", "docs (flags) "),
        ("has no effect on", "on each partition: public.part)"),
    ] {
        let line = line(&checked, effect);
        assert!(line.starts_with("WARN"), "{line}");
        assert!(line.contains(columns) && line.contains(FULL), "{line}");
    }
    let leaf = connector.clone().set("table.include.list", "public.part");
    check(&scene, &leaf).warns(&["has no effect on public.part Postgres"]);

    scene.sql(
        "alter table part replica identity full; insert into docs (id, flags) values (1, '{}')",
    );
    let checked = check(&scene, &connector).expect(0);
    assert!(!checked.warnings().contains("records:"), "{checked:#?}");
    assert!(line(&checked, "(weights)").ends_with("would have null instead of it"));
    assert!(line(&checked, "(flags)").ends_with("would be poison"));
}

#[test]
fn the_advice_for_nan_in_a_not_null_column_works() {
    const WARN: &str = "event.converting.failure.handling.mode";
    let mut scene = scene("nan");
    scene.sql("alter table orders add amount numeric(8, 2) not null");
    let connector = connector(&scene);
    let mut walpost = start(&scene, &connector);
    scene.sql("insert into orders values (1, 'a', 'NaN')");
    let remedies = ["amount", "decimal.handling.mode=string", "errors.tolerance"];
    walpost.expect_exit(4, &remedies);
    assert!(!walpost.log().contains("mode=warn"), "{}", walpost.log());
    spawn(&scene, &connector.clone().set(WARN, "warn")).expect_exit(4, &remedies);

    let mut walpost = start(&scene, &connector.set("decimal.handling.mode", "string"));
    let value = json(&tail(&scene, "orders").exactly(1)[0].value);
    assert_eq!(value["after"]["amount"], json!("NAN"));
    walpost.stop();
}

#[test]
fn a_default_that_fills_existing_rows_is_logged_once() {
    const ADDED: &str = " was added to ";
    let mut scene = scene("defaults");
    scene.sql(
        "create table parts (id int primary key) partition by list (id);
         create table part_1 partition of parts for values in (1);
         create table part_2 partition of parts default;
         create table items (id int primary key, old int default 1);
         insert into orders values (1); insert into parts values (1), (2); insert into items values (1)",
    );
    let topics = ["part_1", "part_2", "items"].map(|it| (topic(&scene, it), 1));
    scene.kafka.create_topics(&topics, &[]);
    let connector = connector(&scene)
        .set("table.include.list", "public.(orders|parts|items)")
        .set("column.exclude.list", "public.orders.hidden")
        .set("column.rule.absent.list", "public.orders.hidden")
        .set("column.rule.mismatch.accept.list", "public[.]orders[.].*");
    start(&scene, &connector)
        .allowing_codes(&["name_unmatched"])
        .stop();
    scene.sql(
        "alter table orders add constant int default 7, add hidden int default 7, add later int;
         alter table orders alter later set default 7, alter constant drop default;
         alter table parts add shared text default 'x';
         alter table items add volatile float8 default random(), add plain int",
    );
    let mut walpost = start(&scene, &connector)
        .allowing_codes(&["name_unmatched", "rows_changed_without_events"]);
    for column in [
        "constant was added to public.orders",
        "shared was added to public.parts",
        "volatile was added to public.items",
    ] {
        walpost.wait_complaint(&[column, "walpost status"]);
    }
    scene.sql("insert into orders values (2)");
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    assert_eq!(walpost.log().matches(ADDED).count(), 3, "{}", walpost.log());

    // Only the offset knows that the others were reported.
    scene.sql("alter table orders add number serial");
    let mut walpost = start(&scene, &connector)
        .allowing_codes(&["name_unmatched", "rows_changed_without_events"]);
    walpost.wait_complaint(&["number was added to public.orders"]);
    walpost.stop();
    assert_eq!(walpost.log().matches(ADDED).count(), 1, "{}", walpost.log());
}

#[test]
fn tables_that_share_a_topic_are_refused_also_when_one_appears_later() {
    const SHARED: [&str; 3] = ["public.订单", "public.客户", "share the topic"];
    let mut scene = fresh();
    scene.sql("create table 订单 (id int primary key)");
    scene.kafka.create_topic(&topic(&scene, "__"), 1, &[]);
    let connector = connector(&scene).without("table.include.list");
    let mut walpost = start(&scene, &connector);
    assert!(!walpost.log().contains(SHARED[2]), "{}", walpost.log());
    scene.sql("create table 客户 (id int primary key); alter table 订单 add n int default 1");
    check(&scene, &connector).expect(2).says(&SHARED);
    for (mode, code) in [("--print-sql", 0), ("--install", 2)] {
        let tables = ["--table", "订单", "--table", "客户"];
        let arguments = [&["--change-events", mode], &tables[..]].concat();
        init(&scene, &arguments).expect(code).says(&SHARED);
    }
    walpost.check_catalog();
    walpost.wait_complaint(&["column n was added to public.订单"]);
    scene.sql("insert into 客户 values (1)");
    walpost.expect_exit(2, &SHARED);
    spawn(&scene, &connector).expect_exit(2, &SHARED);
}

#[track_caller]
fn assert_keeps_column_list(advice: &str) {
    let with_list = advice.matches(r#"ADD TABLE ONLY "public"."listed" ("id")"#);
    assert_eq!(
        advice.matches("ADD TABLE").count(),
        with_list.count(),
        "{advice}"
    );
}

#[test]
fn check_names_a_lost_restriction_and_has_no_statement_that_exposes_the_table() {
    const NOT_ADDED: &str = "column public.listed.ssn is no longer hidden";
    let mut scene = Scene::bare("check_lost", Postgres::at_least(15, &[]), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table listed (id int primary key, ssn text);
         create table item (id int primary key, ssn text);
         create publication {name} for table listed (id), item"
    ));
    let connector = connector(&scene)
        .without("table.include.list")
        .set("column.exclude.list", "public.item.ssn")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.sql(
        "drop table listed; create table listed (id int primary key, ssn text);
         alter table item rename to old",
    );
    let checked = check(&scene, &connector).expect(0);
    assert_keeps_column_list(&checked.text());
    let report = run_files(
        &["check", "--format", "json"],
        &scene.worker(),
        &[&connector],
    )
    .json();
    let mut walpost = start(&scene, &connector).allowing_codes(&[
        "name_unmatched",
        "rows_changed_without_events",
        "table_withheld",
    ]);
    for text in [NOT_ADDED, "column public.old.ssn is no longer hidden"] {
        let line = line(&checked, text);
        assert!(line.starts_with("WARN"), "{line}");
        let mut findings = report["checks"].as_array().unwrap().iter();
        let finding = findings.find(|finding| finding["message"].as_str().unwrap().contains(text));
        let warning = finding.unwrap()["message"].as_str().unwrap();
        // The log may escape quotes.
        walpost.wait_complaint(&Vec::from_iter(warning.split('"')));
    }
    walpost.stop();

    // Here the operator would have to add the table, and a start fails without it.
    let manual = connector
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", "public.listed");
    let checked = check(&scene, &manual).expect(2).says(&[NOT_ADDED]);
    assert_keeps_column_list(&checked.text());
    let mut walpost = spawn(&scene, &manual);
    walpost.expect_exit(2, &[NOT_ADDED]);
    assert_keeps_column_list(&walpost.log().replace('\\', ""));
}

#[test]
fn every_start_logs_each_warning_of_check_about_records() {
    let mut scene = scene("start_warnings");
    scene.sql(
        "create table keyless (id int); alter table keyless replica identity full;
         create table odd (id int primary key, twice int generated always as (id * 2) stored, query tsquery,
                           rank int default 1, weights float8[], flags bool[] not null, secret int);
         create table parts (id int primary key) partition by range (id);
         create table part partition of parts default; alter table parts replica identity full",
    );
    let connector = connector(&scene)
        .set("table.include.list", "public.(orders|keyless|odd|parts)")
        .set("column.exclude.list", "public.odd.secret")
        .set("skip.messages.without.change", "true");
    let arguments = ["check", "--format", "json"];
    let report = run_files(&arguments, &scene.worker(), &[&connector]).json();
    let warnings: Vec<&str> = report["checks"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|finding| finding["subject"] == "records" && finding["result"] == "warn")
        .map(|finding| finding["message"].as_str().unwrap())
        .collect();
    for text in ["has no effect on", "null key"] {
        assert!(
            warnings.iter().any(|warning| warning.contains(text)),
            "{text}: {report:#}"
        );
    }
    for _ in 0..2 {
        let mut walpost = start(&scene, &connector)
            .allowing_codes(&["column_omitted", "replica_identity_not_full"]);
        for warning in &warnings {
            // The log escapes quotes.
            walpost.wait_complaint(&Vec::from_iter(warning.split('"')));
        }
        walpost.stop();
    }
}

#[test]
fn a_locked_table_does_not_keep_a_start_from_judging_a_deferrable_key() {
    let mut scene = fresh();
    scene.sql("create table orders (id int primary key deferrable)");
    let connector = connector(&scene);
    let mut walpost = spawn(&scene, &connector);
    walpost.expect_exit(
        2,
        &["Its primary key is deferrable", "NOT DEFERRABLE", FULL],
    );
    assert!(
        !walpost.log().contains("Give it a primary key"),
        "{}",
        walpost.log()
    );

    scene.sql("alter table orders replica identity full");
    let named = connector
        .clone()
        .set("message.key.columns", "public.orders:id");
    start(&scene, &named).stop();
    scene.sql("begin; lock table orders");
    spawn(&scene, &connector).expect_exit(2, &["public.orders is deferrable"]);
    let mut walpost = spawn(&scene, &named);
    walpost.wait_log("does not look for TOAST values");
    scene.sql("commit");
    walpost.wait_streaming();
    walpost.stop();
}
