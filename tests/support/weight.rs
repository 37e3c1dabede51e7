//! Limits how much work runs at once, since the test harness only counts tests.
//!
//! A test has weight from its first server to the end of its thread. The kit adds the weight of the servers
//! that a test starts; a test that needs much CPU time by itself begins with [`heavy`].

use std::cell::RefCell;
use std::sync::{Condvar, LazyLock, Mutex};
use std::thread;

/// `make test` runs three tests per core, so one of the three may have a JVM of its own.
const CAPACITY_PER_CORE: usize = 4;

const ORDINARY: usize = 1;

/// As much as one core.
const HEAVY: usize = CAPACITY_PER_CORE;

static MACHINE: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    Semaphore::new(CAPACITY_PER_CORE * cores)
});

thread_local! {
    static PERMIT: RefCell<Option<Permit<'static>>> = const { RefCell::new(None) };
}

/// For a test that keeps a core busy, or that bounds memory or time. It waits, so call it first.
pub(crate) fn heavy() {
    raise_to(HEAVY);
}

pub(super) fn ordinary() {
    raise_to(ORDINARY);
}

/// For a test that runs `count` brokers or other JVMs of its own.
pub(crate) fn with_jvms(count: usize) {
    raise_to(ORDINARY + count);
}

/// The caller must hold no lock that another test may wait for.
fn raise_to(weight: usize) {
    // The harness names a test's thread by its path. A thread that a test has spawned must not wait for
    // that test's permit, and torture tests and benchmarks limit their load themselves.
    if !thread::current().name().is_some_and(|it| it.contains("::")) {
        return;
    }
    PERMIT.with_borrow_mut(|permit| {
        let weight = weight.min(MACHINE.capacity);
        if permit.as_ref().is_none_or(|held| held.weight < weight) {
            // Tests that kept their permits while they asked for more could deadlock.
            *permit = None;
            *permit = Some(MACHINE.acquire(weight));
        }
    });
}

/// A weighted semaphore that serves requests in order, so that light ones cannot starve a heavy one.
pub(crate) struct Semaphore {
    capacity: usize,
    totals: Mutex<Totals>,
    released: Condvar,
}

/// The sums of all weights so far.
#[derive(Default)]
struct Totals {
    requested: usize,
    released: usize,
}

impl Semaphore {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            totals: Mutex::default(),
            released: Condvar::new(),
        }
    }

    /// Waits until `weight` fits beside all earlier requests.
    pub(crate) fn acquire(&self, weight: usize) -> Permit<'_> {
        let mut totals = self.totals.lock().unwrap();
        totals.requested += weight;
        let requested = totals.requested;
        while requested > totals.released + self.capacity {
            totals = self.released.wait(totals).unwrap();
        }
        Permit {
            semaphore: self,
            weight,
        }
    }

    /// The weight that is held or awaited.
    pub(crate) fn demand(&self) -> usize {
        let totals = self.totals.lock().unwrap();
        totals.requested - totals.released
    }
}

pub(crate) struct Permit<'a> {
    semaphore: &'a Semaphore,
    weight: usize,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.semaphore.totals.lock().unwrap().released += self.weight;
        self.semaphore.released.notify_all();
    }
}
