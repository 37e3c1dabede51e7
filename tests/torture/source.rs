//! The source: committed rows of an outbox, as they come to Kafka.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::act::Act;
use crate::broker_faults::{self, BrokerFault};
use crate::layout::{Layout, TopicKind};
use crate::load::{self, Committed};
use crate::marking;
use crate::offsets_topic::OffsetsTopic;
use crate::plan::{Fault, Link, Plan, Side, Store, generator};
use crate::pool::{self, PoolLoad};
use crate::recovery::{self, Recoveries, Recovering};
use crate::stage::{LOOK, Servers, Stage};
use crate::streaming;
use crate::support::checker::{Breach, Checker, Findings, Promise, Violation};
use crate::support::{Connector, Tail, Worker, cleanup};
use crate::topics::Topics;
use crate::verification::{self, Alarms};

/// How an act's connector is configured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) promise: Promise,
    pub(crate) store: Store,
    pub(crate) recovering: Option<Recovering>,
    pub(crate) layout: Layout,
    /// With `mark.sent.statement`.
    pub(crate) marks: bool,
}

/// An outbox with its walpost and its topics.
pub(crate) struct Source {
    stage: Stage,
    seed: u64,
    store: Store,
    promise: Promise,
    recovering: Option<Recovering>,
    layout: Layout,
    /// At the start of the round.
    recoveries_before: Recoveries,
    /// In this round, the log may lack a warning about the order, or a forced recovery has given one.
    excuses_reordering: bool,
    /// The stops for an operator.
    forced: u64,
    marks: bool,
    streamed: streaming::StreamedRounds,
    /// In this round. A new slot is ahead of the stored position until the recovery has finished.
    loses_slot: bool,
    checker: Checker,
    committed: Arc<Mutex<Vec<Committed>>>,
    /// Unset while a fault may show: events may come again.
    calm: bool,
    topics: Topics,
    offsets: Tail,
    offset_file: PathBuf,
    stored: i64,
    /// Where the slot began: nothing is stored before it moves.
    began: i64,
    /// What a round has to reach.
    goal: Goal,
    pool: Option<PoolLoad>,
    alarms: Alarms,
    /// The last round was played to its end, and nothing was found.
    has_passed: bool,
}

/// Where everything of a round is confirmed.
#[derive(Debug, Default)]
struct Goal {
    /// The slot is past this position.
    position: i64,
    /// How many events of each key were committed.
    committed: Vec<(String, i64)>,
}

/// What an act promises when both take turns.
pub(crate) fn in_turn(act: u64) -> Promise {
    if act.is_multiple_of(2) {
        Promise::AtLeastOnce
    } else {
        Promise::ExactlyOnce
    }
}

/// Where the seed has an act keep its positions: the offsets ride with the events in exactly-once.
pub(crate) fn store(seed: u64, number: u64, promise: Promise) -> Store {
    let file = generator(seed ^ 0xAC7, number).u8(..3) == 0;
    match promise {
        Promise::AtLeastOnce if file => Store::File,
        _ => Store::Topic,
    }
}

impl Source {
    /// Opens act `number` of `seed`.
    pub(crate) fn open(
        servers: &Servers,
        seed: u64,
        number: u64,
        setup: Setup,
        environment: &[(&str, &str)],
    ) -> Self {
        let Setup {
            promise,
            store,
            recovering,
            layout,
            marks,
        } = setup;
        let mut stage = Stage::new(servers, "backend_type = 'walsender'");
        let scene = &mut stage.scene;
        scene.sql(&load::schema(&scene.name.clone(), layout));
        if marks {
            scene.sql(marking::SCHEMA);
        }
        let pool = PoolLoad::of_act(seed, number);
        let (partitions, round_trip) = match &pool {
            Some(pool) => (pool::PARTITIONS, pool.round_trip),
            None => (3, Duration::ZERO),
        };
        servers.gateways.set_round_trip(round_trip);
        let topics = Topics::create(servers, &stage, (partitions, layout.topics), promise, seed);
        let offset_file = cleanup::folder("offsets").join("offsets");
        let (worker, connector) = files(servers, &stage, setup, &offset_file);
        // Every look at a clock of this kind costs a file: not all acts have it.
        if generator(seed ^ 0xC10C, number).bool() {
            stage.fake_clock();
        }
        stage.start(
            1,
            &worker,
            &connector,
            &[environment, &[pool::LOG]].concat(),
        );
        let direct = servers.kafka.direct_bootstrap();
        let mut act = Self {
            topics,
            offsets: Tail::new(&direct, &[&stage.scene.offset_topic()]),
            offset_file,
            store,
            promise,
            recovering,
            layout,
            recoveries_before: Recoveries::default(),
            excuses_reordering: false,
            forced: 0,
            marks,
            streamed: streaming::StreamedRounds::default(),
            loses_slot: false,
            stage,
            seed,
            checker: Checker::new(promise),
            committed: Arc::default(),
            calm: true,
            stored: 0,
            began: 0,
            goal: Goal::default(),
            alarms: Alarms::default(),
            has_passed: false,
            pool,
        };
        act.began = act.confirmed().expect("walpost made the slot");
        act
    }

    /// The slot's `confirmed_flush_lsn`.
    fn confirmed(&mut self) -> Option<i64> {
        let slot = self.stage.scene.name.clone();
        let sql = format!(
            "select '', (confirmed_flush_lsn - '0/0')::bigint from pg_replication_slots
             where slot_name = '{slot}' and confirmed_flush_lsn is not null"
        );
        self.stage.ask(&sql)?.first().map(|(_, lsn)| *lsn)
    }

    /// The stored position, as far as it is known; 0 before the first.
    fn stored(&mut self, patience: Duration) -> i64 {
        let found = match self.store {
            Store::Topic => {
                let records = self.offsets.drain(patience);
                let values = records.iter().filter_map(|record| {
                    serde_json::from_slice::<serde_json::Value>(record.value.as_deref()?).ok()
                });
                values.filter_map(|value| boundary(&value)).max()
            }
            Store::File => {
                let text = std::fs::read_to_string(&self.offset_file).unwrap_or_default();
                let body: serde_json::Value = text
                    .lines()
                    .nth(1)
                    .and_then(|line| serde_json::from_str(line).ok())
                    .unwrap_or_default();
                let mut values = body.as_object().into_iter().flat_map(|map| map.values());
                values.find_map(boundary)
            }
        };
        self.stored = self.stored.max(found.unwrap_or(0));
        self.stored
    }
}

impl Act for Source {
    fn name(&self) -> String {
        let pool = self
            .pool
            .as_ref()
            .map_or(String::new(), |pool| format!(", {pool}"));
        let recoveries = self.recovering.map_or(String::new(), |_| {
            let Recoveries {
                began, finished, ..
            } = self.stage.recoveries();
            let forced = self.forced;
            format!(", {began} recoveries begun, {finished} finished and {forced} forced")
        });
        let marks = if self.marks { ", marking" } else { "" };
        format!(
            "{:?}, positions in a {:?}, {:?}{marks}{pool}{recoveries}",
            self.promise, self.store, self.layout
        )
    }

    fn side(&self) -> Side {
        Side::Source(self.store, self.promise)
    }

    fn stage(&mut self) -> &mut Stage {
        &mut self.stage
    }

    fn findings(&mut self) -> &mut Findings {
        &mut self.checker.findings
    }

    fn adapt(&self, plan: &mut Plan) {
        if let Some(recovering) = self.recovering {
            recovering.adapt(plan);
        }
        if self.marks {
            marking::adapt(plan);
        }
        self.layout.adapt(plan);
    }

    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>> {
        self.has_passed = false;
        let is_loss = |(_, fault): &(Duration, Fault)| matches!(fault, Fault::LoseSlot(..));
        self.loses_slot = plan.faults.iter().any(is_loss);
        if self.loses_slot {
            self.topics.age(self.checker.newest(), &mut self.checker);
            self.checker.allowance = recovery::allowance(self.layout, self.promise, false);
            self.recoveries_before = self.stage.recoveries();
            self.excuses_reordering =
                (plan.faults.iter()).any(|(_, fault)| matches!(fault, Fault::DiskFull(_)));
        }
        // A recovery repeats nothing that Kafka has, even if it is killed.
        self.calm = plan.faults.iter().all(is_loss);
        if plan.faults.is_empty() && self.pool.is_some() && plan.round.is_multiple_of(2) {
            PoolLoad::trickle(&mut self.stage);
        }
        let mut writers = plan.writers.clone();
        writers.extend(self.pool.is_some().then(PoolLoad::writer));
        writers.extend(streaming::prepare(&mut self.stage, self.seed, plan.round));
        for (_, fault) in &plan.faults {
            let Fault::Broker(fault) = *fault else {
                continue;
            };
            self.topics.prepare(fault, plan.round, &self.stage);
            if let BrokerFault::NewTopic { starts_large, .. } = fault {
                writers.push(broker_faults::new_topic_writer(plan.round, starts_large));
            }
        }
        let writers = writers.into_iter().map(|work| {
            let scene = &self.stage.scene;
            let (server, database) = (Arc::clone(&scene.postgres), scene.name.clone());
            let committed = Arc::clone(&self.committed);
            thread::spawn(move || load::write(&server, &database, &work, &committed))
        });
        writers.collect()
    }

    fn broker_fault(&mut self, fault: BrokerFault, ends: bool) {
        if ends {
            self.topics.end(fault, &mut self.stage);
        } else {
            self.topics.begin(fault, &mut self.stage, &mut self.checker);
        }
    }

    fn look(&mut self, patience: Duration) {
        // The lookup of a new topic would block on a frozen broker, and delay the end of the fault.
        let records = if self.stage.kafka_away {
            Vec::new()
        } else {
            self.topics.drain()
        };
        if records.is_empty() {
            thread::sleep(patience);
        }
        for record in records {
            self.checker.take(&record, self.calm);
        }
    }

    /// The slot, the stored position and the sent markers must not be ahead of Kafka.
    fn probe(&mut self, when: &str) {
        if self.stage.kafka_away || self.stage.postgres_away {
            return;
        }
        let confirmed = if self.loses_slot {
            Some(0)
        } else {
            self.confirmed()
        };
        let Some(confirmed) = confirmed else {
            return;
        };
        let deadline = Instant::now() + LOOK;
        let mut stored = self.stored(Duration::ZERO);
        while stored < confirmed && confirmed > self.began {
            if Instant::now() > deadline {
                let text =
                    format!("{when} the slot was told {confirmed}, but only {stored} was stored");
                return self.checker.findings.breach(Breach::Ahead, text);
            }
            stored = self.stored(Duration::from_millis(5));
        }
        let reached = stored.max(confirmed);
        let mut promised: Vec<(String, i64)> = {
            let committed = self.committed.lock().unwrap();
            let covered = committed.iter().filter(|done| done.position <= reached);
            covered.flat_map(|done| done.newest.clone()).collect()
        };
        if self.marks {
            promised.extend(marking::newest_marked(&mut self.stage));
        }
        self.look(Duration::ZERO);
        while let Some((key, number)) = promised
            .iter()
            .find(|(key, number)| !self.checker.has(key, *number))
        {
            // After a broker's crash, our own consumer may be stuck and commit markers may be late.
            let patience = if self.calm { Duration::ZERO } else { 2 * LOOK };
            if (deadline..deadline + patience).contains(&Instant::now()) {
                for record in self.topics.drain_to_end() {
                    self.checker.take(&record, self.calm);
                }
                continue;
            }
            if Instant::now() > deadline {
                let text = format!(
                    "{when} slot {confirmed}, stored position {stored} or a sent marker was past event \
                     {number} of {key}, which Kafka does not have{}",
                    self.topics.describe_invisible(key, *number)
                );
                return self.checker.findings.breach(Breach::Ahead, text);
            }
            self.look(Duration::from_millis(5));
        }
    }

    fn may_stop(&self, log: &str) -> bool {
        recovery::may_stop(self.layout, self.promise, log)
    }

    fn follow_advice(&mut self) {
        self.forced += 1;
        self.checker.allowance = recovery::allowance(self.layout, self.promise, true);
        match recovery::force(&self.stage) {
            Ok(has_warned) => self.excuses_reordering |= has_warned,
            Err(text) => self.checker.findings.breach(Breach::Stuck, text),
        }
    }

    fn finish(&mut self) {
        if let Some(pool) = &mut self.pool {
            pool.observe(&self.stage);
        }
        if let Some(aggregate) = self.topics.recreated() {
            self.alarms.deleted_topics.push(aggregate.to_owned());
            // Each key reaches the new incarnation in the round that recreated it.
            self.stage.ask_surely(&format!(
                "select e.key, e.n from counters c, emit(c.key, 1, 0, false) e
                 where c.key like '{aggregate}-%'"
            ));
        }
        let position = "select '', (pg_current_wal_insert_lsn() - '0/0')::bigint";
        self.goal.position = self.stage.ask_surely(position)[0].1;
        // Behind everything else, so that its confirmation is that of all before it.
        self.stage
            .ask_surely("select key, n from emit('a-0', 1, 0, false)");
        let committed = "select key, n from counters order by key";
        self.goal.committed = self.stage.ask_surely(committed);
    }

    fn arrived(&mut self) -> Result<(), String> {
        let mut confirmed = self.confirmed().unwrap_or(0);
        if self.loses_slot {
            confirmed = confirmed.min(self.stored(Duration::ZERO));
        }
        let goal = &self.goal;
        if confirmed > goal.position {
            return if self.marks {
                marking::all_marked(&mut self.stage).map_err(|unmarked| {
                    let missing = self.checker.missing(&goal.committed).join("; ");
                    format!("{unmarked}; not in Kafka: {missing}")
                })
            } else {
                Ok(())
            };
        }
        Err(format!(
            "the slot or the stored position stands at {confirmed}, not past {}; not in Kafka: {}",
            goal.position,
            self.checker.missing(&goal.committed).join("; ")
        ))
    }

    fn conclude(&mut self) {
        let has_lost_slot = std::mem::take(&mut self.loses_slot);
        let committed = std::mem::take(&mut self.goal.committed);
        let deadline = Instant::now() + LOOK;
        while !self.checker.missing(&committed).is_empty() && Instant::now() < deadline {
            self.look(Duration::from_millis(5));
        }
        // Only the end of the topics proves an absence: our own consumer may be stuck after a fault. And
        // a duplicate that is read after the round would count as one of a confirmed event.
        if !self.checker.missing(&committed).is_empty()
            || (!self.calm && self.promise == Promise::AtLeastOnce)
            || (has_lost_slot && self.layout.topics != TopicKind::Complete)
        {
            for record in self.topics.drain_to_end() {
                self.checker.take(&record, self.calm);
            }
        }
        self.probe("after the round");
        self.streamed.observe(&mut self.stage);
        self.topics.conclude(&self.stage, &mut self.checker);
        if has_lost_slot {
            let (now, before) = (self.stage.recoveries(), self.recoveries_before);
            (self.checker).end_recovery(self.excuses_reordering || now.excuse_reordering(before));
        }
        self.checker.settle(&committed);
        self.committed.lock().unwrap().clear();
        if self.checker.findings.is_empty()
            && let Some(text) = self.alarms.find_false(&mut self.stage)
        {
            self.checker.findings.breach(Breach::Misreported, text);
        }
        self.has_passed = self.checker.findings.is_empty();
    }

    fn verify(&mut self) -> Option<Result<usize, Violation>> {
        if self.has_passed {
            let behind = verification::catch_up(&mut self.stage).err();
            if let Some(text) = behind.or_else(|| self.alarms.find_false(&mut self.stage)) {
                let breach = Breach::Misreported;
                return Some(Err(Violation { breach, text }));
            }
        }
        self.recovering?;
        let committed = self.stage.ask_surely("select key, n from counters");
        let verified = self.stage.run(&["verify", "--all", "--format", "json"]);
        for record in self.topics.drain_to_end() {
            self.checker.take(&record, self.calm);
        }
        let rows = committed.iter().map(|(_, n)| *n as usize).sum();
        let absent = Vec::from_iter(self.checker.missing_ids(&committed)).join(",");
        let absent = self.stage.ask_surely(&format!(
            "select id::text, n from outbox where aggregateid || ':' || n = any ('{{{absent}}}')"
        ));
        let absent = absent.into_iter().map(|(id, _)| id).collect();
        Some(
            if recovery::agrees(&verified, (rows, self.checker.removed()), &absent) {
                Ok(absent.len())
            } else {
                Err(Violation {
                    breach: Breach::Misreported,
                    text: format!(
                        "of {rows} events Kafka lacks {absent:?}, but verify: {verified:?}"
                    ),
                })
            },
        )
    }

    fn sums(&self) -> (u64, u64) {
        (self.checker.events, self.checker.repeats)
    }

    fn close(mut self: Box<Self>) {
        let reordered = match self.checker.reordered {
            0 => String::new(),
            count => format!("; {count} records out of order, with a warning"),
        };
        let streamed = &self.streamed;
        println!("torture: passed {}, {streamed}{reordered}", self.name());
        self.stage.stop();
        self.stage.scene.drop_slot();
        self.topics.delete();
    }
}

/// The files of an act's walpost.
fn files(
    servers: &Servers,
    stage: &Stage,
    setup: Setup,
    offset_file: &Path,
) -> (Worker, Connector) {
    let (worker, mut connector) =
        common_files(servers, stage, (setup.promise, setup.store), offset_file);
    if setup.recovering.is_some() {
        connector = connector.set("offset.gap.strategy", "recover");
    } else {
        connector = streaming::with_messages(connector);
    }
    connector = verification::configure(setup.layout.configure(connector));
    if setup.marks {
        connector = marking::configure(connector);
    }
    (worker, connector)
}

/// What the files of all sources have. Waits are short, so that what takes long is walpost.
/// The first call also creates the offsets topic.
pub(crate) fn common_files(
    servers: &Servers,
    stage: &Stage,
    (promise, store): (Promise, Store),
    offset_file: &Path,
) -> (Worker, Connector) {
    let replicas = servers.kafka.replicas().to_string();
    let mut worker = stage
        .worker(servers)
        .set("offset.storage.replication.factor", &replicas);
    if store == Store::File {
        worker = worker.positions_in(offset_file);
    } else {
        let create = || OffsetsTopic::create(&stage.scene);
        stage.offsets_topic.get_or_init(create);
    }
    let postgres = servers.relay(Link::Postgres).port().to_string();
    let mut connector = stage
        .scene
        .connector()
        .set("database.user", &stage.scene.name)
        .set("database.password", &stage.password())
        .set("database.port", &postgres)
        .set("retriable.restart.connector.wait.ms", "300")
        .set("status.update.interval.ms", "500")
        .set("connection.validation.timeout.ms", "5000")
        .set("database.query.timeout.ms", "10000")
        .set("topic.creation.default.partitions", "3")
        .set("topic.creation.default.replication.factor", &replicas)
        .set("producer.override.request.timeout.ms", "3000");
    if promise == Promise::ExactlyOnce {
        worker = worker.set("exactly.once.source.support", "enabled");
        // Small enough that large transactions are cut, with a position inside them.
        connector = connector
            .set("exactly.once.support", "required")
            .set("transaction.max.records", "400");
    }
    (worker, connector)
}

/// Up to where a stored value has whole transactions: `lsn` may lie inside the next one, whose rows
/// can be older than that.
fn boundary(value: &serde_json::Value) -> Option<i64> {
    value["lsn_commit"].as_i64()
}
