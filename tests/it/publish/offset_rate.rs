//! How often an offset is stored with at-least-once delivery.

use std::time::{Duration, Instant};

use crate::support::{Kafka, Postgres, Scene, wait};

/// The most offsets that a steady stream stores in `time`. It begins with a burst, and each sample of the
/// horizon can add a write.
fn steady_limit(time: Duration) -> usize {
    25 + 2 * usize::try_from(time.as_secs()).unwrap()
}

#[test]
fn a_steady_stream_stores_few_offsets_unless_commits_wait_for_them() {
    let mut scene = Scene::on("rate", Postgres::private(&[]), Kafka::shared());
    let mut walpost = scene.start();
    let mut offsets = scene.follow(&[&scene.offset_topic()]);
    scene.event("k", 0);

    let began = Instant::now();
    let before = offsets.complete().len();
    for n in 1..=150 {
        scene.event("k", n);
        std::thread::sleep(Duration::from_millis(20));
    }
    let stored = offsets.complete().len() - before;
    let time = began.elapsed();
    assert!(stored <= steady_limit(time), "{stored} offsets in {time:?}");

    walpost.allow_codes(&["synchronous_standby_matched"]);
    scene.sql("alter system set synchronous_standby_names = '*'");
    scene.sql("select pg_reload_conf()");
    walpost.wait_code("synchronous_standby_matched");
    let began = Instant::now();
    let before = offsets.so_far().len();
    wait::until("offsets are stored more often", wait::SOON, || {
        for n in 0..10 {
            scene.event("synchronous", n);
        }
        offsets.now().len() - before > steady_limit(began.elapsed())
    });
}
