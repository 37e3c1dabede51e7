//! Comparisons of the rows that are not marked as sent.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::Comparison;
use super::decision::{Rules, TableRules};
use crate::common::error::Failure;
use crate::offset::Horizon;
use crate::source::{Condition, TableActivity};

impl Comparison {
    /// The first transaction id that the snapshot does not see.
    pub(crate) fn next_xid(&self) -> u64 {
        self.router.reader.xmax
    }

    /// Makes `progress` grow with each row and record that is read.
    pub(crate) fn count_progress_in(&mut self, progress: &Arc<AtomicU64>) {
        self.router.progress = Arc::clone(progress);
        self.topics.progress = Arc::clone(progress);
    }

    /// Visits the id column of each row that meets `condition` and whose record is in Kafka.
    pub(crate) async fn for_each_published(
        &mut self,
        condition: &Condition,
        horizon: &Horizon,
        mut visit: impl FnMut(&str),
    ) -> Result<(), Failure> {
        self.selections = self.in_every_table(condition);
        self.cache = None;
        let table_rules = self.tables.iter().map(|table| TableRules {
            samples: horizon.samples.clone(),
            activity: TableActivity {
                has_updates: true,
                ..TableActivity::default()
            },
            scans_once: true,
            ..TableRules::of(table)
        });
        let table_rules: Vec<_> = table_rules.collect();
        let (rows, absent) = self.find_absent(&table_rules, &Rules::default()).await?;
        if rows.total == 0 {
            return Ok(());
        }
        // A header has the id as the converter writes it, which Postgres may not accept.
        let reading = self
            .router
            .read_with_id_column(&self.selections, |row, _, id| {
                if let Some(id) = id.filter(|_| row.is_published(&absent)) {
                    visit(&String::from_utf8_lossy(id));
                }
            });
        reading.await
    }
}
