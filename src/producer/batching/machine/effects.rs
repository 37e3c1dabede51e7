//! Collects the machine's outputs and its next deadline.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::{ConnectionId, Error, Now, Output};
use crate::kafka::Address;

pub(super) struct Effects<R> {
    outputs: VecDeque<Output<R>>,
    deadline: Option<Instant>,
    connections: u64,
    /// Records without a report.
    pending: usize,
    pending_since: Option<Instant>,
}

impl<R> Effects<R> {
    pub(super) fn new() -> Self {
        Self {
            outputs: VecDeque::new(),
            deadline: None,
            connections: 0,
            pending: 0,
            pending_since: None,
        }
    }

    pub(super) fn push(&mut self, output: Output<R>) {
        if let Output::Delivered { records, .. } | Output::Rejected { records, .. } = &output {
            self.pending -= records.len();
            if self.pending == 0 {
                self.pending_since = None;
            }
        }
        self.outputs.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<Output<R>> {
        self.outputs.pop_front()
    }

    pub(super) fn expect_reports(&mut self, records: usize, now: Now) {
        self.pending += records;
        self.pending_since.get_or_insert(now.instant);
    }

    /// Since when there has always been a record without a report.
    pub(super) fn pending_since(&self) -> Option<Instant> {
        self.pending_since
    }

    pub(super) fn reject(
        &mut self,
        topic: &Arc<str>,
        partition: i32,
        error: Error,
        records: Vec<R>,
    ) {
        if !records.is_empty() {
            let topic = Arc::clone(topic);
            self.push(Output::Rejected {
                topic,
                partition,
                error,
                records,
            });
        }
    }

    pub(super) fn connect(&mut self, address: Address) -> ConnectionId {
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        self.push(Output::Connect {
            connection,
            address,
        });
        connection
    }

    /// Whether `at` has been reached. If not, the machine is polled again then.
    pub(super) fn poll_timer(&mut self, at: Instant, now: Now) -> bool {
        if at > now.instant {
            self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
        }
        at <= now.instant
    }

    pub(super) fn take_deadline(&mut self) -> Option<Instant> {
        self.deadline.take()
    }
}
