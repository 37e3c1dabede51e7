//! Detects an EndTxn request that librdkafka has repeated without a response.
//!
//! The request names the producer's epoch, but no transaction. If the original arrives late, it ends
//! whichever transaction is open, and can commit an offset record without its events. So no
//! transaction may follow under that epoch.
//!
//! librdkafka repeats the request after a timeout or a closed connection, and then reports success.
//! Only its `eos` debug lines have the result of each request. A line that is missing or not
//! recognized counts as a request without a response.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The results of one client's EndTxn requests.
#[derive(Default)]
pub(super) struct EndTxnLog {
    state: Mutex<State>,
    completed: Condvar,
}

#[derive(Default)]
struct State {
    /// Never reset, because the request can arrive at any time.
    has_unanswered: bool,
    /// All lines of the latest commit or abort have been read.
    is_complete: bool,
}

impl EndTxnLog {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn on_debug_line(&self, facility: &str, message: &str) {
        match facility {
            "ENDTXN" if !is_broker_response(message) => self.state().has_unanswered = true,
            "TXNCOMPLETE" => {
                self.state().is_complete = true;
                self.completed.notify_one();
            }
            _ => {}
        }
    }

    /// Whether every request so far has had a response. Call this once after each successful commit
    /// or abort. Blocks for up to `timeout`, until the poll thread has read that call's lines.
    pub(super) fn confirm_all_answered(&self, timeout: Duration) -> bool {
        let (mut state, _) = self
            .completed
            .wait_timeout_while(self.state(), timeout, |state| !state.is_complete)
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut state.is_complete) && !state.has_unanswered
    }
}

/// The names of librdkafka's own errors, such as `_TIMED_OUT`, begin with an underscore.
fn is_broker_response(message: &str) -> bool {
    message
        .split_once("EndTxn returned ")
        .is_some_and(|(_, name)| name.starts_with(|first: char| first.is_ascii_uppercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_brokers_response_counts_as_one() {
        for (message, is_answered) in [
            ("[thrd:main]: EndTxn returned NO_ERROR in state", true),
            ("EndTxn returned NOT_COORDINATOR in state", true),
            ("EndTxn returned _TIMED_OUT in state", false),
            ("EndTxn returned _TRANSPORT in state", false),
            ("another wording", false),
        ] {
            let log = EndTxnLog::default();
            log.on_debug_line("ENDTXN", message);
            log.on_debug_line("ENDTXN", "EndTxn returned NO_ERROR in state");
            log.on_debug_line("TXNCOMPLETE", "");
            let confirmed = log.confirm_all_answered(Duration::ZERO);
            assert_eq!(confirmed, is_answered, "{message}");
        }
    }

    #[test]
    fn each_confirmation_needs_its_own_last_line() {
        let log = EndTxnLog::default();
        log.on_debug_line("TXNCOMPLETE", "");
        assert!(log.confirm_all_answered(Duration::ZERO));
        assert!(!log.confirm_all_answered(Duration::ZERO));
    }
}
