//! Moves the fleet to what the cluster's topic asks for, each connector by itself.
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
use crate::config::Problem;
use crate::config::internal::Definition;
use crate::kafka::Materialized;
use crate::observability::set_logger;
use crate::outbound::credentials;
use crate::worker::fleet::{ConnectorAssignment, Fleet, RunState};

const PROVIDER_RETRY: Duration = Duration::from_secs(2);

/// Cheap to clone; each connector has its own.
#[derive(Clone)]
pub(super) struct ConnectorController {
    /// The worker's.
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

    /// Sees to every connector until the topic can no longer be followed.
    pub(super) async fn run(mut self) {
        let mut tasks = JoinSet::new();
        let mut seen_to = BTreeSet::new();
        // What was ordered before the start was for others.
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
                names.filter(|name| !seen_to.contains(name)).collect()
            };
            for name in names {
                seen_to.insert(name.clone());
                tasks.spawn(self.clone().see_to(name));
            }
            tokio::select! {
                changed = self.configs.changed() => if changed.is_err() { return },
                Some(gone) = tasks.join_next() => {
                    if let Ok(name) = gone {
                        seen_to.remove(&name);
                    }
                }
            }
        }
    }

    /// Sees to one connector until it is deleted, so that one which takes its time to stop holds up no
    /// other. Returns its name.
    async fn see_to(mut self, name: String) -> String {
        let mut before: Option<Entry> = None;
        let mut is_waiting = false;
        loop {
            let now = self.configs.borrow_and_update().content.get(&name).cloned();
            let Some(now) = now else { break };
            if before.as_ref() != Some(&now) {
                let outcome = self.follow(&name, before.as_ref(), &now).await;
                let was_waiting = std::mem::replace(&mut is_waiting, outcome.is_err());
                let verdict = outcome.unwrap_or_else(|(code, text)| {
                    if !was_waiting {
                        warn!(code, connector = name, "{text}");
                    }
                    Verdict::Invalid(text)
                });
                self.cluster.judge(&name, Some(verdict));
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
        self.remove(&name).await;
        self.cluster.judge(&name, None);
        name
    }

    /// Does what is asked of a connector now and was not before. Fails while a config provider, or
    /// the offset that decides its mode, is unavailable.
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
        // Created or stopped before it was paused, it has nothing to wait with.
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
        // Whoever ended it meanwhile has the say.
        let _ = if paused {
            self.fleet.pause(name).await
        } else {
            self.fleet.resume(name).await
        };
        Ok(Verdict::Taken)
    }

    /// What its configuration means now.
    fn assign(
        name: &str,
        definition: Definition,
        tell: bool,
    ) -> Result<ConnectorAssignment, String> {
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
        for notice in loaded.notices.iter().filter(|_| tell) {
            notice.log();
        }
        let mut config = loaded.config;
        let connector = config.connectors.pop();
        Ok(ConnectorAssignment {
            worker: Arc::new(config.worker),
            connector: connector.ok_or("the configuration defines no connector")?,
            definition: config.definition,
        })
    }

    async fn start(&self, assignment: ConnectorAssignment, is_there: bool, paused: bool) {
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
        // It may not be there.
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

/// Whether a restart was ordered that concerns a connector in this state.
fn is_restarted(before: Option<&Entry>, now: &Entry, state: Option<&RunState>) -> bool {
    let order = now
        .restart
        .filter(|_| before.is_some_and(|before| before.restart != now.restart));
    let failed = matches!(state, Some(RunState::Failed { .. }));
    order.is_some_and(|order| failed || !order.only_failed)
}
