//! Spans of OpenTelemetry, from the outbox row to the collector.

use std::collections::BTreeMap;

use crate::sink::{self, EFFECT};
use crate::support::collector::{Collector, Span};
use crate::support::connector::write_files;
use crate::support::tls::Authority;
use crate::support::{Connector, Scene, Walpost, ports, wait};

/// The contexts of requests that wrote events.
const REQUEST: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const BATCH: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const REFUSED: &str = "00-5bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const NOT_SAMPLED: &str = "00-6bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";

/// Events of one transaction in [`BATCH`].
const MANY: i64 = 300;

/// A connector whose outbox has a column `traceparent`, which becomes a header.
fn source(scene: &mut Scene) -> Connector {
    scene.sql("alter table outbox add traceparent text");
    let placement = "type:header:eventType,traceparent:header";
    scene
        .connector()
        .router("table.fields.additional.placement", placement)
}

/// An event for a loan.
fn event(status: &str, traceparent: &str) -> String {
    format!(
        "insert into outbox (aggregatetype, aggregateid, payload, traceparent)
         values ('loan', '{status}', '{{\"status\": \"{status}\"}}', {traceparent})"
    )
}

fn start(scene: &Scene, connectors: &[&Connector], environment: &[(&str, &str)]) -> Walpost {
    let mut all = vec![("OTEL_BSP_SCHEDULE_DELAY", "100")];
    all.extend(environment);
    let mut walpost = Walpost::start_files(write_files(&scene.worker(), connectors), &all);
    walpost.wait_ready();
    walpost
}

#[test]
fn a_trace_goes_on_from_the_request_to_the_read_model() {
    let authority = Authority::new();
    let identity = authority.sign("collector", "127.0.0.1");
    let port = ports::free();
    let collector = Collector::start(port, Some((&identity, &authority)));
    let mut scene = sink::scene("traces");
    scene.sql(crate::support::scene::OUTBOX);
    scene.sql("alter table effect add check (status <> 'REFUSED')");
    let source = source(&mut scene);
    let sink = sink::sink(&scene, EFFECT).set("errors.tolerance", "all");
    let own = authority.sign("walpost", "walpost");
    let path = |path: &std::path::Path| path.display().to_string();
    let mut walpost = start(
        &scene,
        &[&source, &sink],
        &[
            (
                "OTEL_EXPORTER_OTLP_ENDPOINT",
                &format!("https://127.0.0.1:{port}"),
            ),
            (
                "OTEL_EXPORTER_OTLP_CERTIFICATE",
                &path(&authority.certificate()),
            ),
            (
                "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE",
                &path(&own.certificate),
            ),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", &path(&own.key)),
            ("OTEL_SERVICE_NAME", "loans-relay"),
        ],
    );
    walpost.allow("skipped (errors.tolerance=all)");

    let before = micros(&mut scene);
    scene.sql(&event("ON_LOAN", &format!("'{REQUEST}'")));
    let after = micros(&mut scene);
    for (status, traceparent) in [
        ("NOT_SAMPLED", format!("'{NOT_SAMPLED}'")),
        (
            "MALFORMED",
            "'00-0af7651916cd43dd8448eb211c80319c-01'".to_owned(),
        ),
        ("NONE", "null".to_owned()),
        ("REFUSED", format!("'{REFUSED}'")),
    ] {
        scene.sql(&event(status, &traceparent));
    }
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload, traceparent)
         select 'loan', n, '{{\"status\": \"MANY\"}}', '{BATCH}' from generate_series(1, {MANY}) n"
    ));
    // All but the one that the read model refuses.
    sink::expect_effects(&mut scene, MANY + 4);
    let expected = 2 * (MANY as usize + 2);
    assert_eq!(collector.at_least(expected).len(), expected);
    walpost.stop();

    let spans = collector.spans();
    assert_eq!(spans.len(), expected, "nothing is told twice");
    let mut by_kind: BTreeMap<(String, i64), Vec<&Span>> = BTreeMap::new();
    for span in &spans {
        assert_eq!(span.service(), "loans-relay");
        let of_kind = by_kind.entry((span.parent(), span.kind())).or_default();
        of_kind.push(span);
    }
    let counts: Vec<_> = by_kind
        .iter()
        .map(|((parent, kind), spans)| (&**parent, *kind, spans.len() as i64))
        .collect();
    let each = [(REQUEST, 1), (BATCH, MANY), (REFUSED, 1)];
    let each = each
        .iter()
        .flat_map(|(parent, n)| [(*parent, 4, *n), (*parent, 5, *n)]);
    assert_eq!(counts, each.collect::<Vec<_>>());

    let only = |parent: &str, kind| by_kind[&(parent.to_owned(), kind)][0];
    let (sent, processed) = (only(REQUEST, 4), only(REQUEST, 5));
    let topic = scene.topic("loan");
    assert_eq!(sent.get("name"), format!("send {topic}"));
    assert_eq!(processed.get("name"), format!("process {topic}"));
    let (committed, acknowledged) = sent.times();
    assert!(
        (before..=after).contains(&committed),
        "{before} {committed} {after}"
    );
    assert!(acknowledged > committed && processed.times().1 > acknowledged);
    assert!(!sent.failed() && !processed.failed());
    let refused = only(REFUSED, 5);
    assert!(refused.failed() && !only(REFUSED, 4).failed());
    assert_eq!(refused.attribute("error.type").as_deref(), Some("poison"));

    let records = scene.records("loan");
    let record = records
        .iter()
        .find(|record| record.key_text() == "ON_LOAN")
        .unwrap();
    assert_eq!(
        record.header("traceparent"),
        Some(REQUEST),
        "it stays what it was"
    );
    for (name, value) in [
        ("messaging.system", "kafka".to_owned()),
        ("messaging.operation.type", "send".to_owned()),
        ("messaging.destination.name", topic),
        (
            "messaging.destination.partition.id",
            record.partition.to_string(),
        ),
        ("messaging.kafka.offset", record.kafka_offset.to_string()),
        (
            "messaging.message.id",
            record.header("id").unwrap().to_owned(),
        ),
    ] {
        assert_eq!(sent.attribute(name), Some(value), "{name}");
    }
}

/// The server's clock, in microseconds since the Unix epoch.
fn micros(scene: &mut Scene) -> i64 {
    let now = "select (extract(epoch from clock_timestamp()) * 1000000)::bigint";
    scene.number(now).unwrap()
}

#[test]
fn a_record_that_kafka_refuses_says_so_in_its_trace() {
    let port = ports::free();
    let collector = Collector::start(port, None);
    let mut scene = Scene::new("traces");
    scene.kafka.create_topic(&scene.topic("loan"), 1, &[]);
    let source = source(&mut scene).set("errors.tolerance", "all");
    let endpoint = format!("http://127.0.0.1:{port}/v1/traces");
    let mut walpost = start(
        &scene,
        &[&source],
        &[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", &endpoint)],
    );
    walpost.allow("max.message.bytes");
    // Only the broker knows a limit that is lowered after the topic's first record.
    scene.sql(&event("NEW", "null"));
    scene.tail("loan").exactly(1);
    let limit = [("max.message.bytes", "100000")];
    scene.kafka.set_topic(&scene.topic("loan"), &limit);
    scene.sql(&format!(
        "insert into outbox (aggregatetype, aggregateid, payload, traceparent)
         select 'loan', 'L', jsonb_build_array(string_agg(md5(n::text), '')), '{REFUSED}'
         from generate_series(1, 5000) n"
    ));
    let spans = collector.at_least(1);
    let [span] = &spans[..] else {
        panic!("{spans:?}");
    };
    assert!(span.failed() && span.parent() == REFUSED, "{span:?}");
    let error = span.attribute("error.type");
    assert_eq!(error.as_deref(), Some("MessageSizeTooLarge"));
    walpost.wait_log("kafka rejects an event, skipping it");
    walpost.stop();
}

#[test]
fn a_collector_that_is_away_holds_up_no_event_and_is_said_once() {
    let mut scene = Scene::new("traces");
    deliver_without_a_collector(&mut scene, ports::free()).stop();
}

#[test]
fn a_collector_that_returns_gets_the_next_spans() {
    let port = ports::free();
    let mut scene = Scene::new("traces");
    let mut walpost = deliver_without_a_collector(&mut scene, port);

    let collector = Collector::start(port, None);
    scene.sql(&event("ON_LOAN", &format!("'{REQUEST}'")));
    assert_eq!(collector.at_least(1)[0].parent(), REQUEST);
    walpost.wait_log("accepts spans again");
    walpost.stop();
}

fn deliver_without_a_collector(scene: &mut Scene, port: u16) -> Walpost {
    let source = source(scene);
    let endpoint = format!("http://127.0.0.1:{port}");
    let mut walpost = start(
        scene,
        &[&source],
        &[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "50"),
        ],
    );
    let away = "spans are dropped until the collector accepts them";
    walpost.allow(away);
    let many = format!(
        "insert into outbox (aggregatetype, aggregateid, payload, traceparent)
         select 'loan', n, '{{}}', '{BATCH}' from generate_series(1, 1000) n"
    );
    let mut lost = |walpost: &mut Walpost, expected: f64| {
        scene.sql(&many);
        let position = scene.position();
        scene.wait_confirmed(position);
        wait::until("each lost span is counted", wait::SOON, || {
            let dropped = [("outcome", "dropped")];
            walpost.metrics().get("walpost_spans_total", &dropped) == Some(expected)
        });
    };
    lost(&mut walpost, 1000.0);
    lost(&mut walpost, 2000.0);
    let complaints = walpost.complaints();
    assert_eq!(complaints.len(), 1, "{complaints:?}");
    assert!(
        complaints[0].contains(&format!("127.0.0.1:{port}")),
        "{complaints:?}"
    );
    walpost
}
