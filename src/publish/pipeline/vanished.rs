//! Raises a possible loss if a record lacks a large value that no longer exists, and no delete may follow it.
//! That record can be the last of its key for good, and no snapshot or comparison can restore the value.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::error::Failure;
use crate::common::lasting_losses::LastingLoss;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::offset::PossibleLosses;
use crate::postgres::Session;
use crate::records::keeps_removed_rows;
use crate::source::row::Relation;
use crate::source::{Catalog, ResolvedTable};

#[derive(Default)]
pub(super) struct VanishedValues {
    /// By OID, the names of the tables whose topics keep removed rows.
    tables: BTreeMap<Oid, String>,
    /// The OIDs of the tables whose loss was raised.
    raised: BTreeSet<Oid>,
}

impl VanishedValues {
    pub(super) async fn bind(
        &mut self,
        session: &Session,
        connector: &SourceConnector,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        if !connector.reads_omitted_values() {
            return Ok(());
        }
        // Unless it is tolerated, a publication without wanted deletes is reported as a problem of its own.
        let has_deletes = if connector.publication.tolerate_mismatch {
            let publication = Catalog::new(session)
                .publication_for_tables(connector, &[relation.oid])
                .await?;
            publication.deletes
        } else {
            true
        };
        if keeps_removed_rows(connector, relation, table, has_deletes) {
            let name = relation.name.to_string();
            self.tables.insert(relation.oid, name);
        } else {
            self.tables.remove(&relation.oid);
        }
        Ok(())
    }

    /// Whether a row of the table can go without a record.
    pub(super) fn may_stay_last(&self, oid: Oid) -> bool {
        self.tables.contains_key(&oid)
    }

    /// Takes a change whose value is gone, before its records are enqueued.
    pub(super) fn on_change(&mut self, oid: Oid, losses: &PossibleLosses) {
        let Some(table) = self.tables.get(&oid) else {
            return;
        };
        // Only some tables are listed, and each change of the others would be logged.
        if !losses.has_lasting(|loss| matches!(loss, LastingLoss::VanishedValue { .. })) {
            self.raised.clear();
        }
        if self.raised.insert(oid) {
            losses.raise_lasting(&LastingLoss::VanishedValue {
                table: table.clone(),
            });
        }
    }
}
