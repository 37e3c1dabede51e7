//! An event that violates a foreign key is poison only if no partition can still deliver its parent.

use crate::sink::{Writer, expect_effects, scene, sink};
use crate::support::{Connector, Scene, Walpost, wait};

/// An event's key is the id of its parent, or its own. Events of the topic `member` need a lock.
fn family(stem: &str) -> (Scene, Connector, [Writer; 2]) {
    let mut scene = scene(stem);
    scene.sql("alter table effect add unique (event_id), add foreign key (key) references effect (event_id)");
    let statement = "insert into effect (event_id, key) select :id, :key
        where :topic !~ 'member$' or pg_advisory_xact_lock_shared(1) is not null";
    scene.kafka.create_topic(&scene.topic("member"), 1, &[]);
    let topics = format!("{},{}", scene.topic("loan"), scene.topic("member"));
    let connector = (sink(&scene, statement).set("topics", &topics))
        .set(
            "consumer.override.partition.assignment.strategy",
            "org.apache.kafka.clients.consumer.RoundRobinAssignor",
        )
        .set("tasks.max", "2")
        .set("errors.tolerance", "all")
        .set("apply.foreign.key.timeout.ms", "200");
    let writers = [Writer::new(&scene, 1), Writer::to(&scene, "member")];
    (scene, connector, writers)
}

fn send(writer: &Writer, id: &str, parent: &str) {
    writer.send(id, parent, 0, "{}");
    writer.flush();
    std::thread::sleep(wait::POLL);
}

#[test]
fn children_wait_for_a_parent_that_another_task_is_slow_to_apply() {
    let (mut scene, connector, [children, parents]) = family("slow");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("orphan");
    wait::until("each task has a partition", wait::SOON, || {
        let log = walpost.log();
        let assigned = log
            .lines()
            .rev()
            .filter(|line| line.contains("partitions assigned"));
        assigned
            .take(2)
            .filter(|line| line.contains(r#""partitions":1"#))
            .count()
            == 2
    });
    scene.sql("select pg_advisory_lock(1)");
    send(&parents, "P", "P");
    send(&children, "orphan", "nobody");
    (0..50).for_each(|n| children.send(&format!("C{n}"), "P", 0, "{}"));
    children.flush();
    wait::until("the wait outlasts the timeout", wait::SOON, || {
        walpost
            .get("/status")
            .body
            .contains("its parent may be in topic")
    });
    assert!(!walpost.log().contains("skipped"));
    scene.sql("select pg_advisory_unlock(1)");
    expect_effects(&mut scene, 51);
    walpost.wait_log("skipped");
    walpost.stop();
}

#[test]
fn of_two_blocked_partitions_only_the_older_record_is_rejected() {
    let (mut scene, connector, [loans, members]) = family("chain");
    send(&members, "orphan", "nobody");
    send(&members, "P", "P");
    send(&loans, "C", "P");
    send(&loans, "second-orphan", "nobody");
    send(&loans, "Q", "Q");
    send(&members, "D", "Q");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing("orphan");
    expect_effects(&mut scene, 4);
    walpost.stop();
    assert_eq!(walpost.log().matches("skipped").count(), 2);
}

#[test]
fn many_orphans_in_two_partitions_share_one_timeout() {
    let (mut scene, connector, writers) = family("orphans");
    for n in 0..40 {
        send(&writers[n % 2], &format!("orphan{n}"), "nobody");
    }
    send(&writers[0], "P", "P");
    send(&writers[1], "Q", "Q");
    let patient = connector.set("apply.foreign.key.timeout.ms", "3000");
    let mut walpost = Walpost::start(&scene.worker(), &[&patient]).allowing("orphan");
    expect_effects(&mut scene, 2);
    walpost.stop();
    assert_eq!(walpost.log().matches("skipped").count(), 40);
}
