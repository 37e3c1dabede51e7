//! Snapshots of named keys, which also publish the deletes that a consumer has missed.

use serde_json::json;

use super::{
    assert_fold_is_table, connector, post, start, tail, wait_cause, wait_for, without_rows,
};
use crate::changes::{json, scene, summary, topic};
use crate::support::command::{Finished, run};
use crate::support::manual::{run_sample, snippet};
use crate::support::{Connector, Scene, Walpost, cleanup, wait};

pub(super) fn snapshot(
    scene: &Scene,
    walpost: &mut Walpost,
    table: &str,
    keys: &str,
    more: &[&str],
) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys).unwrap();
    let url = format!("127.0.0.1:{}", walpost.port());
    let path = file.path().to_str().unwrap();
    let command = [
        "snapshot",
        &scene.name,
        "--url",
        &url,
        "--table",
        table,
        "--keys",
        path,
    ];
    run(&[&command, more].concat())
}

fn every_table(scene: &Scene) -> Connector {
    without_rows(scene).without("table.include.list")
}

#[test]
fn missed_deletes_are_published_in_batches_and_only_within_the_limit() {
    for exactly_once in [false, true] {
        let mut scene = scene("missed");
        scene.sql("insert into orders select generate_series(1, 1100)");
        let connector = connector(&scene).set("provide.transaction.metadata", "true");
        let transactions = format!("{}.transaction", scene.name);
        scene.kafka.create_topic(&transactions, 1, &[]);
        let worker = scene.worker_for(exactly_once);
        let mut walpost = Walpost::start(&worker, &[&connector]);
        walpost.wait_streaming();
        walpost.allow("may have left out some of its changes");
        let name = scene.name.clone();
        scene.sql(&format!(
            "alter publication {name} set (publish = 'insert');
             delete from orders where id % 10 = 0; update orders set note = 'missed' where id = 1;
             alter publication {name} set (publish = 'insert, update, delete')"
        ));
        let keys = String::from_iter((1..=1100).map(|id| format!("{id}\r\n")));
        let file = cleanup::folder("keys").join("keys.csv");
        std::fs::write(&file, format!("\u{feff}ID\r\n{keys}")).unwrap();
        let start = "walpost snapshot shop.changes.json --table public.orders";
        let command = snippet("docs/incremental-snapshots.md", start)
            .replace("keys.csv", file.to_str().unwrap());
        let command = format!("{command} --url 127.0.0.1:{}", walpost.port());
        run_sample(&command, &worker, &connector)
            .expect(3)
            .says(&["nothing was published: 110 of the 1100 keys have no row"]);
        assert_eq!(tail(&scene, "orders").complete().len(), 1100);

        run_sample(&format!("{command} --max-deletes 110"), &worker, &connector)
            .expect(0)
            .says(&["public.orders  completed  990 rows, 110 deletes"]);
        let records = assert_fold_is_table(&mut scene, "orders");
        assert_eq!(records.len(), 1100 + 990 + 2 * 110);

        // The deletes belong to no transaction.
        scene.sql("insert into orders values (0)");
        let mut ends = scene.follow(&[&transactions]);
        wait::until("a transaction ends", wait::SOON, || {
            let mut values = ends.complete().iter().map(|it| json(&it.value));
            values.any(|it| it["event_count"] == 1)
        });
        walpost.stop();
    }
}

#[test]
fn the_requests_for_a_long_list_share_a_dry_run_and_a_reading_connection() {
    const NEXT: &str = "select nextval('connections')";
    let mut scene = scene("long_list");
    scene.sql(
        "insert into orders select generate_series(1, 3000);
         create sequence connections; grant usage on sequence connections to public",
    );
    let count = format!("{NEXT} where current_setting('application_name') = 'walpost snapshot'");
    let connector = without_rows(&scene).set("database.initial.statements", &count);
    let mut walpost = start(&scene, &connector);
    let before = scene.number(NEXT).unwrap();
    let keys: String = (1..=3000).map(|id| format!("{id}\n")).collect();
    snapshot(&scene, &mut walpost, "public.orders", &keys, &[]).expect(0);
    assert_eq!(tail(&scene, "orders").complete().len(), 3000);
    // The key's columns, the dry run and three lookups take one each, and all chunks another. That one is
    // replaced if the machine stalls.
    let connections = scene.number(NEXT).unwrap() - before - 1;
    assert!((6..=7).contains(&connections), "{connections}");
    walpost.stop();
}

#[test]
fn composite_keys_are_looked_up_without_a_scan_of_the_table() {
    // An index-only scan fetches no row of the table.
    const READ: &str = "select seq_tup_read + idx_tup_read from pg_stat_user_tables
        join pg_stat_user_indexes using (relid, relname) where relname = 'lines'";
    let mut scene = scene("composite_keys");
    scene.sql(
        "create table lines (shop text collate \"C\", id int, primary key (shop, id));
         insert into lines select 's' || n % 10, n from generate_series(1, 50000) n; analyze lines",
    );
    let mut walpost = start(&scene, &every_table(&scene));
    let keys: String = (1..=10).map(|n| format!("s9,{}\n", n * 10 - 1)).collect();
    let keys = format!("{keys}s9,49999\ns9,50000\n");
    snapshot(&scene, &mut walpost, "public.lines", &keys, &[])
        .expect(0)
        .says(&["public.lines  completed  11 rows, 1 delete"]);
    walpost.stop();
    // The request and the chunk each find the rows. A session reports that when it ends.
    let read = wait::value("the reads are counted", wait::SOON, || {
        scene.number(READ).filter(|read| *read >= 22)
    });
    assert!(read < 1000, "{read} rows were read");
}

#[test]
fn postgres_spells_each_key_and_a_wrong_one_publishes_nothing() {
    const LIVE: &str = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let mut scene = scene("spelling");
    scene.sql(&format!(
        "create domain code as varchar(3);
         create table item (code code, id uuid, total numeric(4, 1), n int not null, primary key (id, code, total));
         insert into item values ('a''b', '{LIVE}', 1.5, 7)"
    ));
    scene.kafka.create_topic(&topic(&scene, "item"), 1, &[]);
    let mut walpost = start(&scene, &every_table(&scene));
    let live = format!("{},a'b,01.50\n", LIVE.to_uppercase());
    for wrong in [
        "secret,a,1",
        &format!("{LIVE},a'bsecret,1.5"),
        &format!("{LIVE},a'b,1.54"),
    ] {
        let keys = format!("{live}{LIVE},x,1\n\n{wrong}\n{LIVE},y,1\n");
        let failed = snapshot(&scene, &mut walpost, "public.item", &keys, &[]).expect(2);
        let failed = failed.says(&["line 4 is not a valid key for (id, code, total)"]);
        assert!(!format!("{failed:?}{}", walpost.log()).contains("secret"));
    }
    assert_eq!(tail(&scene, "item").complete().len(), 0);

    let keys = format!("{live}{},x,2\n", LIVE.to_uppercase());
    snapshot(&scene, &mut walpost, "public.item", &keys, &[]).expect(0);
    let mut tail = tail(&scene, "item");
    let records = tail.exactly(3);
    assert_eq!(summary(records), "r d -");
    let key = json!({ "id": LIVE, "code": "x", "total": "FA==" });
    assert_eq!(
        [json(&records[1].key), json(&records[2].key)],
        [key.clone(), key]
    );
    walpost.stop();
}

#[test]
fn a_key_with_two_readings_is_rejected_with_the_accepted_spelling() {
    let mut scene = scene("readings");
    scene.sql(
        r"create domain workday as date;
          create table item (d workday, z timestamptz, s timestamp, t time, b bytea, primary key (d, z, s, t, b));
          insert into item values ('2024-03-13', '2024-03-04 10:00Z', '2024-03-04 10:00', '10:00', '\x0a0b')",
    );
    scene.kafka.create_topic(&topic(&scene, "item"), 1, &[]);
    let mut walpost = start(&scene, &every_table(&scene));
    let live = json!({
        "d": "03/13/2024", "z": "2024-03-04T12:00+02", "s": "4 Mar 2024 10:00Z", "t": "10:00", "b": r"\x0A0B",
    });
    for (column, text) in [
        ("d", "04.03.2024"),
        ("d", "yesterday"),
        ("z", "2024-03-04 10:00"),
        ("z", "2024-03-04 10:00 UTC+2"),
        ("z", "2024-10-27 02:30 Europe/Berlin"),
        ("s", "2024-03-04 10:00+02"),
        ("t", "120000"),
        ("b", "Cgs="),
    ] {
        let mut key = live.clone();
        key[column] = text.into();
        let keys = format!("{live}\n{key}");
        let cause = format!("line 2 has an ambiguous value for {column}");
        let advice = format!("write {column} as ");
        let failed = snapshot(&scene, &mut walpost, "public.item", &keys, &[])
            .expect(2)
            .says(&[&cause, &advice]);
        assert!(!failed.text().contains(text), "{text}");
    }
    assert!(!walpost.log().contains("04.03.2024"));
    snapshot(&scene, &mut walpost, "public.item", &live.to_string(), &[]).expect(0);
    assert_eq!(summary(tail(&scene, "item").complete()), "r");
    walpost.stop();
}

#[test]
fn a_table_is_refused_if_a_delete_could_hit_another_row() {
    let mut scene = scene("refused");
    scene.sql(
        "create extension citext; create table folded (id citext primary key);
         create table rounded (id timestamp primary key); create table rekeyed (id int primary key, n int);
         create table pair (id int, n int, primary key (id, n)); create table valued (id int primary key);
         create table shared_a (id int primary key); create table shared_b (id int primary key);
         create table kept (id int primary key); create table keyless (id int);
         create table texts (id int, n int, primary key (id, n)); create table masked (id int primary key);
         create table routed (id int primary key, aggregatetype text, aggregateid text, payload text);
         create table renamed (id int primary key, ssn text);
         alter table keyless replica identity full; alter table rekeyed replica identity full",
    );
    let mut connector = every_table(&scene)
        .set("time.precision.mode", "connect")
        .set("message.key.columns", "public.rekeyed:n")
        .set("transforms", "pair,valued,kept,masked,routed,shared")
        .set(
            "key.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        )
        .without("key.converter.schemas.enable")
        .set("column.exclude.list", "public.renamed.ssn")
        .set("column.rule.mismatch.strategy", "warn")
        .set(
            "transforms.masked.type",
            "org.apache.kafka.connect.transforms.MaskField$Value",
        )
        .set("transforms.masked.fields", "op")
        .set(
            "transforms.routed.type",
            "io.debezium.transforms.outbox.EventRouter",
        )
        .set("predicates", "pair,valued,kept,masked,routed")
        .set(
            "transforms.pair.type",
            "org.apache.kafka.connect.transforms.ExtractField$Key",
        )
        .set("transforms.pair.field", "id")
        .set(
            "transforms.valued.type",
            "org.apache.kafka.connect.transforms.ValueToKey",
        )
        .set("transforms.valued.fields", "op")
        .set(
            "transforms.kept.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set("transforms.kept.delete.tombstone.handling.mode", "drop")
        .set(
            "transforms.shared.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.shared.regex", "(.*)_[ab]")
        .set("transforms.shared.replacement", "$1");
    for name in ["pair", "valued", "kept", "masked", "routed"] {
        let class = "org.apache.kafka.connect.transforms.predicates.TopicNameMatches";
        connector = connector
            .set(&format!("transforms.{name}.predicate"), name)
            .set(&format!("predicates.{name}.type"), class)
            .set(&format!("predicates.{name}.pattern"), &format!(".*{name}"));
    }
    let mut walpost = Walpost::start(&scene.worker(), &[&connector])
        .allowing_codes(&["rows_changed_without_events", "table_withheld"]);
    walpost.wait_streaming();
    scene.sql("alter table renamed rename ssn to tax");
    for (table, cause) in [
        ("renamed", "a mask or filter no longer applies"),
        ("texts", "StringConverter can give"),
        ("masked", "its deletes cannot be published"),
        ("routed", "an Event Router takes its rows"),
        ("folded", "equal keys can have different texts in column id"),
        ("rounded", "can have the same encoding"),
        ("rekeyed", "because of message.key.columns"),
        (
            "pair",
            "the transform pair can give different rows the same key",
        ),
        ("valued", "is a ValueToKey"),
        ("kept", "drops its deletes"),
        ("keyless", "no primary key"),
        ("shared_a", "with public.shared_b"),
        ("shared_.", "exactly one table"),
        ("none", "no table that is selected"),
    ] {
        let table = format!("public.{table}");
        snapshot(&scene, &mut walpost, &table, "1", &[])
            .expect(2)
            .says(&[cause]);
    }
    for (mut body, cause) in [
        (json!({ "keys": [] }), "names no key"),
        (json!({ "keys": vec![1; 1001] }), "more than 1,000 keys"),
        (
            json!({ "keys": vec![1; 10_001], "dry_run": true }),
            "more than 10,000 keys",
        ),
        (
            json!({ "keys": [1], "condition": "true" }),
            "neither a stop nor",
        ),
        (json!({ "dry_run": true }), "need keys"),
        (json!({ "pin_to_partition": true }), "needs keys"),
        (
            json!({ "keys": [1, null] }),
            "the key at index 1 has a value",
        ),
        (
            json!({ "keys": [1, 2], "max_deletes": 1 }),
            "2 of the keys have no row",
        ),
    ] {
        body["tables"] = json!(["public.orders"]);
        let answer = post(&scene, &mut walpost, "", &body);
        assert!(
            answer.status == 400 && answer.body.contains(cause),
            "{}",
            answer.body
        );
    }
    assert_eq!(tail(&scene, "orders").complete().len(), 0);
    walpost.stop();
}

#[test]
fn a_waiting_request_outlasts_a_restart_and_deletes_only_what_is_absent_then() {
    let mut scene = scene("waiting_keys");
    scene.sql("insert into orders values (1), (2), (3)");
    let connector = without_rows(&scene);
    let mut walpost = start(&scene, &connector);
    let request = |scene: &Scene, walpost: &mut Walpost, keys: serde_json::Value| {
        let body = json!({ "tables": ["public.orders"], "keys": keys, "max_deletes": 2 });
        post(scene, walpost, "", &body)
    };
    // A chunk waits for a writer that was open at the start.
    let mut writer = scene.connect();
    let mut hold = |scene: &Scene, walpost: &mut Walpost, sql: &str| {
        walpost.stop();
        writer.batch_execute(sql).unwrap();
        *walpost = start(scene, &connector).allowing_codes(&[
            "incremental_snapshot_failed",
            "key_changed",
            "rows_changed_without_events",
        ]);
    };
    hold(&scene, &mut walpost, "begin; insert into orders values (4)");
    assert_eq!(
        request(&scene, &mut walpost, json!([1, "4", { "id": 5 }])).status,
        202
    );
    wait_cause(
        &scene,
        &mut walpost,
        "orders",
        ("waiting", "must end first"),
    );
    hold(&scene, &mut walpost, "commit");
    wait_for(&scene, &mut walpost, "orders", |it| {
        it["state"] == "completed"
    });
    assert_eq!(summary(tail(&scene, "orders").complete()), "c4 r1 r4 d5 -5");

    hold(
        &scene,
        &mut walpost,
        "begin; delete from orders where id < 4",
    );
    for _ in 0..4 {
        assert_eq!(request(&scene, &mut walpost, json!([1, 2, 3])).status, 202);
    }
    let refused = request(&scene, &mut walpost, json!([1]));
    assert!(
        refused.body.contains("too many requests"),
        "{}",
        refused.body
    );
    hold(&scene, &mut walpost, "commit");
    wait_cause(
        &scene,
        &mut walpost,
        "orders",
        ("failed", "than --max-deletes allows"),
    );

    hold(
        &scene,
        &mut walpost,
        "begin; lock orders in row exclusive mode; insert into orders values (9)",
    );
    assert_eq!(request(&scene, &mut walpost, json!([4])).status, 202);
    hold(
        &scene,
        &mut walpost,
        "alter table orders alter id type bigint; commit",
    );
    wait_cause(
        &scene,
        &mut walpost,
        "orders",
        ("failed", "name the keys again"),
    );
    let records = summary(tail(&scene, "orders").complete());
    assert!(records.ends_with("d5 -5 d1 -1 d2 -2 d3 -3 c9"), "{records}");
    walpost.stop();
}

#[test]
fn a_row_that_a_policy_hides_is_an_error_and_no_delete() {
    let mut scene = scene("policy_keys");
    let role = scene.name.clone();
    scene.sql(&format!(
        "create role {role} login replication password 'secret-{role}'; grant select on orders to {role};
         create publication {role} for table orders; insert into orders values (1), (2);
         alter table orders enable row level security; create policy one on orders using (id = 1)"
    ));
    let connector = without_rows(&scene)
        .set("database.user", &role)
        .set("database.password", &format!("secret-{role}"));
    let mut walpost = start(&scene, &connector);
    snapshot(&scene, &mut walpost, "public.orders", "2", &[])
        .expect(2)
        .says(&["row-level security"]);
    assert_eq!(tail(&scene, "orders").complete().len(), 0);
    walpost.stop();
}
