//! Counts what a schema cannot hold under `event.converting.failure.handling.mode=warn`, and warns once per topic.

use std::collections::HashSet;

use crate::common::log::{LogCode, warn};

/// One kind of loss.
pub(super) struct Losses {
    code: LogCode,
    label: &'static str,
    warning: &'static str,
    count: u64,
    warned_topics: HashSet<Box<str>, foldhash::fast::RandomState>,
}

impl Losses {
    /// Counts values.
    pub(super) fn omitted_fields() -> Self {
        Self::new(
            LogCode::SchemaLacksFields,
            "omitted_field",
            "values are left out or rounded, because the registered schema lacks a field or an exact type for \
             them",
        )
    }

    /// Counts events.
    pub(super) fn json_expansion() -> Self {
        Self::new(
            LogCode::JsonExpansionLossy,
            "json_expansion",
            "JSON expansion dropped or altered a value; for lossless settings see \
             docs/routing.md#json-expansion",
        )
    }

    fn new(code: LogCode, label: &'static str, warning: &'static str) -> Self {
        Self {
            code,
            label,
            warning,
            count: 0,
            warned_topics: HashSet::default(),
        }
    }

    pub(super) fn add(&mut self, topic: &str, count: u64) {
        self.count += count;
        if count > 0 && !self.warned_topics.contains(topic) {
            self.warned_topics.insert(topic.into());
            warn!(self.code, topic, "{}", self.warning);
        }
    }

    /// The metric's label, and the count since the last call.
    pub(super) fn take(&mut self) -> (&'static str, u64) {
        (self.label, std::mem::take(&mut self.count))
    }
}
