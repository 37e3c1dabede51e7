//! Comparisons of the rows that are not marked as sent.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::Comparison;
use super::absent::find_absent;
use super::decision::{Rules, TableRules};
use super::rows::RowForm;
use crate::common::error::Failure;
use crate::common::xid::FullXid;
use crate::config::SourceConnector;
use crate::offset::Horizon;
use crate::postgres::Session;
use crate::source::{Condition, TableActivity};

/// Finds the outbox rows of one Postgres snapshot whose records are in Kafka, so that they can be
/// marked as sent.
pub(crate) struct PublishedRows {
    comparison: Comparison,
}

impl PublishedRows {
    /// Takes the Postgres snapshot whose outbox rows are compared with Kafka. `progress` grows with
    /// each row and record that is read.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        progress: &Arc<AtomicU64>,
    ) -> Result<Self, Failure> {
        let mut comparison = Comparison::open(session, connector, None).await?;
        comparison.router.progress = Arc::clone(progress);
        comparison.topics.progress = Arc::clone(progress);
        Ok(Self { comparison })
    }

    /// The first transaction id that the snapshot does not see.
    pub(crate) fn next_xid(&self) -> FullXid {
        self.comparison.router.reader.xmax
    }

    /// Visits the id column of each row that meets `condition` and whose record is in Kafka.
    pub(crate) async fn for_each(
        &mut self,
        condition: &Condition,
        horizon: &Horizon,
        mut visit: impl FnMut(&str),
    ) -> Result<(), Failure> {
        let selections = self.comparison.in_every_table(condition);
        self.comparison.select(selections);
        let table_rules = self.comparison.tables.iter().map(|table| TableRules {
            samples: horizon.samples.clone(),
            activity: TableActivity {
                has_updates: true,
                ..TableActivity::default()
            },
            scans_once: true,
            ..TableRules::of(table)
        });
        let table_rules: Vec<_> = table_rules.collect();
        let (rows, absent) =
            find_absent(&mut self.comparison, &table_rules, &Rules::default()).await?;
        if rows.total == 0 {
            return Ok(());
        }
        // A header has the id as the converter writes it, which Postgres may not accept.
        let reading = self.comparison.router.route(
            &self.comparison.selections,
            RowForm::Whole,
            |row, _, id| {
                if let Some(id) = id.filter(|_| row.is_published(&absent)) {
                    visit(&String::from_utf8_lossy(id));
                }
            },
        );
        reading.await
    }
}
