//! Evidence that a table still has the rows of a gap.

use rdkafka::Message as _;

use super::GapRequest;
use crate::common::error::Failure;
use crate::comparison::Comparison;
use crate::comparison::decision::{TableRules, UNEXPLAINED_DELETES};
use crate::source::{ComparedTable, Condition};

impl Comparison {
    /// Why rows of the gap may have been deleted; `None` if there is evidence that they were not.
    pub(super) async fn find_deletes(
        &mut self,
        table: &ComparedTable,
        rules: &TableRules,
        request: &GapRequest,
    ) -> Result<Option<String>, Failure> {
        let reader = &mut self.router.reader;
        let gap = &rules.gap;
        if let Some(reason) = rules.find_deletes(reader.cleanup_cutoff(table).await?) {
            return Ok(Some(reason));
        }
        // The witness says nothing about a partition that was published late.
        let late = request.late_members(table);
        let mut has_deletes =
            !late.is_empty() && reader.activity(table, Some(&late)).await?.has_deletes;
        if gap.row.is_none() {
            let xmin = gap.sample.map(|sample| sample.xmin);
            // A rewrite keeps the older rows, and TRUNCATE does not.
            if let Some(xid) = rules.activity.replaced_by.filter(|xid| Some(*xid) >= xmin) {
                has_deletes |= !reader.has_row(table, &Condition::XidBelow(xid + 1)).await?;
            }
        }
        if gap.witness.is_none() {
            let had_events = !request.horizon.witnesses_of(&table.label).is_empty();
            has_deletes |= had_events && !reader.has_row(table, &Condition::All).await?;
        }
        Ok(has_deletes.then(|| UNEXPLAINED_DELETES.to_owned()))
    }

    /// Whether the newest record that the comparison has read is without a row. For an offset without a
    /// witness, it stands for the last delivered event.
    pub(super) async fn lacks_row_of_newest_record(&mut self) -> Result<bool, Failure> {
        let names = self.router.topic_names().to_vec();
        let from_ms = self.topics.last_start_ms;
        let reading =
            self.topics
                .read(names, from_ms, (None, None), |newest, record, id, print| {
                    let time_ms = record.timestamp().to_millis();
                    if time_ms >= newest.0 {
                        *newest = (time_ms, Some((print, id.to_owned())));
                    }
                });
        let (_, newest) = reading.await?;
        Ok(self
            .count_records_without_row(newest.into_iter().collect())
            .await?
            > 0)
    }
}
