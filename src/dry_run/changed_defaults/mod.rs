//! Names the changed defaults that affect a connector, before an upgrade or a takeover from Debezium.
//!
//! [`table`] declares them, and [`facts`] reads what they depend on. Their steps are manual, because the new
//! default is the better one unless a consumer relies on the old one.

mod facts;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::text::some_of;
use crate::config::{SinkConnector, SourceConnector, Worker};
use crate::offset::Release;
use crate::postgres::{Session, Transactional};
use crate::sink;
use crate::source::SlotHolder;
use crate::start::StartupFacts;
use facts::SourceFacts;
use table::{CHANGED_DEFAULTS, ChangedDefault, Lines};

/// How many tables or columns a notice names.
const NAMED_OBJECTS: usize = 10;

const KEEP: &str = "Only if you need the former result, set";

/// The program whose defaults the consumers are used to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Predecessor {
    Debezium,
    /// `None` for 0.9.0 or earlier.
    Walpost(Option<Release>),
}

impl Predecessor {
    fn changed_defaults(self) -> impl Iterator<Item = &'static ChangedDefault> {
        CHANGED_DEFAULTS.iter().filter(move |default| match self {
            Self::Debezium => default.differs_from_debezium,
            Self::Walpost(release) => release < default.changed_in,
        })
    }

    /// `None` for a new connector.
    async fn find(
        session: &Session,
        connector: &SourceConnector,
        facts: &StartupFacts,
    ) -> Option<Self> {
        let lineage = &facts.lineage;
        let by_offset = lineage.stored.as_ref().zip(lineage.offset.as_ref());
        let by_offset = by_offset.map(|(stored, offset)| match stored.identity {
            Some(_) => Self::Walpost(offset.metadata.stamp.release),
            None => Self::Debezium,
        });
        // A running Debezium may keep its offset in a file, or may not have stored one since a rollback.
        let is_held_by_other_program = by_offset != Some(Self::Walpost(None))
            && facts.is_slot_active()
            && matches!(
                SlotHolder::verify(session, connector).await,
                Ok(SlotHolder::Unidentified)
            );
        if is_held_by_other_program {
            Some(Self::Debezium)
        } else {
            by_offset
        }
    }
}

/// Adds a warning for each changed default that affects a source. `facts` are absent if the start would fail.
pub(crate) async fn check_source(
    worker: &Worker,
    session: &Session,
    connector: &SourceConnector,
    facts: Option<&StartupFacts>,
    checks: &mut Checks,
) {
    let predecessor = match facts {
        Some(facts) => Predecessor::find(session, connector, facts).await,
        None if checks.has_failed(Subject::Kafka) => None,
        None => match StartupFacts::read(worker, connector, session).await {
            Ok(facts) => Predecessor::find(session, connector, &facts).await,
            // The check of the start has reported that failure.
            Err(_) => None,
        },
    };
    let Some(predecessor) = predecessor else {
        return;
    };
    if predecessor.changed_defaults().next().is_none() {
        return;
    }
    match Box::pin(SourceFacts::read(session, connector)).await {
        Ok(facts) => {
            for notice in source_notices(predecessor, &facts) {
                checks.warn(Subject::ChangedDefault, notice);
            }
        }
        Err(failure) => {
            let reason = failure
                .diagnostic()
                .within("the defaults that have changed");
            checks.add(Subject::ChangedDefault, Outcome::not_checked(reason));
        }
    }
}

/// Adds a warning for each changed default that affects a sink.
pub(crate) async fn check_sink(db: &Transactional, connector: &SinkConnector, checks: &mut Checks) {
    // The check of the inbox reports offsets that cannot be read.
    if let Ok(true) = sink::has_offsets_of_earlier_release(db, connector).await {
        for notice in sink_notices(connector) {
            checks.warn(Subject::ChangedDefault, notice);
        }
    }
}

fn sink_notices(connector: &SinkConnector) -> Vec<Diagnostic> {
    let predecessor = Predecessor::Walpost(None);
    predecessor
        .changed_defaults()
        .filter(|default| (default.affects_sink)(connector))
        .map(|default| notice(default, predecessor).steps(steps(KEEP, default.lines.general())))
        .collect()
}

fn source_notices(predecessor: Predecessor, facts: &SourceFacts<'_>) -> Vec<Diagnostic> {
    let mut notices = Vec::new();
    for default in predecessor.changed_defaults() {
        // Each transform has its own property, and so its own notice.
        let mut objects_by_alias = BTreeMap::<_, Vec<String>>::new();
        for case in (default.cases)(facts) {
            objects_by_alias
                .entry(case.alias)
                .or_default()
                .extend(case.object);
        }
        for (alias, objects) in objects_by_alias {
            let Some(lines) = default.lines.for_source(facts, alias) else {
                continue;
            };
            let mut notice = notice(default, predecessor);
            if !objects.is_empty() {
                let objects = some_of(objects, NAMED_OBJECTS);
                notice = notice.detail(format!("This concerns {objects}."));
            }
            // An option in the connector would have no effect on the worker's converter.
            let is_for_worker = matches!(default.lines, Lines::OfConverter(..))
                && !facts.connector.set_properties.contains("value.converter");
            let instruction = if is_for_worker {
                "Only if you need the former result, set beside the worker's value.converter"
            } else {
                KEEP
            };
            notices.push(notice.steps(steps(instruction, lines)));
        }
    }
    notices
}

fn notice(default: &ChangedDefault, predecessor: Predecessor) -> Diagnostic {
    let (program, page) = match predecessor {
        Predecessor::Debezium => (
            "Debezium",
            "docs/debezium-compatibility.md#different-defaults",
        ),
        Predecessor::Walpost(_) => (
            "The release that has stored the offset",
            "docs/upgrades.md#changed-defaults",
        ),
    };
    Diagnostic::new(default.now)
        .detail(format!("{program} {}.", default.before))
        .see(page)
}

fn steps(instruction: &str, lines: Vec<(String, String)>) -> Vec<Step> {
    let instructions = std::iter::once(instruction).chain(std::iter::repeat(""));
    instructions
        .zip(lines)
        .map(|(instruction, (property, value))| {
            Step::setting(instruction, &property, &value).manual()
        })
        .collect()
}
