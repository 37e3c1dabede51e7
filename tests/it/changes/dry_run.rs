//! `preview`, `check` and `shadow` with change events.

use std::time::Duration;

use serde_json::Value;

use super::{connector, scene, tail, topic};
use crate::dry_run::shadow::{counts, shadow};
use crate::support::cleanup::Signal;
use crate::support::command::run_files;
use crate::support::connect::{self, Connect};
use crate::support::dry_run::DryRun;
use crate::support::registry::Registry;
use crate::support::{Connector, Scene, Walpost, usage, wait, weight};

const STRING: &str = "org.apache.kafka.connect.storage.StringConverter";

/// Eight records: `c1 c2 u1 d2 -2 c3 d1 -1`.
const CHANGES: &str =
    "insert into orders values (1, 'a'), (2, 'a'); update orders set note = 'b' where id = 1;
    update orders set id = 3 where id = 2; delete from orders where id = 1";

/// One member of each printed value; `-` for a tombstone.
fn printed(output: &str, pointer: &str) -> String {
    let words = output.lines().map(|line| {
        let record: Value = serde_json::from_str(line).unwrap();
        let value: Value = serde_json::from_str(record["value"].as_str().unwrap_or("0")).unwrap();
        let word = value.pointer(pointer).and_then(Value::as_str);
        word.unwrap_or("-").to_owned()
    });
    words.collect::<Vec<_>>().join(" ")
}

fn create_slot(scene: &mut Scene, tables: &str) {
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table {tables}"));
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = Walpost::start(&scene.worker(), &[connector]);
    walpost.wait_streaming();
    walpost
}

fn unwrapping(connector: Connector) -> Connector {
    let volatile = "ts_ms:seen,ts_ns,source.version,source.sequence,transaction.id,source.lsn";
    connector
        .set("transforms", "unwrap")
        .set(
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set(
            "transforms.unwrap.delete.tombstone.handling.mode",
            "rewrite",
        )
        .set("transforms.unwrap.add.fields", volatile)
        .set("transforms.unwrap.add.headers", volatile)
}

#[track_caller]
fn finds(run: DryRun, expected: [u64; 4], text: &str) {
    let report = run.report(3);
    assert_eq!(counts(&report), expected, "{report}");
    assert!(report["differences"].to_string().contains(text), "{report}");
}

#[test]
fn preview_prints_rows_as_reads_and_every_record_of_a_change() {
    let mut scene = scene("preview");
    scene.sql("insert into orders values (7, 'old'), (8, 'old'), (9, 'old')");
    let (worker, connector) = (scene.worker(), connector(&scene));
    let rows = run_files(&["preview", "--format", "json"], &worker, &[&connector]);
    let rows = rows.expect(0).stdout;
    assert_eq!(printed(&rows, "/op"), "r r r");
    assert_eq!(printed(&rows, "/source/snapshot"), "first true last");

    scene.sql(&format!(
        "create publication {} for table orders",
        scene.name
    ));
    let command = "preview --follow --rows 5 --format json";
    let follow = DryRun::start(command, &worker, &connector);
    scene.sql(CHANGES);
    let changes = follow.finish().expect(0).stdout;
    assert_eq!(printed(&changes, "/op"), "c c u d - c d -");
}

#[test]
fn check_finds_a_poison_change_event_in_the_snapshot_and_in_the_slot() {
    let mut scene = scene("backlog");
    (scene.kafka).set_topic(&topic(&scene, "orders"), &[("max.message.bytes", "5000")]);
    scene.sql(
        "create table zones (id int primary key); insert into zones values (1);
         insert into orders values (1, 'small')",
    );
    let connector = connector(&scene).set("table.include.list", "public.orders,public.zones");
    let check = |scene: &Scene| run_files(&["check"], &scene.worker(), &[&connector]);
    check(&scene)
        .expect(0)
        .says(&["2 to deliver, none is poison"]);
    create_slot(&mut scene, "orders, zones");
    scene.sql("update orders set note = repeat('x', 9000); delete from orders");
    let found = check(&scene)
        .expect(4)
        .says(&["a change event is poison", "max.message.bytes"]);
    assert!(!found.stdout.contains("deadletterqueue"), "{found:?}");
}

#[test]
fn shadow_agrees_with_the_same_file_and_finds_each_difference() {
    let mut scene = scene("shadow");
    scene.sql("create table items (n int); alter table items replica identity full");
    scene.kafka.create_topic(&topic(&scene, "items"), 1, &[]);
    let live = connector(&scene)
        .set("table.include.list", "public.orders,public.items")
        .set("extended.headers.enabled", "true");
    let _walpost = start(&scene, &live);
    let run = |property, value, events: u32| {
        let options = format!("--events {events} --grace 2m");
        shadow(&scene, &live.clone().set(property, value), &options)
    };
    let idle = shadow(&scene, &live, "--for 1ms");
    assert_eq!(counts(&idle.report(5)), [0; 4]);
    let same = run("tombstones.on.delete", "true", 9);
    let value = run("column.mask.with.3.chars", "public.orders.note", 9);
    let tombstones = run("tombstones.on.delete", "false", 7);
    let table = run("table.include.list", "public.orders", 8);
    let key = run("key.converter", STRING, 9);
    scene.sql(&format!("insert into items values (1); {CHANGES}"));
    assert_eq!(counts(&same.report(0)), [9, 0, 0, 0]);
    finds(value, [3, 6, 0, 0], "value: the content differs");
    finds(tombstones, [7, 2, 0, 0], "tombstones: only the live");
    finds(table, [8, 0, 0, 0], &topic(&scene, "items"));
    finds(key, [1, 0, 8, 0], "key.converter=");
}

/// Without the envelope, only their order tells the records of a key apart.
#[test]
fn shadow_ignores_earlier_records_and_duplicates_but_not_a_missing_or_dropped_one() {
    let mut scene = scene("shadow");
    create_slot(&mut scene, "orders");
    let name = scene.name.clone();
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}_again', 'pgoutput')"
    ));
    let plain = unwrapping(connector(&scene))
        .set("snapshot.mode", "no_data")
        .without("transforms.unwrap.add.fields")
        .without("transforms.unwrap.add.headers");
    scene.sql("insert into orders values (1, 'b'), (2, 'early'); update orders set note = 'c' where id = 1");
    let run = |connector: &Connector, events: u32| {
        shadow(&scene, connector, &format!("--events {events} --grace 2m"))
    };
    let mode = "transforms.unwrap.delete.tombstone.handling.mode";
    let same = run(&plain, 4);
    let more = run(&plain.clone().set(mode, "rewrite-with-tombstone"), 5);
    let fewer = run(&plain.clone().set("skipped.operations", "d,t"), 4);
    scene.sql(
        "update orders set note = 'a' where id = 1; update orders set note = 'b' where id = 1",
    );
    // A connector that has delivered all of that, and then lost its offset.
    let first =
        (plain.clone().named(&format!("{name}-first"))).set("slot.name", &format!("{name}_again"));
    let mut walpost = start(&scene, &first);
    tail(&scene, "orders").at_least(5);
    walpost.stop();
    scene.sql("delete from orders where id = 1; insert into orders values (1, 'z')");
    let _walpost = start(&scene, &plain).allowing_codes(&["slot_orphaned"]);
    let report = same.report(0);
    assert_eq!(counts(&report)[..3], [4, 0, 0], "{report}");
    assert!(counts(&report)[3] >= 2, "{report}");
    let report = more.report(3);
    assert_eq!(counts(&report)[..3], [4, 0, 1], "{report}");
    assert!(report.to_string().contains("no tombstone"), "{report}");
    let report = fewer.report(3);
    assert_eq!(counts(&report)[0], 3, "{report}");
    assert!(
        report.to_string().contains("that walpost would not"),
        "{report}"
    );
}

#[test]
fn shadow_finds_a_dropped_table_and_a_record_that_would_stop_the_connector() {
    let mut scene = scene("shadow");
    scene.sql("create table items (id int primary key)");
    scene.kafka.create_topic(&topic(&scene, "items"), 1, &[]);
    let live = connector(&scene).set("table.include.list", "public.orders,public.items");
    let _walpost = start(&scene, &live);
    let filter = (live.clone().set("transforms", "drop"))
        .set(
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.Filter",
        )
        .set("transforms.drop.predicate", "items")
        .set("predicates", "items")
        .set(
            "predicates.items.type",
            "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        )
        .set("predicates.items.pattern", ".*items");
    let small = live.set("producer.override.max.request.size", "5000");
    let [later, small] = [&filter, &small].map(|it| shadow(&scene, it, "--events 2 --grace 2m"));
    scene.sql("insert into orders values (1, repeat('x', 9000))");
    tail(&scene, "orders").at_least(1);
    let earlier = shadow(&scene, &filter, "--events 2 --grace 2m");
    scene.sql("insert into items values (1)");
    finds(later, [1, 1, 0, 0], "that walpost would not");
    finds(small, [1, 1, 0, 0], "walpost would stop");
    // Nothing shows whether a record before the first pair is from before the window.
    scene.sql("insert into orders values (2, 'small')");
    let report = earlier.report(5);
    assert_eq!(report["not_compared"], 1, "{report}");
}

#[test]
fn shadow_keeps_its_memory_limit_while_the_live_connector_is_stalled() {
    weight::heavy();
    const ROWS: i64 = 120_000;
    let mut scene = scene("shadow");
    create_slot(&mut scene, "orders");
    let mut run = shadow(&scene, &connector(&scene), "--grace 0s");
    let idle = usage::peak_memory(run.process.pid());
    scene.sql(&format!(
        "insert into orders select generate_series(1, {ROWS})"
    ));
    run.wait_log(&format!("events={ROWS}"));
    let growth = usage::peak_memory(run.process.pid()) - idle;
    assert!(growth < 80_000_000, "{growth}");
    run.process.signal(Signal::INT);
    let report = run.report(3);
    let skipped = report["not_compared"].as_i64().unwrap();
    assert!(
        skipped > 0 && report["missing"] == ROWS - skipped,
        "{report}"
    );
}

/// Each form gets its own topic prefix and slot.
fn forms(scene: &mut Scene, avro: bool) -> Vec<Connector> {
    scene.sql(&format!(
        "create publication {} for table orders",
        scene.name
    ));
    let base = connector(scene)
        .set("snapshot.mode", "no_data")
        .set("plugin.name", "pgoutput")
        .set("extended.headers.enabled", "true")
        .set("provide.transaction.metadata", "true");
    let forms = if avro {
        let base = base.confluent_avro(Registry::shared().port);
        vec![base.clone(), unwrapping(base)]
    } else {
        vec![
            base.clone().converters("schemas.enable", "true"),
            base.clone().set("value.converter", STRING),
            unwrapping(base),
        ]
    };
    let named = forms.into_iter().enumerate().map(|(index, form)| {
        let name = format!("{}_{index}", scene.name);
        for (end, partitions) in [("public.orders", 3), ("transaction", 1)] {
            (scene.kafka).create_topic(&format!("{name}.{end}"), partitions, &[]);
        }
        (form.named(&name).set("topic.prefix", &name)).set("slot.name", &name)
    });
    named.collect()
}

fn all_forms_agree(scene: &mut Scene, forms: &[Connector]) {
    let streaming = "select count(*) from pg_replication_slots s join pg_stat_replication r
        on r.pid = s.active_pid where s.database = current_database() and r.state <> 'startup'";
    wait::until("all connectors stream", Duration::from_secs(240), || {
        scene.number(streaming) == i64::try_from(forms.len()).ok()
    });
    let runs = forms.iter().map(|form| {
        let records = if form.properties().any(|(name, _)| name == "transforms") {
            6
        } else {
            8
        };
        let options = format!("--events {records} --grace 3m --show-values");
        (shadow(scene, form, &options), records)
    });
    let runs: Vec<_> = runs.collect();
    for statement in CHANGES.split(';') {
        scene.sql(statement);
    }
    for (run, records) in runs {
        assert_eq!(counts(&run.report(0)), [records, 0, 0, 0]);
    }
}

#[test]
fn shadow_masks_volatile_values_with_schemas_in_strings_and_after_unwrapping() {
    let mut scene = scene("shadow");
    let forms = forms(&mut scene, false);
    let _walpost = Walpost::start(&scene.worker(), &forms.iter().collect::<Vec<_>>());
    all_forms_agree(&mut scene, &forms);
}

#[test]
fn shadow_masks_volatile_values_in_avro() {
    let mut scene = scene("shadow");
    let forms = forms(&mut scene, true);
    let _walpost = Walpost::start(&scene.worker(), &forms.iter().collect::<Vec<_>>());
    all_forms_agree(&mut scene, &forms);
}

#[test]
fn shadow_agrees_with_debezium() {
    let mut scene = scene("shadow");
    let forms = forms(&mut scene, false);
    let mut connect = Connect::start(&connect::worker(&scene));
    for form in &forms {
        connect.create(form);
    }
    all_forms_agree(&mut scene, &forms);

    let run = shadow(&scene, &forms[0], "--events 6000 --grace 3m");
    let without = forms[0].clone().set("tombstones.on.delete", "false");
    let without = shadow(&scene, &without, "--events 4500 --grace 3m");
    scene.sql("insert into orders select n, repeat('x', n % 300) from generate_series(11, 1510) n");
    scene.sql(
        "update orders set note = note || 'y' where id > 10; delete from orders where id > 10",
    );
    assert_eq!(counts(&run.report(0)), [6000, 0, 0, 0]);
    finds(without, [4500, 1500, 0, 0], "tombstones.on.delete");
}
