//! Encodes metric families in the text formats of Prometheus and OpenMetrics.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, GaugeValueEncoder, MetricEncoder, NoLabelSet,
    prometheus_text, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// The text format of `/metrics`, which the scraper selects with its `Accept` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MetricsFormat {
    Prometheus,
    OpenMetrics,
}

impl MetricsFormat {
    /// Chooses OpenMetrics if the `Accept` header names it, and otherwise the Prometheus text
    /// format.
    pub(crate) fn negotiate(accept: Option<&str>) -> Self {
        let asked = accept.is_some_and(|accept| {
            accept.split(',').any(|entry| {
                let mut parts = entry.split(';').map(str::trim);
                parts.next() == Some("application/openmetrics-text")
                    && !parts.any(|parameter| matches!(parameter, "q=0" | "q=0.0"))
            })
        });
        if asked {
            MetricsFormat::OpenMetrics
        } else {
            MetricsFormat::Prometheus
        }
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            MetricsFormat::Prometheus => prometheus_text::CONTENT_TYPE,
            MetricsFormat::OpenMetrics => {
                "application/openmetrics-text; version=1.0.0; charset=utf-8"
            }
        }
    }
}

pub(in crate::observability) type Labels = Vec<(&'static str, String)>;

/// The numeric value of a metric. Integers are not converted to floats, so they stay exact beyond
/// 2^53.
#[derive(Debug, Clone, Copy)]
pub(in crate::observability) enum MetricValue {
    Whole(u64),
    Signed(i64),
    Real(f64),
}

impl From<u64> for MetricValue {
    fn from(value: u64) -> Self {
        MetricValue::Whole(value)
    }
}

impl From<usize> for MetricValue {
    fn from(value: usize) -> Self {
        MetricValue::Whole(value as u64)
    }
}

impl From<i64> for MetricValue {
    fn from(value: i64) -> Self {
        MetricValue::Signed(value)
    }
}

impl From<f64> for MetricValue {
    fn from(value: f64) -> Self {
        MetricValue::Real(value)
    }
}

impl EncodeGaugeValue for MetricValue {
    fn encode(&self, encoder: &mut GaugeValueEncoder<'_>) -> fmt::Result {
        match self {
            MetricValue::Whole(value) => EncodeGaugeValue::encode(value, encoder),
            MetricValue::Signed(value) => EncodeGaugeValue::encode(value, encoder),
            MetricValue::Real(value) => EncodeGaugeValue::encode(value, encoder),
        }
    }
}

/// The buckets and the sum of a histogram.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::observability) struct Distribution {
    pub(in crate::observability) sum: f64,
    /// Each histogram bucket's upper bound and its count, which is not cumulative. The last bound
    /// is infinite.
    pub(super) buckets: Vec<(f64, u64)>,
}

/// The value of one time series. The variant determines the type of its metric family.
#[derive(Debug)]
pub(in crate::observability) enum Sample {
    Counter(u64),
    Gauge(MetricValue),
    Histogram(Distribution),
    /// A value without a metric type, as the JMX exporter reports Debezium's metrics.
    Untyped(MetricValue),
}

impl Sample {
    fn kind(&self) -> MetricType {
        match self {
            Sample::Counter(_) => MetricType::Counter,
            Sample::Gauge(_) => MetricType::Gauge,
            Sample::Histogram(_) => MetricType::Histogram,
            Sample::Untyped(_) => MetricType::Unknown,
        }
    }

    fn encode(&self, mut series: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Sample::Counter(value) => series.encode_counter::<NoLabelSet, u64, u64>(value, None),
            Sample::Gauge(value) | Sample::Untyped(value) => series.encode_gauge(value),
            Sample::Histogram(Distribution { sum, buckets }) => {
                let count = buckets.iter().map(|(_, count)| count).sum();
                series.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)
            }
        }
    }
}

#[derive(Debug)]
struct MetricFamily {
    name: &'static str,
    help: &'static str,
    /// The time series of the metric family, of which there is at least one.
    samples: Vec<(Labels, Sample)>,
}

/// The metric families of one scrape, in the order of their first samples.
#[derive(Debug, Default)]
pub(in crate::observability) struct Families {
    list: Vec<MetricFamily>,
}

impl Families {
    /// Adds a sample to the metric family `name`, and creates the family if needed. Name a counter
    /// without `_total`, which the encoder adds.
    pub(in crate::observability) fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels,
        sample: Sample,
    ) {
        let known = self.list.iter_mut().find(|family| family.name == name);
        match known {
            Some(family) => family.samples.push((labels, sample)),
            None => self.list.push(MetricFamily {
                name,
                help,
                samples: vec![(labels, sample)],
            }),
        }
    }

    /// Encodes all metric families as the body of `/metrics`.
    pub(crate) fn render(self, format: MetricsFormat) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut page = String::new();
        match format {
            MetricsFormat::Prometheus => prometheus_text::encode(&mut page, &registry)?,
            MetricsFormat::OpenMetrics => text::encode(&mut page, &registry)?,
        }
        Ok(page)
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for family in &self.list {
            let kind = family.samples.first().map(|(_, sample)| sample.kind());
            let kind = kind.unwrap_or(MetricType::Unknown);
            let mut metric = encoder.encode_descriptor(family.name, family.help, None, kind)?;
            for (labels, sample) in &family.samples {
                sample.encode(metric.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}
