//! The guarantees of delivery, for rows with several records.

use std::io::Write as _;

use serde_json::json;

use super::{ORDERS, connector, json, scene, summary, tail, topic};
use crate::support::{Kafka, Postgres, Scene, Walpost};

/// Random, so that compression does not make it fit.
const LARGE: &str = "(select string_agg(md5(random()::text), '') from generate_series(1, 2000))";

fn scene_with_small_topic() -> Scene {
    let scene = scene("changes");
    let settings = [("max.message.bytes", "20000")];
    scene.kafka.set_topic(&topic(&scene, "orders"), &settings);
    scene
}

#[test]
fn no_offset_passes_a_key_change_whose_last_record_is_rejected() {
    for exactly_once in [false, true] {
        let mut scene = scene_with_small_topic();
        let (worker, connector) = (scene.worker_for(exactly_once), connector(&scene));
        let mut walpost = Walpost::start(&worker, &[&connector]).allowing("max.message.bytes");
        walpost.wait_streaming();
        scene.sql(&format!(
            "insert into orders values (1); update orders set id = 2, note = {LARGE};
             insert into orders values (3)"
        ));
        walpost.expect_exit(4, &["public.orders"]);
        let before = scene.follow(&[&topic(&scene, "orders")]).so_far().len();
        let mut again = walpost.again().allowing("max.message.bytes");
        again.expect_exit(4, &["public.orders"]);

        let settings = [("max.message.bytes", "1000000")];
        scene.kafka.set_topic(&topic(&scene, "orders"), &settings);
        let mut walpost = walpost.again();
        walpost.wait_streaming();
        let mut tail = tail(&scene, "orders");
        let records = tail.complete();
        match exactly_once {
            true => assert_eq!(summary(records), "c1 d1 -1 c2 c3"),
            false => {
                let last = summary(&records[before..]);
                assert!(last.ends_with("d1 -1 c2 c3"), "{last}");
                assert_eq!(summary(&records[..1]), "c1");
            }
        }
        walpost.stop();
    }
}

#[test]
fn a_tolerated_row_is_skipped_whole_and_alone() {
    let mut scene = scene_with_small_topic();
    scene.sql("alter table orders add amount numeric");
    let connector = connector(&scene).set("errors.tolerance", "all");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("errors.tolerance");
    walpost.wait_streaming();
    // The rows of a COPY share an LSN.
    let large = "x".repeat(30_000);
    let mut copy = scene.client().copy_in("copy orders from stdin").unwrap();
    write!(copy, "1\ta\t1\n2\t{large}\t1\n3\tb\tNaN\n4\tc\t1\n").unwrap();
    copy.finish().unwrap();
    scene.sql(&format!(
        "update orders set id = 5, note = {LARGE} where id = 1;
         update orders set id = 6, amount = 'NaN' where id = 4; insert into orders values (7)"
    ));
    let mut tail = tail(&scene, "orders");
    assert_eq!(summary(tail.exactly(3)), "c1 c4 c7");
    let skipped = walpost.metrics().sum("walpost_dropped_events_total", &[]);
    assert_eq!(skipped.to_string(), "4");
    walpost.stop();
}

#[test]
fn a_key_column_that_was_renamed_since_stays_in_the_key() {
    let mut scene = scene("changes");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector(&scene)]);
    walpost.wait_streaming();
    walpost.stop();
    scene.sql(
        "insert into orders values (1); alter table orders replica identity full;
         update orders set id = 2; alter table orders rename id to number; delete from orders",
    );
    let mut walpost = walpost.again();
    walpost.wait_streaming();
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(6);
    assert_eq!(summary(&records[..4]), "c1 d1 -1 c2");
    assert_eq!(json(&records[5].key), json!({"number": 2}));
    walpost.stop();
}

#[test]
fn large_transactions_have_the_same_source_block_as_small_ones() {
    let postgres = Postgres::private(&[("logical_decoding_work_mem", "64kB")]);
    let mut scene = Scene::bare("changes", postgres, Kafka::shared());
    scene.sql(ORDERS);
    scene.sql("create table other (note text); select pg_replication_origin_create('east')");
    scene.kafka.create_topic(&topic(&scene, "orders"), 1, &[]);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector(&scene)]);
    walpost.wait_streaming();
    let bulk = "insert into other select repeat('x', 200) from generate_series(1, 1500)";
    scene.sql(&format!(
        "insert into orders values (1); {bulk}; update orders set id = 2"
    ));
    scene.sql(&format!(
        "select pg_replication_origin_session_setup('east');
         select pg_replication_origin_xact_setup('0/AB', now()); {bulk}; delete from orders"
    ));
    scene.sql("select pg_replication_origin_session_reset(); insert into orders values (3)");
    let mut tail = tail(&scene, "orders");
    let records = tail.exactly(7);
    assert_eq!(summary(records), "c1 d1 -1 c2 d2 -2 c3");
    let sources = [0, 1, 3, 4, 6].map(|at| records[at].json()["source"].clone());
    let origins = sources
        .each_ref()
        .map(|it| json!([it["origin"], it["origin_lsn"]]));
    assert_eq!(origins[3], json!(["east", 0xAB]));
    assert_eq!([&origins[2], &origins[4]], [&json!([null, null]); 2]);
    let sequences = sources.map(|source| {
        let pair: [String; 2] = serde_json::from_str(source["sequence"].as_str().unwrap()).unwrap();
        pair.map(|lsn| lsn.parse::<u64>().unwrap())
    });
    assert!(sequences.is_sorted(), "{sequences:?}");
    assert!(sequences[2][0] < sequences[3][0] && sequences[3][0] < sequences[4][0]);
    walpost.stop();
}
