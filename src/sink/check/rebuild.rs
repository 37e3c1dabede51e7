//! Why applying a sink's topics again would not rebuild its read model.

use std::collections::BTreeSet;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{SinkConnector, Versions};
use crate::kafka::Inspector;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::position::resume::resets_to;
use crate::sink::position::store::StoredOffsets;

/// Warns of each topic that may have lost records.
pub(in crate::sink) async fn warnings(
    sink: &SinkConnector,
    stored: &StoredOffsets,
) -> Result<Vec<Diagnostic>, Failure> {
    let logs = OffsetClient::with_isolation(sink)?
        .run_once(sink, OffsetClient::all_logs)
        .await?;
    let mut of_topics = BTreeSet::new();
    let existing: BTreeSet<&str> = logs.keys().map(|(topic, _)| topic.as_str()).collect();
    let deleted = stored
        .topics()
        .into_iter()
        .filter(|topic| sink.topics.includes(topic) && !existing.contains(topic));
    of_topics.extend(deleted.map(|topic| incomplete(topic, "was deleted")));
    // The last event of each key is enough if it has the full state.
    if sink.versions != Versions::Snapshot {
        let admin = Inspector::open(&sink.consumer)?;
        for topic in existing {
            // The `DescribeConfigs` ACL is optional.
            let settings = admin.topic_settings(topic).await.unwrap_or_default();
            if settings.is_compacted() == Some(true) {
                of_topics.insert(incomplete(topic, "is compacted"));
            }
        }
    }
    for (topic_partition @ (topic, _), log) in &logs {
        // The reset is also the remedy for invalid rows.
        let row = stored.get(topic_partition).ok().flatten();
        if log.first > 0 {
            of_topics.insert(incomplete(topic, "no longer has its oldest records"));
        }
        if log.replaces(row.as_ref()) || row.is_some_and(|row| row.start.recreated) {
            of_topics.insert(incomplete(topic, "was recreated or replaced by a mirror"));
        }
    }
    let mut warnings: Vec<Diagnostic> = of_topics.into_iter().map(with_remedy).collect();
    if resets_to(sink, "latest") {
        warnings.push(Diagnostic::new(
            "with auto.offset.reset=latest, the next start skips every existing record; remove that property first",
        ));
    }
    Ok(warnings)
}

fn incomplete(topic: &str, reason: &str) -> String {
    format!("topic {topic:?} {reason}, so applying it again may give an incomplete read model")
}

/// The sink does not know the file of its reconciliation, so the command has a placeholder.
fn with_remedy(summary: String) -> Diagnostic {
    Diagnostic::new(summary).step(
        Step::walpost_exactly(
            "Rebuild from the source database instead, with the file of a reconciliation",
            &["reconcile", "--all", "--repair", "read", "FILE"],
        )
        .manual(),
    )
}
