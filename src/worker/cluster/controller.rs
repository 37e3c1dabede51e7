//! Starts, reconfigures and stops the fleet's connectors to match the config topic.
//!
//! Each connector has its own control task, so a slow shutdown blocks no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::configs::{Configs, Entry};
use super::{Cluster, Target, Verdict, taken};
use crate::admin::load::decide_modes;
use crate::common::log::{LogCode, error, warn};
use crate::config::{Definition, Problem};
use crate::kafka::Materialized;
use crate::observability::set_logger;
use crate::outbound::credentials;
use crate::worker::fleet::{Assignment, Fleet, RunState};

const PROVIDER_RETRY: Duration = Duration::from_secs(2);

/// Applies changes in the config topic to the fleet. Each connector's control task has its own
/// clone.
#[derive(Clone)]
pub(super) struct ConnectorController {
    /// The worker's unresolved properties, with which each connector's properties are combined.
    definition: Arc<Definition>,
    configs: watch::Receiver<Materialized<Configs>>,
    cluster: Cluster,
    fleet: Fleet,
}

impl ConnectorController {
    pub(super) fn new(definition: Definition, cluster: Cluster, fleet: Fleet) -> Self {
        Self {
            definition: Arc::new(definition),
            configs: cluster.0.configs.watch(),
            cluster,
            fleet,
        }
    }

    /// Spawns a control task for each connector and applies log level requests, until the config
    /// topic's consumer ends.
    pub(super) async fn run(mut self) {
        let mut tasks = JoinSet::new();
        let mut controlled = BTreeSet::new();
        // Log level requests from before startup do not apply to this process.
        let mut orders = self.configs.borrow().content.orders();
        loop {
            let names: Vec<String> = {
                let seen = self.configs.borrow_and_update();
                for (logger, level) in seen.content.levels_after(orders) {
                    if set_logger(logger, level).is_none() {
                        warn!(
                            LogCode::ConfigWarning,
                            logger, level, "ignored a request for an unknown log level"
                        );
                    }
                }
                orders = seen.content.orders();
                let names = seen.content.iter().map(|(name, _)| name.to_owned());
                names.filter(|name| !controlled.contains(name)).collect()
            };
            for name in names {
                controlled.insert(name.clone());
                tasks.spawn(self.clone().control_connector(name));
            }
            tokio::select! {
                changed = self.configs.changed() => if changed.is_err() { return },
                Some(gone) = tasks.join_next() => {
                    if let Ok(name) = gone {
                        controlled.remove(&name);
                    }
                }
            }
        }
    }

    /// Applies the config topic's changes to one connector until the connector is deleted, and then
    /// returns its name.
    async fn control_connector(mut self, name: String) -> String {
        let mut before: Option<Entry> = None;
        let mut is_waiting = false;
        loop {
            let now = self.configs.borrow_and_update().content.get(&name).cloned();
            let Some(now) = now else { break };
            if before.as_ref() != Some(&now) {
                let outcome = self.follow(&name, before.as_ref(), &now).await;
                let was_waiting = std::mem::replace(&mut is_waiting, outcome.is_err());
                let rejection = match &outcome {
                    Ok(Verdict::Invalid(_)) => Some(LogCode::ConfigInvalid),
                    Ok(_) => None,
                    Err((code, _)) => Some(*code),
                };
                let verdict = outcome.unwrap_or_else(|(code, text)| {
                    if !was_waiting {
                        warn!(code, connector = name, "{text}");
                    }
                    Verdict::Invalid(text)
                });
                self.cluster.set_verdict(&name, Some((verdict, rejection)));
                let properties = now.properties.clone();
                self.cluster
                    .0
                    .applied
                    .lock()
                    .insert(name.clone(), properties);
                if is_waiting {
                    self.remove(&name).await;
                    before = None;
                    tokio::time::sleep(PROVIDER_RETRY).await;
                    continue;
                }
            }
            before = Some(now);
            if self.configs.changed().await.is_err() {
                return name;
            }
        }
        self.cluster.0.applied.lock().remove(&name);
        self.remove(&name).await;
        self.cluster.set_verdict(&name, None);
        name
    }

    /// Applies the difference between a connector's entries `before` and `now` to the fleet. Fails
    /// while a config provider is unavailable, or the stored offset that decides between outbox and
    /// change events cannot be read.
    async fn follow(
        &self,
        name: &str,
        before: Option<&Entry>,
        now: &Entry,
    ) -> Result<Verdict, (LogCode, String)> {
        let state = self.fleet.state(name);
        let changed = before.is_none_or(|before| before.properties != now.properties);
        let starts = changed || state.is_none() || is_restarted(before, now, state.as_ref());
        let mut definition = self.definition.with(name, &now.properties.0);
        if starts && definition.has_undecided() {
            fetch(&definition).await?;
            let decided = decide_modes(&mut definition).await;
            decided.map_err(|failure| (failure.code(), format!("{failure}; retrying")))?;
        }
        if let Some(reason) = taken::refusal(&definition) {
            self.remove(name).await;
            if changed {
                tracing::info!(connector = name, "ignored: {reason}");
            }
            return Ok(Verdict::Left(reason));
        }
        let paused = now.target == Target::Paused;
        // A connector that was created paused, or stopped and then paused, has no task to start.
        let rests = paused && state.is_none() && now.tasks.is_empty();
        if now.target == Target::Stopped || rests {
            self.remove(name).await;
            return Ok(Verdict::Taken);
        }
        if starts {
            fetch(&definition).await?;
            let assignment = match Self::assign(name, definition, changed) {
                Ok(assignment) => assignment,
                Err(problems) => {
                    self.remove(name).await;
                    return Ok(Verdict::Invalid(problems));
                }
            };
            self.start(assignment, state.is_some(), paused).await;
        }
        // A concurrent stop takes precedence.
        let _ = self.fleet.direct(name, now.target).await;
        Ok(Verdict::Taken)
    }

    /// Resolves a connector's `definition` into the configuration that the fleet runs. Validation
    /// errors are logged, and returned as one message.
    fn assign(name: &str, definition: Definition, log_notices: bool) -> Result<Assignment, String> {
        let loaded = definition.resolve().map_err(|problems| {
            let problems: Vec<_> = problems.iter().map(Problem::to_string).collect();
            let text = problems.join("; ");
            error!(
                LogCode::ConfigInvalid,
                connector = name,
                "invalid connector configuration: {text}"
            );
            text
        })?;
        for notice in loaded.notices.iter().filter(|_| log_notices) {
            notice.log();
        }
        let mut config = loaded.config;
        let connector = config.connectors.pop();
        Ok(Assignment {
            worker: Arc::new(config.worker),
            connector: connector.ok_or("the configuration defines no connector")?,
            definition: config.definition,
        })
    }

    async fn start(&self, assignment: Assignment, is_there: bool, paused: bool) {
        let done = if is_there {
            self.fleet.update(assignment).await
        } else {
            self.fleet.insert(assignment, paused)
        };
        if let Err(failure) = done {
            error!(failure.code(), "{failure}");
        }
    }

    async fn remove(&self, name: &str) {
        // The connector may not be in the fleet.
        let _ = self.fleet.remove(name).await;
    }
}

async fn fetch(definition: &Definition) -> Result<(), (LogCode, String)> {
    let fetched = credentials::providers::fetch(definition).await;
    fetched.map_err(|outage| {
        let text = format!("{outage}; retrying until the config provider is available");
        (outage.code(), text)
    })
}

/// Whether `now` has a restart request that is new since `before` and applies to a connector in
/// `state`.
fn is_restarted(before: Option<&Entry>, now: &Entry, state: Option<&RunState>) -> bool {
    let order = now
        .restart
        .filter(|_| before.is_some_and(|before| before.restart != now.restart));
    let failed = matches!(state, Some(RunState::Failed { .. }));
    order.is_some_and(|order| failed || !order.only_failed)
}
