//! Trace spans of in-flight records, from the event's commit in Postgres to Kafka's response.
//!
//! A delivery report returns the record itself, so only the commit time is kept here. Nothing is
//! kept if tracing is disabled.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rdkafka::Message;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::rejection::is_consequential_error;
use crate::common::record::{Origin, Record};
use crate::kafka::describe;
use crate::outbound::traces::{Operation, PARENT, Refused, Tracer};

pub(in crate::producer) struct Spans {
    tracer: Tracer,
    /// The commit times of in-flight records, by opaque.
    commits: Mutex<HashMap<usize, CommitTime>>,
}

/// The commit time of the records with one opaque. Records share an opaque only if they share an
/// LSN, and so a transaction.
struct CommitTime {
    at: SystemTime,
    records: usize,
}

impl Spans {
    /// Returns `None` if tracing is disabled.
    pub(super) fn new(client_id: &str) -> Option<Self> {
        Some(Self {
            tracer: Tracer::new(Operation::Send, client_id)?,
            commits: Mutex::default(),
        })
    }

    /// Keeps the commit time of a record that has a trace parent, before it is queued.
    pub(in crate::producer) fn begin(&self, record: &Record<'_>, origin: Origin, opaque: usize) {
        let Some(committed_us) = origin.committed_us else {
            return;
        };
        if record.headers.iter().any(|header| header.name == PARENT) {
            let since_epoch = Duration::from_micros(committed_us.unsigned_abs());
            let committed = CommitTime {
                at: SystemTime::UNIX_EPOCH + since_epoch,
                records: 0,
            };
            self.commits
                .lock()
                .entry(opaque)
                .or_insert(committed)
                .records += 1;
        }
    }

    /// Emits the span of a record that was acknowledged or rejected.
    pub(in crate::producer) fn end(
        &self,
        record: &impl Message,
        outcome: Result<(), Code>,
        opaque: usize,
    ) {
        let Some(committed) = self.take_commit_time(opaque) else {
            return;
        };
        match outcome {
            Ok(()) => self.tracer.tell(record, committed, None),
            // The record did not cause the error, and the next producer sends it again.
            Err(code) if is_consequential_error(code) => {}
            Err(code) => {
                let kind = &*format!("{code:?}");
                let text = &*describe(code);
                self.tracer
                    .tell(record, committed, Some(Refused { kind, text }));
            }
        }
    }

    /// Returns the commit time for `opaque`, and removes the entry with its last record.
    fn take_commit_time(&self, opaque: usize) -> Option<SystemTime> {
        match self.commits.lock().entry(opaque) {
            Entry::Occupied(mut entry) => {
                let committed = entry.get_mut();
                committed.records -= 1;
                match committed.records {
                    0 => Some(entry.remove().at),
                    _ => Some(committed.at),
                }
            }
            Entry::Vacant(_) => None,
        }
    }
}
