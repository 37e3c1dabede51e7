//! `MODE=changes`: the change events of tables whose rows and schemas change.

mod deployments;
mod event;
pub(crate) mod exposures;
mod fold;
mod growth;
mod harm;
mod hazards;
mod hiding;
mod history;
mod initial;
mod load;
pub(crate) mod marker;
mod migrations;
mod omitted;
pub(crate) mod reconfiguration;
mod repairs;
mod snapshots;
mod tables;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

pub(crate) use deployments::Deployments;
use event::{Columns, Event, Key, Op};
use fold::Fold;
pub(crate) use hazards::Hazards;
use hiding::Hiding;
use history::{Allowance, History};
use initial::{Method, Snapshot};
use load::{Load, Transaction};
use migrations::{Migrated, Migrations};
use omitted::Omitted;
pub(crate) use repairs::Repairs;
use tables::TABLES;

use crate::act::Act;
use crate::broker_faults::BrokerFault;
use crate::plan::{Fault, Link, Plan, Side, Store, generator, mixed};
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::checker::{Breach, Findings, Promise};
use crate::support::gateway::produce::{ProduceFault, Selection};
use crate::support::{Connector, Tail, Worker, cleanup, wait};

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// How an act's connector is configured.
#[derive(Debug, Clone, Copy)]
struct Setup {
    promise: Promise,
    store: Store,
    /// It is taken during the first round.
    snapshot: Option<Snapshot>,
    method: Method,
    /// A second process is a standby.
    processes: usize,
    /// `logical_decoding_work_mem`. The server streams or spills larger transactions.
    decoding_memory: &'static str,
    /// The replica identity of the partitioned table and all its partitions.
    partition_identity: &'static str,
    hiding: Hiding,
    omitted: Omitted,
}

impl Setup {
    fn draw(
        rng: &mut fastrand::Rng,
        act: u64,
        promise: Promise,
        store: Store,
        environment: &[(&str, &str)],
    ) -> Self {
        let method = Method::draw(act, environment);
        let snapshot = Snapshot::draw(rng, method);
        let has_standby = rng.u8(..3) == 0 && store == Store::Topic;
        Self {
            promise,
            store,
            snapshot: (rng.u8(..3) > 0 || method == Method::Incremental).then_some(snapshot),
            method,
            processes: if has_standby { 2 } else { 1 },
            decoding_memory: if rng.u8(..4) > 0 { "64kB" } else { "64MB" },
            partition_identity: tables::any_identity(rng),
            hiding: Hiding::draw(rng, act),
            omitted: Omitted::Read,
        }
    }
}

/// The tables with their walposts and topics.
pub(crate) struct Changes<'a> {
    servers: &'a Servers,
    stage: Stage,
    setup: Setup,
    seed: u64,
    environment: Vec<(&'a str, &'a str)>,
    offset_file: PathBuf,
    tail: Tail,
    allowance: Allowance,
    /// The round ends when the connector has confirmed this LSN.
    goal: i64,
    has_migrations: bool,
    /// An act that has found an injected bug leaves its topics behind.
    earlier_topics: Vec<String>,
    /// As of the end of the last load.
    migrated: Migrated,
    fold: Fold,
    findings: Findings,
    events: u64,
    duplicates: u64,
}

impl<'a> Changes<'a> {
    /// Opens act `number` of `seed`. Its processes start with the first round.
    pub(crate) fn open(
        servers: &'a Servers,
        (seed, number): (u64, u64),
        promise: Promise,
        environment: &[(&'a str, &'a str)],
    ) -> Self {
        let mut rng = mixed(seed ^ 0xC4A6, number);
        let mut setup = Setup::draw(
            &mut rng,
            seed.wrapping_add(number),
            promise,
            source::store(seed, number, promise),
            environment,
        );
        setup.omitted = Omitted::of_act(number, environment);
        Self::with_setup(servers, seed, &mut rng, setup, environment)
    }

    fn with_setup(
        servers: &'a Servers,
        seed: u64,
        rng: &mut fastrand::Rng,
        setup: Setup,
        environment: &[(&'a str, &'a str)],
    ) -> Self {
        let earlier_topics = servers.kafka.topics().into_keys().collect();
        let mut stage = Stage::new(servers, "true");
        let (name, memory) = (stage.scene.name.clone(), setup.decoding_memory);
        stage.scene.sql(&format!(
            "{} {} alter role {name} set logical_decoding_work_mem = '{memory}'",
            tables::schema(rng, setup.hiding, setup.partition_identity),
            setup.hiding.create_publication(&name)
        ));
        if let Some(snapshot) = setup.snapshot {
            stage.scene.sql(&tables::existing_rows(
                snapshot.rows_per_table,
                setup.hiding,
            ));
        }
        // walpost creates the topics of partitions and of renamed tables.
        let topics = TABLES.map(|table| format!("{name}.public.{}", table.first_name()));
        servers.gateways.clear_faults();
        (servers.kafka).create_topics(&topics.clone().map(|topic| (topic, 3)), &[]);
        let topics = topics.each_ref().map(String::as_str);
        Self {
            tail: Tail::new(&servers.kafka.direct_bootstrap(), &topics),
            migrated: Migrated::read(&mut stage),
            has_migrations: false,
            earlier_topics,
            offset_file: cleanup::folder("offsets").join("offsets"),
            servers,
            stage,
            setup,
            seed,
            environment: environment.to_vec(),
            allowance: Allowance {
                has_snapshot: false,
                repeats_snapshot: false,
                repeats_changes: false,
            },
            goal: 0,
            fold: Fold::new(setup.omitted),
            findings: Findings::default(),
            events: 0,
            duplicates: 0,
        }
    }

    /// The snapshot that the next round takes.
    fn pending_snapshot(&self) -> Option<Snapshot> {
        self.setup
            .snapshot
            .filter(|_| self.stage.walposts.is_empty())
    }

    /// Starts the processes, and returns when the writers should begin.
    fn start(&mut self, round: u64, rng: &mut fastrand::Rng) {
        let snapshot = self.pending_snapshot();
        let interruption = snapshot.and_then(|it| it.interruption);
        let relay = self.servers.relay(Link::Postgres);
        let interrupted = snapshot.filter(|it| it.interruption.is_some());
        let stalling_row = interrupted.map(|it| self.choose_stalling_row(it, rng));
        let (worker, connector) = files(self.servers, &self.stage, self.setup, &self.offset_file);
        self.stage.rewrite_files(&worker, &connector);
        // The check reads the stalling row too.
        self.stage.predict();
        relay.go_silent_at(stalling_row.as_slice());
        self.stage.spawn(self.setup.processes, &self.environment);
        wait::until("the connector starts", wait::SOON, || {
            let mut walposts = self.stage.walposts.iter_mut();
            assert!(walposts.all(|it| it.is_running()), "walpost has ended");
            match (snapshot, interruption) {
                (None, _) => self.confirmed().is_some(),
                (_, Some(_)) => relay.unseen_texts().is_empty(),
                // The slot follows the connection and the publication, and is thus created under load.
                (_, None) => {
                    let sql = "select '', count(*) from pg_publication join pg_stat_activity on usename = pubname";
                    self.stage.ask_surely(sql)[0].1 > 0
                }
            }
        });
        if let Some(interruption) = interruption {
            self.interrupt_snapshot(interruption, round, rng);
        }
    }

    fn draw_migrations(&mut self, round: u64, rng: &mut fastrand::Rng) -> Vec<Transaction> {
        let migrations = Migrations {
            rng,
            number: u32::try_from(round + 1).unwrap(),
            before: Migrated::read(&mut self.stage),
            hiding: self.setup.hiding,
            publication: &self.stage.scene.name,
            partition_identity: self.setup.partition_identity,
            has_automatic_snapshots: self.setup.snapshot.is_some(),
            may_attach: !self.allowance.has_snapshot || self.setup.method == Method::Incremental,
        };
        let transactions = migrations.draw();
        self.has_migrations = !transactions.is_empty();
        transactions
    }

    /// Adds migrations to the writer that has all DDL, or runs them while the connector is down.
    fn migrate(&mut self, round: u64, load: &mut Load) {
        let mut rng = mixed(self.seed ^ 0x316A, round);
        let transactions = self.draw_migrations(round, &mut rng);
        if self.has_migrations && rng.u8(..5) < 2 {
            self.write_while_down(&transactions);
        } else {
            let at = rng.usize(..=load.writers[0].len());
            load.writers[0].splice(at..at, transactions);
        }
    }

    /// The faults of the round then meet processes that are starting, or reading this backlog.
    fn write_while_down(&mut self, transactions: &[Transaction]) {
        self.stage.stop();
        let scene = &self.stage.scene;
        load::write(&scene.postgres, &scene.name, transactions);
        self.start_all_again();
    }

    fn start_all_again(&mut self) {
        if let Err(text) = self.stage.check_and_start_again() {
            self.findings.breach(Breach::Stuck, text);
        }
    }

    fn spawn_writers(&self, writers: Vec<Vec<Transaction>>) -> Vec<JoinHandle<()>> {
        let writers = writers.into_iter().map(|transactions| {
            let scene = &self.stage.scene;
            let (server, database) = (Arc::clone(&scene.postgres), scene.name.clone());
            thread::spawn(move || load::write(&server, &database, &transactions))
        });
        writers.collect()
    }

    /// The topics of this act.
    fn all_topics(&self) -> Vec<String> {
        let topics = self.servers.kafka.topics().into_keys();
        topics
            .filter(|topic| !topic.starts_with("__") && !self.earlier_topics.contains(topic))
            .collect()
    }

    /// The change events since the last call. A renamed table's earlier topic comes first.
    fn new_events(&mut self, topics: &[String]) -> Vec<Event> {
        for topic in topics {
            if event::table_of_topic(topic).is_some() {
                self.tail.add_topic(topic);
            }
        }
        let records = self.tail.drain_to_high_watermark();
        let mut events = Vec::from_iter(records.iter().map(Event::read));
        // Each partition's topic has a truncate of the root, and the first one stands for all.
        events.retain(|event| event.op != Op::Truncate || event.suffix == 0);
        events.sort_by_key(|event| event.suffix);
        events
    }

    /// What the running stream has confirmed. The slot's own LSN would not show that a snapshot is complete.
    fn confirmed(&mut self) -> Option<i64> {
        let sql = format!(
            "select '', coalesce(flush_lsn - '0/0', 0)::bigint
             from pg_stat_replication join pg_replication_slots on pid = active_pid
             where slot_name = '{}' and state in ('catchup', 'streaming')",
            self.stage.scene.name
        );
        self.stage.ask(&sql)?.first().map(|(_, lsn)| *lsn)
    }

    fn table_rows(&mut self) -> BTreeMap<Key, Columns> {
        let mut rows = BTreeMap::new();
        for (index, table) in TABLES.into_iter().enumerate() {
            let sql = format!("select to_json(t)::text, 0::bigint from {} t", table.name);
            for (json, _) in self.stage.ask_surely(&sql) {
                let row = event::columns(serde_json::from_str(&json).unwrap()).unwrap();
                if let Some(row) = self.setup.hiding.visible(table, row) {
                    rows.insert((index, event::key_of(table, &row).to_string()), row);
                }
            }
        }
        rows
    }
}

impl Act for Changes<'_> {
    fn name(&self) -> String {
        format!("change events, {:?}", self.setup)
    }

    fn side(&self) -> Side {
        Side::Source(self.setup.store, self.setup.promise)
    }

    fn stage(&mut self) -> &mut Stage {
        &mut self.stage
    }

    fn findings(&mut self) -> &mut Findings {
        &mut self.findings
    }

    fn adapt(&self, plan: &mut Plan) {
        // The faults of topics and producer ids do not depend on the mode, and take long.
        plan.faults.retain(|(_, fault)| match fault {
            Fault::Broker(fault) => matches!(fault, BrokerFault::FailProduce { .. }),
            fault => !matches!(fault, Fault::Clock(_)),
        });
        if self.setup.processes > 1 && self.setup.promise == Promise::AtLeastOnce {
            plan.faults.retain(|(_, fault)| !can_delay_records(*fault));
        }
        // The relay answers TCP keepalives, so the session of a lost snapshot would keep its locks for ever.
        for (_, fault) in plan
            .faults
            .iter_mut()
            .filter(|_| self.pending_snapshot().is_some())
        {
            match *fault {
                Fault::Vanish => *fault = Fault::Kill,
                Fault::Silence(link, _) => *fault = Fault::Cut(link),
                _ => {}
            }
        }
    }

    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>> {
        let mut rng = mixed(self.seed ^ 0x10AD, plan.round);
        let mut load = Load::draw(&mut rng, &Vec::from_iter(plan.writers.iter().map(Vec::len)));
        (load.writers).push(snapshots::writer(&mut rng, !self.stage.walposts.is_empty()));
        load.writers[1].extend(marker::transactions(&mut rng, self.setup.hiding));
        let (snapshot, has_faults) = (self.pending_snapshot(), !plan.faults.is_empty());
        let interrupts_stream = self.setup.method == Method::Incremental
            && snapshot.is_some_and(|it| it.interruption.is_some());
        self.allowance = Allowance {
            has_snapshot: snapshot.is_some(),
            // A snapshot also starts over if a table is rewritten before it is read.
            repeats_snapshot: !interrupts_stream
                && snapshot
                    .is_some_and(|it| it.interruption.is_some() || has_faults || load.has_ddl),
            repeats_changes: (has_faults || interrupts_stream)
                && self.setup.promise == Promise::AtLeastOnce,
        };
        if self.stage.walposts.is_empty() {
            self.start(plan.round, &mut rng);
        } else {
            if plan.round % 2 == 1 {
                self.grow_topic(plan.round);
            }
            self.migrate(plan.round, &mut load);
        }
        // This lets the slot's restart_lsn advance, which ends an earlier round's fallback to spilling.
        self.stage.ask_surely("checkpoint");
        self.spawn_writers(load.writers)
    }

    fn broker_fault(&mut self, fault: BrokerFault, ends: bool) {
        let BrokerFault::FailProduce {
            outcome,
            percent,
            delay,
            ..
        } = fault
        else {
            unreachable!("{fault:?} in {}", self.name());
        };
        let selection = Selection::Random(percent, generator(self.seed, self.events));
        let fault = ProduceFault::new(&self.stage.scene.name, selection, outcome).delayed(delay);
        self.servers
            .gateways
            .set_random_fault((!ends).then_some(fault));
    }

    /// Nothing is judged before the end of the round, so this need not be quick.
    fn look(&mut self, _patience: Duration) {
        thread::sleep(wait::POLL);
    }

    /// An offset that is ahead shows as a loss, once the next process has resumed from it.
    fn probe(&mut self, _when: &str) {}

    fn finish(&mut self) {
        self.migrated = Migrated::read(&mut self.stage);
        if self.has_migrations {
            // Any signal makes walpost list the tables, which it otherwise does every 10 s.
            self.stage
                .ask_surely(&snapshots::unrecorded_signal("absent"));
        }
        // This ends with a change, whose offset can be stored sooner than that of an idle stream.
        marker::plant(&mut self.stage, self.setup.hiding);
        let position = "select '', (pg_current_wal_lsn() - '0/0')::bigint";
        self.goal = self.stage.ask_surely(position)[0].1;
    }

    fn arrived(&mut self) -> Result<(), String> {
        match self.confirmed() {
            Some(confirmed) if confirmed >= self.goal => {
                snapshots::completed(&self.stage, &self.migrated)
            }
            confirmed => Err(format!(
                "the stream is at {confirmed:?}, not at {}",
                self.goal
            )),
        }
    }

    fn conclude(&mut self) {
        self.servers.gateways.without_writes(|| ());
        let topics = self.all_topics();
        let mut events = self.new_events(&topics);
        marker::assert_planted(&mut self.stage, self.setup.hiding);
        let offset_file = (self.setup.store == Store::File).then_some(self.offset_file.as_path());
        marker::search(&self.stage, &topics, offset_file, &mut self.findings);
        self.events += events.len() as u64;
        self.setup.method.check(&events, &mut self.findings);
        growth::check(&events, &mut self.findings);
        let changes = self.stage.ask_surely(history::TAKE);
        let history = History::new(&changes, self.setup.hiding, self.setup.omitted);
        self.duplicates +=
            history.compare(&events, self.allowance, &self.migrated, &mut self.findings);
        if self.findings.is_empty() {
            let rows = self.table_rows();
            let migrated = &self.migrated;
            events.retain(|event| migrated.is_current(&event.key, event.suffix));
            self.fold
                .retain(|key, suffix| migrated.is_current(key, suffix));
            let joining = Fold::new(self.setup.omitted);
            snapshots::compare(&mut self.stage, joining, &events, &rows, &mut self.findings);
            events.into_iter().for_each(|event| self.fold.apply(event));
            self.fold.compare(rows, &mut self.findings);
        }
    }

    fn sums(&self) -> (u64, u64) {
        (self.events, self.duplicates)
    }

    fn close(mut self: Box<Self>) {
        let name = self.stage.scene.name.clone();
        // A crash of Postgres resets these counters.
        let large = self.stage.ask_surely(&format!(
            "select format('%s streamed and %s spilled', sum(stream_txns), sum(spill_txns)), 0::bigint
             from pg_stat_replication_slots where slot_name = '{name}'"
        ));
        let migrations = self.stage.ask_surely(migrations::SUMMARY);
        self.stage.stop();
        for walpost in &self.stage.walposts {
            assert_eq!(marker::excerpt(&walpost.log()), None, "in the log");
        }
        println!(
            "torture: passed {}; {} transactions; migrations: {}",
            self.name(),
            large[0].0,
            migrations[0].0
        );
        // The sessions of a vanished host.
        self.servers.relay(Link::Postgres).cut();
        self.stage.scene.drop_slot();
        self.stage.scene.reconnect_to("postgres");
        self.stage
            .scene
            .sql(&format!("drop database {name} with (force)"));
        for topic in self.all_topics() {
            self.servers.kafka.delete_topic(&topic);
        }
    }
}

/// Whether a fault can hold up records that a process has already passed to its Kafka client or its kernel.
/// Only a transactional producer is fenced, so without one they can follow the newer records of a standby.
fn can_delay_records(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::Freeze(_)
            // It also silences the Kafka connections of the other process.
            | Fault::Vanish
            | Fault::Cut(Link::Kafka)
            | Fault::Storm(Link::Kafka, ..)
            | Fault::Silence(Link::Kafka, _)
            | Fault::FreezeKafka(_)
            | Fault::FreezeBroker { .. }
            | Fault::RestartKafka { .. }
            | Fault::Broker(_)
    )
}

fn files(
    servers: &Servers,
    stage: &Stage,
    setup: Setup,
    offset_file: &Path,
) -> (Worker, Connector) {
    let (worker, connector) =
        source::common_files(servers, stage, (setup.promise, setup.store), offset_file);
    let connector = connector
        .without("transforms")
        .without("transforms.outbox.type")
        .without("transforms.outbox.route.topic.replacement")
        .set("change.events", "true")
        .set("skipped.operations", "none")
        .set("signal.data.collection", "public.signals")
        .set("incremental.snapshot.chunk.size", "20")
        .set(
            "snapshot.mode",
            setup.snapshot.map_or("no_data", |_| "initial"),
        )
        .set("snapshot.method", setup.method.value())
        .set("key.converter", JSON_CONVERTER)
        .set("key.converter.schemas.enable", "false")
        .set("value.converter", JSON_CONVERTER)
        .set("value.converter.schemas.enable", "false");
    let connector = setup.omitted.configure(connector);
    (worker, setup.hiding.configure(connector))
}
