//! `walpost reconcile`: what differs is found, repaired and reported; what only moves is not.

pub(crate) mod hidden;
mod pooler;
mod read_model;
mod sink;

use std::path::Path;

use serde_json::Value;

use crate::cluster::takeover::distributed;
use crate::http::page::inspect;
use crate::sql::resend::scene;
use crate::support::advice::paste;
use crate::support::command::{Finished, run_files, show_files};
use crate::support::manual::{indented_block, run_psql_sample, snippet};
use crate::support::pause::Pauses;
use crate::support::{Browser, Connector, Scene, Walpost, http, postgres, wait};

/// The published outbox has identifiers of its own.
const ORDERS: &str = "
    alter table outbox alter column id type text;
    create table orders (id text primary key, status text, sku text default 'A', qty int default 1, updated_at timestamptz default now());";

const RESEND: &str = "
    INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload, resend)
    SELECT 'E-' || id || '-RESEND', 'order', id, 'OrderConfirmed',
           jsonb_build_object('orderId', id, 'status', status, 'sku', sku, 'qty', qty), true
    FROM orders WHERE id = :key AND status = :state FOR UPDATE
    ON CONFLICT DO NOTHING";

/// A reconciliation of the scene's business rows.
pub(crate) fn reconciliation(scene: &Scene, business: &str) -> Connector {
    Connector::new(
        &scene.name,
        &[
            ("database.hostname", "127.0.0.1"),
            ("database.port", &scene.postgres.port().to_string()),
            ("database.user", postgres::USER),
            ("database.password", postgres::PASSWORD),
            ("database.dbname", &scene.name),
            ("reconcile.business", business),
        ],
    )
}

fn orders(scene: &Scene) -> Connector {
    reconciliation(scene, "SELECT id AS key, NULL AS version, status AS state FROM orders WHERE updated_at >= :since;")
        .set(
            "reconcile.log",
            "SELECT DISTINCT ON (aggregateid) aggregateid AS key, payload->>'status' AS state
             FROM outbox WHERE aggregatetype = 'order' AND created_at >= :since
             ORDER BY aggregateid, created_at DESC -- the newest",
        )
        .set("reconcile.repair.log", RESEND)
}

pub(crate) fn reconcile(scene: &Scene, options: &[&str], file: &Connector) -> Finished {
    let words: Vec<&str> = ["reconcile"].iter().chain(options).copied().collect();
    show_files(&words, &scene.worker(), &[file])
}

/// What a run answers, and its exit code.
#[track_caller]
pub(crate) fn expect(finished: Finished, code: i32, lines: &[&str]) {
    let finished = finished.expect(code);
    assert_eq!(
        finished.stdout.lines().collect::<Vec<_>>(),
        lines,
        "{finished:#?}"
    );
}

/// Orders O-1001 to O-1005, of which O-1004 has no event.
fn five_orders() -> Scene {
    let mut scene = scene(&["outbox.sql", "reconcile.sql"]);
    scene.sql(ORDERS);
    scene.sql(
        "insert into orders select 'O-' || n, 'CONFIRMED' from generate_series(1001, 1005) n;
         insert into outbox (id, aggregatetype, aggregateid, type, payload)
         select 'E-' || id, 'order', id, 'OrderConfirmed', jsonb_build_object('status', status)
         from orders where id <> 'O-1004'",
    );
    scene
}

#[test]
fn an_order_without_its_event_is_found_and_the_event_sent_after_all() {
    let mut scene = five_orders();
    let file = orders(&scene);
    let found = "MISSING_EVENT   O-1004  business CONFIRMED, log none";
    let totals = "5 keys, 1 difference, 0 in flight";
    let run = || reconcile(&scene, &[], &file);
    let finished = scene.beside_migration("lock outbox", "AccessShareLock", "lock orders", run);
    expect(finished, 3, &[found, totals]);
    let json = reconcile(&scene, &["--format", "json"], &file).expect(3);
    let lines: Vec<&str> = json.stdout.lines().collect();
    assert_eq!(
        lines,
        [
            r#"{"class":"MISSING_EVENT","key":"O-1004","business":{"version":null,"state":"CONFIRMED"},"log":null,"read":null}"#,
            &format!(
                r#"{{"name":"{}","keys":5,"differences":1,"in_flight":0}}"#,
                scene.name
            ),
        ]
    );

    let repaired = format!("{found} (repaired)");
    let left = "5 keys, 0 differences, 0 in flight";
    expect(
        reconcile(&scene, &["--repair", "log"], &file),
        0,
        &[&repaired, left],
    );
    expect(reconcile(&scene, &["--repair", "log"], &file), 0, &[left]);
    let resent = "select count(*) from outbox where id = 'E-O-1004-RESEND' and resend";
    assert_eq!(scene.number(resent), Some(1));

    let reports = "select jsonb_agg(to_jsonb(r) order by started_at)::text from reconcile_report r
                   where finished_at > started_at and since between started_at - interval '25 hours' and started_at - interval '23 hours'";
    let reports: String = scene.client().query_one(reports, &[]).unwrap().get(0);
    let reports: Vec<Value> = serde_json::from_str(&reports).unwrap();
    let differences: Vec<_> = reports
        .iter()
        .map(|report| report["differences"].as_i64())
        .collect();
    assert_eq!(differences, [Some(1), Some(1), Some(0), Some(0)]);
    assert_eq!(reports[0]["keys"], 5);
    assert_eq!(reports[0]["findings"][0]["key"], "O-1004");
    assert_eq!(reports[2]["findings"][0]["repaired"], true);
}

#[test]
fn a_repair_that_changes_no_row_is_reported() {
    let scene = five_orders();
    let warning = "reconcile.repair.log changed no row";
    let update = "UPDATE outbox SET type = 'OrderConfirmed' WHERE aggregateid = :key";
    let file = orders(&scene).set("reconcile.repair.log", update);
    for _ in 0..2 {
        reconcile(&scene, &["--repair", "log"], &file)
            .expect(3)
            .says(&[warning, "let it insert a row"]);
    }
    let repaired = reconcile(&scene, &["--repair", "log"], &orders(&scene)).expect(0);
    assert!(!repaired.text().contains(warning));
}

/// The file that `connector-configs` has, with other addresses.
#[test]
fn the_example_runs() {
    const PAGE: &str = "docs/reconcile.md";
    let mut scene = scene(&["outbox.sql"]);
    let create_reports = snippet(PAGE, "walpost sql reconcile");
    run_psql_sample(&create_reports.replace("psql shop", "psql"), &scene);
    scene.sql(&snippet(PAGE, "CREATE INDEX"));
    scene.sql(
        "create table orders (id int primary key, version int, status text, updated_at timestamptz default now());
         create table order_view (id text primary key, version bigint, status text, updated_at timestamptz default now());
         insert into orders select n, 1, 'PAID' from generate_series(1, 2) n;
         insert into order_view select id, version, status from orders;
         insert into outbox (aggregatetype, aggregateid, type, version, payload)
         select 'order', id, 'OrderPaid', version, jsonb_build_object('status', status) from orders",
    );
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("connector-configs/reconcile.json");
    let example: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let ours = reconciliation(&scene, "").without("reconcile.business");
    let url = format!(
        "postgresql://127.0.0.1:{}/{}",
        scene.postgres.port(),
        scene.name
    );
    let ours = ours
        .set("connection.url", &url)
        .set("connection.username", postgres::USER)
        .set("connection.password", postgres::PASSWORD);
    let mut file = ours.clone();
    for (property, value) in example["config"].as_object().unwrap() {
        if ours.get(property).is_empty() && property != "bootstrap.servers" {
            file = file.set(property, value.as_str().unwrap());
        }
    }
    for (property, start) in [
        (
            "business",
            "SELECT id AS key, version, status AS state FROM orders",
        ),
        ("log", "SELECT DISTINCT"),
        (
            "read",
            "SELECT id AS key, version, status AS state FROM order_view",
        ),
        ("repair.read", "INSERT INTO order_view"),
    ] {
        let shown = indented_block(PAGE, start).replace('\n', " ");
        assert_eq!(shown, file.get(&format!("reconcile.{property}")));
    }
    expect(
        reconcile(&scene, &[], &file),
        0,
        &["2 keys, 0 differences, 0 in flight"],
    );
    let checked = run_files(&["check"], &scene.worker(), &[&file]).expect(5);
    checked.says(&[
        "reports are kept",
        "the statements are valid",
        "slot \"debezium\" does not exist",
    ]);
    scene.sql("alter table order_view drop constraint order_view_pkey");
    run_files(&["check"], &scene.worker(), &[&file]).says(&["plan reconcile.repair.read", "42P10"]);
    run_files(&["validate"], &scene.worker(), &[&file]).expect(0);
    for refusing in [&["offsets", "show"][..], &["dlq", "list"]] {
        run_files(refusing, &scene.worker(), &[&file]).expect(2);
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]
fn on_a_schedule_differences_are_counted_and_end_nothing() {
    let mut scene = five_orders();
    let file = orders(&scene)
        .set("reconcile.interval.ms", "100")
        .set("reconcile.all.interval.ms", "3600000");
    // As long as another run has it.
    let name = scene.name.clone();
    let lock = format!("hashtext('walpost reconcile'), hashtext('{name}')");
    scene.sql(&format!("select pg_advisory_lock({lock})"));
    let pauses = Pauses::new();
    let busy = pauses.at("reconcile_lock_busy");
    let mut walpost = pauses.start(&scene.worker(), &[&file]);
    busy.release();
    scene.sql(&format!("select pg_advisory_unlock({lock})"));
    walpost.wait_ready();
    let count = |walpost: &mut Walpost, class: &str| {
        let metrics = walpost.metrics();
        metrics.get("walpost_reconcile_findings", &[("class", class)])
    };
    wait::until("the missing event is counted", wait::SOON, || {
        count(&mut walpost, "MISSING_EVENT") == Some(1.0)
    });
    assert_eq!(count(&mut walpost, "ORPHAN_EVENT"), Some(0.0));
    assert!(!walpost.log().contains("O-1004"), "keys are data");
    scene.sql("delete from orders where id = 'O-1004'");
    wait::until("it is gone", wait::SOON, || {
        count(&mut walpost, "MISSING_EVENT") == Some(0.0)
    });
    walpost.stop();
    let whole = "select count(*) from reconcile_report where since = '-infinity'";
    assert_eq!(scene.number(whole), Some(1), "one of all runs");
}

#[test]
fn a_cluster_runs_a_file_without_a_class() {
    let scene = five_orders();
    let mut walpost = Walpost::start(&distributed(&scene), &[]);
    walpost.wait_ready();
    let json = [("Content-Type", "application/json")];
    let body = orders(&scene).json();
    let created = http::send(walpost.port(), "POST", "/connectors", &json, &body).unwrap();
    assert_eq!(created.status, 201, "{}", created.body);
    let step = wait::value("the difference is found", wait::SOON, || {
        let verdict = &walpost.get("/status").json()["verdict"];
        let step = &verdict["connectors"][0]["problems"][0]["steps"][1]["text"];
        step.as_str().map(str::to_owned)
    });
    paste(&step, walpost.port()).expect(0).says(&["(repaired)"]);
}

/// The first run compares all rows, so it also finds a difference that is older than the window.
#[test]
fn the_page_explains_a_difference_and_its_steps_repair_it() {
    let browser = Browser::start();
    let mut scene = five_orders();
    scene.sql("update orders set updated_at = now() - interval '3 days' where id = 'O-1004'");
    let file = orders(&scene).set("reconcile.all.interval.ms", "3600000");
    let mut walpost = Walpost::start(&scene.worker(), &[&file]);
    let port = walpost.port();
    browser.open(&format!(
        "http://127.0.0.1:{port}/page/connectors/{}",
        scene.name
    ));
    browser.wait_text(
        "#verdict",
        "MISSING_EVENT (1 key): The business row has no event",
        wait::SOON,
    );
    browser.wait_text("#figures", "next run in 4 min", wait::SOON);
    inspect(&browser, "reconciliation");
    let list = browser.text("#verdict .step");
    paste(&list, port).expect(3).says(&["O-1004"]);
    paste(&browser.text("#verdict .step:last-of-type"), port).expect(0);
    paste(&list, port).expect(0);
}

#[test]
fn a_query_that_cannot_be_compared_is_refused_with_what_to_do() {
    let scene = five_orders();
    let file = orders(&scene);
    for (property, query, told) in [
        (
            "reconcile.log",
            "SELECT 'a' AS key, 'S' AS state FROM orders",
            "DISTINCT ON",
        ),
        (
            "reconcile.log",
            "SELECT id FROM orders",
            "columns key, version and state",
        ),
        (
            "reconcile.log",
            "SELECT id AS key, status AS state FROM order",
            "reconcile.log",
        ),
        (
            "reconcile.business",
            "SELECT NULL AS key, 'S' AS state",
            "key is null",
        ),
        (
            "reconcile.business",
            "SELECT id AS key, :until AS state FROM orders",
            "there is no parameter :until",
        ),
        (
            "reconcile.business",
            "WITH gone AS (DELETE FROM orders RETURNING *) SELECT id AS key, status AS state FROM gone",
            "reconcile.business",
        ),
    ] {
        let refused = reconcile(&scene, &[], &file.clone().set(property, query));
        refused.expect(2).says(&[told]);
    }
    let refused = reconcile(&scene, &["--repair", "read"], &file);
    refused
        .expect(2)
        .says(&["reconcile.repair.read is not set"]);
}

#[test]
fn a_right_that_is_missing_is_told_before_a_run() {
    let mut scene = five_orders();
    let reader = format!("{}_reader", scene.name);
    scene.sql(&format!(
        "create role {reader} login password '{}'; grant select on orders to {reader}",
        postgres::PASSWORD
    ));
    let file = orders(&scene).set("database.user", &reader);
    let check = || run_files(&["check"], &scene.worker(), &[&file]);
    for (missing, told) in [
        ("outbox", "permission denied for table outbox"),
        ("reconcile_report", "GRANT SELECT, INSERT, DELETE"),
        ("orders", "run reconcile.repair.log: permission denied"),
    ] {
        check().expect(2).says(&[told]);
        let mut owner = scene.connect();
        let grant = format!("grant select, insert, update, delete on {missing} to {reader}");
        owner.batch_execute(&grant).unwrap();
    }
    check().expect(0).says(&["reports are kept"]);
}

#[test]
fn a_repair_that_is_refused_does_not_stop_the_others() {
    let mut scene = five_orders();
    scene.sql("delete from outbox where aggregateid = 'O-1001'");
    let file = orders(&scene).set(
        "reconcile.repair.log",
        "INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload)
         SELECT :key, 'order', :key, 'T', jsonb_build_object('status', :state, 'one', 1 / (right(:key, 1)::int - 1))",
    );
    let finished = reconcile(&scene, &["--repair", "log"], &file);
    for text in [
        "reconcile.repair.log",
        "SQLSTATE 22012",
        "class=\"poison\"",
        "keys=1",
    ] {
        assert!(finished.stderr.contains(text), "{text}: {finished:#?}");
    }
    assert!(!finished.stderr.contains("O-1001"), "keys are data");
    let lines = [
        "MISSING_EVENT   O-1001  business CONFIRMED, log none",
        "MISSING_EVENT   O-1004  business CONFIRMED, log none (repaired)",
        "5 keys, 1 difference, 0 in flight",
    ];
    expect(finished, 3, &lines);
}
