//! The servers, the ways to them, and a stage on them: a database of its own with the walposts that
//! work for it.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::brokers::{self, Gateways};
use crate::changes::marker;
use crate::offsets_topic::{ALWAYS_SPLIT, OffsetsTopic};
use crate::plan::Link;
use crate::recovery::Recoveries;
use crate::settings::{Mode, Settings};
use crate::support::advice::{Meanwhile, Prediction};
use crate::support::cleanup::Signal;
use crate::support::clock::Clock;
use crate::support::command::{self, Finished};
use crate::support::relay::Weather;
use crate::support::{Connector, Kafka, Postgres, Relay, Scene, Walpost, Worker};
use crate::support::{cleanup, connector, random};
use crate::transports::Transports;
use crate::verification;

/// Settings that let faults pass quickly.
const SETTINGS: &[(&str, &str)] = &[
    ("wal_sender_timeout", "3s"),
    ("deadlock_timeout", "100ms"),
    // Before Postgres 18, crash recovery waits this long for a connection that has sent no startup packet.
    // A frozen walpost or a silent link leaves such a connection.
    ("authentication_timeout", "3s"),
];

/// How long a look at servers that are well may take on a busy machine.
pub(crate) const LOOK: Duration = Duration::from_secs(10);

/// The first password of an act's role, and the beginning of all later ones.
const PASSWORD: &str = "planted-password";

/// What all acts share.
pub(crate) struct Servers {
    pub(crate) postgres: Arc<Postgres>,
    pub(crate) kafka: Arc<Kafka>,
    to_postgres: Relay,
    to_kafka: Relay,
    /// Between that relay and the brokers.
    pub(crate) gateways: Arc<Gateways>,
    settings: Settings,
}

impl Servers {
    pub(crate) fn start(settings: &Settings) -> Self {
        let (kafka, to_kafka, gateways) = brokers::start(settings);
        // Only a transaction that asks for it waits for the standby, which never answers.
        let delays = [
            ("synchronous_standby_names", "absent"),
            ("synchronous_commit", "local"),
        ];
        let postgres = if matches!(settings.mode, Mode::Changes | Mode::Loads | Mode::Settings) {
            // For row filters and column lists.
            Postgres::at_least(15, &[SETTINGS, &delays].concat())
        } else {
            // As `init` advises. Without it, a recovery of a table without versions stops.
            Postgres::private(&[SETTINGS, &[("track_commit_timestamp", "on")]].concat())
        };
        Self {
            to_postgres: Relay::to(postgres.port()),
            to_kafka,
            gateways: Arc::new(gateways),
            settings: settings.clone(),
            postgres,
            kafka,
        }
    }

    pub(crate) fn relay(&self, link: Link) -> &Relay {
        match link {
            Link::Postgres => &self.to_postgres,
            Link::Kafka => &self.to_kafka,
        }
    }
}

/// A database with its walposts, kept for a number of rounds.
pub(crate) struct Stage {
    pub(crate) scene: Scene,
    pub(crate) walposts: Vec<Walpost>,
    pub(crate) transports: Transports,
    /// Empty for a sink, and with an offset file.
    pub(crate) offsets_topic: OnceCell<OffsetsTopic>,
    /// Which of walpost's sessions a fault ends.
    sessions: &'static str,
    /// Neither can be asked while it is away.
    pub(crate) kafka_away: bool,
    pub(crate) postgres_away: bool,
    admin: Option<Client>,
    password_file: PathBuf,
    clock: Option<Clock>,
    /// The content of the files, for processes that start from now on.
    configuration: Option<(Worker, Connector)>,
    /// The arguments that name the files of the newest process.
    files: Vec<String>,
    /// Those that are not compared yet.
    predictions: Vec<Prediction>,
    /// Those of processes that have been replaced.
    past_recoveries: Recoveries,
    past_alarms: Vec<String>,
    past_markers: Vec<String>,
}

impl Stage {
    /// An empty database, and a role for walpost, whose password is in a file. `sessions` is the condition
    /// in `pg_stat_activity` for those that a fault may end.
    pub(crate) fn new(servers: &Servers, sessions: &'static str) -> Self {
        let mut scene = Scene::bare(
            "torture",
            Arc::clone(&servers.postgres),
            Arc::clone(&servers.kafka),
        );
        let role = scene.name.clone();
        scene.sql(&format!(
            "create role {role} login superuser password '{PASSWORD}'"
        ));
        let password_file = cleanup::folder("secret").join("login.properties");
        write_password(&password_file, PASSWORD);
        Self {
            scene,
            walposts: Vec::new(),
            transports: Transports::new(&servers.settings),
            offsets_topic: OnceCell::new(),
            sessions,
            kafka_away: false,
            postgres_away: false,
            admin: None,
            password_file,
            clock: None,
            configuration: None,
            files: Vec::new(),
            predictions: Vec::new(),
            past_recoveries: Recoveries::default(),
            past_alarms: Vec::new(),
            past_markers: Vec::new(),
        }
    }

    /// What a connector file says for the password of the stage's role.
    pub(crate) fn password(&self) -> String {
        format!("${{file:{}:password}}", self.password_file.display())
    }

    /// A worker that reaches Kafka by the relay, and gives up soon.
    pub(crate) fn worker(&self, servers: &Servers) -> Worker {
        let kafka = format!("127.0.0.1:{}", servers.relay(Link::Kafka).port());
        self.scene
            .worker()
            .set("bootstrap.servers", &kafka)
            .set("request.timeout.ms", "3000")
            .set("task.shutdown.graceful.timeout.ms", "1000")
    }

    /// Lets walposts that are started from now on see a wall clock that jumps.
    pub(crate) fn fake_clock(&mut self) {
        self.clock = Some(Clock::new());
    }

    /// Starts so many walposts with the same configuration, and waits until they stream.
    pub(crate) fn start(
        &mut self,
        count: usize,
        worker: &Worker,
        connector: &Connector,
        environment: &[(&str, &str)],
    ) {
        self.rewrite_files(worker, connector);
        self.predict();
        self.spawn(count, environment);
        self.walposts.iter_mut().for_each(Walpost::wait_streaming);
        self.compare_with_check(true).unwrap();
    }

    /// Starts so many walposts with the present files, without waiting.
    pub(crate) fn spawn(&mut self, count: usize, environment: &[(&str, &str)]) {
        for _ in 0..count {
            self.write_files_for(self.walposts.len());
            let mut environment = environment.to_vec();
            environment.push(ALWAYS_SPLIT);
            environment.extend(self.clock.iter().flat_map(Clock::environment));
            let walpost =
                Walpost::start_files(self.files.clone(), &environment).allowing_any_warning();
            self.walposts.push(walpost);
        }
    }

    /// Runs `walpost check` before a start. No load or fault may be under way, since it would change what `check` reads.
    pub(crate) fn predict(&mut self) {
        let prediction = Prediction::make(&self.files, Meanwhile::Writes);
        self.past_markers
            .extend(marker::excerpt(&prediction.findings));
        self.predictions.push(prediction);
    }

    /// Call it when the connector has caught up, or has stopped for an operator. Any other stop fails a round anyway.
    pub(crate) fn compare_with_check(&mut self, has_caught_up: bool) -> Result<(), String> {
        for prediction in std::mem::take(&mut self.predictions) {
            prediction.compare(&mut self.walposts[0], has_caught_up)?;
        }
        Ok(())
    }

    /// Replaces the content of the files, for processes that start from now on.
    pub(crate) fn rewrite_files(&mut self, worker: &Worker, connector: &Connector) {
        self.configuration = Some((worker.clone(), connector.clone()));
        self.files = connector::write_files(worker, &[connector]);
    }

    /// Draws a transport. Each process gets its own files, since another may still be reading the last ones.
    fn write_files_for(&mut self, process: usize) {
        let (worker, connector) = self.configuration.as_ref().expect("the stage has started");
        let worker = worker.clone().transport(self.transports.draw(process));
        self.files = connector::write_files(&worker, &[connector]);
    }

    /// Runs a command with the files of the stage's walposts, but without their clock or injected bug.
    pub(crate) fn run(&self, words: &[&str]) -> Finished {
        let files = self.files.iter().map(String::as_str);
        let arguments = Vec::from_iter(words.iter().copied().chain(files));
        command::run_with(&arguments, &[ALWAYS_SPLIT])
    }

    /// The arguments that name walpost's files.
    pub(crate) fn files(&self) -> Vec<String> {
        self.files.clone()
    }

    pub(crate) fn recoveries(&self) -> Recoveries {
        (self.walposts.iter()).fold(self.past_recoveries, Recoveries::with_those_of)
    }

    /// See [`verification::alarms`].
    pub(crate) fn alarms(&self) -> Vec<String> {
        let current = self.walposts.iter().flat_map(verification::alarms);
        self.past_alarms.iter().cloned().chain(current).collect()
    }

    /// Where the logs of replaced processes had the marker of hidden values.
    pub(crate) fn past_markers(&self) -> &[String] {
        &self.past_markers
    }

    /// Ends walpost.
    pub(crate) fn stop(&mut self) {
        self.walposts.iter_mut().for_each(Walpost::stop);
        // A fault may have ended the first connection.
        self.scene.reconnect();
    }

    /// Runs SQL on a connection that may have to be made again.
    pub(crate) fn ask(&mut self, sql: &str) -> Option<Vec<(String, i64)>> {
        let client = match &mut self.admin {
            Some(client) => client,
            none => none.insert(self.scene.postgres.try_connect(&self.scene.name).ok()?),
        };
        let Ok(rows) = client.query(sql, &[]) else {
            self.admin = None;
            return None;
        };
        Some(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
    }

    /// As [`Act::ask`], of a server that is well.
    pub(crate) fn ask_surely(&mut self, sql: &str) -> Vec<(String, i64)> {
        let deadline = Instant::now() + LOOK;
        loop {
            if let Some(rows) = self.ask(sql) {
                return rows;
            }
            assert!(Instant::now() < deadline, "Postgres does not answer: {sql}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Evaluates `what` for each session of walpost that a fault may end.
    pub(crate) fn sessions(&mut self, what: &str) -> Vec<String> {
        if self.postgres_away {
            return Vec::new();
        }
        let sql = format!(
            "select ({what})::text, 0::bigint from pg_stat_activity where usename = '{}' and {}",
            self.scene.name, self.sessions
        );
        let rows = self.ask(&sql).unwrap_or_default();
        rows.into_iter().map(|(value, _)| value).collect()
    }

    /// Walpost has to log in anew, with a new password. Not before its first login, whose refusal would
    /// be final.
    pub(crate) fn change_password(&mut self) {
        if self.postgres_away || !self.walposts.iter().all(has_streamed) {
            return;
        }
        let (role, password) = (self.scene.name.clone(), random::name(PASSWORD));
        self.ask_surely(&format!("alter role {role} password '{password}'"));
        write_password(&self.password_file, &password);
        self.ask(&format!(
            "select '', count(pg_terminate_backend(pid)) from pg_stat_activity
             where usename = '{role}'"
        ));
    }

    /// Sets walpost's wall clock beside the true time, in acts where that can be done.
    pub(crate) fn set_clock(&self, seconds: i64) {
        if let Some(clock) = &self.clock {
            clock.jump(seconds);
        }
    }

    /// Starts a walpost that has ended again, with a newly drawn transport.
    pub(crate) fn start_again(&mut self, which: usize) -> Result<(), String> {
        let walpost = &self.walposts[which];
        if walpost.log().contains("panicked at") {
            return Err("walpost panicked, see its log".to_owned());
        }
        self.past_recoveries = self.past_recoveries.with_those_of(walpost);
        self.past_alarms.extend(verification::alarms(walpost));
        self.past_markers.extend(marker::excerpt(&walpost.log()));
        self.write_files_for(which);
        let walpost = &mut self.walposts[which];
        let next = walpost.again_with(self.files.clone());
        let former = std::mem::replace(walpost, next);
        let log = former.log_file().to_owned();
        drop(former);
        std::fs::remove_file(log).unwrap();
        Ok(())
    }

    /// Starts all walposts again after a [check](Stage::predict). All of them must have ended.
    pub(crate) fn check_and_start_again(&mut self) -> Result<(), String> {
        self.predict();
        (0..self.walposts.len()).try_for_each(|which| self.start_again(which))
    }

    /// Undoes whatever a fault did.
    pub(crate) fn heal(&mut self, servers: &Servers) {
        self.set_clock(0);
        for walpost in &self.walposts {
            walpost.fill_disk(false);
            walpost.signal(Signal::CONT);
        }
        for link in [Link::Postgres, Link::Kafka] {
            servers.relay(link).set(Weather::Fair);
        }
        servers.postgres.thaw();
        self.postgres_away = false;
        self.thaw_kafka();
    }

    pub(crate) fn thaw_kafka(&mut self) {
        self.scene.kafka.thaw();
        self.kafka_away = false;
    }
}

/// Puts a password where walpost reads it.
fn write_password(file: &Path, password: &str) {
    std::fs::write(file, format!("password={password}\n")).expect("the run's folder is writable");
}

/// Whether it has logged in once.
fn has_streamed(walpost: &Walpost) -> bool {
    walpost.log().contains("streaming")
}
