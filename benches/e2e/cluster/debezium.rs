//! Kafka Connect workers that outlive a row, so that their JVMs stay warm.

use std::collections::HashMap;
use std::time::Duration;

use crate::harness::backlog::{Delivery, Stage};
use crate::support::connect::{self, Connect};
use crate::support::{Connector, Worker, http, random, usage, wait};

pub(super) struct Debezium<'a> {
    /// Its Kafka holds the workers' own topics.
    home: &'a Stage,
    workers: HashMap<Delivery, Connect>,
}

impl<'a> Debezium<'a> {
    pub(super) fn new(home: &'a Stage) -> Self {
        let workers = HashMap::new();
        Self { home, workers }
    }

    pub(super) fn is_running(&self, delivery: Delivery) -> bool {
        self.workers.contains_key(&delivery)
    }

    /// Starts the worker unless it runs. Exactly-once support is a setting of the whole worker.
    pub(super) fn worker(&mut self, delivery: Delivery) -> &mut Connect {
        self.workers
            .entry(delivery)
            .or_insert_with(|| start(self.home, delivery))
    }

    /// Runs `connector` during `measure`, which gets the worker's pid. The producer reaches Kafka as
    /// `access` describes.
    pub(super) fn run<T>(
        &mut self,
        delivery: Delivery,
        (access, mut connector): (Worker, Connector),
        measure: impl FnOnce(u32) -> T,
    ) -> T {
        for name in [
            "bootstrap.servers",
            "security.protocol",
            "ssl.truststore.type",
            "ssl.truststore.location",
            "sasl.mechanism",
            "sasl.jaas.config",
        ] {
            if !access.get(name).is_empty() {
                connector = connector.set(&format!("producer.override.{name}"), access.get(name));
            }
        }
        let connector = connector
            .set("plugin.name", "pgoutput")
            .set("producer.override.enable.idempotence", "true")
            .set(
                "producer.override.max.in.flight.requests.per.connection",
                "5",
            );
        let worker = self.worker(delivery);
        worker.create(&connector);
        let measured = measure(worker.pid());
        let url = format!("{}/connectors/{}", worker.address, connector.name);
        wait::until(
            "Connect deletes the connector",
            Duration::from_secs(120),
            || {
                let response = http::agent(wait::SOON).delete(&url).call();
                response.is_ok_and(|response| matches!(response.status().as_u16(), 204 | 404))
            },
        );
        // Its compiler threads keep running, and would slow down the next contender.
        wait::until("the worker is idle", Duration::from_secs(120), || {
            let before = usage::cpu(worker.pid());
            std::thread::sleep(Duration::from_millis(500));
            usage::cpu(worker.pid()) - before < Duration::from_millis(50)
        });
        measured
    }
}

fn start(home: &Stage, delivery: Delivery) -> Connect {
    let name = random::name("connect");
    let mut worker = connect::worker(&home.scene)
        .set("group.id", &name)
        .set("offset.storage.replication.factor", "-1")
        .set("plugin.discovery", "service_load");
    for kind in ["config", "offset", "status"] {
        worker = worker.set(&format!("{kind}.storage.topic"), &format!("{name}-{kind}"));
    }
    if delivery == Delivery::ExactlyOnce {
        // The offsets are written by the connector's producer, so both use the same listener.
        worker = worker
            .set("exactly.once.source.support", "enabled")
            .set("bootstrap.servers", &home.scene.kafka.delayed_bootstrap());
    }
    Connect::start_with(&worker, &["-Xmx2g"])
}
