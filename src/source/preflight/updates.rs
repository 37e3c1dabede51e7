//! The warning about an outbox whose publication has no updates, with the step that adds them where that is safe.

use std::collections::BTreeSet;

use super::Check;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::Router;
use crate::postgres::identifier;
use crate::source::ReplicationSlot;
use crate::source::catalog::{Publication, Table};
use crate::source::publication::updates::is_created_with_updates;

/// `publication` is `None` if a start would create it. Call this once the check has found the tables' routers.
pub(super) async fn missing_updates(
    check: &Check<'_>,
    publication: Option<&Publication>,
    tables: &[Table],
) -> Result<Option<Diagnostic>, Failure> {
    let lacks_updates = match publication {
        Some(publication) => publication.inserts && !publication.updates,
        None => !is_created_with_updates(check.connector, tables),
    };
    if !lacks_updates || check.outboxes.is_empty() {
        return Ok(None);
    }
    let mut warning = Diagnostic::new(format!(
        "publication \"{}\" has no updates, so an update in the transaction that inserts an event is not published",
        check.connector.publication.name
    ))
    .detail("The event is published as it was inserted, which matters if an ORM sets its payload afterwards.")
    .see("docs/outbox-reference.md#updates-in-the-publication");
    // If `skipped.operations` drops the updates, adding them would only turn poison events into tombstones.
    if let Some(publication) = publication
        && check.connector.routing.transaction_buffer.is_some()
    {
        warning = match obstacle(check, publication).await? {
            Some(obstacle) => warning.detail(format!(
                "Do not add updates: Postgres could then reject the application's updates, because {obstacle}."
            )),
            None => warning.step(widening_step(check, publication).await?),
        };
    }
    let mut tombstone_steps = Vec::new();
    for (oid, router) in &check.outboxes {
        let has_null = tables
            .iter()
            .any(|table| table.oid == *oid && may_have_null_payload(table, router));
        let step = router.tombstone_step();
        if has_null && router.doubts_null_payloads() && !tombstone_steps.contains(&step) {
            tombstone_steps.push(step);
        }
    }
    if !tombstone_steps.is_empty() {
        warning = warning.detail("Without updates, an event with a NULL payload is poison.");
    }
    Ok(Some(warning.steps(tombstone_steps)))
}

fn may_have_null_payload(table: &Table, router: &Router) -> bool {
    match router.computed_column(&router.payload) {
        Some(payload) => payload.segments.len() == 1 && payload.references().next().is_some(),
        None => table
            .column(&router.payload)
            .is_none_or(|column| !column.not_null),
    }
}

/// Why updates are not safe. The tables of other readers count too, and so do those that a start would add.
async fn obstacle(check: &Check<'_>, publication: &Publication) -> Result<Option<String>, Failure> {
    if publication.all_tables || !publication.schemas.is_empty() {
        return Ok(Some(
            "the publication also takes future tables, which may have no primary key".to_owned(),
        ));
    }
    let restricted = publication
        .tables
        .values()
        .filter(|member| member.has_row_filter || member.column_list.is_some())
        .map(|member| &member.name)
        .min();
    if let Some((schema, table)) = restricted {
        return Ok(Some(format!(
            "{schema}.{table} has a row filter or a column list"
        )));
    }
    let mut oids: BTreeSet<u32> = publication.tables.keys().copied().collect();
    oids.extend(&check.routed);
    let oids: Vec<u32> = oids.into_iter().collect();
    let tables = check.catalog.tables(&oids).await?;
    let keyless = tables.iter().find(|table| table.lacks_identity());
    Ok(keyless.map(|table| {
        format!(
            "{} has no primary key as its replica identity",
            table.label()
        )
    }))
}

async fn widening_step(check: &Check<'_>, publication: &Publication) -> Result<Step, Failure> {
    let statement = format!(
        "ALTER PUBLICATION {} SET (publish = '{}, update')",
        identifier(&publication.name),
        publication.with_inserts
    );
    let slot = ReplicationSlot::of(check.session, check.connector);
    Ok(match slot.other_reader().await? {
        Some(reader) => {
            let instruction = format!(
                "Unless {reader} uses this publication and needs it unchanged, add updates as its owner"
            );
            Step::sql(instruction, statement).manual()
        }
        None => Step::sql("As the publication's owner, add updates", statement),
    })
}
