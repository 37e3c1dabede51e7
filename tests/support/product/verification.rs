//! What a connector's status says about background verification.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::support::{Walpost, wait};

/// The status of the process's only connector.
pub(crate) fn connector(walpost: &mut Walpost) -> Value {
    walpost.get("/status").json()["connectors"][0].take()
}

/// Waits until the connector's status meets `condition`, and returns it.
#[track_caller]
pub(crate) fn wait_for(walpost: &mut Walpost, condition: impl Fn(&Value) -> bool) -> Value {
    let began = std::time::Instant::now();
    loop {
        let status = connector(walpost);
        if condition(&status) {
            return status;
        }
        let (verification, causes) = (&status["verification"], &status["loss_causes"]);
        assert!(began.elapsed() < wait::SOON, "{verification:#} {causes:#}");
        wait::pause(began);
    }
}

/// Waits until every row that is committed now has been compared. Returns the member `verification`.
#[track_caller]
pub(crate) fn through_now(walpost: &mut Walpost) -> Value {
    let now = Some(unix_seconds());
    wait_for(walpost, |status| through(&status["verification"]) > now)["verification"].take()
}

pub(crate) fn through(verification: &Value) -> Option<f64> {
    verification["verified_through_timestamp_seconds"].as_f64()
}

pub(crate) fn unix_seconds() -> f64 {
    (SystemTime::now().duration_since(UNIX_EPOCH).unwrap()).as_secs_f64()
}

/// Such as `verified 3, missing 1, expired 2, rows_deleted`.
pub(crate) fn summary(verification: &Value) -> String {
    let mut text = format!("verified {}", verification["verified_events"]);
    if verification["missing_events"] != 0 {
        text += &format!(", missing {}", verification["missing_events"]);
    }
    for one in verification["unverified"].as_array().unwrap() {
        text += &format!(", {}", one["reason"].as_str().unwrap());
        text.extend(one["rows"].as_u64().map(|rows| format!(" {rows}")));
    }
    text
}

/// Counts the runs that succeed. It must be asked at least once between two runs.
pub(crate) struct Runs {
    last: Option<f64>,
    count: u32,
}

impl Runs {
    pub(crate) fn from_now(walpost: &mut Walpost) -> Self {
        let last = last_success(walpost);
        Self { last, count: 0 }
    }

    pub(crate) fn count(&mut self, walpost: &mut Walpost) -> u32 {
        let last = last_success(walpost);
        self.count += u32::from(std::mem::replace(&mut self.last, last) != last);
        self.count
    }
}

fn last_success(walpost: &mut Walpost) -> Option<f64> {
    (walpost.metrics()).get("walpost_verify_last_success_timestamp_seconds", &[])
}
