//! How long the reader of a busy connection sleeps before its next read.
//!
//! The walsender calls `send` for each message, and loses half its speed if the reader wakes for each.
//! So a quiet stream is read at once, and a busy one after a delay. Fewer and larger reads also make
//! larger Produce requests, which saves CPU time in walpost and in the broker.

use std::time::Duration;

use tokio::time::Instant;

/// The delay above [`BUSY`], unless there is a [`ReadHints::tick`].
const SHORT: Duration = Duration::from_millis(1);

/// The delay above [`VERY_BUSY`].
const LONG: Duration = Duration::from_millis(24);

/// The events of a [`BACKLOG`] are late anyway, so a read waits up to this long for [`BACKLOG_READ_BYTES`].
const LONGEST: Duration = Duration::from_millis(60);
const BACKLOG_READ_BYTES: f64 = 900_000.0;

/// How often a delay is interrupted, so that the producer can follow each acknowledgement with a batch.
const STEP: Duration = Duration::from_millis(2);

/// One row per millisecond stays below this.
const BUSY: Rate = Rate {
    bytes_per_ms: 4 << 10,
    burst: 32 << 10,
};

/// Tens of thousands of rows per second.
const VERY_BUSY: Rate = Rate {
    bytes_per_ms: 16 << 10,
    burst: 512 << 10,
};

/// A backlog needs a minimum rate too, or the delay would throttle a connection with a small TCP window.
const BACKLOG: Rate = Rate {
    bytes_per_ms: 8 << 10,
    burst: 512 << 10,
};

/// What the consumer of a stream knows. It affects only speed, and the default is always safe.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ReadHints {
    /// The events were committed a while ago.
    pub(crate) is_backlog: bool,
    /// Nothing is in flight, so a delay needs no interruptions.
    pub(crate) is_idle: bool,
    /// The delay that the producer asks for while commits are frequent, however few bytes they have.
    pub(crate) tick: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct ReadDelay {
    pub(super) hints: ReadHints,
    /// The kernel can buffer the messages of a long delay.
    has_large_buffer: bool,
    buckets: [LeakyBucket; 3],
    /// When a read last emptied the kernel's buffer, and the bytes read since.
    emptied: (Instant, usize),
    read_at: std::time::Instant,
}

impl ReadDelay {
    pub(super) fn new(now: Instant, has_large_buffer: bool) -> Self {
        Self {
            hints: ReadHints::default(),
            has_large_buffer,
            buckets: [BUSY, VERY_BUSY, BACKLOG].map(|rate| LeakyBucket {
                rate,
                level: 0,
                at: now,
            }),
            emptied: (now, 0),
            read_at: std::time::Instant::now(),
        }
    }

    /// Waits until the next read is due. Cancel-safe.
    pub(super) async fn wait(&self) {
        let step = if self.hints.is_idle { LONGEST } else { STEP };
        while let Some(left) = self
            .read_at
            .checked_duration_since(std::time::Instant::now())
        {
            // The connector's thread sleeps, because the runtime would wake for each message.
            std::thread::sleep(left.min(step));
            tokio::task::yield_now().await;
        }
    }

    /// Schedules the next read. `has_more` means that this one was limited by its buffer.
    pub(super) fn on_read(&mut self, now: Instant, bytes: usize, has_more: bool) {
        let delay = self.next_delay(now, bytes, has_more);
        self.read_at = std::time::Instant::now() + delay.unwrap_or_default();
    }

    fn next_delay(&mut self, now: Instant, bytes: usize, has_more: bool) -> Option<Duration> {
        let [is_busy, is_very_busy, has_backlog_rate] = self
            .buckets
            .each_mut()
            .map(|bucket| bucket.add(now, bytes as u64));
        self.emptied.1 += bytes;
        if has_more {
            return None;
        }
        let (since, bytes) = std::mem::replace(&mut self.emptied, (now, 0));
        match () {
            () if !is_busy => self.hints.tick,
            () if !self.has_large_buffer => Some(SHORT),
            () if self.hints.is_backlog && has_backlog_rate => {
                let scale = BACKLOG_READ_BYTES / bytes.max(1) as f64;
                Some((now - since).mul_f64(scale).clamp(LONG, LONGEST))
            }
            () if is_very_busy => Some(LONG),
            () => self.hints.tick.or(Some(SHORT)),
        }
    }
}

/// A rate, and how many bytes beyond it may come in a burst.
#[derive(Debug, Clone, Copy)]
struct Rate {
    bytes_per_ms: u64,
    burst: u64,
}

#[derive(Debug)]
struct LeakyBucket {
    rate: Rate,
    level: u64,
    at: Instant,
}

impl LeakyBucket {
    /// Adds bytes, and returns whether they exceed the rate.
    fn add(&mut self, now: Instant, bytes: u64) -> bool {
        let elapsed = now - std::mem::replace(&mut self.at, now);
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let leaked = micros.saturating_mul(self.rate.bytes_per_ms) / 1000;
        self.level = (self.level.saturating_sub(leaked) + bytes).min(2 * self.rate.burst);
        self.level > self.rate.burst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays of a stream at a constant rate, through a TCP window of `window` bytes.
    fn delays(mut delay: ReadDelay, bytes_per_ms: u32, window: usize) -> Vec<Option<Duration>> {
        let mut now = delay.emptied.0;
        let mut last = None;
        let read = || {
            let waited = last.unwrap_or(SHORT);
            now += waited;
            let bytes = (waited * bytes_per_ms).as_millis() as usize;
            last = delay.next_delay(now, bytes.min(window), false);
            last
        };
        std::iter::repeat_with(read).take(1000).collect()
    }

    fn reader(has_large_buffer: bool, is_backlog: bool) -> ReadDelay {
        let mut delay = ReadDelay::new(Instant::now(), has_large_buffer);
        delay.hints.is_backlog = is_backlog;
        delay
    }

    #[test]
    fn the_delay_follows_the_rate() {
        for (has_large_buffer, is_backlog, bytes_per_ms, settled_after, expected) in [
            (true, false, 700, 0, None),
            (true, true, 700, 0, None),
            (true, false, 6 << 10, 100, Some(SHORT)),
            (true, true, 6 << 10, 100, Some(SHORT)),
            (true, false, 14_000, 100, Some(SHORT)),
            (true, true, 14_000, 100, Some(LONGEST)),
            (true, true, 20_000, 100, Some(45 * SHORT)),
            (true, false, 40 << 10, 100, Some(LONG)),
            (true, true, 40 << 10, 100, Some(LONG)),
            (false, false, 40 << 10, 100, Some(SHORT)),
            (false, true, 40 << 10, 100, Some(SHORT)),
        ] {
            let delays = delays(
                reader(has_large_buffer, is_backlog),
                bytes_per_ms,
                usize::MAX,
            );
            let is_settled = delays[settled_after..].iter().all(|it| *it == expected);
            assert!(is_settled, "{bytes_per_ms}: {delays:?}");
        }
    }

    #[test]
    fn a_tick_replaces_only_the_short_delays() {
        let tick = 4 * SHORT;
        for (has_large_buffer, bytes_per_ms, expected) in [
            (true, 700, tick),
            (true, 6 << 10, tick),
            (true, 40 << 10, LONG),
            (false, 700, tick),
            (false, 10 << 10, SHORT),
        ] {
            let mut delay = reader(has_large_buffer, false);
            delay.hints.tick = Some(tick);
            let delays = delays(delay, bytes_per_ms, usize::MAX);
            let is_settled = delays[100..].iter().all(|delay| *delay == Some(expected));
            assert!(is_settled, "{bytes_per_ms}: {delays:?}");
        }
    }

    #[test]
    fn a_small_tcp_window_keeps_the_minimum_rate() {
        let window = 64 << 10;
        let delays = delays(reader(true, true), 100_000, window);
        let time: Duration = delays.iter().map(|delay| delay.unwrap_or(SHORT)).sum();
        assert!(delays.len() * window / time.as_millis() as usize >= 8_000);
    }

    #[test]
    fn nothing_waits_after_a_burst_or_for_buffered_bytes() {
        let start = Instant::now();
        let mut delay = ReadDelay::new(start, true);
        assert_eq!(delay.next_delay(start, 700_000, false), Some(LONG));
        assert_eq!(delay.next_delay(start, 700_000, true), None);
        assert_eq!(delay.next_delay(start + 40 * SHORT, 0, false), None);
    }
}
