//! The part of `walpost check` that follows a source's next start through the events that are already waiting.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::error::{Class, Failure};
use crate::common::text::counted;
use crate::config::{SourceConnector, Worker};
use crate::dry_run::backlog::Backlog;
use crate::postgres::{Session, is_missing_publication};
use crate::publish::check::check_startup;
use crate::publish::check::plan::CheckedStart;
use crate::publish::check::repetition::without_repeated_steps;
use crate::start::StartupFacts;

const TIME_LIMIT: Duration = Duration::from_secs(30);

/// What the further checks of a source build on.
pub(super) struct CheckedSource {
    pub(super) session: Session,
    /// The connector with that session's server and the current names of its tables.
    pub(super) source: SourceConnector,
    /// `None` if the start would stop.
    pub(super) facts: Option<StartupFacts>,
    /// The topics of the waiting events.
    pub(super) topics: BTreeSet<String>,
}

/// `None` if the further checks depend on something that has failed.
pub(super) async fn check_start_and_events(
    worker: &Worker,
    configured: &SourceConnector,
    checks: &mut Checks,
) -> Option<CheckedSource> {
    let earlier_results = checks.results.len();
    let mut has_lacked_publication = false;
    let mut limit = TIME_LIMIT;
    loop {
        let (session, source, start) =
            check_startup(worker, configured, has_lacked_publication, checks).await?;
        if checks.has_failed(Subject::Postgres) {
            return None;
        }
        let mut checked = CheckedSource {
            session,
            source,
            facts: None,
            topics: BTreeSet::new(),
        };
        let Some(CheckedStart { facts, sources }) = start else {
            return Some(checked);
        };
        let source = &checked.source;
        let began = Instant::now();
        let read = match sources {
            Ok(sources) => {
                Backlog::read(worker, source, &facts, sources, BTreeSet::new(), limit).await
            }
            Err(reason) => Err(reason),
        };
        match read {
            Ok(mut backlog) => {
                checked.topics = std::mem::take(&mut backlog.topics);
                report(&backlog, source, checks);
            }
            // The connector would plan its next attempt with this knowledge, and may then recover.
            Err(failure) if is_missing_publication(&failure) && !has_lacked_publication => {
                has_lacked_publication = true;
                limit = limit.saturating_sub(began.elapsed());
                checks.results.truncate(earlier_results);
                continue;
            }
            Err(failure) if is_missing_publication(&failure) => {
                let failure = Failure::of(Class::Config, &failure).coded(failure.code());
                checks.add(Subject::Events, Outcome::Failed(failure));
            }
            Err(failure) => checks.add(Subject::Events, Outcome::not_checked(&failure)),
        }
        checked.facts = Some(facts);
        return Some(checked);
    }
}

fn report(backlog: &Backlog, source: &SourceConnector, checks: &mut Checks) {
    if let Some(refusal) = &backlog.refusal {
        // The earlier checks list all reasons, whereas a start stops at the first.
        let is_reported = checks
            .results
            .iter()
            .any(|(_, outcome)| outcome.failure().is_some());
        let outcome = if is_reported {
            Outcome::not_checked("the start would stop before any event")
        } else {
            Outcome::Failed(within(refusal, "the start would stop"))
        };
        return checks.add(Subject::Events, outcome);
    }
    if let Some(stop) = &backlog.stop {
        let failure = within(stop, "the connector would stop at an event");
        let failure = without_repeated_steps(checks, failure);
        return checks.add(Subject::Events, Outcome::Failed(failure));
    }
    if let Some(outcome) = outcome_of_read_events(backlog, source) {
        checks.add(Subject::Events, outcome);
    }
    if !checks.has_failed(Subject::Events) {
        for text in unread_events(backlog) {
            checks.add(Subject::Events, Outcome::not_checked(text));
        }
    }
}

fn within(failure: &Failure, context: &str) -> Failure {
    Failure::of(failure.class(), failure.diagnostic().within(context)).coded_like(failure)
}

/// `None` if they have no problem, but others were not read.
fn outcome_of_read_events(backlog: &Backlog, source: &SourceConnector) -> Option<Outcome> {
    Some(match backlog.describe_poison(source) {
        Some(text) if !source.errors.tolerate => Outcome::Failed(Failure::of(Class::Poison, text)),
        Some(mut text) if source.errors.letters_in_use().is_some() => {
            match &backlog.dead_letter_warning {
                Some(warning) => {
                    text.summary = format!("{}, but {warning}", text.summary);
                    Outcome::warning(text)
                }
                None => Outcome::Noted(text),
            }
        }
        Some(text) => Outcome::warning(text),
        None if backlog.has_new_schema => {
            Outcome::not_checked("events whose Avro schema is not registered yet")
        }
        None if backlog.has_unknown_limit => {
            Outcome::not_checked("the sizes of events whose topic does not exist yet")
        }
        None if backlog.is_complete() => {
            Outcome::Passed(format!("{} to deliver, none is poison", backlog.events))
        }
        None => return None,
    })
}

/// Says how far each source of events was read, unless it was read to its end.
fn unread_events(backlog: &Backlog) -> Vec<String> {
    let mut texts = Vec::new();
    if let Some(rows) = backlog.partial_snapshot {
        texts.push(format!("the rows of the snapshot after the first {rows}"));
    }
    if let Some(wal) = &backlog.unread_wal {
        texts.push(format!(
            "the events in the slot from LSN {} to {}, because reading ends after {} s; it has passed {}",
            wal.start,
            wal.end,
            TIME_LIMIT.as_secs(),
            counted(backlog.events, "event", "events")
        ));
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::lsn::Lsn;

    #[test]
    fn an_incomplete_read_says_how_far_it_got() {
        assert_eq!(unread_events(&Backlog::default()), [""; 0]);
        let mut backlog = Backlog::default();
        backlog.events = 7;
        backlog.partial_snapshot = Some(5);
        backlog.unread_wal = Some(Lsn::new(0x10).unwrap()..Lsn::new(0x20).unwrap());
        assert!(!backlog.is_complete());
        assert_eq!(
            unread_events(&backlog),
            [
                "the rows of the snapshot after the first 5",
                "the events in the slot from LSN 0/10 to 0/20, because reading ends after 30 s; it has passed 7 events"
            ]
        );
    }
}
