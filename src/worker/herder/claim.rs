//! Rejects a repeated request while the first one runs in this process.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// The name of an operation, and the connector or dead-letter record to which it applies.
type Request = (&'static str, String);

static CLAIMED: Mutex<BTreeSet<Request>> = Mutex::new(BTreeSet::new());

pub(super) struct Claim(Request);

impl Claim {
    /// Claims `operation` on `object` until the claim is dropped. Returns `None` if another request
    /// holds the claim.
    pub(super) fn acquire(operation: &'static str, object: &str) -> Option<Self> {
        let request = (operation, object.to_owned());
        let mut claimed = CLAIMED.lock();
        claimed.insert(request.clone()).then(|| Self(request))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claimed = CLAIMED.lock();
        claimed.remove(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_has_one_request_at_a_time() {
        let first = Claim::acquire("test", "0-1-a").unwrap();
        assert!(Claim::acquire("test", "0-1-a").is_none());
        assert!(Claim::acquire("test", "0-2-a").is_some());
        drop(first);
        assert!(Claim::acquire("test", "0-1-a").is_some());
    }
}
