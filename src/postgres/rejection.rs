//! Describes an error whose text may quote row data, from the fields that hold only names.
//!
//! The SQLSTATE and the reporting routine identify the error in every language of `lc_messages`.

use tokio_postgres::error::DbError;

use super::sqlstate::sqlstate;
use crate::common::error::Failure;

/// The exceptions of `sql/inbox.sql` that an event can cause, by their text in every release.
const OF_INBOX: [(&str, &str); 2] = [
    (
        "version must be at least 1 and come with its aggregate",
        "the version is below 1 or the key is missing; apply.versions needs a key, and versions that \
         start at 1",
    ),
    (
        "event_id or aggregate is too long for an index: 2600 bytes with consumer",
        "the event's id or key is too long for the inbox, which allows 2600 bytes including the \
         sink's name",
    ),
];

/// The names of some SQLSTATEs, including those of `sql/guards.sql`.
const CONDITIONS: [(&str, &str); 18] = [
    ("21000", "more than one row where only one is allowed"),
    ("22001", "value too long"),
    ("22003", "numeric value out of range"),
    ("22007", "invalid date or time format"),
    ("22008", "date or time out of range"),
    ("22012", "division by zero"),
    ("22P02", "invalid input syntax for a data type"),
    ("22P05", "unsupported character or Unicode escape"),
    ("23001", "foreign key violation"),
    ("23502", "not-null violation"),
    ("23503", "foreign key violation"),
    ("23505", "unique violation"),
    ("23514", "check violation"),
    ("23P01", "exclusion violation"),
    ("P0002", "a query returned no row"),
    ("P0003", "a query returned more than one row"),
    ("WP002", "state transition not allowed"),
    ("WP003", "change without an outbox event"),
];

/// The server's routine for `RAISE`, whose text may quote anything under any code.
pub(super) const RAISE: &str = "exec_stmt_raise";

/// `None` if the server's own message cannot quote data.
pub(super) fn describe(error: &DbError) -> Option<String> {
    let code = error.code().code();
    let routine = error.routine().unwrap_or_default();
    let what = match routine {
        RAISE => match OF_INBOX.iter().find(|(text, _)| *text == error.message()) {
            Some((_, meaning)) => return Some((*meaning).to_owned()),
            None => match error.where_().and_then(function_name) {
                Some(name) => format!("function {name} raised an exception"),
                None => "a function raised an exception".to_owned(),
            },
        },
        _ if !quotes_values(code) => return None,
        // Both have the SQLSTATE of a check violation.
        "ExecFindPartition" if code == "23514" => {
            let table = error.table().unwrap_or_default();
            return Some(format!(
                "no partition of table {table:?} exists for the row; create the missing partition"
            ));
        }
        "ExecPartitionCheckEmitError" => {
            let table = error.table().unwrap_or_default();
            return Some(format!(
                "the row is outside the bounds of partition {table:?}"
            ));
        }
        _ if is_number_for_date(code, error.message()) => format!("{REJECTED}: {NUMERIC_DATE}"),
        _ => REJECTED.to_owned(),
    };
    let condition = CONDITIONS.iter().find(|(its, _)| *its == code);
    let condition = condition.map_or_else(String::new, |(_, name)| format!("{name}: "));
    Some(format!("{condition}{what}{}", names(error)))
}

const NUMERIC_DATE: &str = "it is a number, as dates and times are by default in Debezium's format; convert \
    the number in the statement, or set time.precision.mode=isostring in the source, skip the old \
    records by setting the sink's offsets (docs/sink-offsets.md#set-offsets), and take a snapshot of the table";

/// Whether a date or time was to be read from an integer. In every translation, the quoted value follows
/// the first colon.
fn is_number_for_date(code: &str, message: &str) -> bool {
    // A negative number is taken for a time zone.
    const DATE_ERRORS: [&str; 3] = ["22007", "22008", "22009"];
    let (_, quoted) = message.split_once(':').unwrap_or_default();
    let value = quoted.trim_matches(|c: char| !c.is_alphanumeric());
    DATE_ERRORS.contains(&code) && value.parse::<u64>().is_ok()
}

/// Replaces the failure of a query with a user's condition, because the server's message may quote the
/// condition or a value.
pub(crate) fn condition_failure(failure: &Failure) -> Failure {
    let code = sqlstate(failure).unwrap_or_default();
    let flaw = match code {
        "25006" => "writes",
        "42601" => "has a syntax error",
        "42703" => "names an unknown column",
        "42883" => "needs an unknown function or operator",
        _ => "has failed; try it in psql",
    };
    Failure::config(format!("the condition {flaw} (SQLSTATE {code})"))
}

pub(super) const REJECTED: &str = "the server rejected a value";

pub(super) fn quotes_values(code: &str) -> bool {
    let classes = ["21", "22", "23", "P0", "WP"];
    classes.iter().any(|class| code.starts_with(class))
}

/// The objects that the error is about.
pub(super) fn names(error: &DbError) -> String {
    let too_short = too_short_type(error);
    [
        ("by constraint", error.constraint()),
        ("for column", error.column()),
        ("of table", error.table()),
        ("of type", error.datatype().or(too_short.as_deref())),
    ]
    .into_iter()
    .filter_map(|(role, name)| Some(format!(" {role} {:?}", name?)))
    .collect()
}

/// The type that a value is too long for, as `format_type` writes it. Only the message has its length,
/// which is the one number in every translation.
pub(super) fn too_short_type(error: &DbError) -> Option<String> {
    let name = match (error.code().code(), error.routine()?) {
        ("22001", "varchar" | "varchar_input") => "character varying",
        ("22001", "bpchar" | "bpchar_input") => "character",
        _ => return None,
    };
    let mut numbers = error.message().split(|c: char| !c.is_ascii_digit());
    let length = numbers.find(|digits| !digits.is_empty())?;
    Some(format!("{name}({length})"))
}

/// Whether a policy applies despite `row_security = off`, or rejects a new row. Both errors have the SQLSTATE
/// of a missing privilege.
pub(super) fn is_of_row_security(error: &DbError) -> bool {
    matches!(
        (error.code().code(), error.routine()),
        ("42501", Some("check_enable_rls" | "ExecWithCheckOptions"))
    )
}

/// The first line of a `RAISE`'s context has the function's signature. Later lines can quote statements.
fn function_name(context: &str) -> Option<&str> {
    let (before, _) = context.lines().next()?.split_once('(')?;
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || "_.$\"".contains(c);
    let name = before.rsplit(|c| !is_of_name(c)).next();
    name.filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_function_is_found_in_any_language_and_only_in_the_first_line() {
        for (context, expected) in [
            ("PL/pgSQL function a.b(text) line 3 at RAISE", Some("a.b")),
            ("PL/pgSQL-Funktion judge() Zeile 3 bei RAISE", Some("judge")),
            ("PL/pgSQL関数judge()の3行目 - RAISE", Some("judge")),
            ("PL/pgSQL function inline_code_block\nSQL \"secret(\"", None),
        ] {
            assert_eq!(function_name(context), expected, "{context}");
        }
    }

    #[test]
    fn only_an_integer_is_a_numeric_date() {
        for (code, message, expected) in [
            (
                "22007",
                r#"invalid input syntax for type date: "19737""#,
                true,
            ),
            (
                "22008",
                "Datum/Zeit-Feldwert ist außerhalb des gültigen Bereichs: »1700000000000000«",
                true,
            ),
            (
                "22009",
                r#"time zone displacement out of range: "-365""#,
                true,
            ),
            (
                "22008",
                r#"date/time field value out of range: "12:99""#,
                false,
            ),
            (
                "22008",
                r#"date/time field value out of range: "2024-13-01""#,
                false,
            ),
            ("22007", r#"invalid input syntax for type date: """#, false),
            ("22008", "timestamp out of range", false),
            ("22P02", r#"invalid input syntax for type uuid: "1""#, false),
        ] {
            assert_eq!(is_number_for_date(code, message), expected, "{message}");
        }
    }

    #[test]
    fn the_inbox_raises_these_texts() {
        for (text, _) in OF_INBOX {
            assert!(include_str!("../../sql/inbox.sql").contains(text), "{text}");
        }
    }
}
