//! Finds the workers that run a sink, without I/O.
//!
//! Workers do not register anywhere, and the status topic keeps one worker for each task. But every worker claims
//! a sink's task after each rebalance, and a worker that starts causes one. The claims that this process has
//! read since its start therefore name all workers of the sink, and some that have ended since.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The claims that follow one rebalance arrive within this time.
const ROUND: Duration = Duration::from_secs(5);

/// Tells the current workers among a sink's claims from the former ones.
pub(super) struct Claimants {
    /// Earlier claims are the topic's history.
    started_at: Instant,
    /// When each worker has last failed to return its status, unless it has returned one since.
    failed_at: BTreeMap<String, Instant>,
}

impl Claimants {
    pub(super) fn since(started_at: Instant) -> Self {
        Self {
            started_at,
            failed_at: BTreeMap::new(),
        }
    }

    pub(super) fn record_request(&mut self, worker: &str, has_status: bool, now: Instant) {
        if has_status {
            self.failed_at.remove(worker);
        } else {
            self.failed_at.insert(worker.to_owned(), now);
        }
    }

    /// The workers that may run the sink, given each worker's last claim. A worker has ended if it has missed
    /// the last rebalance, and also returns no status.
    pub(super) fn current(&self, claims: &BTreeMap<String, Instant>) -> Vec<String> {
        let Some(newest) = claims.values().max() else {
            return Vec::new();
        };
        let mut workers = Vec::new();
        for (worker, claimed_at) in claims {
            let has_ended = *claimed_at + ROUND < *newest
                && self.failed_at.get(worker).is_some_and(|at| at > claimed_at);
            if *claimed_at >= self.started_at && !has_ended {
                workers.push(worker.clone());
            }
        }
        workers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::TopicContent as _;
    use crate::worker::cluster::States;

    #[test]
    fn a_worker_stays_known_after_another_has_claimed_the_task() {
        let claimants = Claimants::since(Instant::now());
        let mut states = States::default();
        for worker in ["first", "second"] {
            let claim = format!(r#"{{"state": "RUNNING", "worker_id": "{worker}"}}"#);
            states.apply("status-task-view-0", Some(claim.as_bytes()));
        }
        let known = states.get("view").unwrap();
        assert_eq!(known.tasks[&0].worker_id, "second");
        assert_eq!(claimants.current(&known.claims), ["first", "second"]);
    }

    #[test]
    fn a_worker_is_forgotten_only_if_it_misses_a_rebalance_and_returns_no_status() {
        let origin = Instant::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let mut claims = BTreeMap::from([
            ("early".to_owned(), at(10)),
            ("ended".to_owned(), at(10)),
            ("history".to_owned(), at(0)),
            ("slow".to_owned(), at(60)),
        ]);
        let mut claimants = Claimants::since(at(1));
        for (worker, has_status) in [("early", true), ("ended", false), ("slow", false)] {
            claimants.record_request(worker, has_status, at(70));
        }
        assert_eq!(claimants.current(&claims), ["early", "slow"]);
        claims.insert("ended".to_owned(), at(71));
        claims.insert("slow".to_owned(), at(80));
        assert_eq!(claimants.current(&claims), ["early", "ended", "slow"]);
    }
}
