//! How often an offset is stored.

use std::time::{Duration, Instant};

use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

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

/// Writes to the table `other`, which the connector does not capture.
fn assert_few_idle_offsets(mut scene: Scene, connector: &Connector, exactly_once: bool) {
    let mut walpost = Walpost::start(&scene.worker_for(exactly_once), &[connector]);
    walpost.wait_streaming();
    let mut offsets = scene.follow(&[&scene.offset_topic()]);
    // The first offsets after a start are closer together.
    for _ in 0..3 {
        scene.sql("insert into other (note) values ('not captured')");
        let position = scene.position();
        wait::until("the slot follows", wait::SOON, || {
            scene.confirmed() >= Some(position)
        });
    }
    let began = Instant::now();
    let before = offsets.so_far().len();
    wait::throughout("nothing looks late", Duration::from_secs(12), || {
        scene.sql("insert into other (note) values ('not captured')");
        let status = walpost.get("/status").json();
        let status = &status["connectors"][0];
        let obstacles = status["obstacles"].as_array().unwrap();
        assert!(obstacles.is_empty(), "{status}");
        let lag = |stage: &str| status["lag"][stage]["seconds"].as_f64().unwrap_or(0.0);
        lag("confirmed") < lag("received") + 3.0
    });
    let stored = offsets.so_far().len() - before;
    let time = began.elapsed();
    assert!(
        stored as u64 <= 1 + time.as_secs() / 4,
        "{stored} offsets in {time:?}"
    );

    // A command that waits for the slot gets its offsets sooner.
    let name = scene.name.clone();
    scene.sql(&format!("set application_name = 'walpost awaits {name}'"));
    let began = Instant::now();
    let before = offsets.so_far().len();
    wait::until("offsets are stored more often", wait::SOON, || {
        scene.sql("insert into other (note) values ('not captured')");
        (offsets.now().len() - before) as u64 > 2 + began.elapsed().as_secs() / 4
    });
}

#[test]
fn an_idle_connector_stores_few_offsets_and_does_not_look_late() {
    std::thread::scope(|scope| {
        for exactly_once in [false, true] {
            scope.spawn(move || {
                let mut scene = Scene::new("rate");
                let name = scene.name.clone();
                scene.sql("alter table outbox add sent_at timestamptz");
                // The stream then has commits without events, as it always has before Postgres 15.
                scene.sql(&format!(
                    "create publication {name} for table outbox, other"
                ));
                let statement = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
                let connector = (scene.connector())
                    .set("publication.autocreate.mode", "disabled")
                    .set("offset.gap.strategy", "recover")
                    .set("verify.interval.ms", "1000")
                    .set("mark.sent.statement", statement);
                assert_few_idle_offsets(scene, &connector, exactly_once);
            });
        }
    });
}

#[test]
fn idle_change_events_store_few_offsets() {
    let mut scene = Scene::new("rate");
    scene.sql("create table orders (id int primary key)");
    let connector = crate::changes::connector(&scene);
    assert_few_idle_offsets(scene, &connector, false);
}
