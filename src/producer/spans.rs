//! The spans of records on their way: from the commit of an event to Kafka's answer.
//!
//! What comes back with a delivery report is the record itself; only the moment of its commit is kept
//! here. With traces off there is none of this.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use rdkafka::producer::DeliveryResult;

use super::refusal::follows_another;
use crate::kafka::{code_of, describe};
use crate::record::{Origin, Record};
use crate::traces::{Operation, PARENT, Refused, Tracer};

/// The producer's spans.
pub(super) struct Spans {
    tracer: Tracer,
    /// By a record's mark, as long as it is on its way.
    commits: Mutex<HashMap<usize, Committed>>,
}

/// When the records behind a mark were committed. Several have one only if they share a position in
/// the log, and so a transaction.
struct Committed {
    at: SystemTime,
    records: usize,
}

impl Spans {
    /// `None`: traces are off.
    pub(super) fn new(client_id: &str) -> Option<Self> {
        Some(Self {
            tracer: Tracer::new(Operation::Send, client_id)?,
            commits: Mutex::default(),
        })
    }

    /// The record is about to be Kafka's.
    pub(super) fn begin(&self, record: &Record<'_>, origin: Origin, mark: usize) {
        let Some(committed_us) = origin.committed_us else {
            return;
        };
        if record.headers.iter().any(|header| header.name == PARENT) {
            let since_epoch = Duration::from_micros(committed_us.unsigned_abs());
            let committed = Committed {
                at: SystemTime::UNIX_EPOCH + since_epoch,
                records: 0,
            };
            self.commits().entry(mark).or_insert(committed).records += 1;
        }
    }

    /// The record came back: acknowledged, or refused.
    pub(super) fn end(&self, result: &DeliveryResult<'_>, mark: usize) {
        let Some(committed) = self.take(mark) else {
            return;
        };
        match result {
            Ok(record) => self.tracer.tell(record, committed, None),
            Err((error, record)) => {
                let code = code_of(error);
                // Otherwise it is not to blame, and the next producer sends it again.
                if !follows_another(code) {
                    let (kind, text) = (&*format!("{code:?}"), &*describe(code));
                    self.tracer
                        .tell(record, committed, Some(Refused { kind, text }));
                }
            }
        }
    }

    /// The moment of the commit; with it one record fewer is on its way.
    fn take(&self, mark: usize) -> Option<SystemTime> {
        match self.commits().entry(mark) {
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

    fn commits(&self) -> MutexGuard<'_, HashMap<usize, Committed>> {
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
