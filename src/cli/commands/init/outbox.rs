//! Which table is the outbox, and whether it is read as Debezium or as a polling relay reads it.
//!
//! Without a terminal, a single table with the router's usual columns is preferred to other candidates. A table
//! with an aggregate type and an aggregate id is read as Debezium's if it has neither a marker nor a retry
//! time, or if another connector's slot streams it. Every option for polled tables overrides that, except
//! `--no-marker`, `--partitioner` and `--accept-differences`.

use super::dialogue::Dialogue;
use super::polled::{self, Polled, Signs};
use super::{InitRequest, survey};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::shell::quoted;
use crate::postgres::Session;
use crate::source::OutboxTable;

#[derive(Debug)]
pub(super) struct Outbox {
    /// `None` if the database has none yet.
    pub(super) table: Option<OutboxTable>,
    pub(super) polled: Option<Polled>,
    /// The connector's name.
    pub(super) name: String,
    /// The names that the connectors of the database's other outboxes would get.
    pub(super) others: Vec<String>,
}

pub(super) async fn find(
    session: &Session,
    request: &InitRequest,
    database: &str,
    dialogue: &mut Dialogue,
) -> Result<Outbox, Failure> {
    let relay = &request.relay;
    let is_described = relay.describe_relay();
    let routed = OutboxTable::find_all(session).await?;
    let mut labels = candidates(session, request, &routed).await?;
    let mut outbox = Outbox {
        table: None,
        polled: None,
        name: connector_name(database),
        others: Vec::new(),
    };
    let wanted = match &routed[..] {
        // A script cannot be asked, so it gets the only table that has the router's columns.
        [only] if request.tables.is_empty() && !is_described && !dialogue.asks() => {
            Some(only.label())
        }
        _ => choose(request, &labels, dialogue)?,
    };
    let Some(wanted) = wanted else {
        return if is_described {
            Err(Failure::config(
                "no table looks like the outbox of a polling relay; name it with --table",
            ))
        } else {
            Ok(outbox)
        };
    };
    let Signs {
        label,
        markers,
        topic,
    } = polled::signs(session, &wanted).await?;
    labels.retain(|other| *other != label);
    let name_of = |label: &String| name_among_several(database, label);
    let own = outbox.name.clone();
    if !labels.is_empty() {
        outbox.name = name_of(&label);
    }
    outbox.others = labels.iter().map(name_of).collect();

    let is_alone = routed.len() == 1;
    let routed = routed.into_iter().find(|table| table.label() == label);
    if let Some(table) = routed.filter(|_| !is_described) {
        let is_unmarked = markers.is_empty() || relay.no_marker;
        if is_unmarked || survey::has_other_reader(session, request, &table, &own).await? {
            if !is_unmarked {
                dialogue.warn(
                    Diagnostic::new(format!(
                        "walpost will not set {markers}, since a slot already streams this table"
                    ))
                    .detail("If a polling relay reads it, give --sent-column."),
                );
            }
            if markers.is_empty() && !relay.no_marker {
                let possible = polled::possible_markers(session, &label).await?;
                if !possible.is_empty() {
                    dialogue.warn(
                        Diagnostic::new("a snapshot publishes every existing row").detail(format!(
                            "If a polling relay marks sent rows in {possible}, give --sent-column."
                        )),
                    );
                }
            }
            if let Some(topic) = topic {
                let template = quoted(&format!("{{{topic}}}"));
                dialogue.warn(
                    Diagnostic::new(format!("the topics have Debezium's names, and {topic} is not used")).detail(format!(
                        "If a polling relay reads this table, give --delete-sent, or --topic {template}."
                    )),
                );
            }
            if let Some(warning) = polled::event_id_warning(session, &table).await? {
                dialogue.warn(warning);
            }
            // Offsets are stored under the name, so a polled table elsewhere must not change it.
            if is_alone {
                outbox.name = own;
                outbox.others = Vec::new();
            }
            outbox.table = Some(table);
            return Ok(outbox);
        }
    }
    if request.sample {
        return Err(Failure::config(format!(
            "--sample would insert events into {label}, which looks like the outbox of a polling relay"
        )).detail("Use an empty database for the sample."));
    }
    let polled = polled::examine(session, &label, relay, dialogue).await?;
    if let Some(filter) = &polled.filter {
        outbox.name = survey::tagged(&outbox.name, &filter.tag);
    }
    outbox.table = Some(polled.table.clone());
    outbox.polled = Some(polled);
    Ok(outbox)
}

/// The tables with an outbox's usual columns, which are `routed`, and those of polling relays.
async fn candidates(
    session: &Session,
    request: &InitRequest,
    routed: &[OutboxTable],
) -> Result<Vec<String>, Failure> {
    let mut labels: Vec<String> = routed.iter().map(OutboxTable::label).collect();
    let (mut polled, certain) = polled::candidates(session).await?;
    // The sample creates a table of its own, unless the name is taken.
    polled.retain(|label| !request.sample || label.ends_with(".outbox"));
    if labels.is_empty() || certain {
        labels.extend(polled);
        labels.sort();
        labels.dedup();
    }
    Ok(labels)
}

fn choose(
    request: &InitRequest,
    labels: &[String],
    dialogue: &mut Dialogue,
) -> Result<Option<String>, Failure> {
    if !request.tables.is_empty() || labels.len() < 2 {
        return Ok(request.tables.first().or(labels.first()).cloned());
    }
    match dialogue.choose("Several tables look like an outbox; which one", labels)? {
        Some(index) => Ok(labels.get(index).cloned()),
        None => Err(Failure::config(format!(
            "several tables look like an outbox: {}; choose one with --table",
            labels.join(", ")
        ))),
    }
}

/// Positions are kept by this name, so no two outboxes of a database may have the same.
fn name_among_several(database: &str, label: &str) -> String {
    connector_name(&format!("{database}.{label}"))
}

/// The connector's name, which is also its `topic.prefix`.
pub(super) fn connector_name(dbname: &str) -> String {
    let plain = |c: char| match c {
        c if c.is_ascii_alphanumeric() || "._-".contains(c) => c,
        _ => '_',
    };
    dbname.chars().map(plain).collect()
}
