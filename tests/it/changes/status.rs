//! What the metrics, `/status` and the web UI show of change events.

use serde_json::json;

use super::{connector, scene, tail};
use crate::support::command::run;
use crate::support::{Walpost, wait};

#[test]
fn records_are_counted_by_operation_and_nothing_claims_or_offers_proof() {
    let mut scene = scene("status");
    scene.sql("insert into orders values (1, 'old'), (2, 'old')");
    let connector = connector(&scene).set("skipped.operations", "none");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    scene.sql(
        "insert into orders values (3, 'new'); update orders set note = 'x';
         update orders set id = 4 where id = 3; truncate orders",
    );
    tail(&scene, "orders").at_least(10);
    let expected = json!({
        "read": 2, "create": 2, "update": 3, "delete": 1, "tombstone": 1, "truncate": 1, "message": 0
    });
    wait::until("all are counted", wait::SOON, || {
        walpost.get("/status").json()["connectors"][0]["operations"] == expected
    });
    let metrics = walpost.metrics();
    let updates = metrics.sum("walpost_change_events_total", &[("operation", "update")]);
    assert_eq!(updates, 3.0);
    for (operation, count) in [("Create", 2.0), ("Update", 3.0), ("Delete", 1.0)] {
        let name = format!("debezium_metrics_TotalNumberOf{operation}EventsSeen");
        assert_eq!(metrics.sum(&name, &[("context", "streaming")]), count);
    }

    let address = format!("127.0.0.1:{}", walpost.port());
    let status = wait::value("all is well", wait::SOON, || {
        Some(run(&["status", &address])).filter(|status| status.code == Some(0))
    });
    let status = status.says(&["not verified: change events"]);
    assert!(!status.stdout.contains("verify.interval.ms"), "{status:?}");
    let page = walpost
        .get(&format!("/page/connectors/{}", scene.name))
        .body;
    assert!(page.contains("<dt>update</dt><dd>3 records</dd>"), "{page}");
    for hidden in ["Find an event", "Missing events", "Repair", "Dead letters"] {
        assert!(!page.contains(hidden), "{hidden}: {page}");
    }
}
