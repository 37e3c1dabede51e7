//! A connector's latest errors, recoveries and verifications.

use std::collections::VecDeque;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::proof::VerificationReport;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::redact::redact;
use crate::observability::clock::Now;

pub(super) const MAX_ENTRIES: usize = 20;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RecentActivity {
    /// The kind of activity: `error`, `recovery`, `verification` or `action`.
    pub(crate) kind: String,
    pub(crate) text: String,
    pub(crate) runbook: String,
    pub(crate) seconds_ago: f64,
}

/// A bounded list of a connector's latest errors, recoveries and verifications, the newest first.
#[derive(Debug, Default)]
pub(in crate::observability) struct ActivityLog(VecDeque<(Instant, RecentActivity)>);

impl ActivityLog {
    /// Adds an entry to the recent activity. Unless it is a recovery, it replaces an entry with the
    /// same text, so that retries and periodic results do not displace the others.
    fn add(&mut self, kind: &str, text: &str, runbook: &str) {
        let activity = RecentActivity {
            kind: kind.to_owned(),
            text: redact(text).into_owned(),
            runbook: runbook.to_owned(),
            seconds_ago: 0.0,
        };
        if kind != "recovery" {
            self.0.retain(|(_, other)| other.text != activity.text);
        }
        self.0.push_front((Instant::now(), activity));
        self.0.truncate(MAX_ENTRIES);
    }

    pub(in crate::observability) fn add_error(&mut self, code: LogCode, text: &str) {
        self.add("error", text, &code.runbook());
    }

    pub(in crate::observability) fn add_recovery(&mut self, cause: &str, published_rows: u64) {
        let text = format!("{cause}; rows published: {published_rows}");
        self.add("recovery", &text, "docs/recovery.md#automatic-recovery");
    }

    pub(in crate::observability) fn add_verification(
        &mut self,
        proof: &Result<VerificationReport, &Failure>,
    ) {
        let (text, runbook) = match proof.as_ref().map(|proof| proof.missing) {
            Ok(0) => (
                "no event is missing".to_owned(),
                "docs/verification.md#in-the-background",
            ),
            Ok(events) => (
                format!("missing events: {events}"),
                "docs/alerts.md#walposteventsmissing",
            ),
            Err(error) => (error.to_string(), "docs/alerts.md#walpostverificationfails"),
        };
        self.add("verification", &text, runbook);
    }

    pub(in crate::observability) fn list(&self, now: Now) -> Vec<RecentActivity> {
        let aged = |(at, activity): &(Instant, RecentActivity)| RecentActivity {
            seconds_ago: now.since(*at).as_secs_f64(),
            ..activity.clone()
        };
        self.0.iter().map(aged).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_errors_are_listed_once_and_the_list_is_bounded() {
        let mut recent = ActivityLog::default();
        recent.add("recovery", "slot_missing", "docs/recovery.md");
        for _ in 0..100 {
            recent.add_error(LogCode::KafkaUnreachable, "refused");
        }
        let texts = |recent: &ActivityLog| -> Vec<String> {
            let list = recent.list(Now::read()).into_iter();
            list.map(|activity| activity.text).collect()
        };
        assert_eq!(texts(&recent), ["refused", "slot_missing"]);
        for number in 0..100 {
            recent.add_error(LogCode::PoisonEvent, &number.to_string());
        }
        assert_eq!(texts(&recent).len(), MAX_ENTRIES);
        assert_eq!(texts(&recent)[0], "99");
    }
}
