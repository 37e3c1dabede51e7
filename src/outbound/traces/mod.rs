//! Spans for OpenTelemetry: what became of an event, in the trace of whoever wrote it.
//!
//! Off unless the environment names a collector, in OpenTelemetry's own variables. A span is made of a
//! Kafka record and the context in its headers. They stay as they are: by the conventions nobody changes
//! a context that the application gave its message. Never: a key, a payload, a wait for the collector.
//!
//! Spans are built from delivery reports. A changed `traceparent` would orphan the consumer's span
//! whenever ours is dropped. Export reuses the existing HTTP stack, and invalid tracing settings
//! never stop events.

mod collector;
mod queue;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    Span as _, SpanKind, Status, TraceContextExt as _, Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use rdkafka::Message;
use rdkafka::message::Headers;
use tracing::info;

use collector::Collector;
pub(crate) use queue::Counts;
use queue::Queue;

use crate::common::decoding::check_variables;
use crate::common::log::{LogCode, warn};

/// The header with the context that a span continues.
pub(crate) const PARENT: &str = "traceparent";

/// How long the end of the process waits for the last spans to leave.
const LAST_SPANS: Duration = Duration::from_secs(1);

/// There is one collector for a process.
static EXPORT: OnceLock<Export> = OnceLock::new();

struct Export {
    provider: SdkTracerProvider,
    queue: Queue,
}

/// Sends spans from now on, if the environment asks for it. Whatever is wrong there is said, and keeps
/// no event from being delivered.
pub(crate) fn start() {
    let environment = Environment(&|name| std::env::var(name).ok());
    let started =
        match check_variables("OTEL_EXPORTER_OTLP_").and_then(|()| environment.asks_for_spans()) {
            Ok(false) => return,
            Ok(true) => Export::start(&environment),
            Err(problem) => Err(problem),
        };
    match started {
        Ok(export) => {
            info!("sending spans to the OpenTelemetry collector");
            // The process starts once.
            let _ = EXPORT.set(export);
        }
        Err(problem) => warn!(LogCode::TraceExportFailed, "tracing is disabled: {problem}"),
    }
}

/// Sends what is left, for a bounded time.
pub(crate) fn finish() {
    if let Some(export) = EXPORT.get()
        && !export.queue.is_stuck()
    {
        // What does not get there in time is lost, as a span may be.
        let _ = export.provider.shutdown_with_timeout(LAST_SPANS);
    }
}

/// How many spans have left, and how many were lost; `None` while there are none.
pub(crate) fn counts() -> Option<Counts> {
    EXPORT.get().map(|export| export.queue.counts())
}

/// Where OpenTelemetry is configured.
struct Environment<'e>(&'e dyn Fn(&str) -> Option<String>);

impl Environment<'_> {
    /// A variable; an empty one is as good as none.
    fn get(&self, name: &str) -> Option<String> {
        self.0(name).filter(|value| !value.trim().is_empty())
    }

    /// A setting of the way to the collector: that for traces, or that for everything.
    fn of_traces(&self, name: &str) -> Option<String> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }

    fn endpoint(&self) -> Option<String> {
        self.of_traces("ENDPOINT")
    }

    fn asks_for_spans(&self) -> Result<bool, String> {
        let disabled = self.get("OTEL_SDK_DISABLED");
        let exporters = self.get("OTEL_TRACES_EXPORTER");
        let elsewhere = |names: String| names.split(',').all(|name| name.trim() != "otlp");
        if self.endpoint().is_none()
            || disabled.is_some_and(|disabled| disabled.eq_ignore_ascii_case("true"))
            || exporters.is_some_and(elsewhere)
        {
            return Ok(false);
        }
        if self
            .of_traces("PROTOCOL")
            .is_some_and(|name| name == "grpc")
        {
            return Err("spans are sent over HTTP, not gRPC; set \
                 OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=http/protobuf, and OTEL_EXPORTER_OTLP_TRACES_ENDPOINT to \
                 the collector's HTTP endpoint, usually http://<collector>:4318/v1/traces"
                .to_owned());
        }
        Ok(true)
    }
}

impl Export {
    fn start(environment: &Environment<'_>) -> Result<Self, String> {
        let queue = Queue::new(environment);
        let collector = Collector::new(environment)?;
        let mut resource = Resource::builder_empty()
            .with_service_name("walpost")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_detectors(&[
                Box::new(TelemetryResourceDetector),
                Box::new(EnvResourceDetector::new()),
            ]);
        if let Some(name) = environment.get("OTEL_SERVICE_NAME") {
            resource = resource.with_service_name(name);
        }
        let provider = SdkTracerProvider::builder()
            .with_resource(resource.build())
            .with_span_processor(queue.processor(collector))
            .build();
        Ok(Self { provider, queue })
    }
}

/// What is done with records.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation {
    /// They are sent to Kafka.
    Send,
    /// They are applied.
    Process,
}

/// Why nothing became of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refused<'a> {
    /// A word out of few.
    pub(crate) kind: &'a str,
    pub(crate) text: &'a str,
}

/// Makes the spans of one client of Kafka.
#[derive(Debug)]
pub(crate) struct Tracer {
    tracer: SdkTracer,
    operation: Operation,
    /// What all of them have.
    common: [KeyValue; 4],
}

impl Tracer {
    /// For a producer with this `client.id`, or a consumer of this group; `None`: traces are off.
    pub(crate) fn new(operation: Operation, client: &str) -> Option<Self> {
        let export = EXPORT.get()?;
        let scope =
            InstrumentationScope::builder("walpost").with_version(env!("CARGO_PKG_VERSION"));
        let name = operation.name();
        let role = match operation {
            Operation::Send => "messaging.client.id",
            Operation::Process => "messaging.consumer.group.name",
        };
        Some(Self {
            tracer: export.provider.tracer_with_scope(scope.build()),
            operation,
            common: [
                KeyValue::new("messaging.system", "kafka"),
                KeyValue::new("messaging.operation.name", name),
                KeyValue::new("messaging.operation.type", name),
                KeyValue::new(role, client.to_owned()),
            ],
        })
    }

    /// A span from `since` until now, in the trace that the record's headers name. Without one, or
    /// where it is not sampled, there is none.
    pub(crate) fn tell(
        &self,
        record: &impl Message,
        since: SystemTime,
        refused: Option<Refused<'_>>,
    ) {
        let Some(headers) = record.headers() else {
            return;
        };
        let context =
            TraceContextPropagator::new().extract_with_context(&Context::new(), &Carrier(headers));
        if !context.has_active_span() {
            return;
        }
        // The start is often told by another machine's clock.
        let end = SystemTime::now();
        let mut span = self
            .tracer
            .span_builder(self.operation.name())
            .with_kind(self.operation.kind())
            .with_start_time(since.min(end))
            .start_with_context(&self.tracer, &context);
        if !span.is_recording() {
            return;
        }
        span.update_name(format!("{} {}", self.operation.name(), record.topic()));
        span.set_attributes(self.common.iter().cloned());
        span.set_attributes(attributes(record, headers));
        if let Some(Refused { kind, text }) = refused {
            span.set_attribute(KeyValue::new("error.type", kind.to_owned()));
            span.set_status(Status::error(text.to_owned()));
        }
        span.end_with_timestamp(end);
    }
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Send => "send",
            Operation::Process => "process",
        }
    }

    fn kind(self) -> SpanKind {
        match self {
            Operation::Send => SpanKind::Producer,
            Operation::Process => SpanKind::Consumer,
        }
    }
}

/// What OpenTelemetry's conventions want to know of a record, but for its key.
fn attributes(record: &impl Message, headers: &impl Headers) -> Vec<KeyValue> {
    let topic = record.topic().to_owned();
    let mut attributes = vec![KeyValue::new("messaging.destination.name", topic)];
    // Below zero it has no place in Kafka.
    if record.offset() >= 0 {
        let partition = record.partition().to_string();
        attributes.push(KeyValue::new(
            "messaging.destination.partition.id",
            partition,
        ));
        attributes.push(KeyValue::new("messaging.kafka.offset", record.offset()));
    }
    let id = headers.iter().find(|header| header.key == "id");
    if let Some(id) = id.and_then(|id| std::str::from_utf8(id.value?).ok()) {
        attributes.push(KeyValue::new("messaging.message.id", id.to_owned()));
    }
    attributes
}

/// A record's headers as the carrier of a context.
struct Carrier<'h, H>(&'h H);

impl<H: Headers> Extractor for Carrier<'_, H> {
    /// The last of this name counts, as for Kafka's own clients.
    fn get(&self, name: &str) -> Option<&str> {
        let value = self
            .0
            .iter()
            .filter(|header| header.key == name)
            .last()?
            .value?;
        std::str::from_utf8(value).ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.iter().map(|header| header.key).collect()
    }
}
