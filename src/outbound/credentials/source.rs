//! The current credentials and addresses of a connector or worker. All its other settings stay as
//! they were at the start.
//!
//! A definition is validated again only when a placeholder's value has changed, or every 5 s while
//! it is invalid. Placeholder files are reread on a separate thread, which callers await for at
//! most 500 ms, because a mount may hang.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::task::JoinHandle;

use super::providers::{self, MAX_AGE};
use crate::common::log::{LogCode, warn};
use crate::config::{
    Config, Connector, Converters, Database, Definition, KafkaProperties, Secret, SinkConnector,
    SourceConnector, Worker,
};

/// How often credentials that do not work are compared with the configured ones.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long callers wait for one reload, counted from its start: a mount may hang.
const RELOAD_WAIT: Duration = Duration::from_millis(500);

/// A shorter reload may merely be short of CPU time.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// Invalid values can become valid without changing, when the key store that they open is replaced.
const REVALIDATION_INTERVAL: Duration = Duration::from_secs(5);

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

/// Follows the placeholders of a definition with at most one connector. Never waits for the network,
/// and only briefly for files.
#[derive(Debug)]
pub(crate) struct CredentialSource {
    definition: Definition,
    is_remote: bool,
    state: Mutex<State>,
    reloaded: Condvar,
}

/// Never locked during I/O.
#[derive(Debug, Default)]
struct State {
    current: Resolved,
    /// When the running reload began. There is one at a time, so a hung mount costs one thread.
    reloading: Option<Instant>,
    /// The running reload was logged as hanging.
    warned: bool,
    refresh: Option<(Instant, JoinHandle<()>)>,
}

#[derive(Debug, Clone, Default)]
struct Resolved {
    credentials: Credentials,
    /// The last valid configuration.
    config: Option<Arc<Config>>,
    /// The values of the placeholders at the last validation, whatever its outcome.
    values: Option<Vec<Secret>>,
    /// Why and when that validation failed.
    problem: Option<(String, Instant)>,
}

impl Resolved {
    /// Reads files, and may block indefinitely.
    fn reload(&mut self, definition: &Definition) {
        let values = definition.placeholder_values();
        let is_due = |(_, at): &(_, Instant)| at.elapsed() >= REVALIDATION_INTERVAL;
        if self.values.as_ref() != Some(&values) || self.problem.as_ref().is_some_and(is_due) {
            self.validate(definition);
            // A file that was being rewritten may have been read in two versions.
            self.values = (values == definition.placeholder_values()).then_some(values);
        }
        if let Some(config) = &self.config {
            self.credentials = Credentials::of(config);
        }
    }

    fn validate(&mut self, definition: &Definition) {
        let logged = self.problem.take().map(|(text, _)| text);
        match definition.resolve() {
            Ok(loaded) => self.config = Some(Arc::new(loaded.config)),
            Err(problems) => {
                let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
                let text = texts.join("; ");
                if logged.as_ref() != Some(&text) {
                    warn!(
                        LogCode::CredentialsUnavailable,
                        "keeping the last valid credentials and addresses: {text}"
                    );
                }
                self.problem = Some((text, Instant::now()));
            }
        }
    }
}

impl CredentialSource {
    pub(crate) fn new(definition: Definition, initial: Credentials) -> Arc<Self> {
        let mut state = State::default();
        state.current.credentials = initial;
        Arc::new(Self {
            is_remote: !definition.remote_references().is_empty(),
            definition,
            state: Mutex::new(state),
            reloaded: Condvar::new(),
        })
    }

    /// The current credentials, or the last valid ones.
    pub(crate) fn now(self: &Arc<Self>) -> Credentials {
        self.reload().current.credentials.clone()
    }

    /// The last valid configuration.
    pub(crate) fn config(self: &Arc<Self>) -> Option<Arc<Config>> {
        self.reload().current.config.clone()
    }

    /// The current credentials for the server that an attempt has chosen.
    pub(crate) fn database(self: &Arc<Self>, chosen: &Database) -> Database {
        Database {
            hosts: chosen.hosts.clone(),
            ..self.now().database_or(chosen)
        }
    }

    /// Whether `used` may have been replaced: a remote provider's values can be days old.
    pub(crate) fn may_differ_from(self: &Arc<Self>, used: &Credentials) -> bool {
        let is_stale = self.is_remote && self.definition.remote_values().age() > MAX_AGE;
        self.now() != *used || is_stale
    }

    /// Resolves when the credentials differ from `used`.
    pub(crate) async fn change(self: &Arc<Self>, used: &Credentials) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.now() != *used {
                return;
            }
        }
    }

    /// Starts or joins a reload, and returns the state after it or after [`RELOAD_WAIT`].
    fn reload(self: &Arc<Self>) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.refresh_in_background(&mut state);
        if state.reloading.is_none() {
            self.reload_in_background(&mut state);
        }
        let Some(began) = state.reloading else {
            return state;
        };
        if began.elapsed() > HUNG_AFTER && !std::mem::replace(&mut state.warned, true) {
            warn!(
                LogCode::CredentialsUnavailable,
                "keeping the last valid credentials and addresses: reading their files timed out"
            );
        }
        let left = RELOAD_WAIT.saturating_sub(began.elapsed());
        self.reloaded
            .wait_while_for(&mut state, |state| state.reloading == Some(began), left);
        state
    }

    /// On its own thread, since the shared one also renews the tokens of other connectors.
    fn reload_in_background(self: &Arc<Self>, state: &mut State) {
        let source = Arc::clone(self);
        let mut next = state.current.clone();
        let span = tracing::Span::current();
        let thread = std::thread::Builder::new().name("reload".to_owned());
        let started = thread.spawn(move || {
            span.in_scope(|| next.reload(&source.definition));
            let mut state = source.state.lock();
            state.current = next;
            state.reloading = None;
            source.reloaded.notify_all();
        });
        state.reloading = started.is_ok().then(Instant::now);
        state.warned = false;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{LoadRequest, load};

    #[test]
    fn invalid_values_are_validated_again_only_after_a_change_or_the_interval() {
        let directory = tempfile::tempdir().unwrap();
        let [port, connector] = ["port", "orders"].map(|name| directory.path().join(name));
        let text = format!(
            "database.hostname=h\ndatabase.user=u\ndatabase.dbname=d\ntable.include.list=a.b\n\
             database.port=${{dir:{}:port}}",
            directory.path().display()
        );
        std::fs::write(&connector, text).unwrap();
        std::fs::write(&port, "1").unwrap();
        let request = LoadRequest {
            connector_files: vec![connector],
            ..LoadRequest::default()
        };
        let definition = load(&request).unwrap().config.definition;
        let failed_at = |resolved: &mut Resolved, value| {
            std::fs::write(&port, value).unwrap();
            resolved.reload(&definition);
            resolved.problem.as_ref().map(|(_, at)| *at)
        };
        let mut resolved = Resolved::default();
        let first = failed_at(&mut resolved, "x");
        assert_eq!(failed_at(&mut resolved, "x"), first);
        resolved.problem.as_mut().unwrap().1 -= REVALIDATION_INTERVAL;
        assert!(failed_at(&mut resolved, "x") > first);
        assert_eq!(failed_at(&mut resolved, "2"), None);
    }
}
