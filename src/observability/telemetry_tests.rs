use super::*;
use crate::observability::reports::{Direction, State};
use crate::observability::{Observability, SlotRole};

#[test]
fn a_thread_that_can_still_run_its_tasks_is_heard() {
    let mut created_at = Now::read();
    created_at.monotonic -= Duration::from_secs(100);
    let reporter = Arc::new(Reporter::new(About::example(), created_at));
    assert!(reporter.silent_for(Now::read()) >= Duration::from_secs(100));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(async {
        tokio::spawn(Telemetry::new(Arc::clone(&reporter)).beating());
        tokio::task::yield_now().await;
    });
    assert!(reporter.silent_for(Now::read()) < Duration::from_secs(60));
}

#[test]
fn every_class_has_its_own_counter() {
    for (index, class) in Class::ALL.into_iter().enumerate() {
        assert_eq!(class as usize, index);
    }
}

#[test]
fn handles_of_one_topic_add_to_one_counter() {
    let telemetry = Observability::new().connector(About::example());
    telemetry.topic("a").add(2, 20);
    telemetry.clone().topic("a").add(1, 5);
    let topics = telemetry.reporter.topics.lock();
    assert_eq!(topics.len(), 1);
    assert_eq!(topics["a"].events.load(Ordering::Relaxed), 3);
    assert_eq!(topics["a"].bytes.load(Ordering::Relaxed), 25);
}

#[test]
fn topics_beyond_the_limit_share_one_series_and_known_ones_keep_theirs() {
    let telemetry = Observability::new().connector(About::example());
    for number in 0..TOPICS_MAX + 10 {
        telemetry.topic(&format!("t{number}")).add(1, 1);
    }
    telemetry.topic("t0").add(1, 1);
    let topics = telemetry.reporter.topics.lock();
    assert_eq!(topics.len(), TOPICS_MAX + 1);
    assert_eq!(topics[OTHER_TOPICS].events.load(Ordering::Relaxed), 10);
    assert_eq!(topics["t0"].events.load(Ordering::Relaxed), 2);
}

#[test]
fn only_who_has_a_slot_can_be_the_one_that_has_it() {
    let observability = Observability::new();
    let source = observability.connector(About::example());
    let sink = observability.connector(About {
        name: "view".to_owned(),
        direction: Direction::Sink,
        slot: None,
        ..About::example()
    });
    source.state(State::Streaming);
    sink.state(State::Streaming);
    assert_eq!(observability.role("orders"), Some(SlotRole::Active));
    // Several processes may work for it at once.
    assert_eq!(observability.role("view"), Some(SlotRole::None));
    assert_eq!(observability.role("nobody"), None);
}

#[test]
fn only_a_delivered_event_is_the_last_event() {
    let reporter = Arc::new(Reporter::new(About::example(), Now::read()));
    let telemetry = Telemetry::new(Arc::clone(&reporter));
    telemetry.topic("letters").without_events().add(1, 10);
    // A sink's batch of duplicates.
    telemetry.topic("orders").add(0, 10);
    assert_eq!(reporter.last_delivered_us(), None);
    telemetry.replayed("orders", 10);
    assert!(reporter.last_delivered_us().is_some());
}
