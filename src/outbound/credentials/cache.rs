//! The background runtime, and the cache of what issuers returned.
//!
//! Temporary AWS keys are renewed at half their lifetime, and used until they expire if STS is unavailable; after
//! that, connectors retry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::task::{JoinError, JoinHandle};

use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};

/// Failures are cached too, so that many connectors do not flood an issuer that is struggling.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long the caller that starts a renewal waits for it, if the current value is still valid.
const RENEWAL_WAIT: Duration = Duration::from_millis(500);

/// Runs `work` off the caller's runtime, which may block on Kafka while others wait for the result.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<JoinHandle<T>, Failure> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut shared = RUNTIME.lock();
    if let Some(handle) = &*shared {
        return Ok(handle.spawn(work));
    }
    let failed = |error| Failure::retriable("start the credentials thread").caused_by(error);
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name("credentials".to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))
        .map_err(failed)?;
    Ok(shared.insert(handle).spawn(work))
}

/// A value and how long it is good for.
pub(super) struct Lease<T> {
    pub(super) value: T,
    pub(super) renew_after: Duration,
    /// Until then the value outlives failed renewals.
    pub(super) expires_at: Option<SystemTime>,
}

type Outcome<T> = Result<T, (Class, String)>;

struct Entry<T> {
    outcome: Outcome<T>,
    renew_at: Instant,
    expires_at: Option<SystemTime>,
    renewal_failed: bool,
}

impl<T> Entry<T> {
    /// `None` without an expiry.
    fn is_unexpired(&self) -> Option<bool> {
        self.expires_at.map(|at| SystemTime::now() < at)
    }

    fn is_fresh(&self) -> bool {
        Instant::now() < self.renew_at && self.is_unexpired() != Some(false)
    }

    fn is_useful(&self) -> bool {
        self.is_fresh() || self.is_unexpired() == Some(true)
    }

    fn renewed(previous: Option<Self>, fetched: Result<Lease<T>, Failure>) -> Self {
        let renewal_failed = fetched.is_err();
        let (outcome, renew_after, expires_at) = match (fetched, previous) {
            (Ok(lease), _) => (Ok(lease.value), lease.renew_after, lease.expires_at),
            (Err(failure), Some(previous)) if previous.is_useful() => {
                if !previous.renewal_failed {
                    warn!(
                        LogCode::CredentialsUnavailable,
                        "{failure}; retrying while the current credentials are valid"
                    );
                }
                (previous.outcome, RETRY_INTERVAL, previous.expires_at)
            }
            (Err(failure), _) => (
                Err((failure.class(), failure.to_string())),
                RETRY_INTERVAL,
                None,
            ),
        };
        Self {
            outcome,
            renew_at: Instant::now() + renew_after,
            expires_at,
            renewal_failed,
        }
    }
}

struct Slot<T> {
    entry: Mutex<Option<Entry<T>>>,
    /// Held during a request to the issuer, while `entry` stays readable.
    renewal: Arc<tokio::sync::Mutex<()>>,
}

impl<T: Clone + Send + 'static> Slot<T> {
    fn outcome_if(&self, condition: fn(&Entry<T>) -> bool) -> Option<Outcome<T>> {
        let guard = self.entry.lock();
        let entry = guard.as_ref()?;
        condition(entry).then(|| entry.outcome.clone())
    }

    fn store(&self, fetched: Result<Lease<T>, Failure>) -> Outcome<T> {
        let mut entry = self.entry.lock();
        let renewed = Entry::renewed(entry.take(), fetched);
        entry.insert(renewed).outcome.clone()
    }

    async fn get(
        self: Arc<Self>,
        fetch: impl Future<Output = Result<Lease<T>, Failure>> + Send + 'static,
    ) -> Result<Outcome<T>, JoinError> {
        let is_renewing = self.renewal.try_lock().is_err();
        if is_renewing && let Some(outcome) = self.outcome_if(Entry::is_useful) {
            return Ok(outcome);
        }
        let guard = Arc::clone(&self.renewal).lock_owned().await;
        if let Some(outcome) = self.outcome_if(Entry::is_fresh) {
            return Ok(outcome);
        }
        let slot = Arc::clone(&self);
        let mut renewal = tokio::spawn(async move {
            let _guard = guard;
            let fetched = fetch.await;
            slot.store(fetched)
        });
        if let Ok(finished) = tokio::time::timeout(RENEWAL_WAIT, &mut renewal).await {
            return finished;
        }
        match self.outcome_if(Entry::is_useful) {
            Some(outcome) => Ok(outcome),
            None => renewal.await,
        }
    }
}

/// Concurrent callers with the same key share one request.
pub(super) struct Cache<K, T>(Mutex<BTreeMap<K, Arc<Slot<T>>>>);

impl<K: Ord, T: Clone + Send + 'static> Cache<K, T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// The cached value; `fetch` is awaited only if that is due for renewal. Cancel-safe.
    pub(super) async fn get(
        &self,
        key: K,
        fetch: impl Future<Output = Result<Lease<T>, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let slot = self.slot(key);
        let outcome = spawn(slot.get(fetch))?;
        outcome
            .await
            .unwrap_or_else(Err)
            .map_err(|_| Failure::internal("a request for credentials panicked"))?
            .map_err(|(class, text)| match class {
                Class::Config => Failure::config(text)
                    .coded(LogCode::CredentialsUnavailable)
                    .about_access(),
                _ => Failure::new(class, text).coded(LogCode::CredentialsUnavailable),
            })
    }

    fn slot(&self, key: K) -> Arc<Slot<T>> {
        let mut slots = self.0.lock();
        // Keys can come from REST requests, so those no longer in use are dropped.
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1 || slot.entry.lock().as_ref().is_some_and(Entry::is_useful)
        });
        Arc::clone(slots.entry(key).or_insert_with(|| {
            Arc::new(Slot {
                entry: Mutex::new(None),
                renewal: Arc::default(),
            })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    async fn lease(
        value: u8,
        renew_after: Duration,
        lifetime: Duration,
    ) -> Result<Lease<u8>, Failure> {
        Ok(Lease {
            value,
            renew_after,
            expires_at: Some(SystemTime::now() + lifetime),
        })
    }

    #[tokio::test]
    async fn a_value_is_fetched_again_only_when_it_is_due() {
        let cache = Cache::new();
        assert_eq!(
            cache.get((), lease(1, Duration::ZERO, HOUR)).await.unwrap(),
            1
        );
        assert_eq!(cache.get((), lease(2, HOUR, HOUR)).await.unwrap(), 2);
        assert_eq!(cache.get((), lease(3, HOUR, HOUR)).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_hanging_issuer_does_not_block_a_valid_value() {
        let cache = Cache::new();
        cache.get((), lease(1, Duration::ZERO, HOUR)).await.unwrap();
        for caller in ["starts the renewal", "finds it running"] {
            let request = cache.get((), std::future::pending());
            let value = tokio::time::timeout(Duration::from_secs(60), request).await;
            assert_eq!(value.expect(caller).unwrap(), 1);
        }
    }

    #[tokio::test]
    async fn a_value_outlives_an_outage_until_it_expires() {
        for (lifetime, expected) in [(HOUR, Ok(1)), (Duration::ZERO, Err(Class::Retriable))] {
            let cache = Cache::new();
            cache
                .get((), lease(1, Duration::ZERO, lifetime))
                .await
                .unwrap();
            let during = cache
                .get((), async { Err(Failure::retriable("outage")) })
                .await;
            assert_eq!(during.map_err(|failure| failure.class()), expected);
        }
    }
}
