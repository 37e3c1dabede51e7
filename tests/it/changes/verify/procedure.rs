//! The warning that topics may differ from their tables, and how it ends.

use serde_json::json;

use super::{Site, counts, every_table};
use crate::changes::incremental::assert_fold_is_table;
use crate::changes::{ORDERS, scene, tail, topic};
use crate::postgres::failover::wait_replayed;
use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::postgres::Shutdown;
use crate::support::{Kafka, Postgres, Scene, Walpost, http, wait};

const GAP: &str = "deletes may be missing";

fn wait_well(site: &mut Site) {
    let url = site.url();
    wait::until("all is well", wait::SOON, || {
        run(&["status", &url]).code == Some(0)
    });
}

#[test]
fn after_a_lost_slot_a_repair_publishes_the_deletes_and_clears_the_warning() {
    for exactly_once in [false, true] {
        let mut scene = scene("procedure");
        scene.sql("insert into orders select generate_series(1, 300)");
        let (worker, connector) = (scene.worker_for(exactly_once), every_table(&scene));
        let mut site = Site::start(scene, worker, connector);
        assert_eq!(counts(&site.result(&[], "verified")), "300 equal");
        site.walpost.stop();
        wait::until("the slot is free", wait::SOON, || {
            site.scene.walsender().is_none()
        });
        site.verify(&[]).expect(5).says(&["does not stream"]);
        site.scene.drop_slot();
        site.scene
            .sql("delete from orders where id > 180; update orders set id = 0 where id = 1");
        let steps = ["snapshot.mode=when_needed", "walpost verify --repair"];
        site.verify(&[])
            .expect(3)
            .says(&steps)
            .says(&["verdict: the slot has a gap"]);

        site.connector = site.connector.set("snapshot.mode", "when_needed");
        site.walpost = Walpost::start(&site.worker, &[&site.connector]).allowing("is gone");
        site.walpost.wait_streaming();
        site.restart();
        site.walpost.allow_any_warning();
        run(&["status", &site.url()])
            .expect(3)
            .says(&[GAP, "walpost verify --repair"]);
        assert_eq!(site.walpost.metrics().sum("walpost_loss_causes", &[]), 1.0);
        site.verify(&[])
            .expect(3)
            .says(&["public.orders: orphaned: {\"id\":1}", "--repair"]);
        site.verify(&["--repair"])
            .expect(3)
            .says(&["no delete was published", "--max-deletes 121"]);
        assert_eq!(tail(&site.scene, "orders").complete().len(), 300 + 180);
        assert!(site.warnings().contains(GAP));

        let result = site.result(&["--repair", "--max-deletes", "121"], "repaired");
        assert_eq!(counts(&result), "180 equal, 121 orphaned");
        assert_eq!(
            (&result["repaired"], &result["warning"]),
            (&json!(121), &json!("cleared"))
        );
        assert_fold_is_table(&mut site.scene, "orders");
        site.walpost.kill();
        site.walpost = site.walpost.again();
        site.walpost.wait_streaming();
        wait_well(&mut site);
    }
}

#[test]
fn a_skipped_row_warns_until_a_comparison_of_all_tables_has_followed_it() {
    let create = "create table prices (id int primary key, amount numeric(4, 1) not null)";
    let mut site = Site::new("skipped", create, |it| it.set("errors.tolerance", "all"))
        .allowing_codes(&["event_dropped", "rows_changed_without_events"]);
    site.deliver("insert into prices values (1, 'NaN'), (2, 2)");
    site.restart();
    assert!(site.warnings().contains("a row was skipped"));
    site.verify(&["--repair"]).expect(3).says(&[
        "public.prices: poison: {\"id\":1}",
        "its row cannot be published",
    ]);

    site.deliver("update prices set amount = 1 where id = 1");
    let path = format!("/connectors/{}/drift/clear", site.scene.name);
    let headers = [("content-type", "application/json")];
    for (body, status) in [(r#"{"id": "earlier"}"#, 409), (r#"{"ids": []}"#, 400)] {
        let answer = http::send(site.walpost.port(), "POST", &path, &headers, body).unwrap();
        assert_eq!(answer.status, status, "{}", answer.body);
    }
    site.verify(&["--table", "public.prices"])
        .expect(0)
        .says(&["compare all tables"]);
    let fewer = site
        .connector
        .clone()
        .set("table.include.list", "public.orders");
    run_files(&["verify", "--url", &site.url()], &site.worker, &[&fewer])
        .expect(0)
        .says(&["other table lists"]);
    let without_url = run_files(&["verify"], &site.worker, &[&site.connector]);
    without_url
        .expect(0)
        .says(&["the connector's warning stays", "--url"]);
    assert!(site.warnings().contains("a row was skipped"));

    site.deliver("insert into prices values (3, 'NaN'); delete from prices where id = 3");
    let listeners = format!("http://{}", site.url());
    let worker = site.worker.clone().set("listeners", &listeners);
    run_files(&["verify"], &worker, &[&site.connector])
        .expect(0)
        .says(&["no longer warns"]);
    wait_well(&mut site);
}

#[test]
fn an_offset_that_skips_changes_warns_until_the_operator_dismisses_it() {
    let mut site = Site::new("dismissed", "insert into orders values (1), (2)", |it| it);
    site.walpost.allow_any_warning();
    site.scene.kafka.delete_records(&site.topic("orders"), 0, 1);
    site.walpost.stop();
    wait::until("the slot is free", wait::SOON, || {
        site.scene.walsender().is_none()
    });
    site.scene.sql("delete from orders where id = 1");
    let at = site.scene.position();
    let lsn = format!("{:X}/{:X}", at >> 32, at & 0xffff_ffff);
    let files = write_files(&site.worker, &[&site.connector]);
    run(&["offsets", "set", &files[0], &files[1], &files[2], &lsn]).expect(0);
    site.walpost = site.walpost.again();
    site.walpost.wait_streaming();

    site.verify(&["--repair"]).expect(0).says(&[
        "has lost its start",
        "--dismiss",
        "verdict: partly verified",
    ]);
    assert!(site.warnings().contains(GAP));
    site.verify(&["--dismiss"])
        .expect(0)
        .says(&["no longer warns"]);
    site.restart();
    wait_well(&mut site);

    // Without an offset, nothing can store the warning.
    site.walpost.stop();
    site.scene.drop_slot();
    let reset = run_files(&["offsets", "reset"], &site.worker, &[&site.connector]);
    reset
        .expect(0)
        .says(&["with a new slot", "walpost verify --repair"]);
}

#[test]
fn after_a_promotion_without_slot_synchronization_the_procedure_makes_the_topic_equal() {
    let primary = Postgres::primary(13, &[]);
    let standby = primary.standby(&[]);
    let mut scene = Scene::bare("promoted", primary, Kafka::shared());
    scene.sql(&format!(
        "{ORDERS}; insert into orders select generate_series(1, 50), 'old'"
    ));
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let hosts = format!(
        "127.0.0.1:{},127.0.0.1:{}",
        scene.postgres.port(),
        standby.port()
    );
    let connector = (every_table(&scene).without("database.port"))
        .set("database.hostname", &hosts)
        .set("snapshot.mode", "when_needed");
    let worker = scene.worker();
    let mut site = Site::start(scene, worker, connector);
    site.walpost.allow_any_warning();
    wait_replayed(&mut site.scene, &standby);

    // Kafka gets changes that the standby never has.
    standby.stop(Shutdown::Fast);
    site.deliver("insert into orders values (51, 'lost'); delete from orders where id = 50");
    site.walpost.kill();
    site.scene.postgres.stop(Shutdown::Immediate);
    standby.start();
    standby.promote();
    site.scene.postgres = standby;
    site.scene.reconnect();
    site.scene
        .sql("delete from orders where id <= 10; update orders set note = 'new' where id = 11");
    site.walpost = site.walpost.again();
    site.walpost.wait_streaming();
    assert!(site.warnings().contains(GAP));

    assert_eq!(
        counts(&site.result(&["--repair"], "repaired")),
        "40 equal, 11 orphaned"
    );
    assert_fold_is_table(&mut site.scene, "orders");
    wait_well(&mut site);
}
