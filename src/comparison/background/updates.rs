//! Tells new rows from old ones to which an update or a rewrite has given a new `xmin`. The record of an old
//! row may have expired, and without a time column nothing else shows its age.
//!
//! There are two proofs. All rows are new if every verified row still has its `xmin`. That fails whenever a
//! cleanup runs, so a table's rows are also new if the server has counted no update since their transaction.

use std::collections::BTreeMap;

use super::run::Run;
use crate::common::error::Failure;
use crate::comparison::recovery::horizon::Reading;
use crate::offset::Updates;

impl Run<'_> {
    /// Call this after the statistics of the parts have been read.
    pub(super) async fn date_updates(&self) -> Result<BTreeMap<u32, Updates>, Failure> {
        let mut all = BTreeMap::new();
        let mut xmax = None;
        // A row that marking has updated shows that by its marker.
        let tables = self.comparison.tables.iter();
        for table in tables.filter(|table| table.unsent_condition.is_none()) {
            let parts = self
                .parts
                .iter()
                .filter(|part| part.table.oid() == table.oid());
            let counted = parts.map(|part| part.activity.counted_updates).sum();
            let previous = self.previous.updates.get(&table.oid()).copied();
            let previous = previous.unwrap_or_default();
            let below = match xmax {
                // After a move to another cluster, the stored id may be in the future.
                _ if previous.is_current(counted) && previous.below <= self.now.xmax => {
                    previous.below
                }
                Some(xmax) => xmax,
                None => *xmax.insert(self.current_xmax().await?),
            };
            all.extend((below > 0).then_some((table.oid(), Updates { counted, below })));
        }
        Ok(all)
    }

    /// The statistics may count transactions that the snapshot does not see.
    async fn current_xmax(&self) -> Result<u64, Failure> {
        let publication = &self.comparison.connector.publication.name;
        let version = self.session.version().await?;
        Ok(Reading::take(self.session, publication, version)
            .await?
            .xmax)
    }

    /// Call this after a survey.
    pub(super) fn find_renewed_rows(&mut self) {
        let previous = &self.previous;
        let connector = &self.comparison.connector;
        let kept: u64 = self.parts.iter().map(|part| part.rows.verified).sum();
        self.window.has_only_new_rows =
            self.is_same_server && kept >= previous.deletes.rows && !previous.has_unsettled_changes;
        for part in self.parts.iter_mut().filter(|part| !part.is_new) {
            let updated_below = self.updates.get(&part.table.oid()).map_or(0, |it| it.below);
            let replaced_below = part.activity.replaced_by.map_or(0, |xid| xid + 1);
            part.window.has_only_new_rows = self.window.has_only_new_rows;
            part.window.renewed_below = match connector.recovery.mark_statement {
                _ if previous.events == 0 => 0,
                Some(_) => u64::MAX,
                None => updated_below.max(replaced_below),
            };
        }
    }

    /// The next run could not notice that such a row is updated again.
    pub(super) fn has_unsettled_changes(&self) -> bool {
        let has_unsettled = self.parts.iter().any(|part| part.rows.unsettled > 0);
        has_unsettled
            && (!self.window.has_only_new_rows || self.parts.iter().any(|part| part.is_new))
    }
}
