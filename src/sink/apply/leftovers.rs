//! Events that still wait in the inbox when `apply.versions` is no longer `delta`.
//!
//! Their offsets are committed, and nothing would release them. The sink therefore refuses to start until the
//! operator has skipped each key's missing version with `inbox_repair`. It then applies the key's waiting
//! events in the order of their versions, before any new record.
//!
//! Further gaps of a repaired key are skipped too, as the new setting skips them. That happens in the
//! transaction that reaches the gap, so neither a crash nor another task ever sees the key as unrepaired.

use tracing::info;

use super::inbox::{ATTEMPT, text_array};
use super::read_model::{ReadModel, Rejection};
use super::waiting;
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::text::counted;
use crate::config::{SinkConnector, Topics, Versions};
use crate::postgres::{Transactional, literal};
use crate::sink::consume::event::{Event, event_label};
use crate::sink::position::store::OffsetChanges;

/// The rows `w` of the sink's waiting events, each with the row `a` of its key. An older `inbox_repair` leaves
/// the events that it has made outdated, which do not count.
fn waiting_rows(sink: &SinkConnector, schema: &str) -> String {
    format!(
        "{schema}inbox_waiting w JOIN {schema}inbox_aggregate a USING (consumer, aggregate) \
         WHERE consumer = {} AND w.version > a.version",
        literal(&sink.name)
    )
}

/// The statement that makes the first event of each key in `rows` due.
fn skip_missing_versions(schema: &str, rows: &str) -> String {
    format!(
        "SELECT {schema}inbox_repair(consumer, aggregate, a.version, min(w.version) - 1) FROM {rows} \
         GROUP BY consumer, aggregate, a.version"
    )
}

/// The inbox's schema, followed by a dot. `None` if the sink may not read the waiting events: without
/// versions, it needs privileges on `inbox` alone.
async fn readable_schema(db: &Transactional) -> Result<Option<String>, Failure> {
    const SCHEMA: &str = "SELECT relnamespace::regnamespace::text || '.' FROM pg_class \
        WHERE oid = to_regclass('inbox_waiting') AND has_table_privilege(oid, 'SELECT') \
        AND has_table_privilege(to_regclass('inbox_aggregate'), 'SELECT')";
    db.query(ATTEMPT, SCHEMA).await?.optional_row()
}

/// Fails if an event is left that the sink cannot apply. If all are ready to be applied, returns their topic.
pub(in crate::sink) async fn require_repaired<'s>(
    db: &Transactional,
    sink: &'s SinkConnector,
) -> Result<Option<&'s str>, Failure> {
    if sink.versions == Versions::Delta {
        return Ok(None);
    }
    let Some(schema) = readable_schema(db).await? else {
        return Ok(None);
    };
    let rows = waiting_rows(sink, &schema);
    let count = format!(
        "SELECT coalesce(sum(events), 0), coalesce(sum(events) FILTER (WHERE has_gap), 0) \
         FROM (SELECT count(*) AS events, min(w.version) - 1 > a.version AS has_gap FROM {rows} \
         GROUP BY aggregate, a.version) AS keys"
    );
    let (all, unrepaired): (u64, u64) = db.query(ATTEMPT, &count).await?.row()?;
    if all == 0 {
        return Ok(None);
    }
    if unrepaired > 0 {
        return Err(refusal(unrepaired, skip_missing_versions(&schema, &rows)));
    }
    match &sink.topics {
        Topics::Named(names) if names.len() == 1 => Ok(Some(&names[0])),
        _ => Err(Failure::config(
            "events still wait in the inbox, and their topic is unknown; start the sink once with only \
             its previous topic in topics",
        )
        .coded(LogCode::SinkVersionAwaited)),
    }
}

fn refusal(events: u64, repair: String) -> Failure {
    let skip = Step::sql(
        "Otherwise skip the missing versions with inbox_repair, in the sink's database. The next start then \
         applies the waiting events in their order",
        repair,
    );
    Failure::config(format!(
        "apply.versions is no longer delta, but {} for an earlier version",
        counted(events, "event still waits", "events still wait")
    ))
    .detail("The sink has consumed the records of the waiting events, so it would never apply them.")
    .detail(
        "If the missing versions can still be replayed or resent, set apply.versions=delta until they are \
         applied. If the read model already has a later state of a key, pass that version to inbox_repair, \
         which discards the key's waiting events up to it.",
    )
    .step(skip.manual())
    .coded(LogCode::SinkVersionAwaited)
}

/// Applies the events that are left, or fails as [`require_repaired`] does.
pub(in crate::sink) async fn apply(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<(), Failure> {
    let Some(topic) = require_repaired(db, sink).await? else {
        return Ok(());
    };
    let mut ordered = sink.clone();
    ordered.versions = Versions::Delta;
    let read_model = ReadModel::open(&ordered).await?.skipping_gaps();
    let changes = OffsetChanges::default();
    let mut count = 0;
    loop {
        let due = read_model.repaired(topic).await?;
        if due.is_empty() {
            break;
        }
        let events: Vec<&Event<'_>> = due.iter().collect();
        // The message of a rejection names the event, so a guess is not enough.
        read_model.apply_next_individually();
        match read_model.apply(&changes, &events, &due).await {
            Ok(applied) => count += applied.effects.len(),
            Err(rejection) => return Err(stop_at(*rejection, &due)),
        }
    }
    info!(
        events = count,
        "applied the events that had waited for an earlier version"
    );
    waiting::delete_released(read_model.db(), &ordered).await
}

/// A rejected event stops the sink whatever `errors.tolerance` says, because only `delta` keeps the key's later
/// events waiting behind it.
fn stop_at(rejection: Rejection, due: &[Event<'static>]) -> Failure {
    if rejection.failure.class() != Class::Poison {
        return rejection.failure;
    }
    let in_batch = rejection.index.and_then(|index| due.get(index));
    let event = match rejection.waited.as_deref().or(in_batch) {
        Some(event) => event_label(&event.id, event.get("type")),
        None => "an event".to_owned(),
    };
    Failure::config(format!("apply {event}, which has waited for an earlier version"))
        .caused_by(rejection.failure)
        .detail(
            "Fix the cause, and start the sink again. For a waiting event, errors.tolerance applies only \
             with apply.versions=delta.",
        )
        .coded(LogCode::SinkVersionAwaited)
}

/// Makes the next waiting event of each key of `events` due. Call it in the transaction that applies them.
pub(super) async fn skip_next_gaps(
    db: &Transactional,
    sink: &SinkConnector,
    events: &[&Event<'_>],
) -> Result<(), Failure> {
    let keys = text_array(events.iter().filter_map(|event| event.key.as_deref()));
    let rows = format!("{} AND aggregate = ANY ({keys})", waiting_rows(sink, ""));
    let repair = skip_missing_versions("", &rows);
    db.session().run(ATTEMPT, &repair).await
}
