//! Chooses the transport of a connector's next producer.
//!
//! `auto` means batching until a setting or a broker rules it out. Settings are judged for each
//! producer, because key stores change. A broker's verdict lasts until the connector restarts.
//!
//! After a broker's verdict, the connector resumes from its offset without using a retry.
//!
//! Transactions gain most from the batching transport, so they prefer it. Otherwise librdkafka is the default, because
//! far more brokers have been tested with it.

use std::fmt;
use std::time::Duration;

use super::transport::{batching_settings, permanent_only};
use crate::common::error::Failure;
use crate::common::redact::redact;
use crate::config::Delivery;
use crate::kafka::{Fallback, Inspector, Settings, TransportKind, TransportMode};
use crate::producer::batching::{self, TransportSettings};
use crate::producer::{ProducerOptions, translate_settings};

/// How long a start waits to learn whether the transport supports the brokers.
const STARTUP_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct TransportChoice {
    pub(crate) kind: TransportKind,
    pub(crate) reason: String,
    /// Whether `auto` would choose the batching transport instead, as far as the settings show.
    pub(crate) auto_differs: bool,
}

impl TransportChoice {
    /// Chooses the transport without a request, and selects it in `settings`.
    pub(in crate::producer) fn apply(
        settings: &mut Settings,
        delivery: &Delivery,
        fallback: &Fallback,
    ) -> Self {
        let (kind, reason) = match TransportMode::of(delivery) {
            TransportMode::Default => (
                TransportKind::Librdkafka,
                "the default with at-least-once delivery",
            ),
            TransportMode::Fixed(kind) => (kind, "set in the configuration"),
            TransportMode::Auto => {
                if let Some(obstacle) = fallback.reason() {
                    return Self::fallen_back(obstacle);
                }
                // librdkafka reports a setting that is invalid for both.
                if let Err(failure) = TransportSettings::new(settings) {
                    return Self::fallen_back(&failure.diagnostic().without_remedy());
                }
                settings.use_batching(fallback.clone());
                (
                    TransportKind::Batching,
                    "auto: found no unsupported setting or broker",
                )
            }
        };
        let reason = reason.to_owned();
        let auto_differs =
            kind == TransportKind::Librdkafka && TransportSettings::new(settings).is_ok();
        Self {
            kind,
            reason,
            auto_differs,
        }
    }

    fn fallen_back(obstacle: &str) -> Self {
        let obstacle = redact(obstacle);
        Self {
            kind: TransportKind::Librdkafka,
            reason: format!("auto: {obstacle}"),
            auto_differs: false,
        }
    }
}

impl fmt::Display for TransportChoice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({})", self.kind.name(), self.reason)
    }
}

/// The transport that a start would use, for a caller that has connected with librdkafka. Fails if
/// that transport cannot use the brokers. Fences no producer.
pub(crate) async fn probe_transport(options: &ProducerOptions) -> Result<TransportChoice, Failure> {
    probe(options, &Fallback::default(), async { true }).await
}

/// As [`probe_transport`], if the configuration had `auto`.
pub(crate) async fn probe_auto_transport(
    mut options: ProducerOptions,
) -> Result<TransportChoice, Failure> {
    let properties = &mut options.delivery.producer.0;
    properties.insert("transport".to_owned(), "auto".to_owned());
    probe_transport(&options).await
}

/// Finds an unsupported setting or broker at a start, instead of at a takeover or the first event.
/// `auto` then falls back, and `batching` fails. Outages and wrong credentials are left to the producer.
pub(crate) async fn probe_transport_at_start(
    options: &ProducerOptions,
    fallback: &Fallback,
) -> Result<(), Failure> {
    let librdkafka_connects = async {
        match Inspector::open(&options.delivery.producer) {
            Ok(inspector) => inspector.check_brokers().await.is_ok(),
            Err(_) => false,
        }
    };
    let probed = probe(options, fallback, librdkafka_connects);
    match tokio::time::timeout(STARTUP_PROBE_TIMEOUT, probed).await {
        Ok(outcome) => permanent_only(outcome.map(drop)),
        Err(_elapsed) => Ok(()),
    }
}

async fn probe(
    options: &ProducerOptions,
    fallback: &Fallback,
    librdkafka_connects: impl Future<Output = bool>,
) -> Result<TransportChoice, Failure> {
    let mut settings = translate_settings(options)?;
    let choice = TransportChoice::apply(&mut settings, &options.delivery, fallback);
    let Some(transport) = batching_settings(&settings)? else {
        return Ok(choice);
    };
    let outcome = batching::probe(&transport).await;
    // Each transport has its own TLS and SASL code, and a broker may reject only one of them.
    if let Err(failure) = &outcome
        && settings.fallback().is_some()
        && failure.is_about_kafka_authentication()
        && librdkafka_connects.await
    {
        fallback.require(&failure.to_string());
    }
    match fallback.reason() {
        Some(obstacle) => Ok(TransportChoice::fallen_back(obstacle)),
        None => outcome.map(|()| choice),
    }
}

#[cfg(test)]
#[path = "choice_tests.rs"]
mod tests;
