//! Spans on their way to the collector: so many wait at most, and each that is lost is counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, OTEL_BSP_MAX_QUEUE_SIZE,
    OTEL_BSP_MAX_QUEUE_SIZE_DEFAULT, Span, SpanData, SpanExporter, SpanProcessor,
};
use tracing::info;

use super::Environment;
use super::collector::Collector;
use crate::common::log::{LogCode, warn};

/// How many spans have left, and how many were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) exported: u64,
    pub(crate) dropped: u64,
}

/// What is known of the spans on their way. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    limit: usize,
    spans: Arc<Spans>,
}

#[derive(Debug, Default)]
struct Spans {
    waiting: AtomicUsize,
    exported: AtomicU64,
    dropped: AtomicU64,
    /// The last batch did not get there.
    stuck: AtomicBool,
}

impl Queue {
    pub(super) fn new(environment: &Environment<'_>) -> Self {
        let limit = environment.get(OTEL_BSP_MAX_QUEUE_SIZE);
        let limit = limit.and_then(|limit| limit.parse().ok());
        Self {
            limit: limit.unwrap_or(OTEL_BSP_MAX_QUEUE_SIZE_DEFAULT),
            spans: Arc::default(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        Counts {
            exported: self.spans.exported.load(Ordering::Relaxed),
            dropped: self.spans.dropped.load(Ordering::Relaxed),
        }
    }

    /// Whether the last batch did not get there.
    pub(super) fn is_stuck(&self) -> bool {
        self.spans.stuck.load(Ordering::Relaxed)
    }

    /// Passes spans on to the collector, batch by batch, on a thread of its own.
    pub(super) fn processor(&self, collector: Collector) -> impl SpanProcessor + use<> {
        let exporter = Counting {
            collector,
            spans: Arc::clone(&self.spans),
        };
        let config = BatchConfigBuilder::default().with_max_queue_size(self.limit);
        Bounded {
            batches: BatchSpanProcessor::new(exporter, config.build()),
            queue: self.clone(),
        }
    }
}

/// Lets no more spans in than may wait. The library would drop them too, but not say how many.
#[derive(Debug)]
struct Bounded {
    batches: BatchSpanProcessor,
    queue: Queue,
}

impl SpanProcessor for Bounded {
    fn on_start(&self, span: &mut Span, context: &Context) {
        self.batches.on_start(span, context);
    }

    fn on_end(&self, span: SpanData) {
        let spans = &self.queue.spans;
        if spans.waiting.fetch_add(1, Ordering::Relaxed) < self.queue.limit {
            return self.batches.on_end(span);
        }
        spans.waiting.fetch_sub(1, Ordering::Relaxed);
        spans.dropped.fetch_add(1, Ordering::Relaxed);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.batches.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.batches.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.batches.set_resource(resource);
    }
}

/// Counts what becomes of each batch, and says once when the collector takes none.
#[derive(Debug)]
struct Counting {
    collector: Collector,
    spans: Arc<Spans>,
}

impl SpanExporter for Counting {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let number = batch.len();
        let arrived = self.collector.exporter.export(batch).await.is_ok();
        let spans = &self.spans;
        let total = if arrived {
            &spans.exported
        } else {
            &spans.dropped
        };
        let dropped = spans.dropped.load(Ordering::Relaxed);
        total.fetch_add(number as u64, Ordering::Relaxed);
        spans.waiting.fetch_sub(number, Ordering::Relaxed);
        match (arrived, spans.stuck.swap(!arrived, Ordering::Relaxed)) {
            (false, false) => warn!(
                LogCode::TraceExportFailed,
                "{}; events are still delivered, and spans are dropped until the collector accepts them",
                self.collector.trouble()
            ),
            (true, true) => info!(dropped, "the collector accepts spans again"),
            _ => {}
        }
        // The library would say it again for each batch.
        Ok(())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.collector.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.collector.exporter.set_resource(resource);
    }
}
