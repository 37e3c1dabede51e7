//! The sampled rows that are poison events. They have no record to compare, so they are reported separately.

use super::compare::{Comparison, Likeness};
use crate::common::text::counted;
use crate::dry_run::poison_reason;
use crate::records::{Poison, PoisonCause};

#[derive(Debug, Default)]
pub(super) struct PoisonRows {
    pub(super) sent: Vec<Poison>,
    pub(super) unsent: Vec<Poison>,
    /// Without computed columns, poison rows only get a warning, because scripts rely on `init`'s exit code.
    pub(super) has_computed: bool,
    /// Other rows have become records, so a NULL payload is not the result of a misspelled member.
    pub(super) has_records: bool,
}

impl PoisonRows {
    /// Adds a warning. The records are not identical if the relay has sent a row that walpost cannot send.
    pub(super) fn report(&self, comparison: &mut Comparison) {
        let Some(example) = self.sent.first().or(self.unsent.first()) else {
            return;
        };
        let remedy = example.remedy.as_ref();
        let remedy = remedy.map(|step| format!(". {} {}", step.instruction, step.text));
        comparison.remarks.push(format!(
            "walpost cannot publish {} of the latest rows: {}{}",
            self.sent.len() + self.unsent.len(),
            poison_reason(example),
            remedy.unwrap_or_default()
        ));
        // No option of `init` permits a NULL payload, so the file is written for the operator to add that line.
        comparison.rejects_sent_rows = self.has_computed
            && self
                .sent
                .iter()
                .any(|poison| poison.cause != PoisonCause::NullPayload || !self.has_records);
        if !self.sent.is_empty() && matches!(comparison.likeness, Likeness::Identical(_)) {
            comparison.likeness = Likeness::NotProven(format!(
                "{} would be poison",
                counted(self.sent.len(), "sent row", "sent rows")
            ));
        }
    }
}
