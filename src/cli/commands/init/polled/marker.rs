//! The sent marker: the columns that tell a sent row from an unsent one, and what marking writes.
//!
//! Marking sets every status, flag and time of sending that the table has. The user is asked if the table has
//! both a status and a flag, or if its rows show that the columns disagree.
//!
//! If the table does not show the value that marks a row as sent, `init` asks, also with `--yes`: with a wrong
//! value, a rollback to the old relay would not work.

use super::RelayOptions;
use super::catalog::{Column, Kind, Table, among, any, count, names};
use super::columns;
use super::questions::Questions;
use super::sent_time;
use super::status::{self, SENT, Status};
use crate::common::error::Failure;
use crate::common::shell::option;
use crate::common::text::counted;
use crate::postgres::Session;

/// Names of a flag that is true until the row is sent.
const UNSENT_FLAGS: &str = "pending new unsent unpublished unprocessed undelivered undispatched \
    notsent notpublished notprocessed tosend topublish toprocess tobesent tobepublished needssend \
    needssending needspublish needspublishing needsprocessing pendingpublish dirty queued waiting";
/// What a status may be of, if it is the relay's.
const STATUS_OF: &str = "outbox publish publishing publication delivery send sending sent dispatch \
    relay processing process event message";
const TIME_WORDS: &str = "at on time date datetime timestamp ts";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Status,
    Flag,
    Time,
}

/// `column`'s plain name without the words around its verb: `is_sent_to_kafka` gives `sent`.
fn verb(column: &Column) -> String {
    const BEFORE: &str = "is has was been kafka event message date time";
    const AFTER: &str =
        "utc ms millis epoch flag kafka broker to datetime timestamp time date at on ts";
    let mut words = column.words();
    while words.len() > 1 && words.first().is_some_and(|word| among(word, BEFORE)) {
        words.remove(0);
    }
    while words.len() > 1 && words.last().is_some_and(|word| among(word, AFTER)) {
        words.pop();
    }
    let name = words.concat();
    // Unquoted camelCase arrives in lower case, as one word.
    let name = name.strip_prefix("is").unwrap_or(&name);
    let mut stems = AFTER.split(' ').filter_map(|word| name.strip_suffix(word));
    stems
        .find(|stem| among(stem, SENT))
        .unwrap_or(name)
        .to_owned()
}

/// Whether a plain name is like `status`, `processingstate` or `statusname`.
fn names_a_status(name: &str) -> bool {
    // Not `state_code`, which is part of an address.
    const ENDS: &str = "status state statusname statuscode statusid";
    let mut subjects = ENDS.split(' ').filter_map(|end| name.strip_suffix(end));
    subjects.any(|of| of.is_empty() || among(of, STATUS_OF))
}

fn names_a_time(column: &Column) -> bool {
    column.words().iter().any(|word| among(word, TIME_WORDS))
}

/// What `column` would be as a marker, whatever its name.
fn role(column: &Column) -> Role {
    match column.kind {
        Kind::Boolean => Role::Flag,
        Kind::Timestamp => Role::Time,
        Kind::Integer if names_a_time(column) => Role::Time,
        _ => Role::Status,
    }
}

/// The columns that are named like a marker.
pub(super) fn candidates(table: &Table) -> Vec<&Column> {
    let is_marker = |column: &&Column| {
        let verb = verb(column);
        match role(column) {
            Role::Flag => {
                flag_means_sent(column) || among(&verb, UNSENT_FLAGS) || names_a_status(&verb)
            }
            Role::Time => {
                let named = among(&verb, SENT) || among(&verb, "publication completion");
                named && sent_time::starts_unset(column)
            }
            Role::Status => {
                let typed = matches!(column.kind, Kind::Text | Kind::Enum | Kind::Integer);
                typed && (names_a_status(&column.plain()) || flag_means_sent(column))
            }
        }
    };
    let mut found: Vec<&Column> = table.columns.iter().filter(is_marker).collect();
    // Next to `sent_at`, a `publish_date` is something else.
    if found.iter().all(|it| role(it) != Role::Time) {
        found.extend(table.columns.iter().filter(|it| {
            let named = among(&verb(it), "send publish process dispatch") && !columns::delays(it);
            named && it.kind == Kind::Timestamp && sent_time::starts_unset(it)
        }));
    }
    found
}

/// Whether the column is named like `sent` or `is_send`. A bare `send` may be a request.
fn flag_means_sent(column: &Column) -> bool {
    among(&verb(column), SENT) || among(&column.plain(), "issend ispublish")
}

/// The columns that could be a marker by their type, whatever their name.
pub(super) fn possible(table: &Table) -> impl Iterator<Item = &Column> {
    table.columns.iter().filter(|column| match role(column) {
        // `resend` is from sql/outbox.sql.
        Role::Flag => column.name != "resend",
        Role::Time => sent_time::starts_unset(column) && !columns::is_creation_time(column),
        Role::Status => column.words().iter().any(|it| among(it, "status state")),
    })
}

/// How the relay records that a row is sent.
#[derive(Debug)]
pub(super) enum Marker<'t> {
    /// It keeps its position elsewhere.
    None,
    Delete,
    Update {
        /// Columns with their new values in SQL.
        set: Vec<(&'t Column, String)>,
        unsent: String,
        /// Unlike the negation of `unsent`, this leaves out failed rows.
        sent: String,
    },
}

/// One column's part in marking.
pub(super) struct Part {
    pub(super) value: String,
    pub(super) unsent: String,
}

pub(super) async fn find<'t>(
    session: &Session,
    table: &'t Table,
    options: &RelayOptions,
    questions: &mut Questions<'_>,
) -> Result<Option<Marker<'t>>, Failure> {
    let chosen = if options.no_marker {
        Some(Choice::Other(Marker::None))
    } else if options.delete_sent {
        Some(Choice::Other(Marker::Delete))
    } else if options.sent_column.is_empty() {
        choose(session, table, questions).await?
    } else {
        let given = options.sent_column.iter().map(String::as_str);
        Some(named(table, given)?)
    };
    let columns = match chosen {
        None => return Ok(None),
        Some(Choice::Other(marker)) => {
            warn_of_contradictions(session, table, &[], questions).await?;
            return Ok(Some(marker));
        }
        Some(Choice::Columns(columns)) => columns,
    };
    let time = columns.iter().copied().find(|it| role(it) == Role::Time);
    // The value options are for the status if there is one, or else for the first column.
    let valued = columns.iter().position(|it| role(it) == Role::Status);
    if let Some(index @ 1..) = valued.filter(|_| !options.unsent_value.is_empty()) {
        return Err(Failure::config(format!(
            "--unsent-value: only the first of --sent-column decides whether a row is unsent; name {} first",
            columns[index].name
        )));
    }
    let mut set = Vec::new();
    let mut conditions = None;
    let mut complete = true;
    for (index, column) in columns.iter().copied().enumerate() {
        let none = RelayOptions::default();
        let options = if index == valued.unwrap_or(0) {
            options
        } else {
            &none
        };
        let part = match role(column) {
            Role::Flag => flag(session, table, column, options, questions).await?,
            Role::Time => sent_time::timestamp(session, table, column, options, questions).await?,
            Role::Status => {
                let status = Status::read(session, table, column, time).await?;
                status.decide(flag_means_sent(column), index == 0, options, questions)?
            }
        };
        complete &= part.is_some();
        if let Some(part) = part {
            let sent = match role(column) {
                Role::Time => sent_time::is_set(column),
                Role::Flag | Role::Status => format!("{} = {}", column.sql, part.value),
            };
            set.push((column, part.value));
            conditions.get_or_insert((part.unsent, sent));
        }
    }
    // If an insert leaves it NULL, only the relay's update can set it.
    let updated = update_time(table).filter(|it| it.nullable && it.default.is_none());
    let updated = updated.filter(|_| time.is_none() && options.sent_column.is_empty());
    set.extend(updated.map(|column| (column, "now()".to_owned())));
    let chosen: Vec<&Column> = columns.into_iter().chain(updated).collect();
    warn_of_contradictions(session, table, &chosen, questions).await?;
    for column in chosen.iter().filter(|column| column.without_time_zone) {
        questions.advise(format!("{} has no time zone, and marking sets it in the database's zone", column.name), "If the relay uses another, write now() AT TIME ZONE 'UTC', with that zone, in mark.sent.statement.");
    }
    let conditions = conditions.filter(|_| complete);
    Ok(conditions.map(|(unsent, sent)| Marker::Update { set, unsent, sent }))
}

enum Choice<'t> {
    /// The first one decides whether a row is unsent.
    Columns(Vec<&'t Column>),
    Other(Marker<'t>),
}

fn named<'t, 'n>(
    table: &'t Table,
    names: impl Iterator<Item = &'n str>,
) -> Result<Choice<'t>, Failure> {
    let columns = names.map(|name| table.column("--sent-column", name.trim()));
    columns.collect::<Result<_, _>>().map(Choice::Columns)
}

/// Takes one candidate of each role, unless the rows show that the relay does not keep them in step.
async fn choose<'t>(
    session: &Session,
    table: &'t Table,
    questions: &mut Questions<'_>,
) -> Result<Option<Choice<'t>>, Failure> {
    let mut columns = candidates(table);
    // Next to `outbox_status`, a bare `status` describes the subject of the event.
    if columns.iter().any(|it| it.plain().starts_with("outbox")) {
        columns.retain(|it| !among(&it.plain(), "status state"));
    }
    columns.sort_by_key(|column| role(column) as u8);
    // Next to a flag, a status may belong to the application, and marking must not overwrite it.
    let compete = |pair: &[&Column]| role(pair[1]) == role(pair[0]) || role(pair[1]) == Role::Flag;
    // A time that no row has is probably unused, so a contradiction with it is only a warning.
    let mut in_use = Vec::new();
    for column in columns.iter().copied() {
        if role(column) != Role::Time || any(session, table, &sent_time::is_set(column)).await? {
            in_use.push(column);
        }
    }
    let doubt = if columns.is_empty() {
        "no column clearly marks sent rows".to_owned()
    } else if disagree(session, table, &in_use).await? {
        format!("{} disagree on which rows are sent", names(columns))
    } else if columns.windows(2).any(compete) {
        format!("any of {} may mark sent rows", names(columns))
    } else if let Some(column) = columns.iter().find(|it| table.is_referenced(it)) {
        // Marking must not overwrite the application's data.
        format!(
            "{} is named like a marker, but a template reads it",
            column.name
        )
    } else {
        return Ok(Some(Choice::Columns(columns)));
    };
    let question =
        "Columns that the relay sets (\"delete\" if it deletes sent rows, - for neither)";
    let options = "--sent-column, --delete-sent if the relay deletes them, or --no-marker";
    questions.ask((&doubt, question, options), |answer| match answer {
        "delete" => Ok(Choice::Other(Marker::Delete)),
        "-" => Ok(Choice::Other(Marker::None)),
        names => named(table, names.split(',')),
    })
}

/// An SQL condition for the rows that `column` shows as sent, as far as its name and values tell.
fn is_sent(column: &Column) -> Option<String> {
    match role(column) {
        Role::Flag => sent_when(column).map(|sent| format!("{} = {sent}", column.sql)),
        Role::Time => Some(sent_time::is_set(column)),
        Role::Status => Some(status::is_sent(column)),
    }
}

/// Whether a row is sent by one column and unsent by another. The snapshot would repeat or omit it.
async fn disagree(session: &Session, table: &Table, columns: &[&Column]) -> Result<bool, Failure> {
    let is_unsent = |column: &Column| match role(column) {
        Role::Status => Some(status::is_new(column)),
        _ => is_sent(column).map(|sent| format!("({sent}) IS NOT TRUE")),
    };
    let mut conflicts = Vec::new();
    for sent in columns {
        let others = columns.iter().filter(|it| it.name != sent.name);
        let pairs = others.filter_map(|other| is_sent(sent).zip(is_unsent(other)));
        conflicts.extend(pairs.map(|(sent, unsent)| format!("({sent} AND {unsent})")));
    }
    if !conflicts.is_empty() && any(session, table, &conflicts.join(" OR ")).await? {
        return Ok(true);
    }
    let with = |wanted| columns.iter().copied().find(|it| role(it) == wanted);
    let Some((status, time)) = with(Role::Status).zip(with(Role::Time)) else {
        return Ok(false);
    };
    let status = Status::read(session, table, status, Some(time)).await?;
    Ok(status.contradicts_time())
}

/// The time of a row's last update. A cleanup job may depend on it.
fn update_time(table: &Table) -> Option<&Column> {
    const NAMES: &str = "updatedat updatedon modifiedat lastmodified";
    table.find(NAMES, &[Kind::Timestamp])
}

/// Warns where the rows contradict a choice of columns, which is empty if marking sets none.
async fn warn_of_contradictions(
    session: &Session,
    table: &Table,
    chosen: &[&Column],
    questions: &mut Questions<'_>,
) -> Result<(), Failure> {
    let is_chosen = |column: &&Column| chosen.iter().any(|it| it.name == column.name);
    let (used, mut unused): (Vec<_>, Vec<_>) = candidates(table).into_iter().partition(is_chosen);
    if disagree(session, table, &used).await? {
        questions.is_marker_ambiguous = true;
        questions.advise(
            format!(
                "{} disagree on which rows are sent, and only {} decides",
                names(used),
                chosen[0].name
            ),
            "If that is not the relay's marker, name the marker with --sent-column.",
        );
    }
    unused.extend(update_time(table).filter(|it| !chosen.is_empty() && !is_chosen(it)));
    for column in unused {
        let may_be_sent = match role(column) {
            Role::Status => format!("NOT {}", status::is_new(column)),
            _ => is_sent(column).unwrap_or_else(|| "true".to_owned()),
        };
        let name = &column.name;
        let rows = count(session, table, &may_be_sent).await?;
        match (rows, chosen) {
            (0, _) => {}
            (_, []) => questions.advise(format!("{name} may show {} as sent, and walpost publishes all such rows", counted(rows, "row", "rows")), format!("If the relay has sent them, delete them first, or give {}.", option("--sent-column", name))),
            _ => questions.warn(format!(
                "marking neither reads nor sets {name}; add it to --sent-column if the relay sets it"
            )),
        }
    }
    Ok(())
}

/// The value of a flag in a sent row, if its name says so and its default does not contradict that.
fn sent_when(column: &Column) -> Option<bool> {
    let verb = verb(column);
    let sent = flag_means_sent(column);
    let contradicted = column.default.as_deref() == Some(if sent { "true" } else { "false" });
    ((sent || among(&verb, UNSENT_FLAGS)) && !contradicted).then_some(sent)
}

async fn flag(
    session: &Session,
    table: &Table,
    column: &Column,
    options: &RelayOptions,
    questions: &mut Questions<'_>,
) -> Result<Option<Part>, Failure> {
    let name = &column.name;
    let sql = &column.sql;
    let read = |text: &str| {
        text.to_lowercase().parse::<bool>().map_err(|_| {
            Failure::config(format!(
                "--sent-value: {name} is a boolean; give true or false"
            ))
        })
    };
    let sent = match (&options.sent_value, sent_when(column)) {
        (Some(given), _) => Some(read(given)?),
        (None, Some(sent)) => Some(sent),
        (None, None) => {
            let doubt = format!("{name} may be true or false in a sent row");
            let question = format!("Value of {name} in a sent row");
            questions.ask((&doubt, &question, "--sent-value"), read)?
        }
    };
    let Some(sent) = sent else { return Ok(None) };
    let strict = if sent {
        format!("NOT {sql}")
    } else {
        sql.clone()
    };
    let nulls = if column.nullable {
        count(session, table, &format!("{sql} IS NULL")).await?
    } else {
        0
    };
    let read = |values: &[String]| {
        let unsent = (!sent).to_string();
        match values
            .iter()
            .find(|it| !among(&it.to_lowercase(), &format!("{unsent} null")))
        {
            Some(other) => Err(Failure::config(format!(
                "--unsent-value: {other:?} is neither {unsent} nor null"
            ))),
            None => Ok(values.iter().any(|it| it.eq_ignore_ascii_case("null"))),
        }
    };
    let null_is_unsent = if !options.unsent_value.is_empty() {
        Some(read(&options.unsent_value)?)
    } else if nulls > 0 && !sent {
        // Some relays clear `pending` to keep its index small.
        let doubt = format!(
            "the {} where {name} is NULL may be sent or unsent",
            counted(nulls, "row", "rows")
        );
        let question = format!("Values of {name} in unsent rows (true, or true,null)");
        let options = "--unsent-value true or --unsent-value true,null";
        questions.ask((&doubt, &question, options), |it| read(&status::list(it)))?
    } else {
        if nulls > 0 {
            questions.warn(format!(
                "{} where {name} is NULL will count as unsent; give --unsent-value false if that is wrong",
                counted(nulls, "row", "rows")
            ));
        }
        Some(column.nullable)
    };
    Ok(null_is_unsent.map(|null_is_unsent| Part {
        value: sent.to_string(),
        unsent: if null_is_unsent {
            format!("{sql} IS NOT {}", if sent { "TRUE" } else { "FALSE" })
        } else {
            strict
        },
    }))
}
