//! The time of sending as a marker.
//!
//! If an application writes a zero time for unsent rows, `init` sees that only in the column's default, or in a row
//! that is unsent while it runs.

use super::RelayOptions;
use super::catalog::{Column, Kind, Table, any};
use super::marker::Part;
use super::questions::Questions;
use crate::common::error::Failure;
use crate::postgres::Session;

/// The latest time that means "never". Go writes the year 1 for it, and other languages the epoch.
fn zero(column: &Column) -> &'static str {
    match column.kind {
        Kind::Integer => "0",
        _ => "'1970-01-02'",
    }
}

fn defaults_to_zero(column: &Column) -> bool {
    const ZEROS: [&str; 4] = ["'0001-01-01", "'1970-01-01", "'-infinity'", "'0'"];
    let is_zero = |it: &str| it == "0" || ZEROS.iter().any(|zero| it.starts_with(zero));
    column.default.as_deref().is_some_and(is_zero)
}

/// Whether a new row can be without a time. One that every insert fills in is when the event happened.
pub(super) fn starts_unset(column: &Column) -> bool {
    (column.nullable && column.default.is_none()) || defaults_to_zero(column)
}

/// An SQL condition for rows that have a time of sending.
pub(super) fn is_set(column: &Column) -> String {
    format!("{} > {}", column.sql, zero(column))
}

pub(super) async fn timestamp(
    session: &Session,
    table: &Table,
    column: &Column,
    options: &RelayOptions,
    questions: &mut Questions<'_>,
) -> Result<Option<Part>, Failure> {
    let name = &column.name;
    let sql = &column.sql;
    let is_first = options.sent_column.first() == Some(name);
    if is_first && !starts_unset(column) {
        return Err(Failure::config(format!(
            "--sent-column: {name} is not NULL in a new row, so it cannot tell unsent rows from sent \
             ones; name the column that does first"
        )));
    }
    let is_epoch = column.kind == Kind::Integer;
    if !options.unsent_value.is_empty() || (options.sent_value.is_some() && !is_epoch) {
        return Err(Failure::config(format!(
            "--sent-value and --unsent-value do not apply to the timestamp {name}; name the status \
             column with --sent-column"
        )));
    }
    let value = if is_epoch {
        epoch(session, table, column, options, questions).await?
    } else {
        Some("now()".to_owned())
    };
    // The plain condition matches the relay's partial index, so it is kept unless zeros occur.
    let is_zero = format!("{sql} <= {}", zero(column));
    let unsent = if defaults_to_zero(column) || any(session, table, &is_zero).await? {
        format!("({sql} IS NULL OR {is_zero})")
    } else {
        format!("{sql} IS NULL")
    };
    Ok(value.map(|value| Part { value, unsent }))
}

/// The current time in the unit that an integer column has.
async fn epoch(
    session: &Session,
    table: &Table,
    column: &Column,
    options: &RelayOptions,
    questions: &mut Questions<'_>,
) -> Result<Option<String>, Failure> {
    const UNITS: [(&str, u64); 3] = [
        ("seconds", 1),
        ("milliseconds", 1000),
        ("microseconds", 1_000_000),
    ];
    let now = |factor: u64| format!("(extract(epoch FROM now()) * {factor})::bigint");
    let read = |text: &str| match UNITS.iter().find(|(unit, _)| *unit == text) {
        Some((_, factor)) => Ok(now(*factor)),
        None => Err(Failure::config(
            "--sent-value: give seconds, milliseconds or microseconds",
        )),
    };
    if let Some(given) = &options.sent_value {
        return read(given).map(Some);
    }
    for (_, factor) in UNITS {
        let recent = format!("{} BETWEEN {1} / 2 AND {1} * 2", column.sql, now(factor));
        if any(session, table, &recent).await? {
            return Ok(Some(now(factor)));
        }
    }
    let doubt = format!("no row shows the unit of {}", column.name);
    let options = "--sent-value seconds, milliseconds or microseconds";
    questions.ask(
        (
            &doubt,
            "Unit (seconds, milliseconds or microseconds)",
            options,
        ),
        read,
    )
}
