//! Shows, replaces and adopts an offset at an operator's request. [`carry_over`](super::carry_over) says
//! what becomes of each member.

use serde_json::{Map, Value};

use super::draft::Draft;
use super::others::ReadScope;
use super::{
    Adoption, Mode, Offset, OffsetStore, PossibleLoss, SkippedRows, SnapshotState, StoredOffset,
    codec,
};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;

/// What an operator gives up with the tables record.
const WITHOUT_TABLES: &str = "Without the list of tables, walpost forgets renamed tables, outdated topics, unfinished \
    incremental snapshots and lost masks or filters. Before any snapshot or repair, check that the table lists \
    and column rules match the current names.";

/// What an operator must do before replacing unreadable hidden names.
const WITHOUT_NAMES: &str = "Without that list, walpost cannot notice that a hidden column or table was renamed or \
    copied, or has lost its row filter. Check that the exclude lists, column rules, transforms and the publication \
    hide what they should, under the current names and under those of the undelivered changes.";

/// Why an offset that cannot be read is replaced by [`replacement_steps`], and in no other way.
pub(super) const REPLACEMENT_LOSSES: &str = "An offset at the slot's confirmed_flush_lsn keeps the events in the \
    slot. A later LSN loses the events before it, and a reset of the offset can lose those of deleted rows if \
    the next start takes a snapshot.";

/// The remedy for an offset that cannot be read. The offset store does not know the slot's LSN.
pub(super) fn replacement_steps() -> [Step; 2] {
    [
        Step::sql(
            "Look up the confirmed_flush_lsn of the connector's slot",
            "SELECT slot_name, confirmed_flush_lsn FROM pg_replication_slots WHERE \
                 database = current_database()",
        ),
        Step::walpost_with_operands(
            "Store that value, in place of LSN",
            &["offsets", "set"],
            &["LSN"],
        )
        .manual(),
    ]
}

impl OffsetStore {
    /// As [`OffsetStore::load_to_replace`], but an invalid offset counts as one that has lost both its
    /// position and its tables.
    pub(crate) async fn load_even_if_invalid(&mut self) -> Result<Option<StoredOffset>, Failure> {
        match self.load_to_replace().await {
            Err(failure) if failure.code() == LogCode::OffsetInvalid => {
                self.lacks_tables = true;
                Ok(None)
            }
            loaded => loaded,
        }
    }

    /// Makes the offset that replaces the loaded one remember the `rows` that it may skip.
    pub(crate) fn note_skipped_rows(&self, rows: SkippedRows) {
        self.state
            .horizon
            .update(|horizon| horizon.skipped = Some(rows));
    }

    /// Overwrites the offset with an LSN that the operator chose.
    ///
    /// # Errors
    /// The offset may not be stored.
    pub(crate) async fn set(&mut self, at: Lsn) -> Result<(), Failure> {
        self.note_lost_tables();
        let draft = self.state.set(self.loaded.as_deref(), at);
        self.replace(draft).await
    }

    /// Overwrites the offset with that of another connector. Call this after [`OffsetStore::load_others`], so that
    /// the new offset counts as the newest of its slot.
    ///
    /// # Errors
    /// The offset may not be stored.
    pub(crate) async fn adopt(&self, offset: &Offset, adoption: Adoption) -> Result<(), Failure> {
        let draft = offset.adopted(self.next_stamp(), adoption);
        self.backend.write(Some(draft)).await
    }

    /// Reads the stored offset without decoding it, in Debezium's format.
    ///
    /// # Errors
    /// The store cannot be read.
    pub(crate) async fn written(&self) -> Result<Option<Map<String, Value>>, Failure> {
        match self.backend.read(ReadScope::Own).await?.own {
            Some(own) if own.lacks_tables => {
                let stored = StoredOffset::decode(&own.members).ok();
                Err(self.missing_tables_failure(stored.as_ref()))
            }
            own => Ok(own.map(|own| own.members)),
        }
    }

    /// Overwrites the offset with a value in Debezium's format that the operator supplied.
    ///
    /// # Errors
    /// `Config` if the value is not a valid offset. After other errors it may not be stored.
    pub(crate) async fn put(&mut self, members: Map<String, Value>) -> Result<(), Failure> {
        let supplied = codec::decode(members);
        if let Err(problem) = &supplied.stored {
            let failure = Failure::config(format!("invalid offset: {problem}"));
            return Err(failure.coded(LogCode::OffsetInvalid));
        }
        self.state
            .mode
            .verify(supplied.metadata.mode, &self.connector)?;
        // A saved offset brings its tables back, though not what has happened to them since.
        if self.lacks_tables && supplied.members.has_known_tables() {
            self.lacks_tables = false;
            self.state.possible_losses.raise(PossibleLoss::Gap);
        }
        self.note_lost_tables();
        let draft = self.state.put(self.loaded.as_deref(), supplied);
        self.replace(draft).await
    }

    /// Whether the loaded offset lists the tables of another cluster or database, which no later offset keeps.
    pub(crate) fn has_foreign_tables(&self) -> bool {
        let stored = self
            .loaded()
            .and_then(|loaded| loaded.metadata.identity.as_ref());
        stored
            .zip(self.state.identity.as_ref())
            .is_some_and(|(stored, here)| {
                stored.system_id != here.system_id || stored.database != here.database
            })
    }

    fn note_lost_tables(&self) {
        if self.lacks_tables && self.state.mode == Mode::ChangeEvents {
            self.state.possible_losses.raise(PossibleLoss::LostTables);
        }
    }

    async fn replace(&self, draft: Draft) -> Result<(), Failure> {
        self.backend.write(Some(draft)).await?;
        if self.lacks_tables {
            let warning = Diagnostic::new("replaced an offset whose tables were unreadable")
                .detail(WITHOUT_TABLES);
            warn!(
                LogCode::OffsetInvalid,
                connector = self.connector.as_str(),
                message = warning.as_field()
            );
        }
        if self
            .loaded()
            .is_some_and(Offset::has_unreadable_hidden_names)
        {
            let warning =
                Diagnostic::new("replaced an offset whose list of hidden names was unreadable")
                    .detail(WITHOUT_NAMES);
            warn!(
                LogCode::OffsetInvalid,
                connector = self.connector.as_str(),
                message = warning.as_field()
            );
        }
        Ok(())
    }

    /// The error for an offset whose hidden names are unreadable. A start would accept the present names, and
    /// could thus publish a hidden value.
    pub(super) fn unreadable_names_failure(&self, stored: Option<&StoredOffset>) -> Failure {
        let failure = Failure::gap(format!(
            "the list of hidden names ({}) in the offset of {:?} in {} is unreadable",
            codec::names::HIDDEN_NAMES,
            self.connector,
            self.describe()
        ))
        .coded(LogCode::OffsetInvalid)
        .detail(WITHOUT_NAMES);
        let Some(lsn) = streaming_lsn(stored) else {
            return with_new_snapshot(failure);
        };
        with_patch_advice(failure, lsn).step(
            Step::walpost_with_operands(
                "After that check, replace the offset, which skips nothing but repeats a partly delivered transaction",
                &["offsets", "set"],
                &[&lsn.to_string()],
            )
            .manual(),
        )
    }

    /// The error for an offset whose tables record is missing or damaged.
    pub(super) fn missing_tables_failure(&self, stored: Option<&StoredOffset>) -> Failure {
        let failure = Failure::gap(format!(
            "the record that lists the tables of the offset of {:?} in {} is missing or damaged",
            self.connector,
            self.describe()
        ))
        .coded(LogCode::OffsetInvalid)
        .detail(
            "If you can, restore that record, whose key has \"walpost_tables_of\", \
                 instead of replacing the offset.",
        )
        .detail(WITHOUT_TABLES);
        let Some(lsn) = streaming_lsn(stored) else {
            return with_new_snapshot(failure);
        };
        with_patch_advice(failure, lsn).step(Step::walpost_with_operands(
            "Replace the offset, which skips nothing but repeats a partly delivered transaction",
            &["offsets", "set"],
            &[&lsn.to_string()],
        ))
    }
}

/// `None` during a snapshot, which an offset at any LSN would abandon.
fn streaming_lsn(stored: Option<&StoredOffset>) -> Option<Lsn> {
    let streaming = stored.filter(|stored| stored.snapshot != SnapshotState::Unfinished)?;
    Some(streaming.position?.lsn())
}

fn with_new_snapshot(failure: Failure) -> Failure {
    failure
        .step(Step::walpost("Delete the offset", &["offsets", "reset"]))
        .step(Step::temporary_setting(
            "Take a snapshot at the next start",
            "snapshot.mode",
            "always",
        ))
}

fn with_patch_advice(failure: Failure, lsn: Lsn) -> Failure {
    failure.detail(format!(
        "In a cluster, PATCH the connector's offsets with {{\"lsn\":{}}} to replace the offset.",
        lsn.as_u64()
    ))
}
