//! The end-to-end benchmark: walpost against the ceiling of its slot, and against Debezium.
//!
//! Every contender reads the same backlog of the same server, through slots that were created
//! before the backlog was written, in the same run. What is read back from Kafka is checked before
//! a figure counts. `benches/README.md` says how to read the output.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a benchmark talks, and ends where it fails"
)]

#[path = "../../tests/support/mod.rs"]
mod support;

mod avro;
mod bulk;
mod catalog;
mod cluster;
mod computed;
mod counts;
mod drift;
mod fleet;
mod footprint;
mod guards;
mod harness;
mod incidents;
mod incidents_sink;
mod incidents_source;
mod latency;
mod marking;
mod memory;
mod migrations;
mod offsets;
mod read_back;
mod reconcile;
mod recovery;
mod scale;
mod shadow;
mod sink;
mod spill;
mod tables;
mod throughput;
mod verify;

use harness::options::{Options, Step};

fn main() {
    let options = Options::from_environment();
    if options.only(&["chart"]) {
        return cluster::draw(&options.output);
    }
    support::kafka::PRODUCTION_JVM.store(true, std::sync::atomic::Ordering::Relaxed);
    harness::report::machine();
    if options.debezium {
        println!("Debezium {}", support::services::DEBEZIUM_VERSION);
    }
    if options.part("sink") {
        sink::measure(&options);
    }
    if options.part("guards") {
        guards::measure(&options);
    }
    if options.part("scale") {
        scale::measure(&options);
    }
    if options.only(&["sink", "guards", "scale"]) {
        return support::cleanup::finish();
    }
    let stage = harness::backlog::Stage::open(&options, cluster::shared_brokers(&options));
    if !options.only(&[
        "recovery",
        "counts",
        "verify",
        "memory",
        "drift",
        "tables",
        "incidents-source",
        "catalog",
        "withheld",
        "comparisons",
        "offsets",
        "footprint",
        "changes",
        "steady",
        "incremental",
    ]) && stage.brokers == 1
        && options.runs(Step::BrokerWarmUp)
    {
        harness::bare::warm_up(&stage, options.warm_up);
    }
    if options.part("throughput") {
        throughput::plain(&stage, &options);
    }
    if options.part("counts") {
        counts::measure(&stage, &options);
    }
    if options.part("formats") {
        throughput::formats(&stage, &options);
    }
    if options.part("avro") {
        avro::measure(&stage, &options);
    }
    if options.part("computed") {
        computed::measure(&stage, &options);
    }
    if options.part("latency") {
        latency::compare(&stage, &options);
    }
    if options.part("steady") {
        cluster::measure_steady(&stage, &options);
    }
    if options.part("bulk") {
        bulk::measure(&stage, &options);
    }
    if options.part("spill") {
        spill::measure(&stage, &options);
    }
    if options.part("cluster") || options.part("changes") {
        cluster::measure(&stage, &options);
    }
    if options.part("incremental") {
        cluster::measure_incremental(&stage, &options);
    }
    if options.part("marking") {
        marking::measure(&stage, &options);
    }
    if options.part("verify") {
        verify::measure(&stage, &options);
    }
    if options.part("memory") {
        memory::measure(&stage, &options);
    }
    if options.part("drift") {
        drift::measure(&stage, &options);
    }
    if options.part("tables") {
        tables::measure(&stage);
    }
    incidents::measure("incidents-source", &stage, &options);
    if options.part("catalog") {
        catalog::measure(&stage, &options);
    }
    if options.part("withheld") {
        migrations::withheld(&stage, &options);
    }
    if options.part("comparisons") {
        migrations::comparisons(&options);
    }
    if options.part("offsets") {
        offsets::measure(&stage, &options);
    }
    if options.part("footprint") {
        footprint::measure(&stage);
    }
    if options.part("recovery") {
        recovery::compare(&stage, &options);
    }
    if options.part("read-back") {
        read_back::measure(&stage, &options);
    }
    if options.part("reconcile") {
        reconcile::measure(&stage, &options);
    }
    incidents::measure("incidents-sink", &stage, &options);
    if options.part("shadow") {
        shadow::measure(&stage, &options);
    }
    if options.part("fleet") {
        fleet::measure(&stage, &options);
    }
    support::cleanup::finish();
}
