//! A connector's throughput and lag over the last hour, for charts, and its current event rate.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::observability::clock::Now;

/// The interval that one point of a history chart covers.
pub(super) const POINT: Duration = Duration::from_secs(30);

/// The number of points that a history chart keeps, which cover one hour.
const POINTS_MAX: usize = 120;

/// The window over which the current event rate is averaged. A shorter window is noisy, and a
/// longer one reacts slowly.
const RATE_SPAN: Duration = Duration::from_secs(10);

/// A sample of a connector's lag and retained WAL, in which unknown values are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(in crate::observability) struct LagPoint {
    pub(in crate::observability) seconds: Option<f64>,
    /// The lag in bytes of WAL for a source, or in records for a sink.
    pub(super) amount: Option<u64>,
    /// The WAL that a source's slot retains.
    pub(in crate::observability) retained_bytes: Option<u64>,
}

/// One interval of a history chart, with the number of delivered events and the highest lag.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(in crate::observability) struct Point {
    pub(in crate::observability) events: u64,
    pub(in crate::observability) behind: LagPoint,
}

/// A connector's throughput and lag over the last hour, in bounded memory. Intervals without a
/// sample are unknown.
#[derive(Debug)]
pub(in crate::observability) struct History {
    created_at: Instant,
    /// The chart's points, each with the number of its interval since the history began. Intervals
    /// without a sample are omitted.
    points: VecDeque<(u64, Point)>,
    /// Recent samples of the total of delivered events, from which the current rate is computed.
    totals: VecDeque<(Instant, u64)>,
}

impl History {
    pub(in crate::observability) fn new(now: Now) -> Self {
        Self {
            created_at: now.monotonic,
            points: VecDeque::new(),
            totals: VecDeque::new(),
        }
    }

    /// Adds a sample to the history. `total` is the number of events delivered so far.
    pub(super) fn add_sample(&mut self, total: u64, behind: LagPoint, now: Now) {
        let before = self.totals.back().map_or(0, |(_, total)| *total);
        self.totals.push_back((now.monotonic, total));
        // One older sample stays, so that the samples cover the whole window.
        while self
            .totals
            .get(1)
            .is_some_and(|(at, _)| now.since(*at) >= RATE_SPAN)
        {
            self.totals.pop_front();
        }
        let number = self.number(now);
        if self.points.back().is_none_or(|(last, _)| *last < number) {
            self.points.push_back((number, Point::default()));
        }
        if self.points.len() > POINTS_MAX {
            self.points.pop_front();
        }
        if let Some((_, point)) = self.points.back_mut() {
            point.events += total.saturating_sub(before);
            point.behind.amount = point.behind.amount.max(behind.amount);
            point.behind.retained_bytes = point.behind.retained_bytes.max(behind.retained_bytes);
            let worst = [point.behind.seconds, behind.seconds].into_iter().flatten();
            point.behind.seconds = worst.reduce(f64::max);
        }
    }

    /// Returns the current number of events per second. `total` is the number of events delivered
    /// so far.
    #[allow(clippy::cast_precision_loss, reason = "a rate, for people")]
    pub(super) fn rate(&self, total: u64, now: Now) -> f64 {
        // A stopped connector takes no samples, and its rate is 0.
        let recent = |(at, _): &&(Instant, u64)| now.since(*at) <= 2 * RATE_SPAN;
        let Some((since, before)) = self.totals.iter().find(recent) else {
            return 0.0;
        };
        let span = now.since(*since).max(Duration::from_secs(1));
        total.saturating_sub(*before) as f64 / span.as_secs_f64()
    }

    /// Returns up to an hour of chart points, oldest first, with `None` for an interval without a
    /// sample.
    pub(super) fn points(&self, now: Now) -> Vec<Option<Point>> {
        let last = self.number(now);
        let first = last.saturating_sub(POINTS_MAX as u64 - 1);
        let mut known = self
            .points
            .iter()
            .skip_while(|(number, _)| *number < first)
            .peekable();
        (first..=last)
            .map(|number| {
                known
                    .next_if(|(known, _)| *known == number)
                    .map(|(_, point)| *point)
            })
            .collect()
    }

    fn number(&self, now: Now) -> u64 {
        now.since(self.created_at).as_secs() / POINT.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn later(now: Now, seconds: u64) -> Now {
        Now {
            monotonic: now.monotonic + Duration::from_secs(seconds),
            ..now
        }
    }

    fn behind(seconds: f64) -> LagPoint {
        LagPoint {
            seconds: Some(seconds),
            ..LagPoint::default()
        }
    }

    #[test]
    fn a_point_has_the_worst_of_its_time_and_what_nobody_saw_has_none() {
        let now = Now::read();
        let mut history = History::new(now);
        for (at, total, seconds) in [(0, 0, 1.0), (5, 10, 7.0), (10, 30, 2.0), (95, 100, 0.0)] {
            history.add_sample(total, behind(seconds), later(now, at));
        }
        let points = history.points(later(now, 100));
        assert_eq!(points.len(), 4);
        assert_eq!(points[0].map(|point| point.events), Some(30));
        assert_eq!(points[0].and_then(|point| point.behind.seconds), Some(7.0));
        assert_eq!(points[1..3], [None, None]);
        assert_eq!(points[3].map(|point| point.events), Some(70));
    }

    #[test]
    fn an_hour_is_kept_and_no_more() {
        let now = Now::read();
        let mut history = History::new(now);
        for at in (0..3 * 3600).step_by(5) {
            history.add_sample(at, LagPoint::default(), later(now, at));
        }
        let points = history.points(later(now, 3 * 3600 - 1));
        assert_eq!(points.len(), POINTS_MAX);
        assert!(points.iter().all(Option::is_some));
        assert_eq!(history.points.len(), POINTS_MAX);
        assert!(history.totals.len() < 5);
    }

    #[test]
    fn the_rate_follows_within_seconds_and_ends_with_the_connector() {
        let now = Now::read();
        let mut history = History::new(now);
        for at in (0..=60).step_by(5) {
            history.add_sample(at * 100, LagPoint::default(), later(now, at));
        }
        let rate = |total, at| history.rate(total, later(now, at));
        assert!((rate(6_200, 62) - 100.0).abs() < 1.0, "{}", rate(6_200, 62));
        assert!(rate(6_000, 200).abs() < f64::EPSILON);
    }
}
