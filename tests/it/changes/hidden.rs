//! What the file or the publication hides stays hidden.

use serde_json::{Value, json};

use super::{connector, json, scene, summary, tail, topic};
use crate::support::command::{run, run_files};
use crate::support::dry_run::DryRun;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

const ITEM: &str = "
    create table item (id int primary key, ssn text, card text) partition by list (id);
    create table item_a partition of item for values in (1, 2, 3);
    create table item_b partition of item for values in (4, 5, 6)";

/// What the tests cause by renaming, detaching and dropping tables that have rules.
const WARNINGS: &[&str] = &[
    "column_undecided",
    "key_changed",
    "name_unmatched",
    "publication_mismatch",
    "rows_changed_without_events",
    "table_partition_unknown",
    "table_published_late",
    "table_renamed",
    "table_withheld",
];

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]).allowing_codes(WARNINGS);
    walpost.wait_streaming();
    walpost
}

fn create_topics(scene: &Scene, tables: &[&str]) {
    let topics = Vec::from_iter(tables.iter().map(|table| (topic(scene, table), 1)));
    scene.kafka.create_topics(&topics, &[]);
}

/// Selects every table, and hides two columns of `item`.
fn hiding(scene: &Scene) -> Connector {
    connector(scene)
        .without("table.include.list")
        .set("column.exclude.list", "public.item.ssn")
        .set("column.mask.with.3.chars", "public.item.card")
}

fn publish_all(scene: &mut Scene) {
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for all tables"));
}

fn snapshot(scene: &Scene, walpost: &mut Walpost, table: &str) {
    let url = format!("127.0.0.1:{}", walpost.port());
    run(&[
        "snapshot",
        &scene.name,
        "--url",
        &url,
        "--table",
        table,
        "--wait",
    ])
    .expect(0);
}

/// The new rows of all records of a table.
fn rows(scene: &Scene, table: &str) -> Vec<Value> {
    let mut tail = tail(scene, table);
    let records = tail.complete().iter();
    records.map(|it| json(&it.value)["after"].take()).collect()
}

fn verdict(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["verdict"].take()
}

/// Waits until the log and the verdict have this text.
#[track_caller]
fn wait_attention(walpost: &mut Walpost, text: &str) {
    walpost.wait_complaint(&[text]);
    wait_attention_in_status(walpost, text);
}

fn wait_attention_in_status(walpost: &mut Walpost, text: &str) {
    wait::until("the verdict asks for attention", wait::SOON, || {
        let verdict = verdict(walpost);
        let exported = walpost
            .metrics()
            .sum("walpost_status_level", &[("level", "attention")]);
        verdict["level"] == "attention" && verdict.to_string().contains(text) && exported > 0.0
    });
}

fn masked(id: i32) -> Value {
    json!({ "id": id, "card": "***" })
}

#[test]
fn partitions_obey_the_rules_of_their_root_and_their_own_exclusion() {
    let mut scene = scene("partitions");
    scene.sql(ITEM);
    scene.sql(
        "create table item_c partition of item for values in (7, 8);
         insert into item select id, 'marker', 'marker' from unnest(array[1, 7]) id",
    );
    publish_all(&mut scene);
    create_topics(&scene, &["item_a", "item_b", "item_c", "item_d"]);
    let connector = hiding(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("table.exclude.list", "public.item_c");
    let preview = run_files(&["preview"], &scene.worker(), &[&connector]);
    let preview = preview.expect(0).says(&["***"]);
    assert!(!preview.stdout.contains("marker"), "{preview:?}");
    let mut walpost = start(&scene, &connector);
    scene.sql("insert into item select id, 'marker', 'marker' from unnest(array[2, 8]) id");
    snapshot(&scene, &mut walpost, "public.item_a");
    assert_eq!(rows(&scene, "item_a"), [1, 2, 1, 2].map(masked));
    walpost.stop();

    // The catalog no longer shows these as partitions when their changes are read.
    scene.sql(
        "create table item_d partition of item for values in (9);
         insert into item select id, 'marker', 'marker' from unnest(array[4, 9]) id;
         alter table item detach partition item_b; drop table item_d",
    );
    let mut walpost = start(&scene, &connector);
    assert_eq!(rows(&scene, "item_b"), [masked(4)]);
    assert_eq!(rows(&scene, "item_d"), [masked(9)]);
    assert_eq!(summary(tail(&scene, "item_c").complete()), "");
    walpost.stop();
}

#[test]
fn partitions_of_an_outbox_obey_the_mask_of_their_root() {
    let mut scene = Scene::bare("masked_outbox", Postgres::shared(), Kafka::shared());
    scene.sql(
        "create table outbox (id int primary key, aggregatetype text, aggregateid text, payload text)
           partition by list (id);
         create table leaf partition of outbox default;
         insert into outbox values (1, 'order', 'k', 'marker')",
    );
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let connector = scene
        .connector()
        .set("column.mask.with.3.chars", "public.outbox.payload");
    let mut walpost = start(&scene, &connector);
    scene.sql("insert into outbox values (2, 'order', 'k', 'marker')");
    for record in scene.tail("order").exactly(2) {
        assert_eq!(record.value_text(), "***");
    }
    // With sequence ids, a comparison must expect the masked value.
    let verified = run_files(&["verify", "--all"], &scene.worker(), &[&connector]);
    verified.expect(0).says(&["verdict: no event is missing"]);
    walpost.stop();
}

#[test]
fn an_incremental_snapshot_has_the_key_of_the_stream() {
    let mut scene = scene("same_key");
    scene.sql(
        "create table pairs (x int not null, y int not null); alter table pairs replica identity full;
         create unique index older on pairs (x); create unique index newer on pairs (y);
         insert into pairs values (1, 2)",
    );
    create_topics(&scene, &["pairs"]);
    let connector = connector(&scene).set("table.include.list", "public.pairs");
    let mut walpost = start(&scene, &connector);
    snapshot(&scene, &mut walpost, "public.pairs");
    for record in tail(&scene, "pairs").exactly(2) {
        assert_eq!(json(&record.key), json!({ "y": 2 }));
    }
    walpost.stop();
}

#[test]
fn a_dropped_table_is_a_partition_only_if_it_was_recorded_as_one() {
    let mut scene = scene("staging");
    scene.sql(ITEM);
    publish_all(&mut scene);
    create_topics(&scene, &["item_a", "staging"]);
    let connector = hiding(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", "public.item");
    start(&scene, &connector).stop();
    scene.sql(
        "create table staging (like item); insert into staging values (1, 'marker', 'marker');
         insert into item table staging; drop table staging, item_a",
    );
    let mut walpost = start(&scene, &connector);
    assert_eq!(summary(tail(&scene, "staging").complete()), "");
    assert_eq!(rows(&scene, "item_a"), [masked(1)]);
    wait_attention(&mut walpost, "the changes of public.staging are skipped");
    walpost.stop();
}

#[test]
fn the_initial_snapshot_obeys_the_row_filters() {
    let mut scene = Scene::bare(
        "row_filters",
        Postgres::shared_at_least(15),
        Kafka::shared(),
    );
    let name = scene.name.clone();
    scene.sql(ITEM);
    scene.sql(&format!(
        "create table orders (id int primary key); insert into orders values (1), (2);
         insert into item select generate_series(1, 5);
         create publication {name} for table orders where (id > 1), item_a where (id = 1 or id = 3), item_b"
    ));
    create_topics(&scene, &["orders", "item_a", "item_b"]);
    let connector = connector(&scene)
        .set("table.include.list", "public.orders,public.item")
        .set("publication.autocreate.mode", "disabled");
    let mut walpost = start(&scene, &connector);
    for (table, expected) in [("orders", "r2"), ("item_a", "r1 r3"), ("item_b", "r4 r5")] {
        assert_eq!(summary(tail(&scene, table).complete()), expected);
    }
    walpost.stop();
}

#[test]
fn citext_is_masked_and_a_rule_without_effect_is_named() {
    let mut scene = scene("exposed");
    scene.sql(
        "create extension citext;
         create table item (id int, ssn text primary key, card citext, extra jsonb, note text);
         insert into item values (1, 'a', 'marker', '{}', 'abc')",
    );
    create_topics(&scene, &["item"]);
    let connector = hiding(&scene)
        .set("column.mask.with.3.chars", "public.item.(card|extra|note)")
        .set("column.truncate.to.2.chars", "public.item.note")
        .set("column.rule.mismatch.strategy", "warn");
    let mut walpost = start(&scene, &connector).allowing_codes(&["column_exposed"]);
    assert_eq!(rows(&scene, "item")[0]["card"], "***");
    let warnings = [
        "public.item.ssn is hidden in the value, but is published in the key",
        "public.item.extra is not masked, because a mask does not apply to type jsonb",
        "public.item.note is not masked, because column.truncate",
    ];
    for text in warnings {
        wait_attention(&mut walpost, text);
    }
    walpost.stop();
    let check = |connector: &Connector| run_files(&["check"], &scene.worker(), &[connector]);
    check(&connector).expect(0).warns(&warnings);

    let remedied = connector
        .without("column.truncate.to.2.chars")
        .set("replica.identity.autoset.values", "public.item:FULL")
        .set("column.exclude.list", "public.item.(ssn|extra)")
        .set("message.key.columns", "public.item:id");
    let warnings = check(&remedied).expect(0).warnings();
    assert!(!warnings.contains("column public.item."), "{warnings}");
}

#[test]
fn a_table_that_has_lost_a_rule_waits_for_the_rule_or_a_request() {
    let mut scene = scene("lost_rule");
    scene.sql(ITEM);
    scene.sql(
        "alter table orders add ssn text; insert into orders values (1, 'a', 'marker');
         insert into item values (4, 'marker', 'marker')",
    );
    create_topics(&scene, &["item_b", "old"]);
    let connector = hiding(&scene)
        .set("column.exclude.list", "public.(item|orders).ssn")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.sql("alter table orders rename to old; alter table item detach partition item_b");
    // Only its exact name selects a detached partition.
    let connector = connector.set("table.include.list", "public.*,public.item_b");
    // The second start has only the offset of the first.
    for _ in 0..2 {
        let mut walpost = start(&scene, &connector);
        wait_attention(&mut walpost, "column public.old.ssn is no longer hidden");
        wait_attention(
            &mut walpost,
            "item_b.card is no longer hidden, column public.item_b.ssn is no longer hidden, so walpost does not add",
        );
        assert_eq!(summary(tail(&scene, "old").complete()), "");
        assert_eq!(rows(&scene, "item_b"), [masked(4)]);
        walpost.stop();
    }

    let connector = connector
        .set("column.exclude.list", "public.(item|item_b|orders).ssn")
        .set("column.mask.with.3.chars", "public.(item|item_b).card");
    let mut walpost = start(&scene, &connector).allowing_codes(&["incremental_snapshot_failed"]);
    tail(&scene, "item_b").at_least(2);
    assert_eq!(rows(&scene, "item_b"), [4, 4].map(masked));
    let url = format!("127.0.0.1:{}", walpost.port());
    run(&[
        "snapshot",
        &scene.name,
        "--url",
        &url,
        "--table",
        "public.ol.",
    ])
    .says(&["public.old: a mask or filter no longer applies to this table"]);
    assert_eq!(verdict(&mut walpost)["level"], "attention");
    snapshot(&scene, &mut walpost, "public.old");
    assert_eq!(summary(tail(&scene, "old").complete()), "r1");
    // The partition was out of the publication for a while. Only the first start after that logs it.
    wait_attention_in_status(
        &mut walpost,
        "public.item: a partition was dropped or detached",
    );
    wait_attention(&mut walpost, "public.item_b: it has returned");
    run_files(&["verify", "--url", &url], &scene.worker(), &[&connector]).expect(0);
    assert_eq!(verdict(&mut walpost)["level"], "well");
    walpost.stop();
}

#[test]
fn a_successor_is_not_published_without_the_column_list_or_the_row_filter() {
    let mut scene = Scene::bare("successor", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table listed (id int primary key, ssn text); create table filtered (id int primary key);
         create publication {name} for table listed (id), filtered where (id > 1)"
    ));
    create_topics(&scene, &["listed", "filtered"]);
    let connector = connector(&scene)
        .without("table.include.list")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.sql(
        "drop table listed, filtered;
         create table listed (id int primary key, ssn text); insert into listed values (1, 'marker');
         create table filtered (id int primary key); insert into filtered values (1), (2)",
    );
    let mut walpost = start(&scene, &connector);
    wait_attention(&mut walpost, "column public.listed.ssn is no longer hidden");
    wait_attention(&mut walpost, "public.filtered has lost its row filter");
    assert_eq!(
        scene.number("select count(*) from pg_publication_rel"),
        Some(0)
    );
    walpost.stop();

    scene.sql(&format!(
        "alter publication {name} add table listed, filtered where (id > 1)"
    ));
    let mut walpost = start(&scene, &connector);
    assert_eq!(summary(tail(&scene, "filtered").exactly(1)), "r2");
    wait_attention(
        &mut walpost,
        "public.listed.ssn is no longer hidden, so walpost takes no snapshot",
    );
    assert_eq!(summary(tail(&scene, "listed").complete()), "");
    walpost.stop();
}

#[test]
fn a_new_slot_and_publication_leave_out_what_has_lost_a_restriction() {
    let mut scene = Scene::bare("lost_slot", Postgres::shared_at_least(15), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table orders (id int primary key); insert into orders values (1);
         create table filtered (id int primary key); insert into filtered values (1), (2);
         create table item (id int primary key, ssn text); insert into item values (1, 'marker');
         create publication {name} for table orders, item, filtered where (id > 1)"
    ));
    create_topics(&scene, &["orders", "filtered", "item"]);
    let connector = hiding(&scene)
        .set("publication.autocreate.mode", "filtered")
        .set("snapshot.mode", "when_needed")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.drop_slot();
    scene.sql(&format!(
        "drop publication {name}; alter table item rename ssn to tax"
    ));
    let mut walpost = start(&scene, &connector).allowing_any_warning();
    wait_attention(&mut walpost, "public.filtered has lost its row filter");
    wait_attention(&mut walpost, "column public.item.tax was hidden as ssn");
    scene.sql(
        "insert into filtered values (0); insert into item values (2, 'marker');
         insert into orders values (2)",
    );
    assert_eq!(summary(tail(&scene, "orders").exactly(3)), "r1 r1 c2");
    assert_eq!(summary(tail(&scene, "filtered").complete()), "r2");
    assert_eq!(rows(&scene, "item"), [json!({ "id": 1 })]);
    walpost.stop();
}

#[test]
fn a_detached_partition_keeps_the_rules_of_its_root_across_a_restart() {
    let mut scene = scene("detached");
    scene.sql(ITEM);
    publish_all(&mut scene);
    create_topics(&scene, &["item_b"]);
    let connector = hiding(&scene).set("publication.autocreate.mode", "disabled");
    start(&scene, &connector).stop();
    // The connector stops at the large row, with an offset that no longer lists the partition as one.
    for statement in [
        "insert into orders values (0, 'a')",
        "insert into orders values (1, repeat('x', 2000))",
        "insert into item values (4, 'marker', 'marker')",
        "alter table item detach partition item_b",
    ] {
        scene.sql(statement);
    }
    let limited = connector
        .clone()
        .set("producer.override.max.request.size", "1500");
    run_files(&["run"], &scene.worker(), &[&limited]).expect(4);
    let mut offsets = scene.follow(&[&scene.offset_topic()]);
    let last = offsets.complete().last().unwrap().value_text();
    assert!(last.contains(r#"\"public\",\"item_b\""#), "{last}");
    let mut walpost = start(&scene, &connector);
    tail(&scene, "item_b").at_least(1);
    assert_eq!(rows(&scene, "item_b"), [masked(4)]);
    walpost.stop();
}

#[test]
fn a_partition_that_was_published_as_its_root_gets_no_snapshot_after_a_detach() {
    let mut scene = scene("detached_from_root");
    scene.sql(ITEM);
    let name = scene.name.clone();
    scene.sql(&format!(
        "insert into item values (4, 'marker', 'marker');
         create publication {name} for all tables with (publish_via_partition_root)"
    ));
    create_topics(&scene, &["item", "item_b", "copied"]);
    let connector = hiding(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("publish.via.partition.root", "true")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.sql("alter table item detach partition item_b");
    scene.sql("create table copied (like item including all); insert into copied values (1)");

    let mut walpost = start(&scene, &connector);
    walpost.wait_complaint(&["public.item_b.ssn", "takes no snapshot of the table"]);
    // A table that is merely new is published.
    tail(&scene, "copied").at_least(1);
    assert_eq!(summary(tail(&scene, "item_b").complete()), "");
    walpost.stop();
}

#[test]
fn dropped_subpartitions_keep_the_rules_and_a_renamed_table_its_exclusion() {
    let mut scene = scene("nested");
    scene.sql(ITEM);
    scene.sql(
        "create table item_c partition of item for values in (7, 8) partition by list (id);
         create table item_c_7 partition of item_c for values in (7);
         create table secrets (id int primary key); insert into secrets values (1)",
    );
    publish_all(&mut scene);
    create_topics(&scene, &["item_c_7", "item_c_8", "renamed"]);
    let connector = hiding(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("table.exclude.list", "public.secrets")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.sql(
        "create table item_c_8 partition of item_c for values in (8);
         insert into item select id, 'marker', 'marker' from unnest(array[7, 8]) id;
         alter table item_c detach partition item_c_7; drop table item_c_8;
         alter table item add note text; alter table secrets rename to renamed",
    );
    // The second start has only the offset of the first.
    for _ in 0..2 {
        let mut walpost = start(&scene, &connector);
        wait_attention(&mut walpost, "public.renamed has lost the exclusion");
        assert_eq!(rows(&scene, "item_c_7"), [masked(7)]);
        assert_eq!(rows(&scene, "item_c_8"), [masked(8)]);
        assert_eq!(summary(tail(&scene, "renamed").complete()), "");
        walpost.stop();
    }
}

/// Partitions of `item` that no listing has seen, and tables that never were any.
const UNSEEN: [&str; 9] = [
    "create table defaults (id int primary key default 1, ssn text default 'a', card text default 'b');
     insert into defaults default values",
    "create table copied (like item including all); insert into copied values (1, 'a', 'b')",
    "create table item_c partition of item for values in (7)",
    "create table item_d partition of item for values in (8) partition by list (id);
     create table item_d_8 partition of item_d default",
    "create table item_e partition of item for values in (9)",
    "insert into item select generate_series(7, 9), 'marker', 'marker'",
    "alter table item detach partition item_c; alter table item detach partition item_d",
    "drop table item_e",
    "alter table item add note text",
];

#[test]
fn a_partition_that_came_and_went_between_two_listings_keeps_the_rules_of_its_root() {
    let mut scene = scene("unseen");
    scene.sql(ITEM);
    create_topics(
        &scene,
        &["item_c", "item_d_8", "item_e", "copied", "defaults"],
    );
    let connector = hiding(&scene);
    start(&scene, &connector).stop();
    UNSEEN.iter().for_each(|statement| scene.sql(statement));
    // Nothing tells a detached partition from a copy of its root.
    let undecided = ["item_c", "item_d", "copied"].map(|it| format!("public.{it}.ssn"));
    let undecided = undecided.each_ref().map(String::as_str);
    run_files(&["check"], &scene.worker(), &[&connector])
        .expect(0)
        .says(&undecided);
    let preview = run_files(&["preview"], &scene.worker(), &[&connector]).expect(0);
    assert!(!preview.stdout.contains("marker"), "{preview:?}");
    assert!(preview.stdout.contains("public.copied"), "{preview:?}");
    assert!(!preview.stdout.contains(r#""ssn""#), "{preview:?}");

    let connector = connector
        .set(
            "column.exclude.list",
            "public.(item|item_c|item_d).ssn,public.item.note",
        )
        .set(
            "column.mask.with.3.chars",
            "public.(item|item_c|item_d).card",
        )
        .set(
            "column.rule.mismatch.accept.list",
            "public.(copied|defaults).(ssn|card)",
        );
    let mut walpost = start(&scene, &connector);
    for table in ["copied", "defaults"] {
        let event = json(&tail(&scene, table).at_least(1)[0].value);
        assert_eq!(event["after"]["ssn"], "a", "{table}");
    }
    // No rule names the dropped partition.
    tail(&scene, "item_e").at_least(1);
    assert_eq!(rows(&scene, "item_e"), [masked(9)]);
    walpost.stop();
    let follow = DryRun::start("preview --follow --rows 1", &scene.worker(), &connector);
    scene.sql("insert into orders values (1)");
    follow.finish().expect(0).says(&["public.orders"]);
}

#[test]
fn a_new_partition_keeps_the_rules_of_a_root_that_was_renamed_or_dropped() {
    let mut scene = scene("lost_root");
    scene.sql(ITEM);
    scene.sql(&ITEM.replace("item", "gone").replace("ssn", "tax"));
    create_topics(&scene, &["item_c", "gone_c"]);
    let connector = hiding(&scene)
        .set("column.exclude.list", "public.item.ssn,public.gone.tax")
        .set("column.mask.with.3.chars", "public.(item|gone).card")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    for root in ["item", "gone"] {
        scene.sql(&format!(
            "create table {root}_c partition of {root} for values in (7);
             insert into {root} values (7, 'marker', 'marker')"
        ));
    }
    scene.sql("drop table gone; alter table item rename to old; alter table old add note text");
    // The second start has only the offset of the first.
    for start_number in 0..2 {
        let mut walpost = start(&scene, &connector);
        wait_attention(&mut walpost, "column public.old.ssn is no longer hidden");
        if start_number == 0 {
            walpost
                .wait_complaint(&["the rule for public.gone.tax applies to its waiting changes"]);
        }
        for table in ["item_c", "gone_c"] {
            tail(&scene, table).at_least(1);
            assert_eq!(rows(&scene, table), [masked(7)], "{table}");
        }
        walpost.stop();
    }
}

#[test]
fn the_root_of_partitions_with_column_lists_is_not_added() {
    let mut scene = Scene::bare(
        "listed_parts",
        Postgres::shared_at_least(15),
        Kafka::shared(),
    );
    let name = scene.name.clone();
    scene.sql(ITEM);
    scene.sql(&format!(
        "create publication {name} for table item_a (id), item_b (id)"
    ));
    create_topics(&scene, &["item_a", "item_c"]);
    let connector = connector(&scene)
        .set("table.include.list", "public.item")
        .set("publication.autocreate.mode", "filtered");
    start(&scene, &connector).stop();
    scene.sql(
        "create table item_c partition of item for values in (7);
         insert into item values (7, 'marker', 'marker'), (1, 'marker', 'marker')",
    );
    for _ in 0..2 {
        let mut walpost = start(&scene, &connector);
        wait_attention(&mut walpost, "column public.item.ssn is no longer hidden");
        tail(&scene, "item_a").at_least(1);
        assert_eq!(rows(&scene, "item_a"), [json!({ "id": 1 })]);
        assert_eq!(summary(tail(&scene, "item_c").complete()), "");
        walpost.stop();
    }
}

#[test]
fn the_skipped_changes_of_a_partition_that_came_and_went_need_attention() {
    let mut scene = scene("unseen_skipped");
    scene.sql(ITEM);
    publish_all(&mut scene);
    let connector = hiding(&scene)
        .set("publication.autocreate.mode", "disabled")
        .set("table.include.list", "public.item")
        .set("column.rule.mismatch.strategy", "warn");
    start(&scene, &connector).stop();
    scene.sql("create table ids (id int); insert into ids values (1); drop table ids");
    UNSEEN.iter().for_each(|statement| scene.sql(statement));
    let mut walpost = start(&scene, &connector);
    for table in ["item_c", "item_d_8", "item_e"] {
        let text = format!("the changes of public.{table} are skipped");
        walpost.wait_complaint(&[&text]);
    }
    wait_attention(&mut walpost, "are skipped");
    assert_eq!(walpost.log().matches(" are skipped: ").count(), 3);
    walpost.stop();
}

#[test]
fn an_outbox_publishes_a_partition_that_came_and_went() {
    let mut scene = Scene::bare("unseen_outbox", Postgres::shared(), Kafka::shared());
    scene.sql(
        "create table outbox (id int primary key, aggregatetype text, aggregateid text, payload text)
           partition by list (id)",
    );
    publish_all(&mut scene);
    scene.kafka.create_topic(&scene.topic("order"), 1, &[]);
    let connector = scene.connector();
    let connector = connector.set("publication.autocreate.mode", "disabled");
    start(&scene, &connector).stop();
    scene.sql(
        "create table archive (like outbox); insert into archive values (0, 'order', 'k', 'copy');
         create table detached partition of outbox for values in (1);
         create table dropped partition of outbox for values in (2);
         insert into outbox values (1, 'order', 'k', 'a'), (2, 'order', 'k', 'b');
         alter table outbox detach partition detached; drop table dropped; alter table outbox add note text",
    );
    let mut walpost = start(&scene, &connector);
    let mut tail = scene.tail("order");
    let payloads = Vec::from_iter(tail.complete().iter().map(|it| it.value_text()));
    assert_eq!(payloads, ["a", "b"]);
    walpost.stop();
}

#[test]
fn check_advises_no_full_identity_beside_a_column_list() {
    let mut scene = Scene::bare("no_full", Postgres::shared_at_least(15), Kafka::shared());
    scene.sql("create table orders (id int primary key, note text, ssn text)");
    let connector = super::with_placeholder(connector(&scene));
    let check = |scene: &Scene| run_files(&["check"], &scene.worker(), &[&connector]).expect(0);
    check(&scene).warns(&["REPLICA IDENTITY FULL"]);
    scene.sql("create publication others for table orders (id, note)");
    let checked = check(&scene).warns(&["its column list would not cover the identity"]);
    assert!(!checked.stdout.contains("IDENTITY FULL"), "{checked:?}");
}
