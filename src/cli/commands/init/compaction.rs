//! Makes the connector create compacted topics, if Kafka would create one for it. Otherwise such a setting would block
//! delivery where the broker creates topics with its own defaults.

use std::time::Duration;

use super::files::Pairs;
use super::server::Login;
use super::{InitRequest, Probe, probe_kafka};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::table::TableName;
use crate::config::{SourceConnector, Worker};
use crate::kafka::{Creation, Inspector, TopicSpec};
use crate::producer::creation_group;
use crate::records::raw_topic;

const PROPERTY: &str = "topic.creation.default.cleanup.policy";
const TIMEOUT: Duration = Duration::from_secs(15);

/// Adds the property to the `pairs` of connector `name`, which publishes `schema`, or returns why it does not.
/// `probed` keeps whether Kafka responds, so that an unreachable one is awaited only once.
pub(super) async fn add(
    request: &InitRequest,
    name: &str,
    schema: &str,
    pairs: &mut Pairs,
    login: &Login,
    probed: &mut Option<Probe>,
) -> Option<Diagnostic> {
    let property = (PROPERTY.to_owned(), "compact".to_owned());
    let tried = [
        &pairs[..],
        &[("name".to_owned(), name.to_owned()), property.clone()],
    ]
    .concat();
    // The check of the written file reports an invalid configuration.
    let (worker, source) = request.unwritten(tried, login).ok()?;
    let reason = if probed.insert(probe_kafka(&worker, &source).await).is_err() {
        "walpost could not ask Kafka whether it would create one".to_owned()
    } else if let Err(failure) = validate(&worker, &source, schema).await {
        failure.diagnostic().summary
    } else {
        pairs.push(property);
        return None;
    };
    Some(
        Diagnostic::new(format!("the file does not ask for compacted topics: {reason}"))
            .detail("Without compaction, Kafka eventually deletes the only record of a row that does not change.")
            .detail(format!(
                "Create the topics with cleanup.policy=compact or retention.ms=-1. Or, once Kafka allows it, set \
                 {PROPERTY}=compact before the first start."
            )),
    )
}

/// The topic's name has the prefix that an ACL would have. Kafka does not validate the settings of an existing topic.
async fn validate(worker: &Worker, source: &SourceConnector, schema: &str) -> Result<(), Failure> {
    const ATTEMPT: &str = "validate a compacted topic";
    let topic = raw_topic(source, &TableName::new(schema, "walpost_validate_only"));
    let Some(group) = creation_group(source.delivery.topic_creation.as_ref(), &topic)? else {
        return Err(Failure::config(
            "the worker sets topic.creation.enable=false",
        ));
    };
    let admin = Inspector::open(&worker.client)?;
    let plan = TopicSpec::of_group(&topic, &group);
    match tokio::time::timeout(TIMEOUT, admin.create(&plan, Creation::ValidateOnly)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(plan.failure(ATTEMPT, "topic.creation.default", &error)),
        Err(_) => Err(Failure::retriable(format!("{ATTEMPT}: timed out"))),
    }
}
