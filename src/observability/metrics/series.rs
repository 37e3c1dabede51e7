//! Builds the metric samples of one connector.

use super::exposition::{Families, MetricValue, Sample};

/// Adds metric samples that carry the `connector` label of one connector.
pub(in crate::observability) struct Series<'a> {
    pub(in crate::observability) families: &'a mut Families,
    pub(in crate::observability) connector: &'a str,
}

impl Series<'_> {
    pub(in crate::observability) fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &str)>,
        value: u64,
    ) {
        self.sample(name, help, label, Sample::Counter(value));
    }

    pub(in crate::observability) fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &str)>,
        value: Option<impl Into<MetricValue>>,
    ) {
        if let Some(value) = value {
            self.sample(name, help, label, Sample::Gauge(value.into()));
        }
    }

    pub(in crate::observability) fn sample(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &str)>,
        sample: Sample,
    ) {
        let mut labels = vec![("connector", self.connector.to_owned())];
        labels.extend(label.map(|(name, value)| (name, value.to_owned())));
        self.families.add(name, help, labels, sample);
    }

    pub(in crate::observability) fn one_hot<'v>(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = &'v str>,
        current: &str,
    ) {
        for value in values {
            let on = u64::from(value == current);
            self.gauge(name, help, Some((label, value)), Some(on));
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "times since 1970 in seconds")]
pub(in crate::observability) fn timestamp(us: i64) -> MetricValue {
    MetricValue::Real(us as f64 / 1e6)
}
