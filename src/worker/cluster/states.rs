//! The topic with the states of a cluster's connectors and the topics that they use. Pure.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::common::log::{LogCode, warn};
use crate::common::state::ConnectorState;
use crate::kafka::{Record, TopicContent};

const CONNECTOR: &str = "status-connector-";
const TASK: &str = "status-task-";
const TOPIC: &str = "status-topic-";

/// What a worker says of a connector or a task.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct StatusRecord {
    /// `RUNNING`, `PAUSED`, `STOPPED`, `FAILED`, `UNASSIGNED`, `RESTARTING`, `DESTROYED`.
    pub state: String,
    /// Why it failed.
    #[serde(default)]
    pub trace: Option<String>,
    /// Host and port of the worker.
    pub worker_id: String,
    /// Version of the connector.
    #[serde(default)]
    pub version: Option<String>,
}

impl StatusRecord {
    /// Whether the worker claims to have what it speaks of.
    pub fn is_claim(&self) -> bool {
        self.parsed_state().is_assigned()
    }

    pub(crate) fn parsed_state(&self) -> ConnectorState {
        ConnectorState::named(&self.state)
    }
}

/// What is said of one connector.
#[derive(Debug, Clone, Default)]
pub struct Known {
    /// Of itself.
    pub connector: Option<StatusRecord>,
    /// Of its tasks.
    pub tasks: BTreeMap<u32, StatusRecord>,
    /// Topics that it has written to or read from.
    pub topics: Vec<String>,
}

/// All that is said.
#[derive(Debug, Default)]
pub struct States {
    by_name: BTreeMap<String, Known>,
}

impl States {
    /// What is said of the connector called `name`.
    pub fn get(&self, name: &str) -> Option<&Known> {
        self.by_name.get(name)
    }

    /// Connectors of which something is said.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    fn connector(&mut self, name: &str, value: Option<Value>) {
        self.of(name).connector = said(value);
    }

    fn task(&mut self, task: &str, value: Option<Value>) {
        // A connector's name may have hyphens too.
        let Some((name, number)) = task.rsplit_once('-') else {
            return;
        };
        let Ok(number) = number.parse() else { return };
        let tasks = &mut self.of(name).tasks;
        match said(value) {
            // The goodbye of one that is late.
            Some(said)
                if said.parsed_state() == ConnectorState::Unassigned
                    && tasks.get(&number).is_some_and(|known| {
                        known.parsed_state() == ConnectorState::Running
                            && known.worker_id != said.worker_id
                    }) => {}
            Some(said) => drop(tasks.insert(number, said)),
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

    fn of(&mut self, name: &str) -> &mut Known {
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

impl Known {
    fn is_empty(&self) -> bool {
        self.connector.is_none() && self.tasks.is_empty() && self.topics.is_empty()
    }
}

fn said(value: Option<Value>) -> Option<StatusRecord> {
    serde_json::from_value(value?).ok()
}

/// The record that says so of a connector, or of one of its tasks.
pub(super) fn say(name: &str, task: Option<u32>, said: Option<&StatusRecord>) -> Record {
    let key = match task {
        Some(task) => format!("{TASK}{name}-{task}"),
        None => format!("{CONNECTOR}{name}"),
    };
    let value = said.map(|said| {
        json!({
            "state": said.state,
            "trace": said.trace,
            "worker_id": said.worker_id,
            // Java's workers write some states only over those of a generation not above their own.
            "generation": 0,
            "version": said.version,
        })
    });
    Record { key, value }
}

/// The record that says that the connector uses `topic`, since `now_ms`; without it, no longer.
pub(super) fn say_topic(name: &str, topic: &str, now_ms: Option<i64>) -> Record {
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
            say("a-b", None, connector),
            say("a-b", Some(0), known.tasks.get(&0)),
            say_topic("a-b", "outbox.event.order", Some(2)),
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
            say("a-b", None, None),
            say("a-b", Some(0), None),
            say_topic("a-b", "outbox.event.order", None),
        ] {
            ours.apply(&record.key, None);
        }
        assert!(ours.get("a-b").is_none());
    }
}
