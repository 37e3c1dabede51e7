//! Recognizes the loads at which librdkafka is the limit, and the batching transport would do better.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// A decision needs this many consecutive samples, of which [`LIMITED_SAMPLES`] must show the same limit.
pub(crate) const LOAD_SAMPLES: usize = 12;
const LIMITED_SAMPLES: usize = 10;

/// Above this, one request for all partitions saves much CPU time.
const MANY_REQUESTS_PER_SECOND: f64 = 1_000.0;

/// A nearer broker takes longer to store a full request than the network takes to respond.
const DISTANT: Duration = Duration::from_millis(5);

/// A request that takes more round trips waits for the broker or for bandwidth, as it would with any transport.
const ROUND_TRIPS_PER_REQUEST: u32 = 3;

/// What Kafka has acknowledged since the last sample. The dispatcher adds to it.
pub(crate) type LoadMeter = Arc<Mutex<LoadSample>>;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LoadSample {
    /// The time that the sample covers.
    pub(crate) period: Duration,
    pub(super) requests: u32,
    /// The requests of a partition that had a backlog and most of the bytes in flight, and the time that they took.
    pub(super) backlog_requests: u32,
    pub(super) backlog_time: Duration,
    /// The fastest metadata lookup, which unlike a Produce request does not wait for disks or replicas.
    pub(super) round_trip: Option<Duration>,
}

impl LoadSample {
    fn many_requests(&self) -> Option<f64> {
        let per_second = f64::from(self.requests) / self.period.as_secs_f64();
        (per_second > MANY_REQUESTS_PER_SECOND).then_some(per_second)
    }

    /// The round trip in milliseconds, if a backlog has mostly waited for it.
    fn distant_partition(&self) -> Option<f64> {
        let round_trip = self.round_trip?;
        let is_limit = round_trip >= DISTANT
            && self.backlog_time > self.period / 2
            && self.backlog_time <= round_trip * ROUND_TRIPS_PER_REQUEST * self.backlog_requests;
        is_limit.then_some(round_trip.as_secs_f64() * 1e3)
    }
}

/// The observation, if librdkafka has been the limit during the latest of `samples`.
pub(crate) fn librdkafka_limit(samples: &[LoadSample]) -> Option<String> {
    let latest = samples.last_chunk::<LOAD_SAMPLES>()?;
    if let Some(round_trip) = lasting_mean(latest, LoadSample::distant_partition) {
        return Some(format!(
            "a backlog waited for one partition, to which librdkafka sends one request per round trip of {round_trip:.0} ms"
        ));
    }
    let requests = lasting_mean(latest, LoadSample::many_requests)?;
    Some(format!(
        "librdkafka sent about {requests:.0} Produce requests per second, because it sends one for each partition"
    ))
}

fn lasting_mean(samples: &[LoadSample], figure: fn(&LoadSample) -> Option<f64>) -> Option<f64> {
    let figures: Vec<f64> = samples.iter().filter_map(figure).collect();
    (figures.len() >= LIMITED_SAMPLES).then(|| figures.iter().sum::<f64>() / figures.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(15);

    fn steady(requests_per_second: u32) -> LoadSample {
        LoadSample {
            period: PERIOD,
            requests: requests_per_second * 15,
            round_trip: Some(Duration::from_millis(30)),
            ..LoadSample::default()
        }
    }

    fn backlog(round_trip_ms: u64, request_ms: u32, seconds: u32) -> LoadSample {
        let requests = seconds * 1_000 / request_ms;
        LoadSample {
            period: PERIOD,
            requests,
            backlog_requests: requests,
            backlog_time: Duration::from_secs(seconds.into()),
            round_trip: Some(Duration::from_millis(round_trip_ms)),
        }
    }

    #[test]
    fn each_limit_has_its_observation() {
        let many = librdkafka_limit(&[steady(2_400); LOAD_SAMPLES]).unwrap();
        assert!(many.contains("about 2400 Produce requests"), "{many}");
        let distant = librdkafka_limit(&[backlog(30, 40, 14); LOAD_SAMPLES]).unwrap();
        assert!(distant.contains("round trip of 30 ms"), "{distant}");
    }

    #[test]
    fn other_loads_and_bottlenecks_are_not_blamed_on_librdkafka() {
        let outage = LoadSample {
            period: PERIOD,
            ..LoadSample::default()
        };
        for (case, sample) in [
            ("moderate traffic", steady(900)),
            ("an outage", outage),
            ("the end of an outage", backlog(30, 60_000, 60)),
            ("a near broker", backlog(2, 4, 14)),
            ("a slow broker", backlog(1, 40, 14)),
            ("a slow and distant broker", backlog(30, 200, 14)),
            ("backlogs that end soon", backlog(30, 40, 5)),
        ] {
            assert_eq!(librdkafka_limit(&[sample; LOAD_SAMPLES]), None, "{case}");
        }
    }

    #[test]
    fn a_limit_must_last_but_may_have_dips() {
        for limited in [steady(50_000), backlog(30, 40, 14)] {
            for (pattern, expected) in [
                ("###########", false),
                ("############", true),
                ("###.####.###", true),
                ("........####", false),
                ("#.#.#.#.#.#.#.#.#.#.#.#.", false),
                ("############...", false),
            ] {
                let samples: Vec<LoadSample> = pattern
                    .chars()
                    .map(|mark| if mark == '#' { limited } else { steady(10) })
                    .collect();
                assert_eq!(librdkafka_limit(&samples).is_some(), expected, "{pattern}");
            }
        }
    }
}
