//! The incidents of an outbox: dead letters, skipped events, and the search for one event.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::{Effort, records};
use crate::harness::audit;
use crate::harness::backlog::Stage;
use crate::harness::workload::KEYS;
use crate::support::outbox::Outbox;
use crate::support::postgres::PASSWORD;
use crate::support::{Scene, Walpost, cleanup};

const PARTITIONS: i32 = 12;
const PENDING_LETTERS: u64 = 10;
const SKIP_TARGET: f64 = 5.0;
const DRAIN_LIMIT: Duration = Duration::from_secs(60);

/// The aggregate type of [`Outbox::topic`].
const HEALTHY: &str = "order";
/// An aggregate type that is no valid topic name.
pub(super) const POISON: &str = "not a topic";

/// `dlq list` of a few pending letters, against the same before any letter was settled.
pub(super) fn list_letters(stage: &Stage, settled: u64) {
    let outbox = create(stage);
    let topic = outbox.scene.topic("dead");
    let mut outbox = outbox
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &topic)
        .set("errors.deadletterqueue.topic.replication.factor", "1");
    deliver(&mut outbox, POISON, 1..=PENDING_LETTERS).stop();
    // The broker's first fetches are slow, which would flatter the ratios.
    list_pending(stage, &outbox);
    let baseline = list_pending(stage, &outbox);
    println!("dlq list of {PENDING_LETTERS} pending letters, none settled: {baseline}");

    deliver(&mut outbox, POISON, PENDING_LETTERS + 1..=settled).stop();
    outbox
        .run(&["dlq", "discard", "--all"])
        .expect(0)
        .says(&[&format!("discarded {settled} dead letters")]);
    deliver(&mut outbox, POISON, settled + 1..=settled + PENDING_LETTERS).stop();
    for turn in ["first", "second"] {
        println!(
            "{turn} dlq list after the discard: {} (target: no growth with the settled letters)",
            list_pending(stage, &outbox).against(baseline)
        );
    }
}

fn list_pending(stage: &Stage, outbox: &Outbox) -> Effort {
    Effort::of(stage, || {
        let list = outbox.run(&["dlq", "list", "--format", "json"]).expect(0);
        assert_eq!(list.stdout.lines().count() as u64, PENDING_LETTERS);
    })
}

/// The connector's CPU time for a backlog of poison events, against one that it can publish.
pub(super) fn skip_events(stage: &Stage, events: u64) {
    // Only the values of placeholders are redacted, so without one a log line would cost less than in production.
    let secrets = cleanup::folder("secrets").join("secrets.properties");
    std::fs::write(&secrets, format!("password={PASSWORD}\n")).unwrap();
    let placeholder = format!("${{file:{}:password}}", secrets.display());
    let mut outbox = create(stage)
        .set("database.password", &placeholder)
        .set("errors.tolerance", "all");

    let mut walpost = outbox.start().allowing_any_warning();
    let start = walpost.cpu_time();
    walpost.stop();

    let mut walpost = deliver(&mut outbox, HEALTHY, 1..=events);
    let publishing = walpost.cpu_time().saturating_sub(start).as_secs_f64();
    walpost.stop();
    assert_eq!(records(stage, &outbox.topic()), events);
    println!("publishing: {publishing:.2} s of CPU time");

    let mut walpost = deliver(&mut outbox, POISON, events + 1..=2 * events);
    let skipping = walpost.cpu_time().saturating_sub(start).as_secs_f64();
    let skipped = walpost
        .metrics()
        .sum("walpost_dropped_events_total", &[("reason", "poison")]);
    walpost.stop();
    assert_eq!(skipped as u64, events);
    assert_eq!(records(stage, &outbox.topic()), events);
    println!(
        "skipping: {skipping:.2} s of CPU time: {:.1} times (target: at most {SKIP_TARGET})",
        skipping / publishing
    );
}

/// `locate` and `resend` of the oldest event, against a bare consumer that reads the topic.
pub(super) fn locate_and_resend(stage: &Stage, events: u64) {
    let mut outbox = create(stage);
    deliver(&mut outbox, HEALTHY, 1..=events).stop();
    outbox.scene.sql("vacuum analyze outbox");
    let oldest = "select id::text from outbox where version = 1";
    let id: String = outbox.scene.client().query_one(oldest, &[]).unwrap().get(0);
    let topic = outbox.topic();
    let bootstrap = stage.scene.kafka.bootstrap();

    // The broker's first fetches are slow, which would flatter the ratios.
    audit::count(&bootstrap, &topic);
    let read = Effort::of(stage, || {
        assert_eq!(audit::count(&bootstrap, &topic), events);
    });
    println!("one read of all {PARTITIONS} partitions: {read}");

    let locate = Effort::of(stage, || {
        let event = outbox.json(&["locate", "--id", &id], 0);
        assert_eq!(event["state"], "published", "{event}");
        assert_eq!(event["records"].as_array().unwrap().len(), 1, "{event}");
    });
    println!(
        "locate: {} (target: the bytes of one partition, about {:.2})",
        locate.against(read),
        1.0 / f64::from(PARTITIONS)
    );

    let resend = Effort::of(stage, || {
        let result = outbox.json(&["resend", "--id", &id], 0);
        assert_eq!(result["resent"], 1, "{result}");
    });
    assert_eq!(records(stage, &topic), events + 1);
    println!(
        "resend: {} (target: the bytes of one read, about 1)",
        resend.against(read)
    );
}

/// An empty outbox that accepts [`POISON`], with its topic and its slot.
pub(super) fn create(stage: &Stage) -> Outbox {
    let scene = Scene::bare(
        "incident",
        Arc::clone(&stage.scene.postgres),
        Arc::clone(&stage.scene.kafka),
    );
    let mut outbox = Outbox::in_scene(scene, "outbox.sql");
    outbox
        .scene
        .sql("alter table outbox drop constraint outbox_aggregatetype_check");
    let topic = outbox.topic();
    stage.scene.kafka.create_topic(&topic, PARTITIONS, &[]);
    outbox.start().allowing_any_warning().stop();
    outbox
}

/// Writes a backlog at 100 events per transaction, and returns a new process that has drained it.
fn deliver(outbox: &mut Outbox, aggregate_type: &str, events: RangeInclusive<u64>) -> Walpost {
    let (first, last) = events.into_inner();
    outbox.scene.sql(&format!(
        "do $$ begin
           for low in {first}..{last} by 100 loop
             insert into outbox (aggregatetype, aggregateid, type, payload, version)
             select '{aggregate_type}', 'k' || n % {KEYS}, 'OrderPlaced',
                    jsonb_build_object('n', n, 'note', repeat('an ordinary note, ', 12)), n
             from generate_series(low, least(low + 99, {last})) n;
             commit;
           end loop;
         end $$"
    ));
    let end = outbox.scene.position();
    let walpost = outbox.start().allowing_any_warning();
    outbox.scene.wait_confirmed_within(DRAIN_LIMIT, end);
    walpost
}
