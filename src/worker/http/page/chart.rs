//! A connector's history as charts. The SVG stretches to any width, so the template sets the labels as HTML.

use crate::observability::{ConnectorStatus, Direction};

/// The SVG's `viewBox` is a square of this size.
const SIZE: f64 = 100.0;

/// The possible lengths of a chart's time axis. The shortest that covers the history is used.
const SPANS_MINUTES: [u32; 4] = [10, 20, 30, 60];

/// The units of a chart's vertical axis with their factors, and the smallest maximum of the axis,
/// which keeps noise from filling the chart.
struct Scale(&'static [(&'static str, f64)], f64);

const COUNTS: &[(&str, f64)] = &[("", 1.0), ("k", 1e3), ("M", 1e6)];
const RATE: Scale = Scale(COUNTS, 1.0);
const RECORDS: Scale = Scale(COUNTS, 100.0);
const SECONDS: Scale = Scale(&[(" s", 1.0), (" min", 60.0), (" h", 3600.0)], 2.0);
const KB: f64 = 1024.0;
const BYTES: Scale = Scale(
    &[(" kB", KB), (" MB", KB * KB), (" GB", KB * KB * KB)],
    100.0 * KB,
);

#[derive(Debug)]
pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) unit: &'static str,
    /// The SVG path of the chart's line, with gaps where values are unknown.
    pub(super) line: String,
    pub(super) area: String,
    /// The labels of the vertical axis: its maximum, half of the maximum, and 0.
    pub(super) ticks: [String; 3],
    pub(super) minutes: u32,
    /// The largest value in the chart, with its unit; `None` if the chart is empty.
    pub(super) peak: Option<String>,
}

fn floats(counts: &[Option<u64>]) -> Vec<Option<f64>> {
    counts
        .iter()
        .map(|it| it.map(|count| count as f64))
        .collect()
}

impl Chart {
    pub(super) fn all(figures: &ConnectorStatus) -> Vec<Self> {
        if figures.direction == Direction::Reconciliation {
            return Vec::new();
        }
        let history = &figures.history;
        let step = figures.history.seconds_per_value as f64;
        let rates = history
            .events
            .iter()
            .map(|events| Some((*events)? as f64 / step));
        let mut rates: Vec<_> = rates.collect();
        // The newest interval is incomplete, and would always look like a drop.
        if let Some(Some(newest)) = rates.last_mut() {
            *newest = newest.max(figures.events_per_second);
        }
        let throughput = Self::new(("Throughput", "events per second"), &rates, step, &RATE);
        let retained = history.retained_bytes.as_ref().map(|bytes| {
            Self::new(
                ("Retained WAL", "held by the slot"),
                &floats(bytes),
                step,
                &BYTES,
            )
        });
        [throughput, Self::lag(figures)]
            .into_iter()
            .chain(retained)
            .collect()
    }

    pub(super) fn lag(figures: &ConnectorStatus) -> Self {
        let history = &figures.history;
        let step = figures.history.seconds_per_value as f64;
        match &history.lag_records {
            Some(records) => Self::new(
                ("Lag", "records to apply"),
                &floats(records),
                step,
                &RECORDS,
            ),
            None => Self::new(
                ("Lag", "commit to Kafka"),
                &history.lag_seconds,
                step,
                &SECONDS,
            ),
        }
    }

    /// Draws a chart of `values`, which are `step` seconds apart and end with the newest.
    #[allow(clippy::cast_precision_loss, reason = "at most 120 values")]
    fn new(
        (title, unit): (&'static str, &'static str),
        values: &[Option<f64>],
        step: f64,
        scale: &Scale,
    ) -> Self {
        let covers = |minutes: &u32| f64::from(minutes * 60) >= values.len() as f64 * step;
        let minutes = SPANS_MINUTES.into_iter().find(covers).unwrap_or(60);
        let peak = values.iter().flatten().copied().reduce(f64::max);
        let top = scale.top(peak.unwrap_or_default());
        let width = SIZE * step / f64::from(minutes * 60);
        let mut line = String::new();
        let mut area = String::new();
        let mut x = SIZE - values.len() as f64 * width;
        for run in values.chunk_by(|one, next| one.is_some() == next.is_some()) {
            let heights = run.iter().flatten().map(|value| SIZE - value / top * SIZE);
            let heights: Vec<_> = heights.collect();
            let end = x + run.len() as f64 * width;
            if let Some(first) = heights.first() {
                let mut path = format!("M{x:.1} {first:.1}");
                for (index, y) in heights.iter().enumerate() {
                    path += &format!("L{:.1} {y:.1}", x + (index as f64 + 0.5) * width);
                }
                line += &format!("{path}H{end:.1}");
                area += &format!("{path}H{end:.1}V{SIZE}H{x:.1}Z");
            }
            x = end;
        }
        Self {
            title,
            unit,
            line,
            area,
            ticks: [
                scale.label(top, top),
                scale.label(top / 2.0, top),
                "0".to_owned(),
            ],
            minutes,
            peak: peak.map(|peak| scale.label(peak, peak)),
        }
    }
}

impl Scale {
    fn unit(&self, value: f64) -> (&'static str, f64) {
        let fitting = self.0.iter().rfind(|(_, factor)| value >= 2.0 * factor);
        *fitting.unwrap_or(&self.0[0])
    }

    /// Returns the maximum of the axis: the lowest round value that is at least `peak`, and whose
    /// half is round too.
    fn top(&self, peak: f64) -> f64 {
        let peak = peak.max(self.1);
        let (_, factor) = self.unit(peak);
        let magnitude = factor * 10_f64.powf((peak / factor).log10().floor());
        let tops = [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].map(|digit| digit * magnitude);
        tops.into_iter()
            .find(|top| *top >= peak)
            .unwrap_or(10.0 * magnitude)
    }

    /// Formats `value` in the unit that suits `largest`.
    fn label(&self, value: f64, largest: f64) -> String {
        let (unit, factor) = self.unit(largest);
        let precision = if value / factor < 10.0 { 10.0 } else { 1.0 };
        format!("{}{unit}", (value / factor * precision).round() / precision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_value_is_at_the_right_and_gaps_stay_open() {
        let values = [Some(0.0), None, Some(10.0), Some(5.0)];
        let chart = Chart::new(("", ""), &values, 30.0, &SECONDS);
        let runs = [
            "M80.0 100.0L82.5 100.0H85.0",
            "M90.0 0.0L92.5 0.0L97.5 50.0H100.0",
        ];
        assert_eq!((chart.line, chart.minutes), (runs.concat(), 10));
        assert_eq!(
            chart.area,
            format!("{}V100H80.0Z{}V100H90.0Z", runs[0], runs[1])
        );
        let empty = Chart::new(("", ""), &[None; 120], 30.0, &SECONDS);
        assert_eq!((&*empty.line, empty.peak, empty.minutes), ("", None, 60));
    }

    #[test]
    fn axes_end_at_a_round_value_in_a_suitable_unit() {
        for (scale, peak, expected) in [
            (&RATE, 0.0, "1, 0.5, 0; 0"),
            (&RATE, 2440.0, "3k, 1.5k, 0; 2.4k"),
            (&SECONDS, 0.31, "2 s, 1 s, 0; 0.3 s"),
            (&SECONDS, 95.0, "100 s, 50 s, 0; 95 s"),
            (&SECONDS, 1000.0, "20 min, 10 min, 0; 17 min"),
            (&BYTES, 50.0 * KB * KB * KB, "60 GB, 30 GB, 0; 50 GB"),
        ] {
            let chart = Chart::new(("", ""), &[Some(peak)], 30.0, scale);
            let labels = format!("{}; {}", chart.ticks.join(", "), chart.peak.unwrap());
            assert_eq!(labels, expected);
        }
    }
}
