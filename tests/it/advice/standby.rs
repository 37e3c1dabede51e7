//! A slot in `synchronized_standby_slots` has no standby.

use super::{check, edit, insert, problem, tail};
use crate::commands::init::{init, start};
use crate::source::tenants::expect_keys;
use crate::support::{Kafka, Postgres, Scene};

const NAMED: &str = "inactive or missing slot: standby1";

fn set_slots(scene: &mut Scene, slots: &str) {
    scene.sql(&format!(
        "alter system set synchronized_standby_slots = '{slots}'"
    ));
    scene.sql("select pg_reload_conf()");
}

#[test]
fn the_slot_that_holds_the_stream_is_named() {
    let mut scene = Scene::bare("advice", Postgres::at_least(17, &[]), Kafka::shared());
    init(&scene, &["--install"]).expect(0);
    edit(&scene, &[("slot.failover", "true")]);
    let mut walpost = start(&scene).allowing("synchronized_standby_slots");
    scene.sql("select pg_create_physical_replication_slot('standby1', true)");
    set_slots(&mut scene, "standby1");
    walpost.wait_complaint(&[NAMED]);
    insert(&mut scene, "outbox", "held");
    let (_, next_step) = problem(&mut walpost, NAMED);
    assert!(next_step.contains("remove its slot"), "{next_step}");
    check(&scene).expect(0).says(&[NAMED]);

    set_slots(&mut scene, "");
    expect_keys(&mut tail(&scene), &["held"]);
    assert!(!check(&scene).expect(0).text().contains(NAMED));
    walpost.stop();
}
