//! Many small tables with change events: the time of `walpost check`, and of a first snapshot whose topics are missing.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};

use crate::harness::backlog::Stage;
use crate::harness::{contender, report};
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::kafka::{self, client_config};
use crate::support::plain::plain;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

pub(crate) const TABLES: usize = 1_000;
const FEW_TABLES: usize = 100;
const CHECK_TARGET: f64 = 12.0;
const CREATION_TARGET: f64 = 2.0;
const LIMIT: Duration = Duration::from_secs(600);

pub(crate) fn measure(stage: &Stage) {
    report::headline(&format!("tables: {TABLES} tables with one row each"));
    let [few, many] = [FEW_TABLES, TABLES].map(|count| Tables::create(stage, count).check());
    let ratio = many / few;
    println!(
        "check: {few:.1} s for {FEW_TABLES}, {many:.1} s for all: {ratio:.1} times (target: at most {CHECK_TARGET})"
    );

    let tables = Tables::create(stage, TABLES);
    let creation = tables.create_topics();
    let existing = tables.snapshot(&tables.connector());
    println!(
        "snapshot: {existing:.1} s with existing topics, which the broker creates in {creation:.1} s"
    );
    let by_groups = [
        ("topic.creation.default.partitions", "1"),
        ("topic.creation.default.replication.factor", "1"),
    ];
    for (creator, properties) in [("topic.creation.*", &by_groups[..]), ("the broker", &[])] {
        let tables = Tables::create(stage, TABLES);
        let properties = properties.iter();
        let connector =
            properties.fold(tables.connector(), |it, (name, value)| it.set(name, value));
        let missing = tables.snapshot(&connector);
        let ratio = (missing - existing) / creation;
        println!(
            "snapshot: {missing:.1} s with topics created by {creator}, which adds {ratio:.1} times that \
             (target: at most {CREATION_TARGET})"
        );
    }
}

/// A database with the tables `t0`, `t1` and so on.
pub(crate) struct Tables {
    pub(crate) scene: Scene,
    count: usize,
}

impl Tables {
    /// With a new broker, because one gets slower with every thousand topics.
    pub(crate) fn create(stage: &Stage, count: usize) -> Self {
        let kafka = Kafka::start(&kafka::Options {
            properties: &[
                ("auto.create.topics.enable", "true"),
                ("num.partitions", "1"),
            ],
            ..kafka::Options::default()
        });
        Self::on(Arc::clone(&stage.scene.postgres), kafka, count)
    }

    pub(crate) fn on(postgres: Arc<Postgres>, kafka: Arc<Kafka>, count: usize) -> Self {
        let mut scene = Scene::bare("tables", postgres, kafka);
        for number in 0..count {
            scene.sql(&format!(
                "create table t{number} (id int primary key, note text, total numeric(8,2));
                 insert into t{number} values (1, 'a', 1)"
            ));
        }
        Self { scene, count }
    }

    pub(crate) fn connector(&self) -> Connector {
        let json = "org.apache.kafka.connect.json.JsonConverter";
        self.scene
            .connector()
            .without("transforms")
            .without("transforms.outbox.type")
            .without("transforms.outbox.route.topic.replacement")
            .without("table.include.list")
            .set("change.events", "true")
            .set("key.converter", json)
            .set("value.converter", json)
    }

    fn topics(&self) -> impl Iterator<Item = String> {
        (0..self.count).map(|number| format!("{}.public.t{number}", self.scene.name))
    }

    /// In seconds, as are the following.
    fn check(&self) -> f64 {
        let mut command = plain(binary());
        let files = write_files(&self.scene.worker(), &[&self.connector()]);
        command.arg("check").args(files).stderr(Stdio::null());
        contender::command(&mut command).1.as_secs_f64()
    }

    /// From one request until every partition has a log. The controller answers before that.
    fn create_topics(&self) -> f64 {
        let topics = Vec::from_iter(self.topics().map(|topic| (topic, 1)));
        let began = Instant::now();
        self.scene.kafka.request_topics(&topics, &[]);
        wait::until("all partitions answer", LIMIT, || self.ends().is_some());
        began.elapsed().as_secs_f64()
    }

    /// The end offset of each topic.
    fn ends(&self) -> Option<Vec<i64>> {
        let config = client_config(&self.scene.kafka.bootstrap());
        let consumer: BaseConsumer = config.create().unwrap();
        let mut partitions = TopicPartitionList::new();
        for topic in self.topics() {
            let added = partitions.add_partition_offset(&topic, 0, Offset::End);
            added.unwrap();
        }
        #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
        let found = consumer.offsets_for_times(partitions, wait::SOON).ok()?;
        let ends = found.elements().into_iter();
        ends.map(|it| it.error().ok().and(it.offset().to_raw()))
            .collect()
    }

    /// From the start of the process until Kafka has acknowledged all rows.
    fn snapshot(&self, connector: &Connector) -> f64 {
        let walpost = Walpost::start(&self.scene.worker(), &[connector]);
        let mut walpost = walpost.allowing_any_warning();
        wait::until("the snapshot is complete", LIMIT, || {
            assert!(walpost.is_running(), "walpost ended:\n{}", walpost.log());
            walpost.log().contains("snapshot complete")
        });
        let seconds = walpost.started().elapsed().as_secs_f64();
        walpost.stop();
        assert_eq!(self.ends(), Some(vec![1; self.count]));
        seconds
    }
}
