//! Decodes and builds the records of Connect's config topic, without I/O.
//!
//! A connector has a configuration, a target state, and task configurations that take effect with a
//! commit record. Connect's leader derives the task configurations from the connector's. walpost
//! does so too, or a Java worker that starts later would run an outdated task.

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

/// The contents of the config topic for one connector.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The connector's properties, with placeholders unresolved.
    pub(crate) properties: Properties,
    /// The state that was requested for the connector: running, paused or stopped.
    pub(crate) target: Target,
    /// The committed configurations of the connector's tasks.
    pub(crate) tasks: Vec<Properties>,
    /// The most recent request to restart the connector.
    pub(crate) restart: Option<Restart>,
}

/// A restart request in the config topic. Only workers that are running when it is written act on
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Restart {
    /// The sequence number that this process gave the restart request, to distinguish it from
    /// earlier requests.
    pub(crate) number: u64,
    /// Whether to restart the connector only if it has failed.
    pub(crate) only_failed: bool,
}

/// The current contents of Connect's config topic: connectors, restart requests and log levels.
#[derive(Debug, Default)]
pub(crate) struct Configs {
    connectors: BTreeMap<String, Entry>,
    /// The target states by connector name, including those that precede their connector's record
    /// in the topic.
    targets: BTreeMap<String, Target>,
    /// The task configurations that await a commit record, by connector name and task number.
    uncommitted_tasks: BTreeMap<String, BTreeMap<usize, Properties>>,
    /// Each logger's name and most recently requested level, by the sequence number of the request.
    levels: BTreeMap<u64, (String, String)>,
    /// The number of restart and log level requests that have been read from the config topic.
    orders: u64,
}

impl Configs {
    /// The connector called `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&Entry> {
        self.connectors.get(name)
    }

    /// Iterates over the cluster's connectors in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Entry)> {
        let all = self.connectors.iter();
        all.map(|(name, entry)| (name.as_str(), entry))
    }

    /// The number of restart and log level requests that have been read from the config topic.
    pub(crate) fn orders(&self) -> u64 {
        self.orders
    }

    /// Returns the name and latest level of each logger that was changed after the first `orders`
    /// restart and log level requests.
    pub(crate) fn levels_after(&self, orders: u64) -> impl Iterator<Item = (&str, &str)> {
        let newer = self.levels.range(orders + 1..);
        newer.map(|(_, (logger, level))| (logger.as_str(), level.as_str()))
    }

    fn connector(&mut self, name: &str, value: Option<Value>) {
        let Some(value) = value else {
            self.connectors.remove(name);
            self.targets.remove(name);
            self.uncommitted_tasks.remove(name);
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
                // The older member `state` cannot express STOPPED.
                let state = value.get("state.v2").or(value.get("state"));
                match state.and_then(Value::as_str) {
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
            let tasks = self.uncommitted_tasks.entry(name.to_owned()).or_default();
            tasks.insert(number, properties);
        }
    }

    fn commit(&mut self, name: &str, value: Option<Value>) {
        let count = value.and_then(|value| value.get("tasks")?.as_u64()?.try_into().ok());
        // Ignore the commit if its connector was deleted, or if compaction has left only a later
        // connector record.
        let (Some(count), Some(entry)) = (count, self.connectors.get_mut(name)) else {
            return;
        };
        let mut uncommitted_tasks = self.uncommitted_tasks.remove(name).unwrap_or_default();
        // Compaction also retains the records of tasks that no longer exist. A commit applies only
        // if all of its tasks are present.
        let tasks: Option<_> = (0..count)
            .map(|number| uncommitted_tasks.remove(&number))
            .collect();
        if let Some(tasks) = tasks {
            entry.tasks = tasks;
        }
    }

    fn restart_request(&mut self, name: &str, value: Option<Value>) {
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

/// Builds the config topic records for each operation, in the order in which they must be written.
/// Unsupported connector classes get no task records.
impl Configs {
    /// Returns the records that create a connector or replace its configuration. `initial` is the
    /// target state of a new connector.
    pub(crate) fn configure(
        &self,
        name: &str,
        properties: &Properties,
        initial: Option<Target>,
    ) -> Vec<Record> {
        let mut properties = properties.clone();
        // A Java worker rejects a connector whose properties lack `name`.
        properties.0.insert("name".to_owned(), name.to_owned());
        let before = self.get(name);
        let target = initial.or(before.map(|entry| entry.target));
        let mut records = Vec::from_iter(initial.map(|target| target_record(name, target)));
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

    /// Returns the records that set a connector's target state, and update its tasks as Connect's
    /// leader would.
    pub(crate) fn aim(&self, name: &str, target: Target) -> Vec<Record> {
        let properties = self.get(name).map(|entry| &entry.properties);
        let runs_here =
            properties.is_some_and(|properties| taken::class_refusal(properties).is_none());
        match target {
            Target::Stopped if runs_here => vec![commit(name, 0), target_record(name, target)],
            Target::Running => {
                let tasks = properties.map(|properties| self.tasks(name, properties));
                let tasks = tasks.into_iter().flatten();
                std::iter::once(target_record(name, target))
                    .chain(tasks)
                    .collect()
            }
            _ => vec![target_record(name, target)],
        }
    }

    /// Returns the record that sets the target state of a connector whose tasks are managed by Java
    /// workers.
    pub(super) fn aim_without_tasks(name: &str, target: Target) -> Vec<Record> {
        vec![target_record(name, target)]
    }

    /// Returns the record that asks every worker to restart a connector.
    pub(crate) fn restart(name: &str, only_failed: bool) -> Vec<Record> {
        let order = json!({ "include-tasks": true, "only-failed": only_failed });
        vec![record(RESTART, name, order)]
    }

    /// Returns the record that sets a logger's level on every worker.
    pub(crate) fn log_at(logger: &str, level: &str) -> Vec<Record> {
        vec![record(LOGGER, logger, json!({ "level": level }))]
    }

    /// Returns the tombstones that delete a connector. Its task records remain, as they do with
    /// Connect.
    pub(crate) fn delete(name: &str) -> Vec<Record> {
        let gone = |prefix| Record {
            key: format!("{prefix}{name}"),
            value: None,
        };
        vec![gone(CONNECTOR), gone(TARGET)]
    }

    /// Returns the task and commit records of a running connector whose task is missing or
    /// outdated. The connector's writer may have left the task to Connect's leader, or compaction
    /// may have removed the connector record that preceded the commit.
    pub(crate) fn missing_tasks(&self, name: &str) -> Vec<Record> {
        let entry = self.get(name);
        let running = entry.filter(|entry| entry.target == Target::Running);
        let records = running.map(|entry| self.tasks(name, &entry.properties));
        records.unwrap_or_default()
    }

    /// Returns the task and commit records for a connector's single task, or nothing if the task is
    /// up to date or the class is unsupported.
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

/// Derives a task's configuration from its connector's `properties` by adding `task.class`.
pub(crate) fn task(properties: &Properties) -> Properties {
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

fn target_record(name: &str, target: Target) -> Record {
    // Workers before 3.5 know no STOPPED.
    let (old, new) = match target {
        Target::Running => ("STARTED", "STARTED"),
        Target::Paused => ("PAUSED", "PAUSED"),
        Target::Stopped => ("PAUSED", "STOPPED"),
    };
    record(TARGET, name, json!({ "state": old, "state.v2": new }))
}

/// Applies one type of config topic record, given the key without its prefix, and the value.
type RecordHandler = fn(&mut Configs, &str, Option<Value>);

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
        // No prefix is the start of another. Other keys concern only Java workers.
        let handlers: [(&str, RecordHandler); 6] = [
            (CONNECTOR, Self::connector),
            (TARGET, Self::target),
            (TASK, Self::task),
            (COMMIT, Self::commit),
            (RESTART, Self::restart_request),
            (LOGGER, Self::level),
        ];
        for (prefix, handle) in handlers {
            if let Some(name) = key.strip_prefix(prefix) {
                handle(self, name, value);
                return;
            }
        }
    }
}

/// Reads the `properties` object of a config topic record. Connect writes only strings; other
/// values are converted to text, and nulls are skipped.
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
