//! Which tables a polling relay may read.

use super::catalog::{self, Table, plain};
use super::{columns, marker};
use crate::common::error::Failure;
use crate::postgres::Session;

/// Tables with these words in their name have the columns of an outbox, but are not one.
const OTHERS: [&str; 6] = [
    "inbox",
    "deadletter",
    "dlq",
    "archive",
    "history",
    "received",
];

/// How much a table looks like a polled outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    /// Only by its name, as a relay's table of locks or offsets does too.
    Name,
    Columns,
    NameAndColumns,
}

fn likeness(table: &Table) -> Option<Likeness> {
    let name = plain(&table.name.table);
    if OTHERS.iter().any(|word| name.contains(word)) {
        return None;
    }
    let has_payload = columns::payload(table).is_some();
    if plain(&table.label()).contains("outbox") {
        return Some(if has_payload {
            Likeness::NameAndColumns
        } else {
            Likeness::Name
        });
    }
    // Chat messages and calendar events have a body and a status too, but no topic or payload.
    let has_topic = columns::topic_column(table).is_some();
    let is_event = columns::payload(table)
        .is_some_and(|it| it.plain().contains("payload") || it.plain() == "serializedevent");
    // `completion_date` is Spring Modulith's.
    let published =
        |it: &&catalog::Column| it.plain().contains("published") || it.plain() == "completiondate";
    let markers = marker::candidates(table);
    let fits = if has_topic {
        has_payload && (is_event || !markers.is_empty())
    } else {
        is_event && markers.iter().any(published)
    };
    fits.then_some(Likeness::Columns)
}

/// The tables that look most like a polled outbox, as `schema.table`, and whether they are named like one.
pub(in crate::cli::commands::init) async fn candidates(
    session: &Session,
) -> Result<(Vec<String>, bool), Failure> {
    let tables = catalog::plausible(session).await?;
    let best = tables.iter().filter_map(likeness).max();
    let tables = tables
        .iter()
        .filter(|it| best.is_some() && likeness(it) == best);
    Ok((
        tables.map(Table::label).collect(),
        best == Some(Likeness::NameAndColumns),
    ))
}
