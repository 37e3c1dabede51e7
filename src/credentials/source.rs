//! The current credentials and addresses of a connector or worker. All its other settings stay as
//! they were at the start.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use tokio::task::JoinHandle;

use super::providers::{self, MAX_AGE};
use crate::config::{
    Config, Connector, Converters, Database, Definition, KafkaProperties, Secret, SinkConnector,
    SourceConnector, Worker,
};

/// How often credentials that do not work are compared with the configured ones.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What new connections are made with.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Credentials {
    database: Option<Database>,
    /// The worker's own clients.
    pub(crate) client: KafkaProperties,
    producer: KafkaProperties,
    consumer: KafkaProperties,
    /// For the credentials of their schema registries.
    converters: Option<Converters>,
    /// Modification times of the keys and certificates that these name.
    files: Vec<Option<SystemTime>>,
}

impl Credentials {
    pub(crate) fn of_worker(worker: &Worker) -> Self {
        Self {
            client: worker.client.clone(),
            ..Self::default()
        }
        .with_file_times()
    }

    pub(crate) fn of_source(worker: &Worker, source: &SourceConnector) -> Self {
        Self {
            database: Some(source.database.clone()),
            client: worker.client.clone(),
            producer: source.delivery.producer.clone(),
            converters: Some(source.routing.converters.clone()),
            ..Self::default()
        }
        .with_file_times()
    }

    pub(crate) fn of_sink(sink: &SinkConnector) -> Self {
        Self {
            database: Some(sink.database.clone()),
            producer: sink.producer.clone(),
            consumer: sink.consumer.clone(),
            converters: Some(sink.converters.clone()),
            ..Self::default()
        }
        .with_file_times()
    }

    fn of(config: &Config) -> Self {
        match &config.connectors[..] {
            [Connector::Source(source)] => Self::of_source(&config.worker, source),
            [Connector::Sink(sink)] => Self::of_sink(sink),
            _ => Self::of_worker(&config.worker),
        }
    }

    pub(crate) fn apply_to_source(
        &self,
        worker: &mut Arc<Worker>,
        source: &mut Arc<SourceConnector>,
    ) {
        Arc::make_mut(worker).client = self.client.clone();
        let source = Arc::make_mut(source);
        source.database = self.database_or(&source.database);
        source.delivery.producer = self.producer.clone();
        if let Some(current) = &self.converters {
            source.routing.converters.renew_access(current);
        }
    }

    pub(crate) fn apply_to_sink(&self, sink: &mut Arc<SinkConnector>) {
        let sink = Arc::make_mut(sink);
        sink.database = self.database_or(&sink.database);
        sink.producer = self.producer.clone();
        sink.consumer = self.consumer.clone();
        if let Some(current) = &self.converters {
            sink.converters.renew_access(current);
        }
    }

    fn database_or(&self, other: &Database) -> Database {
        self.database.as_ref().unwrap_or(other).clone()
    }

    fn with_file_times(self) -> Self {
        let tls = self.database.iter().map(|database| &database.tls);
        let postgres = tls
            .flat_map(|tls| [&tls.root_cert, &tls.cert, &tls.key])
            .flatten();
        let kafka = [&self.client, &self.producer, &self.consumer]
            .into_iter()
            .flat_map(|properties| &properties.0)
            .filter(|(name, _)| name.ends_with(".location"))
            .map(|(_, path)| Path::new(path));
        let paths = postgres.map(PathBuf::as_path).chain(kafka);
        let files = paths
            .map(|path| path.metadata().ok()?.modified().ok())
            .collect();
        Self { files, ..self }
    }
}

/// Follows the placeholders of a definition with at most one connector. Never waits for the network.
#[derive(Debug)]
pub(crate) struct CredentialSource {
    definition: Definition,
    /// Used until the definition has been resolved once more.
    initial: Credentials,
    is_remote: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The last valid configuration, and the values of the placeholders that it was made from.
    config: Option<(Arc<Config>, Option<Vec<Secret>>)>,
    /// Why there is no newer one; logged once.
    problem: Option<String>,
    refresh: Option<(Instant, JoinHandle<()>)>,
}

impl CredentialSource {
    pub(crate) fn new(definition: Definition, initial: Credentials) -> Self {
        Self {
            is_remote: !definition.remote_references().is_empty(),
            definition,
            initial,
            state: Mutex::default(),
        }
    }

    /// The current credentials, or the last valid ones.
    pub(crate) fn now(&self) -> Credentials {
        match self.config() {
            Some(config) => Credentials::of(&config),
            None => self.initial.clone(),
        }
    }

    /// The last valid configuration. It is validated again only when a placeholder's value changes.
    pub(crate) fn config(&self) -> Option<Arc<Config>> {
        let mut state = self.state();
        self.refresh_in_background(&mut state);
        let values = Some(self.definition.placeholder_values());
        let unchanged = state
            .config
            .as_ref()
            .is_some_and(|(_, known)| *known == values);
        match (!unchanged).then(|| self.definition.resolve()) {
            None => state.problem = None,
            Some(Ok(loaded)) => {
                // A file that was being rewritten may have been read in two versions.
                let stable = values == Some(self.definition.placeholder_values());
                state.config = Some((Arc::new(loaded.config), values.filter(|_| stable)));
                state.problem = None;
            }
            Some(Err(problems)) => {
                let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
                let text = texts.join("; ");
                if state.problem.as_ref() != Some(&text) {
                    tracing::warn!("keeping the last valid credentials and addresses: {text}");
                    state.problem = Some(text);
                }
            }
        }
        state.config.as_ref().map(|(config, _)| Arc::clone(config))
    }

    /// The current credentials for the server that an attempt has chosen.
    pub(crate) fn database(&self, chosen: &Database) -> Database {
        Database {
            hosts: chosen.hosts.clone(),
            ..self.now().database_or(chosen)
        }
    }

    /// Whether `used` may have been replaced: a remote provider's values can be days old.
    pub(crate) fn may_differ_from(&self, used: &Credentials) -> bool {
        let is_stale = self.is_remote && self.definition.remote_values().age() > MAX_AGE;
        self.now() != *used || is_stale
    }

    /// Resolves when the credentials differ from `used`.
    pub(crate) async fn change(&self, used: &Credentials) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.now() != *used {
                return;
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refresh_in_background(&self, state: &mut State) {
        let is_due = |(started, task): &(Instant, JoinHandle<()>)| {
            task.is_finished() && started.elapsed() >= POLL_INTERVAL
        };
        if self.is_remote && state.refresh.as_ref().is_none_or(is_due) {
            let definition = self.definition.clone();
            // Failures are recorded with the values, and reported when those are resolved.
            let task = super::spawn(async move { drop(providers::fetch(&definition).await) });
            state.refresh = task.ok().map(|task| (Instant::now(), task));
        }
    }
}
