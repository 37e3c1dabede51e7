//! Advises the batching transport once librdkafka has been the limit for three minutes.
//!
//! The advice stays until the configuration changes or the process ends, so it cannot flap with the load.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, debug, info};

use crate::common::log::LogCode;
use crate::common::record::wall_clock_ms;
use crate::common::text::rfc3339;
use crate::kafka::{TransportKind, TransportMode};
use crate::observability::Telemetry;
use crate::producer::{
    BatchSize, LOAD_SAMPLES, LoadMeter, LoadSample, Producer, ProducerOptions, librdkafka_limit,
    probe_auto_transport, producer_options,
};
use crate::publish::context::Context;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);

/// Watches the load of a stream until the handle is dropped. An initial snapshot is not watched, because its load does
/// not recur.
pub(crate) fn start(context: &Context, producer: &Producer) -> Option<AbortOnDropHandle<()>> {
    if TransportMode::of(&context.connector.delivery) != TransportMode::Default {
        return None;
    }
    let options = producer_options(&context.worker, &context.connector, BatchSize::default());
    let task = advise(producer.load_meter(), options, context.telemetry.clone());
    Some(AbortOnDropHandle::new(tokio::spawn(task.in_current_span())))
}

async fn advise(meter: LoadMeter, options: ProducerOptions, telemetry: Telemetry) {
    let observation = loop {
        let observation = wait_for_limit(&meter).await;
        match Box::pin(probe_auto_transport(options.clone())).await {
            Ok(choice) if choice.kind == TransportKind::Batching => break observation,
            Ok(choice) => return debug!(%choice, "the batching transport is no alternative"),
            Err(error) => debug!(%error, "cannot probe the batching transport"),
        }
    };
    let observation = format!(
        "for some minutes before {}, {observation}",
        rfc3339(wall_clock_ms())
    );
    let mut earlier = None;
    telemetry
        .update_source(|figures| earlier = figures.transport_limit.replace(observation.clone()));
    if earlier.is_none() {
        info!(
            code = LogCode::TransportAdvised.name(),
            "{observation}; the batching transport suits this load better, so consider producer.override.transport=auto"
        );
    }
}

async fn wait_for_limit(meter: &LoadMeter) -> String {
    let mut samples = Vec::new();
    loop {
        let began = Instant::now();
        *meter.lock() = LoadSample::default();
        sleep(sample_interval()).await;
        let mut sample = *meter.lock();
        sample.period = began.elapsed();
        if samples.len() == LOAD_SAMPLES {
            samples.remove(0);
        }
        samples.push(sample);
        if let Some(observation) = librdkafka_limit(&samples) {
            return observation;
        }
    }
}

fn sample_interval() -> Duration {
    // A test cannot wait for minutes.
    #[cfg(debug_assertions)]
    if let Ok(Ok(ms)) = std::env::var("WALPOST_LOAD_SAMPLE_MS").map(|text| text.parse()) {
        return Duration::from_millis(ms);
    }
    SAMPLE_INTERVAL
}
