//! The Avro converter against the JSON converter on the same rows, and with a registered schema
//! against `BENCH_BASELINE`.

use serde_json::{Value, json};
use walpost::testing::avro_decoder;

use crate::harness::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::harness::contender::{self, Run};
use crate::harness::options::Options;
use crate::harness::workload::FORMATS;
use crate::harness::{audit, report};
use crate::support::registry::{CONFLUENT, CONFLUENT_API, Registry};

const TARGET: f64 = 0.8;
const BASELINE_TARGET: f64 = 1.0;

pub(crate) fn measure(stage: &Stage, options: &Options) {
    let registry = Registry::start();
    // A JSON string, and an expanded payload.
    for workload in &FORMATS[..2] {
        report::headline(&format!("Avro against JSON: {}", workload.name));
        let backlog = Backlog::write(
            stage,
            workload,
            options.rows(200_000),
            100,
            PARTITIONS,
            2 * options.rounds,
        );
        let mut ratios = Vec::new();
        for round in 0..options.rounds {
            let json = contender::walpost(&backlog, backlog.slot(2 * round), Setup::default());
            let avro = avro(
                &backlog,
                backlog.slot(2 * round + 1),
                &registry,
                None,
                Setup::default(),
            );
            println!(
                "round {}: JSON {:.0}/s, {:.1} CPU s/M; Avro {:.0}/s, {:.1} CPU s/M",
                round + 1,
                json.rate,
                json.cpu_per_million,
                avro.rate,
                avro.cpu_per_million
            );
            ratios.push(avro.rate / json.rate);
        }
        println!(
            "Avro / JSON: {:.2} (target: at least {TARGET})",
            report::median(ratios)
        );
    }
    registered(stage, options, &registry);
}

/// An expanded payload, written with the latest version of a subject.
fn registered(stage: &Stage, options: &Options, registry: &Registry) {
    report::headline("Avro with a registered schema");
    let schema = json!({"type": "record", "name": "payload", "fields": [
        {"name": "n", "type": "long"},
        {"name": "customer", "type": "string"},
        {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": ["placed"]}},
        {"name": "sku", "type": "string"},
        {"name": "total", "type": "double"},
        {"name": "currency", "type": "string"},
        {"name": "note", "type": ["null", "string"], "default": null},
        {"name": "coupon", "type": ["null", "string"], "default": null},
    ]});
    let contenders = 1 + usize::from(options.baseline.is_some());
    let (rows, slots) = (options.rows(200_000), contenders * options.rounds);
    let backlog = Backlog::write(stage, &FORMATS[1], rows, 100, PARTITIONS, slots);
    let mut ratios = Vec::new();
    for round in 0..options.rounds {
        let (rate, baseline) = options.paired(round, |baseline| {
            let index = usize::from(baseline);
            let setup = Setup {
                baseline,
                ..Setup::default()
            };
            let slot = backlog.slot(contenders * round + index);
            let run = avro(&backlog, slot, registry, Some(&schema), setup);
            let name = ["walpost", "baseline"][index];
            println!(
                "round {}: {name} {:.0}/s, {:.1} CPU s/M",
                round + 1,
                run.rate,
                run.cpu_per_million
            );
            run.rate
        });
        ratios.extend(baseline.map(|baseline| rate / baseline));
    }
    if options.baseline.is_some() {
        let ratio = report::median(ratios);
        println!("walpost / baseline: {ratio:.2} (target: at least {BASELINE_TARGET})");
    }
}

/// Writes with the schema `registered`, or else registers the events' own.
fn avro(
    backlog: &Backlog<'_>,
    slot: &str,
    registry: &Registry,
    registered: Option<&Value>,
    setup: Setup,
) -> Run {
    let (prefix, topic) = backlog.topic("avro");
    let (worker, connector) = backlog.stage.files(backlog.workload, slot, &prefix);
    let mut connector = connector
        .without("value.converter.schemas.enable")
        .set("value.converter", CONFLUENT)
        .set(
            "value.converter.schema.registry.url",
            &registry.url(CONFLUENT_API),
        );
    if let Some(schema) = registered {
        registry.register(&format!("{topic}-value"), schema);
        connector = connector
            .set("value.converter.auto.register.schemas", "false")
            .set("value.converter.use.latest.version", "true");
    }
    let run = contender::drain(backlog, slot, &topic, || {
        backlog.stage.start((worker, connector), setup)
    });

    let latest = registry.get(&format!(
        "{CONFLUENT_API}/subjects/{topic}-value/versions/latest"
    ));
    let decode = avro_decoder(latest["schema"].as_str().unwrap()).unwrap();
    let id = latest["id"].as_u64().unwrap().to_be_bytes();
    // The magic byte and four bytes of id.
    let frame = &id[3..];
    audit::decoded_records(backlog, &topic, |value| {
        decode(value.strip_prefix(frame).unwrap())
            .unwrap()
            .into_bytes()
    });
    run
}
