//! The Avro converter against the JSON converter, on the same rows.

use walpost::avro::Schema;

use crate::backlog::{Backlog, PARTITIONS, Setup, Stage};
use crate::contender::{self, Run};
use crate::options::Options;
use crate::support::registry::{CONFLUENT, CONFLUENT_API, Registry};
use crate::workload::FORMATS;
use crate::{audit, report};

const TARGET: f64 = 0.8;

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
            let avro = avro(&backlog, backlog.slot(2 * round + 1), &registry);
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
}

fn avro(backlog: &Backlog<'_>, slot: &str, registry: &Registry) -> Run {
    let (prefix, topic) = backlog.topic("avro");
    let (worker, connector) = backlog.stage.files(backlog.workload, slot, &prefix);
    let connector = connector
        .without("value.converter.schemas.enable")
        .set("value.converter", CONFLUENT)
        .set(
            "value.converter.schema.registry.url",
            &registry.url(CONFLUENT_API),
        );
    let run = contender::drain(backlog, slot, &topic, || {
        backlog.stage.start((worker, connector), Setup::default())
    });

    let latest = registry.get(&format!(
        "{CONFLUENT_API}/subjects/{topic}-value/versions/latest"
    ));
    let schema = Schema::parse(latest["schema"].as_str().unwrap(), &[]).unwrap();
    let id = latest["id"].as_u64().unwrap().to_be_bytes();
    // The magic byte and four bytes of id.
    let frame = &id[3..];
    audit::decoded_records(backlog, &topic, |value| {
        schema
            .decode(value.strip_prefix(frame).unwrap())
            .unwrap()
            .into_bytes()
    });
    run
}
