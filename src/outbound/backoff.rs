//! Attempts that fail one after the other: how long to wait before the next, when to give up, what
//! of it is worth a warning.
//!
//! Backoff is exponential with jitter, and resets once a newer offset is stored. A cheap probe
//! about every 150 ms ends the wait early. An outage logs one warning.

use std::collections::HashSet;
use std::time::Duration;

use backon::{BackoffBuilder, ConstantBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::Instant;

use crate::common::error::Failure;
use crate::config::ErrorPolicy;

/// After the first failure: most that passes by itself has passed then, such as a connection that
/// was ended.
const AT_ONCE: Duration = Duration::from_millis(20);

/// After the second. Each further wait is twice as long.
const FIRST: Duration = Duration::from_millis(200);

/// Exponential waits with jitter, within the limits of `errors.*`, starting over after success.
#[derive(Debug)]
pub(crate) struct Backoff {
    limits: ErrorPolicy,
    waits: ExponentialBackoff,
    attempts: u32,
    since: Option<Instant>,
    /// What was said since the last success, without its figures.
    told: HashSet<String>,
}

impl Backoff {
    pub(crate) fn new(limits: ErrorPolicy) -> Self {
        let waits = ExponentialBuilder::default()
            .with_jitter()
            .with_min_delay(FIRST.min(limits.max_backoff))
            .with_max_delay(limits.max_backoff)
            .without_max_times()
            .build();
        Self {
            limits,
            waits,
            attempts: 0,
            since: None,
            told: HashSet::new(),
        }
    }

    /// The next wait, never longer than `errors.retry.delay.max.ms`; `None` when it is time to give
    /// up.
    pub(crate) fn next(&mut self) -> Option<Duration> {
        let failing_for = self.since.get_or_insert_with(Instant::now).elapsed();
        let out_of_time = self
            .limits
            .retry_timeout
            .is_some_and(|most| failing_for >= most);
        let out_of_attempts = self
            .limits
            .max_retries
            .is_some_and(|most| self.attempts >= most);
        if out_of_time || out_of_attempts {
            return None;
        }
        self.attempts = self.attempts.saturating_add(1);
        let wait = match self.attempts {
            1 => jittered(AT_ONCE).next(),
            _ => self.waits.next(),
        };
        let most = self.limits.max_backoff;
        Some(wait.unwrap_or(most).min(most))
    }

    /// Attempts that failed since the last success.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Whether nothing like it was said since the last success: an outage may last for hours, and
    /// each attempt fails in the same words.
    pub(crate) fn is_news(&mut self, failure: &Failure) -> bool {
        let text = failure.to_string();
        self.told
            .insert(text.replace(|c: char| c.is_ascii_digit(), ""))
    }

    /// The connector works again.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.limits.clone());
    }
}

/// Waits of one to two times `pause`, for ever, so that a fleet does not come all at once.
pub(crate) fn jittered(pause: Duration) -> impl Iterator<Item = Duration> {
    ConstantBuilder::default()
        .with_delay(pause)
        .with_jitter()
        .without_max_times()
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: Duration = Duration::from_secs(10);

    fn backoff(max_retries: Option<u32>, retry_timeout: Option<Duration>) -> Backoff {
        Backoff::new(ErrorPolicy {
            tolerate: false,
            dead_letters: None,
            is_unordered: false,
            max_retries,
            retry_timeout,
            max_backoff: LONGEST,
        })
    }

    #[test]
    fn the_second_attempt_comes_at_once_and_waits_grow_to_the_longest() {
        let mut backoff = backoff(None, None);
        assert!(backoff.next().unwrap() <= AT_ONCE * 2);
        let second = backoff.next().unwrap();
        assert!(second >= FIRST && second <= FIRST * 2, "{second:?}");
        for _ in 0..100 {
            assert!(backoff.next().unwrap() <= LONGEST);
        }
        assert_eq!(backoff.next(), Some(LONGEST));
        backoff.reset();
        assert_eq!(backoff.attempts(), 0);
        assert!(backoff.next().unwrap() <= AT_ONCE * 2);
    }

    #[test]
    fn the_limits_of_the_file_end_it() {
        let mut limited = backoff(Some(2), None);
        assert!(limited.next().is_some() && limited.next().is_some());
        assert_eq!(limited.next(), None);
        limited.reset();
        assert!(limited.next().is_some(), "a success starts the count anew");
        assert_eq!(backoff(None, Some(Duration::ZERO)).next(), None);
    }

    #[test]
    fn an_outage_is_news_once_whatever_its_figures() {
        let mut backoff = backoff(None, None);
        let refused = |port: u16| Failure::retriable(format!("connect to db:{port}: refused"));
        assert!(backoff.is_news(&refused(5432)));
        assert!(!backoff.is_news(&refused(5433)));
        assert!(backoff.is_news(&Failure::retriable("the server is starting up")));
        assert!(!backoff.is_news(&refused(5432)));
        backoff.reset();
        assert!(backoff.is_news(&refused(5432)));
    }
}
