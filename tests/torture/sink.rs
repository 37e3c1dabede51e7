//! The sink: events in Kafka, as they take effect in a read model.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use crate::act::Act;
use crate::effects::{Effect, Judge, Offsets, Verdict, Versions};
use crate::group::GroupClient;
use crate::plan::{Fault, Link, Plan, Side, generator};
use crate::records::{self, Writer};
use crate::relocation::{RecentRecords, Relocation};
use crate::stage::{LOOK, Servers, Stage};
use crate::support::checker::{Breach, Findings};
use crate::support::pgbouncer::PgBouncer;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Connector, Record, Tail, Worker, command, consumer, scene, wait};

const PARTITIONS: i32 = 3;

/// Every effect that an event has had.
const TABLE: &str = "create table effect (place bigserial primary key, key text, n bigint)";

/// The number is negative when anything of the event is not as it was written, or it was never committed.
const STATEMENT: &str = "
    insert into effect (key, n) select :key, case
        when :id = :key || ':' || n and ghost = 'false' and length(pad) = size then n else -n end
    from jsonb_to_record(:payload) as event (n bigint, ghost text, poison bool, size int, pad text)";

/// Makes [`STATEMENT`] fail for a poison event. A replay runs without it, so no restore undoes the remedy.
const REJECT_POISON: &str = " where 1 / (not poison)::int = 1";

/// A read model with the walposts that share its topics.
pub(crate) struct Sink {
    stage: Stage,
    versions: Versions,
    topics: Vec<String>,
    judge: Judge,
    tail: Tail,
    /// How far the judge has the log. A new tail begins at its start again.
    judged: Offsets,
    writer: Arc<Mutex<Writer>>,
    group: GroupClient,
    /// The last effect of the former rounds.
    settled: i64,
    seed: u64,
    /// Of the first topic, which is the one that grows and is recreated.
    partitions: i32,
    /// In this round a restore or a new topic puts the consumer group ahead of the effects for a while.
    group_may_lead: bool,
    /// Whether every third round has poison events.
    has_poison: bool,
    /// This round has poison events, and dead letters may be pending.
    must_replay: bool,
    pooler: Option<PgBouncer>,
    files: (Worker, Connector),
    /// Of the first topic.
    recent: RecentRecords,
    /// What follows this round's load, and the backup to restore then.
    relocation: Option<(Relocation, Option<PathBuf>)>,
}

impl Sink {
    /// Opens act `number` of `seed`.
    pub(crate) fn open(
        servers: &Servers,
        seed: u64,
        number: u64,
        environment: &[(&str, &str)],
    ) -> Self {
        let mut random = generator(seed ^ 0x51EE, number);
        let versions = [Versions::None, Versions::Delta, Versions::Snapshot][random.usize(..3)];
        let processes = random.usize(1..4);
        Self {
            has_poison: true,
            ..Self::with(servers, (seed, number), versions, processes, environment)
        }
    }

    /// Opens act `number` of `seed` with these `apply.versions`, and so many processes.
    pub(crate) fn with(
        servers: &Servers,
        (seed, number): (u64, u64),
        versions: Versions,
        processes: usize,
        environment: &[(&str, &str)],
    ) -> Self {
        let mut random = generator(seed ^ 0x51DE, number);
        let mut stage = Stage::new(servers, "true");
        stage.scene.sql(&scene::file("inbox.sql"));
        stage.scene.sql(TABLE);
        let name = stage.scene.name.clone();
        let mut topics = [0, 1]
            .map(|key| records::topic(&name, versions, key))
            .to_vec();
        topics.dedup();
        let wanted: Vec<(String, i32)> = topics
            .iter()
            .map(|topic| (topic.clone(), PARTITIONS))
            .collect();
        servers.kafka.create_topics(&wanted, &[]);
        let mut connector = file(servers, &stage, versions, &topics)
            .set("tasks.max", ["1", "2"][random.usize(..2)])
            .set("batch.size", ["3", "30", "5000"][random.usize(..3)]);
        let pooler = (number % 3 == 1).then(|| pooler(servers));
        if let Some(pooler) = &pooler {
            connector = connector
                .set("connection.url", &url(pooler.port, &name))
                .set("connection.username", USER)
                .set("connection.password", PASSWORD);
        }
        let worker = stage.worker(servers);
        stage.start(processes, &worker, &connector, environment);
        // A backup without offsets would stop the sink for an operator.
        let offsets = "select '', count(*) from inbox where event_id like '%:start'";
        wait::until("the sink stores offsets", wait::SOON, || {
            stage.ask_surely(offsets)[0].1 > 0
        });
        let direct = servers.kafka.direct_bootstrap();
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        Self {
            tail: Tail::new(&direct, &names),
            judge: Judge::new(versions),
            writer: Arc::new(Mutex::new(Writer::new(&direct, &name, versions))),
            group: GroupClient::new(&direct, &format!("connect-{name}")),
            settled: 0,
            judged: Offsets::new(),
            partitions: PARTITIONS,
            group_may_lead: false,
            has_poison: false,
            must_replay: false,
            pooler,
            files: (worker, connector),
            recent: RecentRecords::default(),
            relocation: None,
            stage,
            versions,
            topics,
            seed,
        }
    }

    fn change_topic(&mut self, fault: Fault) {
        let (kafka, topic) = (&self.stage.scene.kafka, &self.topics[0]);
        match fault {
            Fault::RecreateTopic => {
                self.partitions = PARTITIONS;
                self.judged.retain(|place, _| place.0 != *topic);
                self.recent.keep(0);
                kafka.delete_topic(topic);
                kafka.create_topic(topic, PARTITIONS, &[]);
            }
            Fault::AddPartition => {
                self.partitions += 1;
                let count = usize::try_from(self.partitions).unwrap();
                kafka.grow_topic(topic, count);
                wait::until("the partition exists", wait::SOON, || {
                    kafka.topics()[topic] == count
                });
            }
            _ => return,
        }
        self.follow_topics();
    }

    fn follow_topics(&mut self) {
        let names: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        self.tail = Tail::new(&self.stage.scene.kafka.direct_bootstrap(), &names);
        self.writer.lock().unwrap().reconnect();
    }

    /// The first topic has changed, and the judge has all its records below `ends`.
    fn follow_from(&mut self, ends: &[i64]) {
        for (partition, end) in (0..).zip(ends) {
            self.judged
                .insert((self.topics[0].clone(), partition), *end);
        }
        self.follow_topics();
    }

    /// Gives the judge every record that is committed now.
    fn read_to_end(&mut self) {
        let names: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        for record in consumer::read(&self.stage.scene.kafka.direct_bootstrap(), &names) {
            self.take(record);
        }
    }

    fn take(&mut self, record: Record) {
        let next = self
            .judged
            .entry((record.topic.clone(), record.partition))
            .or_default();
        if record.kafka_offset >= *next {
            *next = record.kafka_offset + 1;
            self.judge.take(&record);
            if record.topic == self.topics[0] {
                self.recent.add(record);
            }
        }
    }

    fn begin_relocation(&mut self, relocation: Relocation, restores: bool, round: u64) {
        let scene = &self.stage.scene;
        self.relocation = Some((
            relocation,
            restores.then(|| scene.postgres.dump(&scene.name)),
        ));
        let mut random = generator(self.seed ^ 0x7C07, round);
        if relocation != Relocation::Truncate {
            // A mirror may begin anywhere before what a restore loses.
            return self.recent.keep([0, 2, 2000][random.usize(..3)]);
        }
        self.read_to_end();
        let ends = self.recent.truncate(
            &self.stage.scene.kafka,
            &self.topics[0],
            self.partitions,
            &mut random,
        );
        self.follow_from(&ends);
    }

    /// Translates the group's offsets and keeps their metadata, as MirrorMaker 2 does.
    fn move_to_mirror(&mut self) {
        self.read_to_end();
        let (kafka, topic) = (&self.stage.scene.kafka, &self.topics[0]);
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(topic, 0, self.partitions - 1);
        let marks = wait::value("the group's offsets", wait::SOON, || {
            self.group.committed(partitions.clone(), LOOK).ok()
        });
        let mut translated = TopicPartitionList::new();
        for mark in marks
            .elements()
            .iter()
            .filter(|mark| !mark.metadata().is_empty())
        {
            let mut at = translated.add_partition(topic, mark.partition());
            let offset = self
                .recent
                .translate(mark.partition(), mark.offset().to_raw().unwrap());
            at.set_offset(Offset::Offset(offset)).unwrap();
            at.set_metadata(mark.metadata());
        }
        let ends = self.recent.mirror(kafka, topic, self.partitions);
        wait::until("the offsets are translated", wait::SOON, || {
            translated.count() == 0 || self.group.commit(&translated).is_ok()
        });
        drop(marks);
        self.follow_from(&ends);
    }

    /// Follows the advice with which `check` rejects the renamed sink, if it has offsets to adopt.
    fn adopt(&mut self, old: &str) {
        let has_offsets =
            format!("select '', count(*) from inbox where consumer = '__walpost.offsets:{old}'");
        if self.stage.ask_surely(&has_offsets)[0].1 == 0 {
            return;
        }
        wait::until("the renamed sink is rejected", wait::SOON, || {
            self.stage.run(&["check"]).text().contains("offsets adopt")
        });
        wait::until("the inbox is adopted", wait::SOON, || {
            let adopted = self.stage.run(&["offsets", "adopt", "--from", old]);
            // A response may have been lost.
            adopted.code == Some(0) || adopted.text().contains("no offsets of that name")
        });
    }

    /// Replays the dead letters beside the running sinks. Succeeds only if none was pending.
    fn replay(&mut self) -> Result<(), String> {
        let (worker, connector) = &self.files;
        let corrected = connector.clone().set("apply.statement", STATEMENT);
        let replay = command::run_files(&["dlq", "replay", "--all"], worker, &[&corrected]);
        if !replay.text().contains("no dead letter matches") {
            return Err(format!("a replay says: {}", replay.text()));
        }
        let blocks = "select '', count(*) from inbox where consumer ~ '^__walpost.blocks' and digest is not null";
        match self.stage.ask_surely(blocks)[0].1 {
            0 => Ok(()),
            count => Err(format!("{count} blocks have no pending dead letter")),
        }
    }

    /// What is left to do although the effects match the log as far as it was read.
    fn unfinished(&mut self, effects: &[Effect]) -> Option<String> {
        let is_applied =
            |newest: &Effect| self.judge.is_settled(newest) || effects.contains(newest);
        if let Some((key, number)) = self
            .writer
            .lock()
            .unwrap()
            .newest()
            .find(|it| !is_applied(it))
        {
            return Some(format!("event {number} of {key} has no effect"));
        }
        if !self.group_may_lead {
            return None;
        }
        self.stored()
            .into_iter()
            .find_map(|((topic, partition), next)| {
                let end = self.group.end_offset(&topic, partition);
                end.is_ok_and(|end| next > end)
                    .then(|| format!("the group is past the end of {topic}:{partition}"))
            })
    }

    /// The offsets that the group has stored, as far as they are known.
    fn stored(&self) -> Offsets {
        let mut partitions = TopicPartitionList::new();
        for topic in &self.topics {
            partitions.add_partition_range(topic, 0, self.partitions - 1);
        }
        let stored = self.group.committed(partitions, Duration::from_secs(2));
        let stored = stored.map(|list| {
            let elements = list.elements();
            let known = elements.iter().filter_map(|at| match at.offset() {
                Offset::Offset(next) => Some(((at.topic().to_owned(), at.partition()), next)),
                _ => None,
            });
            known.collect()
        });
        stored.unwrap_or_default()
    }

    /// The effects of this round, in order.
    fn effects(&mut self) -> Vec<Effect> {
        self.effects_up_to(i64::MAX)
    }

    fn effects_up_to(&mut self, last: i64) -> Vec<Effect> {
        let settled = self.settled;
        self.stage.ask_surely(&format!(
            "select key, n from effect where place > {settled} and place <= {last} order by place"
        ))
    }

    fn compare(&mut self) -> (Vec<Effect>, Verdict) {
        let stored = if self.group_may_lead {
            Offsets::new()
        } else {
            self.stored()
        };
        let effects = self.effects();
        let deadline = Instant::now() + LOOK;
        loop {
            self.look(Duration::ZERO);
            let verdict = self.judge.compare(&effects, &stored);
            match verdict {
                Verdict::Unknown(_) if Instant::now() < deadline => {
                    self.look(Duration::from_millis(20));
                }
                Verdict::Unknown(text) => return (effects, Verdict::Wrong(Breach::Ghost, text)),
                verdict => return (effects, verdict),
            }
        }
    }
}

impl Act for Sink {
    fn name(&self) -> String {
        let processes = self.stage.walposts.len();
        format!(
            "sink of {processes} processes, versions {:?}, pooled: {}",
            self.versions,
            self.pooler.is_some()
        )
    }

    fn side(&self) -> Side {
        Side::Sink
    }

    fn stage(&mut self) -> &mut Stage {
        &mut self.stage
    }

    fn findings(&mut self) -> &mut Findings {
        &mut self.judge.findings
    }

    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>> {
        self.group_may_lead = false;
        for &(_, fault) in &plan.faults {
            self.group_may_lead |= matches!(
                fault,
                Fault::Restore(_) | Fault::RecreateTopic | Fault::Relocate(..)
            );
            self.change_topic(fault);
            if let Fault::Relocate(relocation, restores) = fault {
                self.begin_relocation(relocation, restores, plan.round);
            }
        }
        // A sink with pending dead letters cannot be renamed.
        self.must_replay = self.has_poison
            && plan.round % 3 == 1
            && !matches!(self.relocation, Some((Relocation::Rename, _)));
        self.writer.lock().unwrap().set_poison(self.must_replay);
        let (writer, writers) = (Arc::clone(&self.writer), plan.writers.clone());
        let random = generator(self.seed ^ 0x10AD, plan.round);
        vec![thread::spawn(move || {
            writer.lock().unwrap().write(&writers, random)
        })]
    }

    fn look(&mut self, patience: Duration) {
        for record in self.tail.drain(patience) {
            self.take(record);
        }
    }

    fn after_load(&mut self) -> bool {
        let Some((relocation, dump)) = self.relocation.take() else {
            return false;
        };
        self.stage
            .walposts
            .iter_mut()
            .for_each(|walpost| walpost.kill());
        let old = self.files.1.name.clone();
        match relocation {
            Relocation::Mirror => self.move_to_mirror(),
            Relocation::Truncate => {}
            Relocation::Rename => {
                // A frozen process may have written one more copy of an earlier round's dead letter.
                let _ = self.replay();
                self.files.1.name.push('r');
                self.stage.rewrite_files(&self.files.0, &self.files.1);
                self.adopt(&old);
            }
        }
        if let Some(dump) = dump {
            let scene = &self.stage.scene;
            scene.postgres.restore_dump(&scene.name, &dump);
            std::fs::remove_file(dump).unwrap();
            if relocation == Relocation::Rename {
                self.adopt(&old);
            }
        }
        if let Err(text) = self.stage.check_and_start_again() {
            self.judge.findings.breach(Breach::Stuck, text);
        }
        true
    }

    /// No offset may be stored of an event that has had no effect.
    fn probe(&mut self, when: &str) {
        if self.stage.kafka_away || self.stage.postgres_away {
            return;
        }
        if let (_, Verdict::Wrong(breach, text)) = self.compare() {
            self.judge.findings.breach(breach, format!("{when} {text}"));
        }
    }

    fn finish(&mut self) {}

    fn arrived(&mut self) -> Result<(), String> {
        let (effects, verdict) = self.compare();
        let replayed = match verdict {
            Verdict::Complete | Verdict::Behind(_) if self.must_replay => self.replay(),
            _ => Ok(()),
        };
        match verdict {
            Verdict::Complete => self.unfinished(&effects).map_or(replayed, Err),
            Verdict::Behind(missing) => {
                Err(format!("{missing} {}", replayed.err().unwrap_or_default()))
            }
            Verdict::Unknown(text) => Err(text),
            Verdict::Wrong(breach, text) => {
                self.judge.findings.breach(breach, text.clone());
                Err(text)
            }
        }
    }

    fn conclude(&mut self) {
        let last = "select '', coalesce(max(place), 0) from effect";
        let last = self.stage.ask_surely(last)[0].1;
        // One that comes in this moment belongs to the next round.
        let effects = self.effects_up_to(last);
        self.judge.settle(&effects);
        self.settled = last;
        self.recent.keep(2000);
    }

    fn sums(&self) -> (u64, u64) {
        (self.judge.events, self.judge.repeats)
    }

    fn close(mut self: Box<Self>) {
        self.stage.stop();
        for topic in &self.topics {
            self.stage.scene.kafka.delete_topic(topic);
        }
    }
}

/// The file of the act's walposts. Waits are short, so that what takes long is walpost.
fn file(servers: &Servers, stage: &Stage, versions: Versions, topics: &[String]) -> Connector {
    let name = &stage.scene.name;
    let url = url(servers.relay(Link::Postgres).port(), name);
    let versions = format!("{versions:?}").to_lowercase();
    let properties = [
        ("topics", &*topics.join(",")),
        ("consumer.override.group.id", &format!("connect-{name}")),
        ("connection.url", &url),
        ("connection.username", name),
        ("connection.password", &stage.password()),
        ("apply.statement", &format!("{STATEMENT}{REJECT_POISON}")),
        ("errors.tolerance", "all"),
        ("errors.deadletterqueue.topic.name", &format!("{name}.dlq")),
        ("errors.deadletterqueue.order", "aggregate"),
        ("apply.versions", &versions),
        // A recreated topic, or a mirror without the last applied records, is a gap. The judge still finds any loss.
        ("offset.gap.strategy", "skip"),
        ("errors.retry.delay.max.ms", "1000"),
        ("consumer.override.request.timeout.ms", "3000"),
        ("consumer.override.session.timeout.ms", "1500"),
        ("consumer.override.heartbeat.interval.ms", "300"),
    ];
    Connector::new(name, &properties)
}

fn url(port: u16, database: &str) -> String {
    format!("jdbc:postgresql://127.0.0.1:{port}/{database}?connectTimeout=5&socketTimeout=5")
}

/// PgBouncer with fewer backends than clients, which it reaches through the relay and uses in turn.
fn pooler(servers: &Servers) -> PgBouncer {
    // The relay acknowledges what it drops, so only `query_timeout` frees a silenced backend.
    let settings = "pool_mode = transaction\ndefault_pool_size = 3\nserver_round_robin = 1\n\
        server_login_retry = 0.2\nserver_connect_timeout = 3\nquery_timeout = 8\nserver_check_query =";
    PgBouncer::to(servers.relay(Link::Postgres).port(), settings)
}
