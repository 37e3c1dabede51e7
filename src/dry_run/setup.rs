//! What `shadow` compares besides the records of events, in either mode.
//!
//! A `snapshot.mode` of `initial_only` is a difference because it does not stream, and `always` because it
//! publishes all rows again. So are heartbeats whose topic does not exist, transaction metadata on only one
//! side, and a topic that appeared during the window although neither the file nor the broker would have
//! created it.
//!
//! A check for which shadow lacks the ACL is reported as `unchecked`, and does not affect the exit code.

use super::causes::Cause;
use super::omitted::OmittedTables;
use super::report::Report;
use super::topics::Topics;
use super::{Router, checks, live};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::record::wall_clock_ms;
use crate::config::{SourceConnector, Worker};
use crate::postgres::Session;
use crate::publish::check::broker::topic_creation_warning;
use crate::records::RecordBuilder;

/// Before the window. Also returns whether the file omits a table of the stored offset.
pub(super) async fn compare(
    session: &Session,
    worker: &Worker,
    connector: &SourceConnector,
    report: &mut Report,
) -> Result<(OmittedTables, bool), Failure> {
    Box::pin(checks::startup(worker, connector, report)).await?;
    live::compare_publications(session, connector, report).await?;
    let (omitted, lost) = OmittedTables::find(session, worker, connector).await?;
    let has_lost = lost.is_some();
    for cause in lost
        .into_iter()
        .chain(checks::snapshot_difference(connector))
    {
        report.note(cause);
    }
    Ok((omitted, has_lost))
}

/// After a window in which the live connector has published.
pub(super) async fn compare_other_topics(
    connector: &SourceConnector,
    router: &Router,
    topics: &Topics,
    report: &mut Report,
) {
    compare_heartbeat_topic(connector, topics, report);
    compare_transaction_metadata(connector, router, topics, report);
    compare_topic_creation(connector, topics, report).await;
}

/// BEGIN and END records have no id to pair them by, so only their presence is compared.
fn compare_transaction_metadata(
    connector: &SourceConnector,
    router: &Router,
    topics: &Topics,
    report: &mut Report,
) {
    let default = [&connector.topic_prefix, "transaction"].join(&connector.routing.topic_delimiter);
    let ours = router.metadata_topic.as_ref();
    let topic = ours.unwrap_or(&default);
    if !topics.is_wanted(topic) && topics.was_written(topic) == Some(ours.is_none()) {
        let who = ours.map_or("the live connector", |_| "walpost");
        report.note(Cause::new(
            format!("transaction metadata: only {who} publishes BEGIN and END records to topic {topic:?}"),
            format!("provide.transaction.metadata={}", ours.is_none()),
        ));
    }
}

/// Heartbeats can be rarer than the window is long, so only their topic's existence is compared.
fn compare_heartbeat_topic(connector: &SourceConnector, topics: &Topics, report: &mut Report) {
    // Transforms may rename or drop them. The startup checks report an error.
    let heartbeat = RecordBuilder::new(connector, "").convert_heartbeat(wall_clock_ms());
    let Ok(Some((heartbeat, _))) = heartbeat else {
        return;
    };
    let topic = &*heartbeat.topic;
    if connector.heartbeat.interval.is_none() || topics.exists(topic) {
        return;
    }
    match topics.was_written(topic) {
        Some(_) => report.note(Cause::new(
            format!("heartbeats: only walpost publishes to topic {topic:?}, which does not exist"),
            "create the topic, or remove heartbeat.interval.ms",
        )),
        None => report
            .unchecked
            .push(format!("whether heartbeat topic {topic:?} exists")),
    }
}

async fn compare_topic_creation(connector: &SourceConnector, topics: &Topics, report: &mut Report) {
    let created = topics.created();
    if !created.is_empty() && topic_creation_warning(connector).await.is_some() {
        report.note(Cause::new(
            format!("missing topics: walpost would wait for {created:?}, which neither it nor the broker creates"),
            "set topic.creation.default.partitions and topic.creation.default.replication.factor to values \
             that the broker accepts",
        ).step(Step::walpost("Show the broker's objection", &["check"])));
    }
}
