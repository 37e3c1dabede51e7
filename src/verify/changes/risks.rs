//! What a new record of a key could destroy. A key that equals its row must still do so after a repair, also if
//! that row is in another database. Pure.
//!
//! If the chain publishes a column's default for NULL, a repair does that only to missing keys, and to stale
//! keys whose record has no null in that column. Other such rows are withheld, and after a change of the key
//! the missing ones too. If a row is withheld or its key is `foreign`, no whole snapshot is taken or advised.

use super::report::KeyStatus;

/// Of one key.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Risk {
    /// Its row would be published with a default for a NULL, where consumers may have null.
    pub(super) loses_null: bool,
    /// Its last record has that null, or may have it under an old key, so the column is right even if another one is stale.
    pub(super) has_right_null: bool,
    /// Its last record is live, and could be another connector's.
    pub(super) is_unmarked: bool,
    /// It has a row, and its last record is another producer's.
    pub(super) is_contested: bool,
}

impl Risk {
    /// Whether its row must not be published, because a default could replace a null that is right.
    pub(super) fn protects_null(self, state: KeyStatus) -> bool {
        self.loses_null && (self.has_right_null || !state.is_difference())
    }
}

/// How many keys of a table have each risk.
#[derive(Debug, Default)]
pub(crate) struct Risks {
    /// They could lose a null that is right.
    pub(crate) protected_nulls: u64,
    /// Those of them that need their row, and are not repaired.
    pub(crate) withheld_nulls: u64,
    /// They differ and have no null to lose, so their repair publishes a default for a NULL, as their next update would.
    pub(crate) replaced_nulls: u64,
    /// Their repair replaces a record that could be another connector's.
    pub(crate) unmarked_rows: u64,
    pub(crate) unmarked_orphans: u64,
    /// No repair touches them, but a whole snapshot could replace another producer's record.
    pub(crate) contested: u64,
}

impl Risks {
    pub(super) fn add(&mut self, state: KeyStatus, risk: Risk) {
        if risk.protects_null(state) {
            self.protected_nulls += 1;
            self.withheld_nulls += u64::from(state.needs_row());
        } else if state.needs_row() {
            self.replaced_nulls += u64::from(risk.loses_null);
            self.unmarked_rows += u64::from(risk.is_unmarked);
        }
        self.unmarked_orphans += u64::from(risk.is_unmarked && state == KeyStatus::Orphaned);
        self.contested += u64::from(risk.is_contested);
    }

    /// Why the table must not get a whole snapshot.
    pub(crate) fn snapshot_harm(&self) -> Option<&'static str> {
        if self.protected_nulls > 0 {
            Some("a snapshot of the table would publish a column's default in place of NULL")
        } else if self.contested > 0 {
            Some(
                "a snapshot of the table would replace records of another producer, or in another format",
            )
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_may_be_right_forbids_a_snapshot() {
        let null = Risk {
            loses_null: true,
            ..Risk::default()
        };
        let right_null = Risk {
            has_right_null: true,
            ..null
        };
        let contested = Risk {
            is_contested: true,
            ..Risk::default()
        };
        for (state, risk, is_harmful) in [
            (KeyStatus::Equal, Risk::default(), false),
            (KeyStatus::Equal, null, true),
            (KeyStatus::Expired, null, true),
            (KeyStatus::Incomplete, null, true),
            (KeyStatus::Missing, null, false),
            (KeyStatus::Stale, null, false),
            (KeyStatus::Stale, right_null, true),
            (KeyStatus::Foreign, contested, true),
        ] {
            let mut risks = Risks::default();
            risks.add(state, risk);
            assert_eq!(risks.snapshot_harm().is_some(), is_harmful, "{state:?}");
        }
    }
}
