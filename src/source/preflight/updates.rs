//! The warning about an outbox whose updates are not published or are skipped, with the step that adds them where that is safe.

use std::collections::BTreeSet;

use super::{Check, TableRouting};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::Router;
use crate::postgres::identifier;
use crate::source::ReplicationSlot;
use crate::source::catalog::{Publication, Table};
use crate::source::publication::updates::is_created_with_updates;

/// `publication` is `None` if a start would create it. Call this once the check has found the routed tables.
pub(super) async fn missing_updates(
    check: &Check<'_>,
    publication: Option<&Publication>,
    tables: &[Table],
    via_root: bool,
) -> Result<Option<Diagnostic>, Failure> {
    let connector = check.connector;
    let is_skipped = connector.routing.skips_merging();
    let lacks_updates = match publication {
        Some(publication) => publication.inserts && !publication.updates,
        None => !is_created_with_updates(connector, tables),
    };
    if !lacks_updates && !is_skipped {
        return Ok(None);
    }
    let mut has_outbox = false;
    let mut tombstone_steps = Vec::new();
    for table in tables
        .iter()
        .filter(|table| check.routed.contains(&table.oid))
    {
        for routing in check.routings(table, via_root) {
            let TableRouting::Routed(router) = routing else {
                continue;
            };
            has_outbox = true;
            let step = router.options.tombstone_step();
            if may_be_poison(table, router.options) && !tombstone_steps.contains(&step) {
                tombstone_steps.push(step);
            }
        }
    }
    // A file that skips updates asks for the row as it was inserted, but not for poison events.
    if !has_outbox || (is_skipped && tombstone_steps.is_empty()) {
        return Ok(None);
    }
    let cause = if is_skipped {
        "skipped.operations has u".to_owned()
    } else {
        format!(
            "publication \"{}\" has no updates",
            connector.publication.name
        )
    };
    let mut warning = Diagnostic::new(format!(
        "{cause}, so an update in the transaction that inserts an event is not published"
    ))
    .detail("The event is published as it was inserted, which matters if an ORM sets its payload afterwards.")
    .see("docs/outbox-reference.md#updates-in-the-publication");
    if !is_skipped && let Some(publication) = publication {
        warning = match obstacle(check, publication).await? {
            Some(obstacle) => warning.detail(format!(
                "Do not add updates: Postgres could then reject the application's updates, because {obstacle}."
            )),
            None => warning.step(widening_step(check, publication).await?),
        };
    }
    if !tombstone_steps.is_empty() {
        warning = warning.detail("Without updates, an event with a NULL payload is poison.");
    }
    Ok(Some(warning.steps(tombstone_steps)))
}

/// Whether the payload can be NULL, and would then be in doubt.
fn may_be_poison(table: &Table, router: &Router) -> bool {
    let is_nullable = match router.computed_column(&router.payload) {
        Some(payload) => payload.sole_reference().is_some(),
        None => table
            .column(&router.payload)
            .is_none_or(|column| !column.not_null),
    };
    is_nullable && router.doubts_null_payloads()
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
    if let Some(table) = restricted {
        return Ok(Some(format!("{table} has a row filter or a column list")));
    }
    let mut oids: BTreeSet<Oid> = publication.tables.keys().copied().collect();
    oids.extend(&check.routed);
    let oids: Vec<Oid> = oids.into_iter().collect();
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
