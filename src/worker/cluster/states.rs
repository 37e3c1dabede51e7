//! Decodes and builds the records of Connect's status topic, without I/O. They hold the states of
//! connectors and tasks, and the topics that each connector uses.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::common::log::{LogCode, warn};
use crate::common::state::ConnectorState;
use crate::kafka::{Record, TopicContent};

const CONNECTOR: &str = "status-connector-";
const TASK: &str = "status-task-";
const TOPIC: &str = "status-topic-";

/// The state of a connector or task, as a worker has published it in the status topic.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct StatusRecord {
    /// The Connect state: `RUNNING`, `PAUSED`, `STOPPED`, `FAILED`, `UNASSIGNED`, `RESTARTING` or
    /// `DESTROYED`.
    pub(crate) state: String,
    /// The error message or stack trace of a failed connector or task.
    #[serde(default)]
    pub(crate) trace: Option<String>,
    /// Host and port of the worker.
    pub(crate) worker_id: String,
    /// Version of the connector.
    #[serde(default)]
    pub(crate) version: Option<String>,
}

impl StatusRecord {
    /// Whether the record's worker claims to hold the connector or task: the state is `RUNNING`,
    /// `PAUSED` or `RESTARTING`.
    pub(crate) fn is_claim(&self) -> bool {
        self.parsed_state().is_assigned()
    }

    pub(crate) fn parsed_state(&self) -> ConnectorState {
        ConnectorState::named(&self.state)
    }
}

/// The contents of the status topic for one connector.
#[derive(Debug, Clone, Default)]
pub(crate) struct PublishedStatus {
    /// The latest status record of the connector itself, as opposed to its tasks.
    pub(crate) connector: Option<StatusRecord>,
    /// The latest status record of each task, by task number.
    pub(crate) tasks: BTreeMap<u32, StatusRecord>,
    /// The topics that the connector has written to or read from.
    pub(crate) topics: Vec<String>,
    /// Each worker that has claimed a task, and when this process has read its last claim.
    pub(crate) claims: BTreeMap<String, Instant>,
}

/// The current contents of Connect's status topic, by connector.
#[derive(Debug, Default)]
pub(crate) struct States {
    by_name: BTreeMap<String, PublishedStatus>,
}

impl States {
    /// Returns the published states and used topics of connector `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&PublishedStatus> {
        self.by_name.get(name)
    }

    /// The names of the connectors that have records in the status topic.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    fn connector(&mut self, name: &str, value: Option<Value>) {
        self.of(name).connector = parse_status(value);
    }

    fn task(&mut self, task: &str, value: Option<Value>) {
        // A connector's name may have hyphens too.
        let Some((name, number)) = task.rsplit_once('-') else {
            return;
        };
        let Ok(number) = number.parse() else { return };
        let PublishedStatus { tasks, claims, .. } = self.of(name);
        let status = parse_status(value);
        if let Some(status) = &status
            && status.is_claim()
        {
            claims.insert(status.worker_id.clone(), Instant::now());
        }
        match status {
            // Ignore a late UNASSIGNED from the task's previous worker.
            Some(status)
                if status.parsed_state() == ConnectorState::Unassigned
                    && tasks.get(&number).is_some_and(|known| {
                        known.parsed_state() == ConnectorState::Running
                            && known.worker_id != status.worker_id
                    }) => {}
            Some(status) => drop(tasks.insert(number, status)),
            None => drop(tasks.remove(&number)),
        }
    }

    fn topic(&mut self, topic: &str, value: Option<Value>) {
        // A topic's name has no colon.
        let Some((topic, name)) = topic.split_once(":connector-") else {
            return;
        };
        let topics = &mut self.of(name).topics;
        topics.retain(|known| known != topic);
        if value.is_some() {
            topics.push(topic.to_owned());
        }
    }

    fn of(&mut self, name: &str) -> &mut PublishedStatus {
        self.by_name.entry(name.to_owned()).or_default()
    }
}

impl TopicContent for States {
    fn apply(&mut self, key: &str, value: Option<&[u8]>) {
        let value = match value.map(serde_json::from_slice).transpose() {
            Ok(value) => value,
            Err(error) => {
                warn!(
                    LogCode::StorageRecordInvalid,
                    key, "skipped a record of the status topic: {error}"
                );
                return;
            }
        };
        if let Some(name) = key.strip_prefix(CONNECTOR) {
            self.connector(name, value);
        } else if let Some(task) = key.strip_prefix(TASK) {
            self.task(task, value);
        } else if let Some(topic) = key.strip_prefix(TOPIC) {
            self.topic(topic, value);
        }
        self.by_name.retain(|_, known| !known.is_empty());
    }
}

impl PublishedStatus {
    pub(super) fn task_tombstones(&self, name: &str) -> Vec<Record> {
        self.tasks
            .keys()
            .map(|task| status_record(name, Some(*task), None))
            .collect()
    }

    pub(super) fn topic_tombstones(&self, name: &str) -> Vec<Record> {
        self.topics
            .iter()
            .map(|topic| used_topic_record(name, topic, None))
            .collect()
    }

    fn is_empty(&self) -> bool {
        self.connector.is_none() && self.tasks.is_empty() && self.topics.is_empty()
    }
}

fn parse_status(value: Option<Value>) -> Option<StatusRecord> {
    serde_json::from_value(value?).ok()
}

/// Builds the status topic record of connector `name`, or of its `task`. Without a `status`, the
/// record is a tombstone.
pub(super) fn status_record(
    name: &str,
    task: Option<u32>,
    status: Option<&StatusRecord>,
) -> Record {
    let key = match task {
        Some(task) => format!("{TASK}{name}-{task}"),
        None => format!("{CONNECTOR}{name}"),
    };
    let value = status.map(|status| {
        json!({
            "state": status.state,
            "trace": status.trace,
            "worker_id": status.worker_id,
            // A Java worker writes some states only if the previous record's generation is not
            // above its own.
            "generation": 0,
            "version": status.version,
        })
    });
    Record { key, value }
}

/// Builds the status topic record which states that connector `name` has used `topic` since
/// `now_ms`. Without `now_ms`, the record is a tombstone.
pub(super) fn used_topic_record(name: &str, topic: &str, now_ms: Option<i64>) -> Record {
    let value = now_ms.map(|now| {
        json!({ "topic": {
            "name": topic,
            "connector": name,
            "task": 0,
            "discoverTimestamp": now,
        }})
    });
    let key = format!("{TOPIC}{topic}:connector-{name}");
    Record { key, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_workers_say_is_read_and_said_in_their_way() {
        let mut states = States::default();
        for (key, value) in [
            (
                "status-connector-a-b",
                r#"{"state":"RUNNING","trace":null,"worker_id":"10.0.0.5:8083","generation":2,"version":"3.6.1.Final"}"#,
            ),
            (
                "status-task-a-b-0",
                r#"{"state":"RUNNING","trace":null,"worker_id":"w:1","generation":3,"version":"3.6.1.Final"}"#,
            ),
            (
                "status-task-a-b-0",
                r#"{"state":"UNASSIGNED","trace":null,"worker_id":"w:0","generation":3,"version":"3.6.1.Final"}"#,
            ),
            (
                "status-topic-outbox.event.order:connector-a-b",
                r#"{"topic":{"name":"outbox.event.order","connector":"a-b","task":0,"discoverTimestamp":1}}"#,
            ),
        ] {
            states.apply(key, Some(value.as_bytes()));
        }
        let known = states.get("a-b").unwrap().clone();
        assert_eq!(
            known.tasks[&0].worker_id, "w:1",
            "a late goodbye says nothing"
        );
        assert_eq!(known.topics, ["outbox.event.order"]);

        let mut ours = States::default();
        let connector = known.connector.as_ref();
        for record in [
            status_record("a-b", None, connector),
            status_record("a-b", Some(0), known.tasks.get(&0)),
            used_topic_record("a-b", "outbox.event.order", Some(2)),
        ] {
            let value = record.value.unwrap();
            assert!(
                value
                    .get("generation")
                    .is_none_or(|generation| generation == 0)
            );
            ours.apply(&record.key, Some(value.to_string().as_bytes()));
        }
        assert_eq!(ours.get("a-b").unwrap().connector.as_ref(), connector);
        for record in [
            status_record("a-b", None, None),
            status_record("a-b", Some(0), None),
            used_topic_record("a-b", "outbox.event.order", None),
        ] {
            ours.apply(&record.key, None);
        }
        assert!(ours.get("a-b").is_none());
    }
}
