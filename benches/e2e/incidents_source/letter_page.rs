//! The web UI's list of a running source's dead letters.

use std::time::Duration;

use serde_json::json;

use super::Effort;
use super::outbox::{POISON, create};
use crate::harness::backlog::Stage;
use crate::support::outbox::Outbox;
use crate::support::{Walpost, http, wait};

/// Every dead letter writes a log line.
const FILL_LIMIT: Duration = Duration::from_secs(300);

/// A look at many pending letters and the replay of one, against one read of the queue.
pub(super) fn look_and_replay(stage: &Stage, letters: u64) {
    let (outbox, mut walpost) = fill_queue(stage, letters);
    let read = Effort::of(stage, || {
        let list = outbox.run(&["dlq", "list", "--key", "k1"]).expect(0);
        assert!(list.stdout.contains("key=k1"));
    });
    println!("one read of the queue: {read}");
    for turn in ["first", "second"] {
        let look = look(stage, &outbox, &mut walpost, &format!("{letters} pending"));
        println!(
            "{turn} look: {} (target: no growth with the letters)",
            look.against(read)
        );
    }

    // Only a letter that waits for an earlier one can be published.
    let path = format!("/connectors/{}/dead-letters", outbox.connector.name);
    let list = walpost.get(&path).json();
    let port = walpost.port();
    let settle = |action: &str, index: usize| {
        let path = format!("{path}/{action}");
        let body = json!({"record": list["letters"][index]["record"]}).to_string();
        let answer = http::send(
            port,
            "POST",
            &path,
            &[("content-type", "application/json")],
            &body,
        )
        .unwrap();
        assert!(matches!(answer.status, 200 | 202), "{}", answer.body);
    };
    settle("discard", 0);
    walpost.wait_log("discarded 1 dead letter");
    let replay = Effort::of(stage, || {
        settle("replay", 1);
        walpost.wait_log("replayed 1 dead letter");
    });
    println!(
        "replay of one letter: {} (target: the bytes of one read, about 1)",
        replay.against(read)
    );
    look(
        stage,
        &outbox,
        &mut walpost,
        &format!("{} pending", letters - 2),
    );
    walpost.stop();
}

/// A look at the empty list, as soon as the connector reports that all letters are settled.
pub(super) fn look_after_discard(stage: &Stage, letters: u64) {
    let (outbox, mut walpost) = fill_queue(stage, letters);
    outbox
        .run(&["dlq", "discard", "--all"])
        .expect(0)
        .says(&[&format!("discarded {letters} dead letters")]);
    wait_gauge(&mut walpost, "walpost_blocked_aggregates", 0);
    wait_gauge(&mut walpost, "walpost_pending_dead_letters", 0);
    for turn in ["first", "second"] {
        println!(
            "{turn} look: {} (target: at most three times as much for ten times the letters)",
            look(stage, &outbox, &mut walpost, "No pending records")
        );
    }
    walpost.stop();
}

fn look(stage: &Stage, outbox: &Outbox, walpost: &mut Walpost, summary: &str) -> Effort {
    let path = format!("/page/connectors/{}/dead-letters", outbox.connector.name);
    Effort::of(stage, || {
        let page = walpost.get(&path).body;
        assert!(page.replace(',', "").contains(summary), "{page}");
    })
}

/// Returns a running connector that has counted its letters. The second letter is healthy, and waits for the
/// first. Each of the others has its own key.
fn fill_queue(stage: &Stage, letters: u64) -> (Outbox, Walpost) {
    let outbox = create(stage);
    let topic = outbox.scene.topic("dead");
    let mut outbox = outbox
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &topic)
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    outbox.scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, type, payload, version)
         select case n when 2 then 'order' else '{POISON}' end, 'k' || greatest(n - 1, 1), 'OrderPlaced',
                jsonb_build_object('n', n, 'note', repeat('an ordinary note, ', 12)), n
         from generate_series(1, {letters}) n"
    ));
    let mut walpost = outbox.start().allowing_any_warning();
    wait_gauge(&mut walpost, "walpost_pending_dead_letters", letters);
    (outbox, walpost)
}

fn wait_gauge(walpost: &mut Walpost, name: &str, value: u64) {
    wait::until(&format!("{name} is {value}"), FILL_LIMIT, || {
        walpost.metrics().get(name, &[]) == Some(value as f64)
    });
}
