//! Requests to store the offset although its LSN has not moved.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Numbers the requests, so that a client can get its reply once its change is durable.
#[derive(Debug, Default)]
pub(crate) struct WriteRequests {
    requested: AtomicU64,
    encoded: AtomicU64,
    stored: AtomicU64,
}

impl WriteRequests {
    /// Returns the number to pass to [`WriteRequests::is_stored`].
    pub(crate) fn add(&self) -> u64 {
        self.requested.fetch_add(1, Relaxed) + 1
    }

    pub(crate) fn is_stored(&self, request: u64) -> bool {
        self.stored.load(Relaxed) >= request
    }

    pub(super) fn is_due(&self) -> bool {
        self.requested.load(Relaxed) > self.encoded.load(Relaxed)
    }

    pub(super) fn on_encoded(&self) {
        self.encoded.store(self.requested.load(Relaxed), Relaxed);
    }

    pub(super) fn on_stored(&self) {
        self.stored.store(self.encoded.load(Relaxed), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_during_a_write_needs_another_write() {
        let requests = WriteRequests::default();
        let first = requests.add();
        requests.on_encoded();
        assert!(!requests.is_due() && !requests.is_stored(first));
        let second = requests.add();
        requests.on_stored();
        assert!(requests.is_stored(first));
        assert!(requests.is_due() && !requests.is_stored(second));
    }
}
