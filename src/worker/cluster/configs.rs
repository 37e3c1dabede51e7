//! The topic with a cluster's connectors: what its records add up to, and which records say what.
//! Pure.
//!
//! A connector has its configuration, what it shall do, and the configurations of its tasks, which
//! count once a commit follows them. Connect's leader derives the last from the first; whoever writes
//! in its place does so too, or a worker that starts later runs the task as it was before.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::taken;
use crate::common::log::{LogCode, warn};
use crate::common::state::Target;
use crate::config::Properties;
use crate::kafka::{Record, TopicContent};

const CONNECTOR: &str = "connector-";
const TARGET: &str = "target-state-";
const TASK: &str = "task-";
const COMMIT: &str = "commit-";
const RESTART: &str = "restart-connector-";
const LOGGER: &str = "logger-cluster-";

/// One connector of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entry {
    /// Its configuration.
    pub properties: Properties,
    /// What it shall do.
    pub target: Target,
    /// The configurations of its tasks.
    pub tasks: Vec<Properties>,
    /// The newest order to restart it.
    pub restart: Option<Restart>,
}

/// An order to restart a connector, of the moment when it is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restart {
    /// Tells one order from the next.
    pub number: u64,
    /// Only if it has failed.
    pub only_failed: bool,
}

/// All connectors of the cluster.
#[derive(Debug, Default)]
pub struct Configs {
    connectors: BTreeMap<String, Entry>,
    /// Also of connectors still to come.
    targets: BTreeMap<String, Target>,
    /// Tasks whose commit is still to come.
    proposed: BTreeMap<String, BTreeMap<usize, Properties>>,
    /// Levels of loggers, by the number of the order that set them.
    levels: BTreeMap<u64, (String, String)>,
    /// Orders of the moment so far.
    orders: u64,
}

impl Configs {
    /// The connector called `name`.
    pub fn get(&self, name: &str) -> Option<&Entry> {
        self.connectors.get(name)
    }

    /// All, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Entry)> {
        let all = self.connectors.iter();
        all.map(|(name, entry)| (name.as_str(), entry))
    }

    /// How many orders of the moment there were.
    pub fn orders(&self) -> u64 {
        self.orders
    }

    /// The loggers whose levels were ordered after the first `orders`, each with the newest.
    pub fn levels_after(&self, orders: u64) -> impl Iterator<Item = (&str, &str)> {
        let newer = self.levels.range(orders + 1..);
        newer.map(|(_, (logger, level))| (logger.as_str(), level.as_str()))
    }

    fn connector(&mut self, name: &str, value: Option<Value>) {
        let Some(value) = value else {
            self.connectors.remove(name);
            self.targets.remove(name);
            self.proposed.remove(name);
            return;
        };
        if let Some(properties) = properties(&value) {
            let target = self.targets.get(name).copied().unwrap_or_default();
            let entry = self.connectors.entry(name.to_owned()).or_default();
            entry.properties = properties;
            entry.target = target;
        }
    }

    fn target(&mut self, name: &str, value: Option<Value>) {
        let target = match value {
            None => Target::Running,
            Some(value) => {
                // The older member cannot say all.
                let said = value.get("state.v2").or(value.get("state"));
                match said.and_then(Value::as_str) {
                    Some("STARTED") => Target::Running,
                    Some("PAUSED") => Target::Paused,
                    Some("STOPPED") => Target::Stopped,
                    _ => return,
                }
            }
        };
        self.targets.insert(name.to_owned(), target);
        if let Some(entry) = self.connectors.get_mut(name) {
            entry.target = target;
        }
    }

    fn task(&mut self, task: &str, value: Option<Value>) {
        // A connector's name may have hyphens too.
        if let Some((name, number)) = task.rsplit_once('-')
            && let Ok(number) = number.parse()
            && let Some(properties) = value.as_ref().and_then(properties)
        {
            let tasks = self.proposed.entry(name.to_owned()).or_default();
            tasks.insert(number, properties);
        }
    }

    fn commit(&mut self, name: &str, value: Option<Value>) {
        let count = value.and_then(|value| value.get("tasks")?.as_u64()?.try_into().ok());
        // Of a connector that was deleted, or whose record compaction has moved behind this one.
        let (Some(count), Some(entry)) = (count, self.connectors.get_mut(name)) else {
            return;
        };
        let mut proposed = self.proposed.remove(name).unwrap_or_default();
        // Compaction keeps the last record of each task, also of those that are no more. With one missing
        // none of them counts.
        let tasks: Option<_> = (0..count).map(|number| proposed.remove(&number)).collect();
        if let Some(tasks) = tasks {
            entry.tasks = tasks;
        }
    }

    fn ordered(&mut self, name: &str, value: Option<Value>) {
        self.orders += 1;
        if let (Some(value), Some(entry)) = (value, self.connectors.get_mut(name)) {
            entry.restart = Some(Restart {
                number: self.orders,
                only_failed: value.get("only-failed") == Some(&Value::Bool(true)),
            });
        }
    }

    fn level(&mut self, logger: &str, value: Option<Value>) {
        self.orders += 1;
        self.levels.retain(|_, (known, _)| known != logger);
        if let Some(level) = value.as_ref().and_then(|value| value["level"].as_str()) {
            let level = (logger.to_owned(), level.to_owned());
            self.levels.insert(self.orders, level);
        }
    }
}

/// What to write for each act, in this order. Connectors that only Java runs get no tasks from us.
impl Configs {
    /// Creates the connector, or changes its configuration. `initial` is for a new one.
    pub(crate) fn configure(
        &self,
        name: &str,
        properties: &Properties,
        initial: Option<Target>,
    ) -> Vec<Record> {
        let mut properties = properties.clone();
        // Without it Java's worker gives the connector up.
        properties.0.insert("name".to_owned(), name.to_owned());
        let before = self.get(name);
        let target = initial.or(before.map(|entry| entry.target));
        let mut records = Vec::from_iter(initial.map(|target| aim_at(name, target)));
        records.push(record(
            CONNECTOR,
            name,
            json!({ "properties": properties.0 }),
        ));
        if target.unwrap_or_default() == Target::Running {
            records.extend(self.tasks(name, &properties));
        }
        records
    }

    /// Has the connector run, wait or stop.
    pub(crate) fn aim(&self, name: &str, target: Target) -> Vec<Record> {
        let properties = self.get(name).map(|entry| &entry.properties);
        let runs_here =
            properties.is_some_and(|properties| taken::class_refusal(properties).is_none());
        match target {
            Target::Stopped if runs_here => vec![commit(name, 0), aim_at(name, target)],
            Target::Running => {
                let tasks = properties.map(|properties| self.tasks(name, properties));
                let tasks = tasks.into_iter().flatten();
                std::iter::once(aim_at(name, target)).chain(tasks).collect()
            }
            _ => vec![aim_at(name, target)],
        }
    }

    /// As [`Configs::aim`], for a connector whose tasks are left to Connect's workers.
    pub(super) fn aim_without_tasks(name: &str, target: Target) -> Vec<Record> {
        vec![aim_at(name, target)]
    }

    /// Has the connector started anew, everywhere.
    pub(crate) fn restart(name: &str, only_failed: bool) -> Vec<Record> {
        let order = json!({ "include-tasks": true, "only-failed": only_failed });
        vec![record(RESTART, name, order)]
    }

    /// Sets a logger's level, everywhere.
    pub(crate) fn log_at(logger: &str, level: &str) -> Vec<Record> {
        vec![record(LOGGER, logger, json!({ "level": level }))]
    }

    /// Deletes the connector. Its tasks' records stay, as Connect leaves them.
    pub(crate) fn delete(name: &str) -> Vec<Record> {
        let gone = |prefix| Record {
            key: format!("{prefix}{name}"),
            value: None,
        };
        vec![gone(CONNECTOR), gone(TARGET)]
    }

    /// The task of a connector that runs, where the topic has it not or as it was before: whoever wrote the
    /// connector may have left that to the leader, and compaction can move a connector behind its commit.
    pub(crate) fn missing_tasks(&self, name: &str) -> Vec<Record> {
        let entry = self.get(name);
        let running = entry.filter(|entry| entry.target == Target::Running);
        let records = running.map(|entry| self.tasks(name, &entry.properties));
        records.unwrap_or_default()
    }

    /// The one task of a connector with these properties, unless it is known already.
    fn tasks(&self, name: &str, properties: &Properties) -> Vec<Record> {
        if taken::class_refusal(properties).is_some() {
            return Vec::new();
        }
        let task = task(properties);
        if self
            .get(name)
            .is_some_and(|entry| entry.tasks == [task.clone()])
        {
            return Vec::new();
        }
        let key = format!("{name}-0");
        vec![
            record(TASK, &key, json!({ "properties": task.0 })),
            commit(name, 1),
        ]
    }
}

/// How the task of a connector with these properties is configured.
pub fn task(properties: &Properties) -> Properties {
    let mut task = properties.clone();
    let class = format!("{}Task", taken::full_class(properties.class()));
    task.0.insert("task.class".to_owned(), class);
    task
}

fn record(prefix: &str, name: &str, value: Value) -> Record {
    Record {
        key: format!("{prefix}{name}"),
        value: Some(value),
    }
}

fn commit(name: &str, tasks: u32) -> Record {
    record(COMMIT, name, json!({ "tasks": tasks }))
}

fn aim_at(name: &str, target: Target) -> Record {
    // Workers before 3.5 know no STOPPED.
    let (old, new) = match target {
        Target::Running => ("STARTED", "STARTED"),
        Target::Paused => ("PAUSED", "PAUSED"),
        Target::Stopped => ("PAUSED", "STOPPED"),
    };
    record(TARGET, name, json!({ "state": old, "state.v2": new }))
}

/// Takes what a record says of the connector, task or logger whose name is left of its key.
type Taker = fn(&mut Configs, &str, Option<Value>);

impl TopicContent for Configs {
    fn apply(&mut self, key: &str, value: Option<&[u8]>) {
        let value = match value.map(serde_json::from_slice).transpose() {
            Ok(value) => value,
            Err(error) => {
                warn!(
                    LogCode::StorageRecordInvalid,
                    key, "skipped a record of the config topic: {error}"
                );
                return;
            }
        };
        // No prefix is the start of another. What else there is concerns Java's workers alone.
        let takers: [(&str, Taker); 6] = [
            (CONNECTOR, Self::connector),
            (TARGET, Self::target),
            (TASK, Self::task),
            (COMMIT, Self::commit),
            (RESTART, Self::ordered),
            (LOGGER, Self::level),
        ];
        for (prefix, take) in takers {
            if let Some(name) = key.strip_prefix(prefix) {
                take(self, name, value);
                return;
            }
        }
    }
}

/// Connect writes texts only; a number or a flag of another writer means its text, null nothing.
fn properties(value: &Value) -> Option<Properties> {
    let members = value.get("properties")?.as_object()?;
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Null => None,
        other => Some(other.to_string()),
    };
    let pairs = members
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), text(value)?)));
    Some(Properties(pairs.collect()))
}

#[cfg(test)]
#[path = "configs_tests.rs"]
mod tests;
