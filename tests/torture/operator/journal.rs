//! What has happened in a round.

use std::collections::BTreeSet;
use std::time::Instant;

pub(super) struct Journal {
    began: Instant,
    pub(super) text: String,
    /// The summary counts the rounds that have each label.
    pub(super) labels: BTreeSet<String>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            text: String::new(),
            labels: BTreeSet::new(),
        }
    }

    pub(super) fn note(&mut self, text: &str) {
        let seconds = self.began.elapsed().as_secs_f32();
        self.text += &format!("{seconds:>7.1} s  {}\n", text.trim_end());
    }

    /// Notes `label`, and counts it in the summary.
    pub(super) fn count(&mut self, label: &str) {
        self.note(label);
        self.labels.insert(label.to_owned());
    }
}
