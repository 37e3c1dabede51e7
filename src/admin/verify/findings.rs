//! What a verification has proved.

use super::Verified;
use crate::common::text::counted;
use crate::verify::outbox::RowState;

/// The numbers of a verification that decide its conclusion.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) has_gap: bool,
    /// Rows that are in Kafka or in the dead-letter queue, or were dropped on purpose.
    pub(crate) verified: u64,
    pub(crate) dead_lettered: u64,
    /// Rows that are pending or unknown.
    pub(crate) unverified: u64,
    pub(crate) missing: u64,
    pub(crate) repaired: u64,
    /// Repaired events that follow a newer record of their key on a compacted topic.
    pub(crate) overwriting: u64,
}

/// The worst finding, which `walpost verify` prints as `verdict`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conclusion {
    Overwritten,
    Gap,
    Missing,
    Repaired,
    NothingVerified,
    PartlyVerified,
    Verified,
}

impl Conclusion {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Overwritten => "overwritten",
            Self::Gap => "gap",
            Self::Missing => "missing",
            Self::Repaired => "repaired",
            Self::NothingVerified => "nothing_verified",
            Self::PartlyVerified => "partly_verified",
            Self::Verified => "verified",
        }
    }

    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Overwritten | Self::Gap | Self::Missing)
    }
}

impl Findings {
    pub(crate) fn of(verified: &Verified) -> Self {
        let count =
            |states: &[RowState]| states.iter().map(|one| verified.report.count(*one)).sum();
        Self {
            has_gap: verified.slot.gap.is_some(),
            verified: count(&[
                RowState::Published,
                RowState::DeadLettered,
                RowState::Dropped,
            ]),
            dead_lettered: count(&[RowState::DeadLettered]),
            unverified: count(&[RowState::Pending, RowState::Unknown]),
            missing: count(&[RowState::Missing]),
            repaired: verified.repaired,
            overwriting: verified.conflicts.overwriting.len() as u64,
        }
    }

    /// The conclusion, and a sentence that also has the lesser findings.
    pub(crate) fn conclusion(&self) -> (Conclusion, String) {
        let mut found = Vec::new();
        let mut add = |applies: bool, conclusion, text: &str| {
            found.extend(applies.then(|| (conclusion, text.to_owned())));
        };
        let is_proven_missing = self.missing > 0;
        let overwritten = counted(
            self.overwriting,
            "repaired event has overwritten a newer record of its key",
            "repaired events have overwritten a newer record of their key",
        );
        add(self.overwriting > 0, Conclusion::Overwritten, &overwritten);
        add(self.has_gap, Conclusion::Gap, "the slot has a gap");
        let lacking = self.missing.saturating_sub(self.repaired);
        let missing = counted(lacking, "event is", "events are") + " missing from Kafka";
        add(lacking > 0, Conclusion::Missing, &missing);
        let repaired = counted(self.repaired, "missing event was", "missing events were");
        add(
            self.repaired > 0,
            Conclusion::Repaired,
            &(repaired + " published"),
        );
        let is_empty = self.verified == 0 && !is_proven_missing;
        add(
            is_empty,
            Conclusion::NothingVerified,
            "nothing was verified",
        );
        let has_no_rows = is_empty && self.unverified == 0;
        add(
            has_no_rows,
            Conclusion::NothingVerified,
            "the period has no rows",
        );
        let unverified = counted(self.unverified, "row is", "rows are")
            + " pending or unknown, and so not verified";
        add(self.unverified > 0, Conclusion::PartlyVerified, &unverified);
        let is_complete = !is_empty && !is_proven_missing && !self.has_gap;
        let complete = match self.unverified {
            0 => "no event is missing",
            _ => "no other event is missing",
        };
        add(is_complete, Conclusion::Verified, complete);
        let letters =
            counted(self.dead_lettered, "event is", "events are") + " in the dead-letter queue";
        add(self.dead_lettered > 0, Conclusion::Verified, &letters);
        let (conclusions, texts): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        (
            conclusions
                .first()
                .copied()
                .unwrap_or(Conclusion::NothingVerified),
            texts.join("; "),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_is_the_verdict_and_only_proof_is_success() {
        // Gap, verified, dead-lettered, unverified, missing, repaired, overwriting.
        for (numbers, expected) in [
            ([0, 5, 0, 0, 0, 0, 0], "0 verified: no event is missing"),
            (
                [0, 5, 2, 0, 0, 0, 0],
                "0 verified: no event is missing; 2 events are in the dead-letter queue",
            ),
            (
                [0, 0, 0, 0, 0, 0, 0],
                "0 nothing_verified: nothing was verified; the period has no rows",
            ),
            (
                [0, 0, 0, 4, 0, 0, 0],
                "0 nothing_verified: nothing was verified; 4 rows are pending or unknown, and so not verified",
            ),
            (
                [0, 5, 0, 4, 0, 0, 0],
                "0 partly_verified: 4 rows are pending or unknown, and so not verified; no other event is missing",
            ),
            (
                [0, 0, 0, 0, 3, 0, 0],
                "3 missing: 3 events are missing from Kafka",
            ),
            (
                [0, 5, 0, 0, 5, 2, 0],
                "3 missing: 3 events are missing from Kafka; 2 missing events were published",
            ),
            (
                [0, 5, 0, 0, 3, 3, 0],
                "0 repaired: 3 missing events were published",
            ),
            ([1, 5, 0, 0, 0, 0, 0], "3 gap: the slot has a gap"),
            (
                [1, 5, 0, 0, 3, 3, 0],
                "3 gap: the slot has a gap; 3 missing events were published",
            ),
            (
                [0, 5, 0, 0, 3, 3, 2],
                "3 overwritten: 2 repaired events have overwritten a newer record of their key; 3 missing events were published",
            ),
        ] {
            let [
                gap,
                verified,
                dead_lettered,
                unverified,
                missing,
                repaired,
                overwriting,
            ] = numbers;
            let findings = Findings {
                has_gap: gap > 0,
                verified,
                dead_lettered,
                unverified,
                missing,
                repaired,
                overwriting,
            };
            let (conclusion, text) = findings.conclusion();
            let code = if conclusion.is_failure() { 3 } else { 0 };
            assert_eq!(format!("{code} {}: {text}", conclusion.label()), expected);
        }
    }
}
