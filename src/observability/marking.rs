//! How far the marking of delivered rows has come.

use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::clock::Now;
use crate::common::redact::redact;

#[derive(Debug, Clone)]
pub(crate) struct MarkProgress {
    /// Since the process started.
    pub(crate) marked_rows: u64,
    pub(crate) queued_rows: u64,
    /// Since when a delivered row may be waiting to be marked.
    pub(crate) oldest: Option<Instant>,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MarkingStatus {
    #[serde(skip_deserializing)]
    pub(super) marked_rows: u64,
    #[serde(skip_deserializing)]
    pub(super) queued_rows: u64,
    pub(crate) lag_seconds: f64,
    pub(crate) error: Option<String>,
}

impl MarkProgress {
    pub(super) fn status(&self, now: Now) -> MarkingStatus {
        MarkingStatus {
            marked_rows: self.marked_rows,
            queued_rows: self.queued_rows,
            lag_seconds: self.oldest.map_or(0.0, |at| now.since(at).as_secs_f64()),
            error: self.error.as_ref().map(|error| redact(error).into_owned()),
        }
    }
}
