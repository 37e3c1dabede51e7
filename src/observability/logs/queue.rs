//! A bounded queue between the threads that log and stderr, so that a full pipe blocks only the writer thread.
//!
//! When the queue is full its oldest lines are dropped, because the newest explain an exit or a panic.
//!
//! At exit, the process waits up to 5 s for the remaining lines to be read, and then skips to the last ones. If
//! stderr is blocked, it exits after 1 s.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};

const QUEUE_BYTES: usize = 4 << 20;

/// How many bytes of the newest log lines are kept at exit if stderr is too slow for the whole
/// queue.
const LAST_BYTES: usize = 16 << 10;

/// `PIPE_BUF`: writes up to this size are not interleaved with those of other processes.
const WRITE_BYTES: usize = 4096;

/// Flushing the log gives up when no write to stderr has completed for this long.
const FLUSH_IDLE: Duration = Duration::from_secs(1);

/// The pause after a write to a full, non-blocking pipe.
const RETRY: Duration = Duration::from_millis(10);

/// In a flood of lines, the writer lets them gather for this long. A wakeup and a write for each line would
/// cost more than publishing an event.
const GATHER: Duration = Duration::from_millis(1);

/// A flood begins after this many writes in a row, each of which has waited less than [`GATHER`] for its lines.
const FLOOD_WRITES: usize = 100;

/// The queue of log lines, which is set once the writer thread runs. Until then, lines go directly
/// to stderr.
static QUEUE: OnceLock<&LogQueue> = OnceLock::new();

thread_local! {
    static IS_WRITER: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
struct LogQueue {
    state: Mutex<QueuedLines>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct QueuedLines {
    lines: VecDeque<Box<[u8]>>,
    bytes: usize,
    is_writing: bool,
    dropped: u64,
}

impl QueuedLines {
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len();
            self.dropped += 1;
        }
    }
}

impl LogQueue {
    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        state.shrink_to(QUEUE_BYTES.saturating_sub(line.len()));
        state.bytes += line.len();
        state.lines.push_back(line.into());
        self.queued.notify_one();
    }

    /// Waits for lines, and takes as many as fit into one write. Also returns the total of dropped lines.
    fn take(&self) -> (Vec<Box<[u8]>>, u64) {
        let mut state = self.state.lock();
        self.queued
            .wait_while(&mut state, |state| state.lines.is_empty());
        let mut lines = Vec::new();
        let mut bytes = 0;
        while let Some(line) = state
            .lines
            .pop_front_if(|line| bytes == 0 || bytes + line.len() <= WRITE_BYTES)
        {
            bytes += line.len();
            lines.push(line);
        }
        state.bytes -= bytes;
        state.is_writing = true;
        (lines, state.dropped)
    }

    fn write_forever(&self) {
        IS_WRITER.set(true);
        let mut reported = 0;
        let mut quick_writes = 0;
        loop {
            if quick_writes >= FLOOD_WRITES && self.state.lock().bytes < WRITE_BYTES {
                thread::sleep(GATHER);
            }
            let asked_at = Instant::now();
            let (lines, dropped) = self.take();
            quick_writes = if asked_at.elapsed() < GATHER {
                FLOOD_WRITES.min(quick_writes + 1)
            } else {
                0
            };
            if dropped > reported {
                warn!(
                    LogCode::LogLinesDropped,
                    lines = dropped - reported,
                    "dropped log lines because stderr was blocked or failed; check the log's reader"
                );
            }
            let outcome = write_to_stderr(&lines.concat());
            let mut state = self.state.lock();
            match outcome {
                Ok(()) => reported = dropped,
                Err(_) => state.dropped += lines.len() as u64,
            }
            state.is_writing = false;
            self.written.notify_all();
        }
    }

    /// Waits up to `limit` for the queued log lines to be written. Returns `true` if the time ran
    /// out although stderr was not blocked.
    fn flush(&self, limit: Duration) -> bool {
        let began = Instant::now();
        let mut state = self.state.lock();
        while state.is_writing || !state.lines.is_empty() {
            let Some(left) = limit.checked_sub(began.elapsed()) else {
                return true;
            };
            let outcome = self.written.wait_for(&mut state, left.min(FLUSH_IDLE));
            if outcome.timed_out() {
                return left < FLUSH_IDLE;
            }
        }
        false
    }
}

/// Like `write_all`, but also waits if the parent process has made the pipe non-blocking.
fn write_to_stderr(mut bytes: &[u8]) -> io::Result<()> {
    let mut stderr = io::stderr().lock();
    while !bytes.is_empty() {
        match stderr.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The destination of `tracing`, which writes each line in one call.
pub(in crate::observability) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_log(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes whole lines to stderr, in order with the log. After [`queue_logs`](crate::observability::queue_logs) it never blocks.
pub(crate) fn write_log(lines: &[u8]) {
    // The writer's own warning bypasses the queue, so that it appears where lines are missing.
    match QUEUE.get().filter(|_| !IS_WRITER.get()) {
        Some(queue) => queue.push(lines),
        // A failure of stderr cannot be reported.
        None => drop(write_to_stderr(lines)),
    }
}

/// Starts the thread that writes queued log lines to stderr. All later lines go through the queue.
pub(super) fn start_writer() -> Result<(), Failure> {
    let queue: &'static LogQueue = Box::leak(Box::default());
    thread::Builder::new()
        .name("log-writer".to_owned())
        .spawn(|| queue.write_forever())
        .map_err(|error| Failure::internal("start the log writer").caused_by(error))?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Waits until the queued log lines are written, or stderr is blocked. After `limit`, all but the
/// newest lines are dropped.
pub(crate) fn flush_log(limit: Duration) {
    if let Some(queue) = QUEUE.get()
        && queue.flush(limit)
    {
        queue.state.lock().shrink_to(LAST_BYTES);
        queue.flush(limit.min(FLUSH_IDLE));
    }
}

/// Waits up to [`FLUSH_IDLE`] for the queued log lines to be written, and skips none of them.
pub(super) fn flush_briefly() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_IDLE);
    }
}

/// Returns the number of log lines that were dropped because stderr was blocked or has failed.
pub(in crate::observability) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.state.lock().dropped)
}
