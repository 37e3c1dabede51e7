//! The tables that have lost a restriction. They are not added to the publication, and no message has a
//! statement that would add them.

use super::Check;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::source::catalog::{Publication, Selection, Table};
use crate::source::tables::{LostRestriction, Restrictions};

impl Check<'_> {
    pub(super) async fn find_losses(
        &mut self,
        selection: &Selection,
        tables: &[Table],
        publication: Option<&Publication>,
    ) -> Result<(), Failure> {
        let connector = self.connector;
        let planned = Publication::planned(connector);
        let publication = publication.unwrap_or(&planned);
        if self.earlier.concerns(connector, publication) {
            let catalog = self.catalog;
            let selected = (selection, tables);
            let now = Restrictions::of(catalog, connector, self.routing, selected, publication);
            self.losses = now.await?.losses(connector, self.earlier);
        }
        Ok(())
    }

    /// Why a selected table must not be added to the publication.
    pub(super) fn reason_to_withhold(&self, table: &Table) -> Option<Diagnostic> {
        let loss = self.losses.iter().find(|loss| loss.withholds(table));
        loss.map(LostRestriction::without_publication)
    }

    /// Names those of the `senders` that are published, but get no snapshot.
    pub(super) fn note_withheld_snapshots(&mut self, senders: &[&Table], state: &Publication) {
        for sender in senders.iter().filter(|sender| state.sends(sender)) {
            let loss = self.losses.iter().find(|loss| loss.sender == sender.oid);
            self.withheld_snapshots
                .extend(loss.map(LostRestriction::without_snapshot));
        }
    }
}
