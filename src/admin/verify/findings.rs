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
        if self.overwriting > 0 {
            let text = counted(
                self.overwriting,
                "repaired event has overwritten a newer record of its key",
                "repaired events have overwritten a newer record of their key",
            );
            found.push((Conclusion::Overwritten, text));
        }
        if self.has_gap {
            found.push((Conclusion::Gap, "the slot has a gap".to_owned()));
        }
        if self.missing > self.repaired {
            let events = counted(self.missing - self.repaired, "event is", "events are");
            found.push((Conclusion::Missing, events + " missing from Kafka"));
        }
        if self.repaired > 0 {
            let events = counted(self.repaired, "missing event was", "missing events were");
            found.push((Conclusion::Repaired, events + " published"));
        }
        if self.verified == 0 && self.missing == 0 {
            let text = match self.unverified {
                0 => "nothing was verified; the period has no rows",
                _ => "nothing was verified",
            };
            found.push((Conclusion::NothingVerified, text.to_owned()));
        }
        if self.unverified > 0 {
            let rows = counted(self.unverified, "row is", "rows are");
            let text = rows + " pending or unknown, and so not verified";
            found.push((Conclusion::PartlyVerified, text));
        }
        if self.verified > 0 && self.missing == 0 && !self.has_gap {
            let text = match self.unverified {
                0 => "no event is missing",
                _ => "no other event is missing",
            };
            found.push((Conclusion::Verified, text.to_owned()));
        }
        if self.dead_lettered > 0 {
            let events = counted(self.dead_lettered, "event is", "events are");
            found.push((Conclusion::Verified, events + " in the dead-letter queue"));
        }
        let (conclusions, texts): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        let worst = conclusions.first().copied();
        (
            worst.unwrap_or(Conclusion::NothingVerified),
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
