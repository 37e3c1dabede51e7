//! Finds the rows that are too large to publish, by the limits that the connector's producer applies.
//!
//! Without the `DescribeConfigs` ACL, a row's size is not compared with its topic's limit.

use std::collections::BTreeSet;

use super::Comparison;
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::kafka::Offsets;
use crate::producer::{BatchSize, RecordLimits, producer_options};

/// `ends` are the end offsets of the topics that exist.
pub(super) async fn read_limits(
    comparison: &Comparison<'_>,
    ends: &Offsets,
) -> Result<RecordLimits, Failure> {
    let options = producer_options(
        comparison.worker,
        &comparison.connector,
        BatchSize::default(),
    );
    let mut limits = RecordLimits::new(&options)?;
    let topics = BTreeSet::from_iter(ends.keys().map(|(topic, _)| topic.as_str()));
    for topic in topics {
        let empty = Record {
            topic: topic.into(),
            partition: None,
            key: None,
            value: None,
            headers: smallvec::SmallVec::new(),
            timestamp_ms: None,
        };
        limits.look_up(&empty, &comparison.reader.inspector).await;
    }
    Ok(limits)
}
