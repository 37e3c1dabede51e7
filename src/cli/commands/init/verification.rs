//! Sets `verify.interval.ms`, unless the connector is known to lack a requirement of verification. The value is the
//! default, but a set property raises an alert if a privilege or an ACL is revoked later.
//!
//! The `Read` ACL can be tested only on the topics of existing rows, and only if Kafka is reachable.

use super::files::Pairs;
use super::server::Login;
use super::{InitRequest, Probe, probe_kafka};
use crate::common::error::{Class, Failure};
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::verify::outbox::Comparison;

/// Adds the property to the `pairs` of connector `name`.
/// `probed` keeps whether Kafka responds, so that an unreachable one is awaited only once.
pub(super) async fn add(
    request: &InitRequest,
    name: &str,
    pairs: &mut Pairs,
    login: &Login,
    probed: &mut Option<Probe>,
) {
    let named = [&pairs[..], &[("name".to_owned(), name.to_owned())]].concat();
    // The check of the written file reports an invalid configuration.
    if let Ok((worker, source)) = request.unwritten(named, login) {
        if source.recovery.deletes_sent_rows() {
            return;
        }
        let kafka = match probed.take() {
            Some(probe) => probe,
            None => probe_kafka(&worker, &source).await,
        };
        let kafka_answers = probed.insert(kafka).is_ok();
        if unmet_requirement(&source, kafka_answers).await.is_some() {
            return;
        }
    }
    pairs.push(("verify.interval.ms".to_owned(), "60000".to_owned()));
}

/// An unreachable server shows nothing about the requirements.
async fn unmet_requirement(source: &SourceConnector, kafka_answers: bool) -> Option<Failure> {
    let session = Session::open(&source.database, "init").await.ok()?;
    let tried = async {
        let mut comparison = Comparison::open(&session, source, None).await?;
        if kafka_answers {
            comparison.check_topics().await?;
        }
        Ok::<(), Failure>(())
    };
    tried
        .await
        .err()
        .filter(|failure| failure.class() == Class::Config)
}
