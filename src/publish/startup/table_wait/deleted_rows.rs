//! Reports that rows may have been deleted between a table's creation and its slot. Neither the snapshot nor
//! the stream has such rows.
//!
//! Postgres can only prove that a table has never had a row, so every other table gets a warning. An outbox
//! that shows deletes also asks for attention. The topic of change events equals its table either way.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::common::error::Failure;
use crate::common::lasting_losses::LastingLoss;
use crate::common::log::{LogCode, warn};
use crate::offset::PossibleLosses;
use crate::postgres::Session;
use crate::publish::context::Context;
use crate::records::route_table;
use crate::source::catalog::{Catalog, Table};
use crate::source::{TableWrites, is_change_table};

/// How long to watch the statistics. An idle session reports its deletes after 10 s.
const WATCH_TIME: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Examines the tables that the connector has waited for. The slot must exist by now.
pub(in crate::publish) async fn report(
    context: &Context,
    session: &Session,
) -> Result<(), Failure> {
    let connector = context.connector.clone();
    let losses = context.losses.clone();
    let catalog = Catalog::new(session);
    let mut outboxes = Vec::new();
    for table in catalog.selected_tables(&connector.tables).await? {
        let is_outbox = !is_change_table(&connector, route_table, &table.name);
        match TableWrites::read(session, &table).await? {
            TableWrites::None => {}
            TableWrites::Removals if is_outbox => ask_for_attention(&losses, &table),
            TableWrites::Removals | TableWrites::Rows => {
                warn!(
                    LogCode::TableUsedDuringWait,
                    "{} was in use before it was published; a snapshot delivers its rows, except any that \
                     were deleted by then",
                    table.label()
                );
                outboxes.extend(is_outbox.then_some(table));
            }
        }
    }
    if outboxes.is_empty() {
        return Ok(());
    }
    // The task may outlast the attempt, whose session would keep the setup lock.
    let session = Session::open(&connector.database, "statistics").await?;
    tokio::spawn(async move {
        if let Err(failure) = watch(&session, outboxes, &losses).await {
            debug!(%failure, "stopped looking for deleted rows");
        }
    });
    Ok(())
}

async fn watch(
    session: &Session,
    mut tables: Vec<Table>,
    losses: &PossibleLosses,
) -> Result<(), Failure> {
    let end = Instant::now() + WATCH_TIME;
    while !tables.is_empty() && Instant::now() < end {
        sleep(POLL_INTERVAL).await;
        for table in std::mem::take(&mut tables) {
            match TableWrites::read(session, &table).await? {
                TableWrites::Removals => ask_for_attention(losses, &table),
                TableWrites::Rows | TableWrites::None => tables.push(table),
            }
        }
    }
    Ok(())
}

fn ask_for_attention(losses: &PossibleLosses, table: &Table) {
    losses.raise_lasting(&LastingLoss::DeletedBeforePublication {
        table: table.label(),
    });
}
