//! The values of a status column: which one means sent, and which ones mean unsent.
//!
//! The sent value is never invented. It must occur in a label, a constraint or a row.
//!
//! If no single value has a name like `SENT`, the value of the rows that have a time of sending is taken.

use fancy_regex::Regex;

use super::RelayOptions;
use super::catalog::{Column, Kind, Table, among, plain};
use super::marker::Part;
use super::questions::Questions;
use super::sent_time;
use crate::common::error::Failure;
use crate::postgres::{Session, literal, query_table};

pub(super) const SENT: &str = "sent published processed dispatched delivered relayed produced emitted \
    forwarded completed complete done finished handled success succeeded successful acked \
    acknowledged synced exported pushed transmitted";
const NEW: &str = "pending new created ready queued enqueued wait waiting unsent unpublished unprocessed \
    notsent notpublished notprocessed init initial initialized todo open readytosend readytopublish \
    tosend scheduled";
const IN_FLIGHT: &str = "processing inprogress inprocess inflight sending publishing dispatching \
    delivering claimed locked leased reserved picked running started retry retrying retryable \
    failedretryable pendingretry retrypending";
const FAILED: &str = "failed failure fail error errored dead deadletter deadlettered dlq poison \
    poisoned parked quarantined abandoned discarded cancelled canceled skipped expired rejected \
    publishfailed publishedfailed sendfailed failedpermanently permanentlyfailed failedpermanent";
/// A column with more distinct values is no status.
const VALUES_MAX: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    New,
    InFlight,
    Sent,
    Failed,
    Unknown,
}

#[derive(Debug)]
struct Value {
    /// `None` is NULL.
    text: Option<String>,
    rows: u64,
    /// Rows that also have the time of sending.
    timed: u64,
}

impl Value {
    fn shown(&self) -> &str {
        self.text.as_deref().unwrap_or("NULL")
    }
}

/// The values that a column's declaration and rows show.
#[derive(Debug)]
pub(super) struct Status<'t> {
    column: &'t Column,
    default: Option<String>,
    values: Vec<Value>,
    /// The declaration lists every value that the column accepts.
    closed: bool,
}

/// The string constants in an expression as Postgres prints it. Quoted names are skipped.
fn strings(expression: &str) -> Vec<String> {
    let pattern = Regex::new(r#""[^"]*"|'((?:[^']|'')*)'"#);
    let found = pattern.iter().flat_map(|it| it.captures_iter(expression));
    let constants = found.filter_map(|it| Some(it.ok()?.get(1)?.as_str().replace("''", "'")));
    constants.collect()
}

/// The constant that is a column's default.
fn default_of(column: &Column) -> Option<String> {
    let expression = column.default.as_deref()?;
    let number = expression.parse::<i64>().ok().map(|it| it.to_string());
    number.or_else(|| strings(expression).pop())
}

/// An SQL condition for rows that no relay has touched, as far as that is known without their values.
pub(super) fn is_new(column: &Column) -> String {
    let default = default_of(column).map(|it| it.to_lowercase());
    is_one_of(column, NEW.split(' ').chain(default.as_deref()))
}

/// An SQL condition for rows whose status is a word for sent.
pub(super) fn is_sent(column: &Column) -> String {
    is_one_of(column, SENT.split(' '))
}

fn is_one_of<'w>(column: &Column, words: impl Iterator<Item = &'w str>) -> String {
    let words: Vec<String> = words.map(literal).collect();
    format!("lower({}::text) IN ({})", column.sql, words.join(", "))
}

/// The items of an answer that is separated by commas.
pub(super) fn list(answer: &str) -> Vec<String> {
    answer.split(',').map(|it| it.trim().to_owned()).collect()
}

impl<'t> Status<'t> {
    /// `time` is the column with the time of sending.
    pub(super) async fn read(
        session: &Session,
        table: &Table,
        column: &'t Column,
        time: Option<&Column>,
    ) -> Result<Self, Failure> {
        // Other constraints, such as a pattern or an array constant, have constants that are not values.
        let lists = column.checks.iter().filter(|check| {
            (check.contains("= ANY") || check.contains(" OR "))
                && !check.contains(['~', '<', '>', '{'])
        });
        let mut declared = column.labels.clone();
        let mut closed = !declared.is_empty();
        for check in lists {
            // `upper(status) IN (…)` does not give the spelling.
            if !check.contains("upper(") && !check.contains("lower(") {
                declared.extend(strings(check));
                closed |= column.kind == Kind::Text;
            }
        }
        let default = default_of(column);
        declared.extend(default.clone());
        let mut status = Self {
            column,
            default,
            values: Vec::new(),
            closed,
        };
        for text in declared {
            status.add(Some(text));
        }
        let attempt = format!("read the values of {} in {}", column.name, table.label());
        let sql = format!(
            "SELECT {}::text COLLATE \"C\", count(*), count(*) FILTER (WHERE {}) \
             FROM {} GROUP BY 1 ORDER BY 1 LIMIT {}",
            column.sql,
            time.map_or("false".to_owned(), sent_time::is_set),
            table.rows(),
            VALUES_MAX + 1
        );
        let rows = query_table(session, &attempt, &sql).await?.rows()?;
        if rows.len() > VALUES_MAX {
            return Err(Failure::config(format!(
                "{} has more than {VALUES_MAX} distinct values, so it is no status; name the marker \
                 with --sent-column",
                column.name
            )));
        }
        for (text, count, timed) in rows {
            let value = status.add(text);
            value.rows = count;
            value.timed = timed;
        }
        Ok(status)
    }

    fn add(&mut self, text: Option<String>) -> &mut Value {
        let known = self.values.iter().position(|value| value.text == text);
        let index = known.unwrap_or(self.values.len());
        if known.is_none() {
            self.values.push(Value {
                text,
                rows: 0,
                timed: 0,
            });
        }
        &mut self.values[index]
    }

    fn meaning(&self, value: &Value) -> Meaning {
        // Without a default, a new row has NULL, unless the application writes a value of its own.
        let Some(text) = &value.text else {
            let is_new = |it: &Value| among(&plain(it.shown()), NEW);
            let has_other = self.default.is_some() || self.values.iter().any(is_new);
            return if has_other {
                Meaning::Unknown
            } else {
                Meaning::New
            };
        };
        let word = plain(text);
        let is_default = value.text == self.default;
        match () {
            () if among(&word, SENT) && is_default => Meaning::Unknown,
            () if among(&word, SENT) => Meaning::Sent,
            () if among(&word, NEW) || is_default => Meaning::New,
            () if among(&word, IN_FLIGHT) => Meaning::InFlight,
            () if among(&word, FAILED) => Meaning::Failed,
            () => Meaning::Unknown,
        }
    }

    fn with(&self, meaning: Meaning) -> Vec<&Value> {
        let values = self.values.iter();
        values.filter(|it| self.meaning(it) == meaning).collect()
    }

    /// Whether the times of sending suggest that this is the status of something else, such as a payment.
    pub(super) fn contradicts_time(&self) -> bool {
        let untimed = self.with(Meaning::Sent).iter().any(|it| it.timed < it.rows);
        let timed = self.values.iter().filter(|it| it.timed > 0).count();
        untimed || (timed > 1 && self.with(Meaning::New).is_empty())
    }

    /// The sent value, if the evidence leaves only one.
    fn sent(&self) -> Option<String> {
        let mut values = self.with(Meaning::Sent);
        if values.is_empty() {
            values = self.with(Meaning::Unknown);
            // Whatever it is called, the relay writes it together with the time of sending.
            values.retain(|it| it.timed > 0 && it.text != self.default);
            let is_certain = values.iter().all(|it| it.timed == it.rows);
            values.retain(|_| is_certain);
        } else if values[0].rows > 0 {
            // Rows may pass through the first value quickly, so its absence proves nothing.
            values.retain(|value| value.rows > 0);
        }
        match values[..] {
            [value] => value.text.clone(),
            _ => None,
        }
    }

    fn has(&self, text: &str) -> bool {
        self.values
            .iter()
            .any(|value| value.text.as_deref() == Some(text))
    }

    /// Rejects a value that the column cannot have.
    fn accepted(&self, option: &str, text: &str) -> Result<String, Failure> {
        let spelled = |value: &&Value| value.shown().eq_ignore_ascii_case(text);
        let misspelled = self.closed || self.values.iter().any(|it| spelled(&it));
        let is_number = self.column.kind != Kind::Integer || text.parse::<i64>().is_ok();
        if self.has(text) || (!misspelled && is_number) {
            Ok(text.to_owned())
        } else {
            Err(Failure::config(format!(
                "{option}: {text:?} is not a value of {}{}",
                self.column.name,
                self.known()
            )))
        }
    }

    fn known(&self) -> String {
        if self.values.is_empty() {
            String::new()
        } else {
            format!(" (it has {})", shown(&self.values))
        }
    }

    fn sql(&self, text: &str) -> String {
        match self.column.kind {
            Kind::Integer => text.to_owned(),
            _ => literal(text).trim().to_owned(),
        }
    }

    /// A `flag` is named like `is_sent`. Only a column that `is_first` has an unsent condition.
    pub(super) fn decide(
        &self,
        flag: bool,
        is_first: bool,
        options: &RelayOptions,
        questions: &mut Questions<'_>,
    ) -> Result<Option<Part>, Failure> {
        let name = &self.column.name;
        let is_bit = self.default.as_deref() == Some("0")
            && self.values.iter().all(|it| among(it.shown(), "0 1"));
        let found = self
            .sent()
            .or_else(|| (flag && is_bit).then(|| "1".to_owned()));
        let read = |text: &str| self.accepted("--sent-value", text);
        let sent = match (&options.sent_value, found) {
            (Some(given), _) => Some(read(given)?),
            (None, Some(found)) => Some(found),
            (None, None) => {
                let doubt = format!(
                    "the value of {name} in a sent row is unclear{}",
                    self.known()
                );
                let question = format!("Value of {name} in a sent row");
                let options = "--sent-value, or --delete-sent if the relay deletes sent rows";
                questions.ask((&doubt, &question, options), read)?
            }
        };
        let Some(sent) = sent else { return Ok(None) };
        self.warn_if_unknown(&sent, questions);
        let part = |unsent| Part {
            value: self.sql(&sent),
            unsent,
        };
        if !is_first {
            questions.advise(
                format!("an unsent row is published and marked whatever its {name} is"),
                format!("To leave out some of its values, name {name} first in --sent-column."),
            );
            return Ok(Some(part("true".to_owned())));
        }
        let is_constrained = self.column.kind == Kind::Integer && !self.column.checks.is_empty();
        let is_open = !(self.closed || is_constrained || flag);
        if is_open && options.unsent_value.is_empty() && !self.with(Meaning::New).is_empty() {
            questions.advise(format!("no enum or CHECK lists the values of {name}"), "If the relay has others for unsent rows, such as PROCESSING or RETRY, those rows are never published. \
                 In that case, give --unsent-value with all of them.");
        }
        let unsent = if options.unsent_value.is_empty() {
            self.unsent(&sent, questions)?
        } else {
            let given = self.given_unsent(&sent, &options.unsent_value)?;
            Some(self.given_condition(&sent, &given, questions))
        };
        Ok(unsent.map(part))
    }

    fn given_unsent(&self, sent: &str, given: &[String]) -> Result<Vec<Option<String>>, Failure> {
        let mut values = Vec::new();
        for text in given {
            if text == sent {
                return Err(Failure::config(format!(
                    "--unsent-value: {text:?} is the value of a sent row"
                )));
            }
            values.push(if !text.eq_ignore_ascii_case("null") {
                Some(self.accepted("--unsent-value", text)?)
            } else if self.column.nullable {
                None
            } else {
                let name = &self.column.name;
                return Err(Failure::config(format!(
                    "--unsent-value: {name} is NOT NULL"
                )));
            });
        }
        Ok(values)
    }

    /// The unsent condition for the user's values. A mistyped one would leave the backlog unpublished.
    fn given_condition(
        &self,
        sent: &str,
        given: &[Option<String>],
        questions: &mut Questions<'_>,
    ) -> String {
        for text in given.iter().flatten() {
            self.warn_if_unknown(text, questions);
        }
        let is_left = |it: &&Value| it.text.as_deref() != Some(sent) && !given.contains(&it.text);
        let left: Vec<&Value> = self.values.iter().filter(is_left).collect();
        self.warn_of_left_out(&left, questions);
        self.one_of(given.iter().map(Option::as_deref))
    }

    fn warn_if_unknown(&self, text: &str, questions: &mut Questions<'_>) {
        if !self.has(text) {
            questions.warn(format!(
                "{text:?} is not a known value of {}{}; give values without quotes, separated by commas",
                self.column.name,
                self.known()
            ));
        }
    }

    fn warn_of_left_out(&self, left: &[&Value], questions: &mut Questions<'_>) {
        if !left.is_empty() {
            questions.warn(format!(
                "{} {} does not count as unsent: the snapshot omits such rows, and they are never \
                 marked; --unsent-value changes that",
                self.column.name,
                counted(left)
            ));
        }
    }

    fn unsent(&self, sent: &str, questions: &mut Questions<'_>) -> Result<Option<String>, Failure> {
        let name = &self.column.name;
        let with = |meaning| {
            let mut values = self.with(meaning);
            values.retain(|value| value.text.as_deref() != Some(sent));
            values
        };
        let new = with(Meaning::New);
        let in_flight = with(Meaning::InFlight);
        // Only one value means sent. Another that sounds like it may be that of a new row.
        let failed = with(Meaning::Failed);
        let unknown = [with(Meaning::Sent), with(Meaning::Unknown)].concat();
        if unknown.iter().any(|value| value.rows > 0 || new.is_empty()) {
            let doubt = format!(
                "rows whose {name} is {} may be sent or unsent",
                shown(unknown)
            );
            let question = format!("Values of {name} in unsent rows{}", self.known());
            let options = "--unsent-value with every value of an unsent row";
            let read = |answer: &str| self.given_unsent(sent, &list(answer));
            let given = questions.ask((&doubt, &question, options), read)?;
            return Ok(given.map(|given| self.given_condition(sent, &given, questions)));
        }
        if !in_flight.is_empty() {
            questions.warn(format!(
                "{name} {} counts as unsent: the relay may have sent such a row already; \
                 --unsent-value changes that",
                counted(&in_flight)
            ));
        }
        let left: Vec<&Value> = failed.into_iter().chain(unknown).collect();
        self.warn_of_left_out(&left, questions);
        if !new.is_empty() {
            let unsent = new.iter().chain(&in_flight).map(|it| it.text.as_deref());
            return Ok(Some(self.one_of(unsent)));
        }
        // Only the application knows what it inserts. Excluding the other values needs no guess.
        let others = left.into_iter().map(|value| value.text.as_deref());
        let others = self.one_of(std::iter::once(Some(sent)).chain(others));
        Ok(Some(if self.column.nullable {
            format!("({others}) IS NOT TRUE")
        } else {
            format!("NOT ({others})")
        }))
    }

    fn one_of<'v>(&self, values: impl Iterator<Item = Option<&'v str>>) -> String {
        let column = &self.column.sql;
        let values: Vec<Option<&str>> = values.collect();
        let constants: Vec<String> = values.iter().flatten().map(|it| self.sql(it)).collect();
        let listed = match &constants[..] {
            [] => return format!("{column} IS NULL"),
            [one] => format!("{column} = {one}"),
            several => format!("{column} IN ({})", several.join(", ")),
        };
        if values.contains(&None) {
            format!("({listed} OR {column} IS NULL)")
        } else {
            listed
        }
    }
}

fn shown<'v>(values: impl IntoIterator<Item = &'v Value>) -> String {
    let texts: Vec<&str> = values.into_iter().map(Value::shown).collect();
    texts.join(", ")
}

fn counted(values: &[&Value]) -> String {
    let rows: u64 = values.iter().map(|value| value.rows).sum();
    let rows = crate::common::text::counted(rows, "row", "rows");
    format!("{} ({rows})", shown(values.iter().copied()))
}
