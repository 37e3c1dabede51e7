//! Detects an EndTxn request that librdkafka has repeated without a response.
//!
//! The request names the producer's epoch, but no transaction. If the original arrives late, it ends
//! whichever transaction is open, and can commit an offset record without its events. So no
//! transaction may follow under that epoch.
//!
//! librdkafka repeats the request after a timeout or a closed connection, and then reports success.
//! Only its debug lines show each request and response, so they are counted. Its errors would not do:
//! when the coordinator moves, it also reports a closed connection for a request that it never sent.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The debug contexts that have the lines.
pub(super) const DEBUG_CONTEXTS: &str = "eos,protocol";

/// Counts one client's EndTxn requests and their responses.
#[derive(Default)]
pub(in crate::producer) struct EndTxnLog {
    state: Mutex<State>,
    completed: Condvar,
}

#[derive(Default)]
struct State {
    requests: u64,
    responses: u64,
    /// All lines of the latest commit or abort have been read.
    is_complete: bool,
}

impl EndTxnLog {
    pub(in crate::producer) fn on_debug_line(&self, facility: &str, message: &str) {
        match facility {
            "SEND" if message.contains(" EndTxnRequest ") => self.state.lock().requests += 1,
            "ENDTXN" if is_broker_response(message) => self.state.lock().responses += 1,
            "TXNCOMPLETE" => {
                self.state.lock().is_complete = true;
                self.completed.notify_one();
            }
            _ => {}
        }
    }

    /// Whether every request so far has had a response. Call this once after each successful commit
    /// or abort. Blocks for up to `timeout`, until the poll thread has read that call's lines.
    pub(super) fn confirm_all_answered(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        self.completed
            .wait_while_for(&mut state, |state| !state.is_complete, timeout);
        std::mem::take(&mut state.is_complete) && state.requests == state.responses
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
    fn each_sent_request_needs_a_brokers_response() {
        let sent = ("SEND", "TxnCoordinator/1: Sent EndTxnRequest (v1)");
        let success = ("ENDTXN", "[thrd:main]: EndTxn returned NO_ERROR");
        let moved = ("ENDTXN", "EndTxn returned NOT_COORDINATOR");
        let closed = ("ENDTXN", "EndTxn returned _TRANSPORT");
        for (lines, is_answered) in [
            (vec![sent, success], true),
            (vec![sent, moved, closed, sent, success], true),
            (vec![sent, closed, sent, success], false),
            (vec![sent, ("ENDTXN", "another wording")], false),
            (vec![("SEND", "another wording"), success], false),
        ] {
            let log = EndTxnLog::default();
            for (facility, message) in &lines {
                log.on_debug_line(facility, message);
            }
            log.on_debug_line("TXNCOMPLETE", "");
            let confirmed = log.confirm_all_answered(Duration::ZERO);
            assert_eq!(confirmed, is_answered, "{lines:?}");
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
