//! The semaphore that shares the machine among the tests.

use std::sync::Mutex;

use crate::support::wait;
use crate::support::weight::Semaphore;

#[test]
fn a_light_request_does_not_overtake_a_heavy_one() {
    let (semaphore, order) = (&Semaphore::new(4), &Mutex::new(Vec::new()));
    let first = semaphore.acquire(1);
    drop(semaphore.acquire(3));
    std::thread::scope(|scope| {
        for (weight, demand) in [(4, 5), (1, 6)] {
            scope.spawn(move || {
                let _permit = semaphore.acquire(weight);
                order.lock().unwrap().push(weight);
            });
            wait::until("the request waits", wait::SOON, || {
                semaphore.demand() == demand
            });
        }
        assert!(order.lock().unwrap().is_empty());
        drop(first);
    });
    assert_eq!(*order.lock().unwrap(), [4, 1]);
}
