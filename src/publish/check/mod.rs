//! Tries what the start of a source needs, and changes nothing. For `check`, `init` and `shadow`.

pub(crate) mod broker;
pub(crate) mod plan;
pub(crate) mod rehearsal;
pub(crate) mod repetition;

use super::database_reset::DatabaseReset;
use super::hiding_entries::verify_entries;
use super::key_refusals::JudgedTables;
use super::ownership;
use super::startup::table_wait::{are_stored_tables_dropped, table_problem};
use super::table_findings::TableFindings;
use super::unseen_columns::{TypeReview, continued_omission, undecided};
use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::record::wall_clock_ms;
use crate::common::text::counted;
use crate::config::{DeadLetters, SnapshotMode, SourceConnector, Worker};
use crate::deadletter::Log;
use crate::kafka::{Inspector, TransportMode};
use crate::offset::OffsetStore;
use crate::postgres::{NEWEST_TESTED_MAJOR, ServerIdentity, Session};
use crate::producer::{BatchSize, RecordLimits, probe_transport, producer_options};
use crate::records::{RecordBuilder, route_table, verify_hidden};
use crate::source::tables::Review;
use crate::source::{
    Catalog, Deselected, Inventory, LastListing, Preflight, Replication, ReplicationSlot,
    SYNCHRONOUS_STANDBY, Server, check_snapshot, find_table_wait, follow_outboxes,
    unmatched_entries,
};
use crate::start::{Gatherer, Purpose, StartupFacts, Step, known_in, listing_in};
use crate::verify::outbox::Comparison;
use broker::{check_transaction_timeout, topic_creation_warning};
use plan::{CheckedStart, check_plan};
use repetition::{add_preflight_outcome, is_part_of_failure, without_repeated_steps};

/// Checks all that a source needs. `checks` already has the result of [`probe`]. Returns what
/// [`check_startup`] does.
pub(crate) async fn check_source(
    worker: &Worker,
    connector: &SourceConnector,
    checks: &mut Checks,
) -> Option<(Session, SourceConnector, Option<CheckedStart>)> {
    if !checks.has_failed(Subject::Kafka)
        && let Some(warning) = topic_creation_warning(connector).await
    {
        checks.warn(Subject::Topics, warning);
    }
    check_startup(worker, connector, false, checks).await
}

/// Returns a session, the connector with that server and the current names of its tables, and its start,
/// if that could be planned. See [`Purpose::Check`] for `has_lacked_publication`.
pub(crate) async fn check_startup(
    worker: &Worker,
    connector: &SourceConnector,
    has_lacked_publication: bool,
    checks: &mut Checks,
) -> Option<(Session, SourceConnector, Option<CheckedStart>)> {
    let kafka_answers = !checks.has_failed(Subject::Kafka);
    if kafka_answers {
        check_transaction_timeout(connector, checks).await;
    }
    if connector.heartbeat.interval.is_some()
        && let Err(failure) = RecordBuilder::new(connector, "").convert_heartbeat(wall_clock_ms())
    {
        checks.add(Subject::Heartbeat, Outcome::Failed(failure));
    }
    let opened = Session::open(&connector.database, "check").await;
    let session = opened
        .map_err(|it| checks.add(Subject::Postgres, Outcome::Failed(it)))
        .ok()?;
    let mut connector = check_server(&session, connector, checks).await;
    let mut gathering = if kafka_answers {
        let purpose = Purpose::Check {
            has_lacked_publication,
        };
        Some(Box::pin(Gatherer::read(worker, &connector, &session, purpose)).await)
    } else {
        None
    };
    let mut earlier = LastListing::default();
    if let Some(Ok(gatherer)) = &mut gathering {
        let verified = gatherer.run_through(Step::SlotOwner, &connector);
        // The remaining checks would advise changes to the owner's publication.
        if let Err(failure) = verified.await {
            checks.add(Subject::Startup, Outcome::Failed(failure));
            return None;
        }
        let facts = gatherer.facts();
        for warning in &facts.owner_warnings {
            checks.warn(Subject::Startup, warning.diagnostic());
        }
        if let Some(outcome) = table_wait(worker, &session, &connector, facts)
            .await
            .transpose()
        {
            checks.add(Subject::Startup, outcome);
            return None;
        }
        earlier = listing_in(facts);
        let known = facts.stored_tables().all();
        let inventory = Inventory::read(&session, &connector, &known).await;
        if let Err(failure) = &inventory {
            let text = failure.diagnostic().within("renamed and deselected tables");
            checks.add(Subject::Records, Outcome::not_checked(text));
        }
        if let Ok((found, _)) = inventory {
            let deselected = Deselected::find(&connector, route_table, &found);
            for text in deselected.warnings {
                checks.warn(Subject::Records, text);
            }
            for text in deselected.problems {
                checks.add(
                    Subject::Records,
                    Outcome::Failed(Failure::of(Class::Config, text)),
                );
            }
            connector = follow_outboxes(&connector, route_table, found.renamed);
        }
        if facts.stored.is_some()
            && let Some(reset) = DatabaseReset::find(&session, worker, &connector).await
            && let found = Box::pin(Preflight::for_run(
                &session,
                &connector,
                route_table,
                &earlier,
            ))
            .await
            && let Some(problem) = reset.explain(Preflight::failures(&found))
        {
            checks.add(Subject::Startup, Outcome::Failed(problem));
            return None;
        }
        Box::pin(check_unseen_columns(
            &session,
            &mut connector,
            facts,
            checks,
        ))
        .await;
    }
    if let Some(Ok(gatherer)) = &mut gathering {
        let checked = gatherer.run_through(Step::Wal, &connector);
        if let Err(failure) = checked.await {
            let text = failure
                .diagnostic()
                .within("whether the server was restored");
            checks.add(Subject::Startup, Outcome::not_checked(text));
        }
        let verified = gatherer
            .run_through(Step::PublicationSwitch, &connector)
            .await;
        // First, because the remedies of the other checks assume that the publication is the right one.
        if let Err(failure) = verified {
            checks.add(Subject::Startup, Outcome::Failed(failure));
            gathering = None;
        }
    }
    check_objects(worker, &session, &connector, &earlier, checks).await;
    let gathered = match gathering {
        Some(Ok(gatherer)) => Some(finish(gatherer, &connector, checks).await),
        Some(Err(failure)) => Some(Err(failure)),
        None => None,
    };
    let start = match gathered {
        Some(Ok(facts)) => check_plan(&connector, &session, facts, checks).await,
        Some(Err(failure)) => {
            checks.add(Subject::Startup, Outcome::Failed(failure));
            None
        }
        None => {
            if connector.snapshot.mode != SnapshotMode::NoData
                && let Ok(None) = ReplicationSlot::of(&session, &connector).state().await
                && let Err(failure) = check_snapshot(&session, &connector).await
            {
                checks.add(Subject::Startup, Outcome::Failed(failure));
            }
            None
        }
    };
    Some((session, connector, start))
}

/// Runs the remaining steps. The last one needs a copy of the slot, which a start does not.
async fn finish(
    mut gatherer: Gatherer<'_>,
    connector: &SourceConnector,
    checks: &mut Checks,
) -> Result<StartupFacts, Failure> {
    gatherer.run_through(Step::Preconditions, connector).await?;
    if let Err(failure) = gatherer.run_through(Step::Publication, connector).await {
        let text = failure
            .diagnostic()
            .within("whether the publication was missing for a time");
        checks.add(Subject::Startup, Outcome::not_checked(text));
    }
    gatherer.finish(connector).await
}

/// A warning if `run` would wait for a table.
async fn table_wait(
    worker: &Worker,
    session: &Session,
    connector: &SourceConnector,
    facts: &StartupFacts,
) -> Result<Option<Outcome>, Failure> {
    if !connector.waits_for_table || facts.is_slot_active() {
        return Ok(None);
    }
    let would_wait = if facts.stored.is_some() {
        let preflight = Box::pin(ownership::preflight(
            session, worker, connector, false, None,
        ))
        .await;
        match preflight {
            Ok(found) if found.outdated.is_empty() => false,
            Ok(found) if found.has_lost_all_tables() => true,
            _ => are_stored_tables_dropped(session, facts).await?,
        }
    } else {
        let new_wait = find_table_wait(session, connector, &facts.server).await?;
        new_wait.is_some() || facts.has_waited
    };
    if !would_wait {
        return Ok(None);
    }
    Ok(table_problem(session, connector).await?.map(|problem| {
        let waiting =
            "would wait for a table (table.wait.enabled), so the remaining checks were skipped";
        Outcome::warning(Diagnostic::new(waiting).caused_by(problem))
    }))
}

/// Returns the connector with only this session's server.
async fn check_server(
    session: &Session,
    connector: &SourceConnector,
    checks: &mut Checks,
) -> SourceConnector {
    let service = Server::new(session).service().await;
    if let Some(service) = service {
        checks.add(Subject::Service, service.name.to_owned());
        if let Some(risk) = service.slot_risk(&connector.slot.name) {
            checks.warn(Subject::Service, risk);
        }
    }
    if connector.slot.failover {
        let risk = Server::new(session).failover_slot_risk(service).await;
        checks.warn_if_found(Subject::Failover, risk);
    }
    let slot = ReplicationSlot::of(session, connector).state().await;
    let failover = slot.ok().flatten().and_then(|slot| slot.failover);
    if failover.unwrap_or(connector.slot.failover) {
        let wait = Server::new(session).inactive_standby_slots().await;
        checks.warn_if_found(Subject::Failover, wait);
    }
    let server = Server::new(session).identify(&connector.database).await;
    let is_untested = server
        .as_ref()
        .is_ok_and(|it| it.version / 10_000 > NEWEST_TESTED_MAJOR);
    checks.add(Subject::Postgres, server.map(|it| describe(session, &it)));
    if is_untested {
        let text = format!(
            "the server is newer than Postgres {NEWEST_TESTED_MAJOR}, the newest version that is \
             tested, so large transactions are not streamed and delay events; upgrade walpost"
        );
        checks.warn(Subject::Postgres, text);
    }
    let connector = connector.at(session.host());
    let replication = Replication::open(&connector.database).await;
    let opened = replication.map(|_| "opened a replication connection".to_owned());
    checks.add(Subject::Replication, opened);
    let risk = Server::new(session).standby_feedback_risk().await;
    checks.warn_if_found(Subject::Replication, risk);
    let is_synchronous = Server::new(session).would_be_synchronous_standby().await;
    let warning = is_synchronous.map(|it| it.then_some(SYNCHRONOUS_STANDBY));
    checks.warn_if_found(Subject::SynchronousReplication, warning);
    connector
}

fn check_hidden_columns(
    connector: &SourceConnector,
    findings: &TableFindings,
    checks: &mut Checks,
) {
    if let Err(failure) = verify_hidden(connector, &findings.exposed_columns) {
        checks.add(Subject::Records, Outcome::Failed(failure));
        return;
    }
    for column in &findings.exposed_columns {
        checks.warn(Subject::Records, column.text.clone());
    }
}

/// Fails if the connector would stop before a hidden value, at its start or at a table's next change.
pub(crate) async fn verify_nothing_is_exposed(
    session: &Session,
    connector: &SourceConnector,
    earlier: &LastListing,
) -> Result<(), Failure> {
    verify_names(session, connector, earlier).await?;
    let findings = TableFindings::read(Catalog::new(session), connector).await?;
    verify_hidden(
        connector,
        &findings
            .without_undecided(connector, earlier)
            .exposed_columns,
    )
}

/// Fails if a start would stop at a name that nobody has decided on. Returns the warnings for what it would leave out.
async fn verify_names(
    session: &Session,
    connector: &SourceConnector,
    earlier: &LastListing,
) -> Result<Vec<Diagnostic>, Failure> {
    let review = Review::read(Catalog::new(session), connector, route_table, earlier);
    let Some(review) = Box::pin(review).await? else {
        return Ok(Vec::new());
    };
    match review.stop_at_start(connector) {
        Some(stop) => Err(stop),
        None => Ok(review.warnings),
    }
}

/// Reports the columns of unknown types that earlier records lacked, and leaves them out where a start would.
async fn check_unseen_columns(
    session: &Session,
    connector: &mut SourceConnector,
    facts: &StartupFacts,
    checks: &mut Checks,
) {
    // The review below reports a catalog that cannot be read.
    if let Ok(Some(warning)) = continued_omission(session, connector, facts).await {
        connector.routing.values.include_unknown = Some(false);
        return checks.warn(Subject::Records, warning);
    }
    let known = known_in(facts);
    let has_offset = facts.stored.is_some();
    let position = facts.server.wal_position;
    match TypeReview::read(session, connector, &known, has_offset, position).await {
        Ok(TypeReview::Passed(_)) => {}
        Ok(TypeReview::Unseen(paths)) => {
            checks.add(Subject::Records, Outcome::Failed(undecided(&paths)))
        }
        Err(failure) => {
            let text = failure.diagnostic().within("columns of unknown types");
            checks.add(Subject::Records, Outcome::not_checked(text));
        }
    }
}

async fn check_names(session: &Session, connector: &SourceConnector, checks: &mut Checks) {
    match unmatched_entries(Catalog::new(session), connector, |_| true).await {
        Ok(unmatched) => {
            for text in unmatched {
                if !is_part_of_failure(checks, &text) {
                    checks.warn(Subject::DatabaseObjects, text);
                }
            }
        }
        Err(failure) => checks.add(Subject::DatabaseObjects, Outcome::not_checked(&failure)),
    }
}

/// Checks the tables, the publication, and walpost's own topics.
async fn check_objects(
    worker: &Worker,
    session: &Session,
    connector: &SourceConnector,
    earlier: &LastListing,
    checks: &mut Checks,
) {
    let kafka_answers = !checks.has_failed(Subject::Kafka);
    let (left_out, undecided) = match verify_names(session, connector, earlier).await {
        Ok(warnings) => (warnings, None),
        Err(failure) => (Vec::new(), Some(failure)),
    };
    let remedy = undecided.as_ref().map(|it| it.diagnostic().page);
    for outcome in Preflight::outcomes(session, connector, route_table, earlier).await {
        // The failure says the same as the warnings that refer to its page.
        if !matches!(&outcome, Outcome::Warning(it) if it.page.is_some() && Some(&it.page) == remedy.as_ref())
        {
            add_preflight_outcome(checks, outcome);
        }
    }
    for warning in left_out {
        checks.warn(Subject::Records, warning);
    }
    if let Some(failure) = undecided {
        checks.add(Subject::Records, Outcome::Failed(failure));
    }
    match verify_entries(Catalog::new(session), connector, earlier).await {
        Ok(None) => {}
        Ok(Some(warning)) => checks.warn(Subject::Records, warning),
        Err(failure) => checks.add(Subject::Records, Outcome::Failed(failure)),
    }
    check_names(session, connector, checks).await;
    match TableFindings::read(Catalog::new(session), connector).await {
        Ok(findings) => {
            let findings = findings.without_undecided(connector, earlier);
            for text in &findings.incomplete_keys {
                let failure = Failure::config(text);
                checks.add(Subject::DatabaseObjects, Outcome::Failed(failure));
            }
            check_hidden_columns(connector, &findings, checks);
            for text in findings.unskipped {
                checks.warn(Subject::Records, text);
            }
        }
        Err(failure) => checks.add(Subject::DatabaseObjects, Outcome::Failed(failure)),
    }
    let judged = Box::pin(JudgedTables::read(Catalog::new(session), connector)).await;
    for failure in judged.map_or_else(|failure| vec![failure], |judged| judged.refusals) {
        checks.add(Subject::Records, Outcome::Failed(failure));
    }
    if kafka_answers {
        checks.add(
            Subject::Offsets,
            OffsetStore::check_location(worker, connector).await,
        );
    }
    if kafka_answers && let Some(topics) = connector.errors.letters_in_use() {
        let log = Log::new(&connector.name, topics, &connector.delivery.producer);
        let outcome = check_dead_letters(&log, topics, topics.by_aggregate).await;
        checks.add(Subject::DeadLetters, outcome);
    }
    if connector.recovery.mark_statement.is_some() || connector.recovery.unsent_condition.is_some()
    {
        let outcome = crate::mark::check(session, connector).await;
        checks.add(Subject::Marking, outcome);
    }
    if kafka_answers
        && connector.recovery.reads_topics()
        && let Some(outcome) = check_comparison(session, connector).await.transpose()
    {
        let outcome = outcome.map_err(|failure| without_repeated_steps(checks, failure));
        checks.add(Subject::Comparison, outcome);
    }
}

fn describe(session: &Session, server: &ServerIdentity) -> String {
    format!(
        "{} {}, version {}.{}, database {}",
        if server.in_recovery {
            "standby"
        } else {
            "primary"
        },
        session.host(),
        server.version / 10_000,
        server.version % 10_000,
        server.database,
    )
}

/// Whether the producer's settings are valid, and a broker answers with its credentials.
pub(crate) async fn probe(worker: &Worker, connector: &SourceConnector) -> Result<String, Failure> {
    let options = producer_options(worker, connector, BatchSize::default());
    RecordLimits::new(&options)?;
    let inspector = Inspector::open(&connector.delivery.producer)?;
    inspector.check_brokers().await?;
    if TransportMode::of(&connector.delivery) == TransportMode::Default {
        return Ok("connected to a broker".to_owned());
    }
    let choice = Box::pin(probe_transport(&options)).await?;
    Ok(format!("connected to a broker with transport {choice}"))
}

/// Whether the dead-letter topic, and the audit topic if `audited`, can be used; nothing is created.
pub(crate) async fn check_dead_letters(
    log: &Log,
    topics: &DeadLetters,
    audited: bool,
) -> Result<Outcome, Failure> {
    log.validate(audited).await?;
    if let Some(warning) = log.retention_warning(true).await {
        return Ok(Outcome::warning(warning));
    }
    Ok(if log.exists().await? {
        log.describe_existing().await?
    } else {
        Outcome::Passed(format!("would create topic {:?}", topics.topic))
    })
}

/// Checks what recovery and verification need. There is nothing to report while no topic exists.
async fn check_comparison(
    session: &Session,
    connector: &SourceConnector,
) -> Result<Option<String>, Failure> {
    let mut comparison = Comparison::open(session, connector, None).await?;
    let count = comparison.check_topics().await?;
    let topics = counted(count, "topic", "topics");
    Ok((count > 0).then(|| {
        format!("walpost may read the outbox and {topics}, so it can find events that Kafka lacks")
    }))
}
