//! Warnings about what changes for the application, beside the records that can be compared.

use super::catalog::{Column, Kind, any, count, names};
use super::columns::is_creation_time;
use super::layout::Layout;
use super::marker::Marker;
use super::questions::Questions;
use crate::common::error::Failure;
use crate::common::shell::quoted;
use crate::postgres::Session;

pub(super) async fn warn(
    session: &Session,
    layout: &Layout<'_>,
    questions: &mut Questions<'_>,
) -> Result<(), Failure> {
    let table = layout.table;
    let id = layout.id;
    for column in table.columns.iter().filter(|it| names_receiver(it)) {
        let name = &column.name;
        let sql = &column.sql;
        let several = format!(
            "{sql}::text <> (SELECT min({sql}::text) FROM {})",
            table.rows()
        );
        let is_chosen = table.filter.as_ref().is_some_and(|it| it.contains(name));
        if !is_chosen
            && (any(session, table, &several).await? || !any(session, table, "true").await?)
        {
            let condition = quoted(&format!("{sql} = '…'"));
            questions.advise(
                format!("walpost publishes and marks the rows of every {name}"),
                format!("If the relay sends only some to Kafka, give --where {condition}."),
            );
        }
    }
    if let Some(Column { name, sql, .. }) = layout.headers.filter(|it| !it.computed) {
        // A text column may hold invalid JSON, so it is not cast.
        let member = format!(r#"substring({sql}::text from '"id"\s*:\s*"?([^",}}]*)')"#);
        if any(session, table, &format!("{member} <> {}::text", id.sql)).await? {
            questions.warn(format!(
                "the header id in {name} is replaced with the value of column {}",
                id.name
            ));
        }
    }
    // The router reads a default only for the id and the key, and none of a bytea column.
    let has_default = |it: &&Column| it.nullable && it.default.is_some() && it.kind != Kind::Bytes;
    for column in std::iter::once(id).chain(layout.key).filter(has_default) {
        questions.advise(
            format!(
                "an explicit NULL in {} is sent as the column's default",
                column.name
            ),
            "Drop the default if the application inserts NULL.",
        );
    }
    let empty = left_empty(session, layout).await?;
    if !empty.is_empty() {
        questions.advise(
            format!(
                "every sent row has {}, which marking leaves empty",
                names(empty)
            ),
            "If the cleanup needs that, set it in mark.sent.statement, and grant UPDATE on it.",
        );
    }
    Ok(())
}

/// Whether the column may say which handler or queue a row is for.
fn names_receiver(column: &Column) -> bool {
    let plain = column.plain();
    let stem = ["id", "name"]
        .iter()
        .find_map(|end| plain.strip_suffix(end));
    let is_named = |word: &&str| stem.unwrap_or(&plain).ends_with(word);
    matches!(column.kind, Kind::Text | Kind::Enum | Kind::Integer)
        && ["handler", "listener", "queue"].iter().any(is_named)
}

/// The columns that the relay seems to fill, and marking does not.
async fn left_empty<'t>(
    session: &Session,
    layout: &Layout<'t>,
) -> Result<Vec<&'t Column>, Failure> {
    let Marker::Update { set, unsent, sent } = &layout.marker else {
        return Ok(Vec::new());
    };
    let table = layout.table;
    let mut empty = Vec::new();
    if !any(session, table, sent).await? {
        return Ok(empty);
    }
    let unsent_rows = count(session, table, unsent).await?;
    let known = set.iter().map(|(it, _)| *it).chain(layout.record_columns());
    let known: Vec<&Column> = known.chain(layout.order.columns.iter().copied()).collect();
    for column in table
        .columns
        .iter()
        .filter(|it| it.nullable && it.default.is_none())
    {
        let is_null = |rows: &str| format!("({rows}) AND {} IS NULL", column.sql);
        if known.iter().any(|it| it.name == column.name)
            || table.is_referenced(column)
            || any(session, table, &is_null(sent)).await?
        {
            continue;
        }
        let starts_empty = match unsent_rows {
            // Then no row shows what the application fills in.
            0 => column.kind == Kind::Timestamp && !is_creation_time(column),
            _ => 2 * count(session, table, &is_null(unsent)).await? >= unsent_rows,
        };
        empty.extend(starts_empty.then_some(column));
    }
    Ok(empty)
}
