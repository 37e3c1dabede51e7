//! The outbox table of a polling relay: what its columns mean, and the properties that replace the relay.
//!
//! Only reads. Whatever neither the catalog nor the rows settle is asked.
//!
//! The table is one named like `outbox`, or with a topic and a payload column. The id is the primary key. The
//! payload, key, topic, headers, partition and sent marker are found by their columns' names, and the key falls
//! back to the id. A serial column, a version or the creation time orders the snapshot. A status like `SENT` or
//! `DONE` means sent; the default and values like `PENDING` or `PROCESSING`, but not `FAILED`, mean unsent.
//!
//! A payload of type `oid`, a topic column of type `char(n)`, and a table that is partitioned by its marker are
//! rejected.

mod catalog;
mod columns;
mod computed;
mod discovery;
mod effects;
mod filter;
mod layout;
mod marker;
mod order;
mod questions;
mod sent_time;
mod status;

pub(super) use self::discovery::candidates;

use self::catalog::{Column, names};
pub(super) use self::columns::CREATED;
use self::computed::Computed;
use self::filter::Filter;
use self::layout::Layout;
use self::questions::Questions;
use super::dialogue::Dialogue;
use super::files::Pairs;
use super::selection;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::text::counted;
use crate::dry_run::relay::RelayRows;
use crate::kafka::KeyPartitioner;
use crate::postgres::{Session, is_refusal};
use crate::source::catalog::{Catalog, Table};
use crate::source::{OutboxColumns, OutboxTable, gains_updates, publish_option};

/// What the command line says about a polling relay.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "Polling relay", about = None, long_about = None)]
pub(super) struct RelayOptions {
    /// Topic, which may contain one column: `shop.{aggregate_type}`.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Column that identifies a row. Defaults to the primary key.
    #[arg(long, value_name = "COLUMN")]
    id_column: Option<String>,
    /// Column with the record key.
    #[arg(long, value_name = "COLUMN")]
    key_column: Option<String>,
    /// Send records without a key.
    #[arg(long, conflicts_with = "key_column")]
    no_key: bool,
    /// Column with the record value.
    #[arg(long, value_name = "COLUMN")]
    payload_column: Option<String>,
    /// JSON column whose members become headers; `-` for none.
    #[arg(long, value_name = "COLUMN")]
    headers_column: Option<String>,
    /// Send a column as a record header. Can be repeated.
    #[arg(long, value_name = "COLUMN[:NAME]")]
    header: Vec<String>,
    /// Columns that mark a row as sent. The first one decides.
    #[arg(long, value_name = "COLUMN,…", value_delimiter = ',')]
    sent_column: Vec<String>,
    /// Value of the status or flag in a sent row.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    sent_value: Option<String>,
    /// Values of the status or flag in unsent rows; `null` is NULL.
    #[arg(long, value_name = "VALUE,…", value_delimiter = ',')]
    unsent_value: Vec<String>,
    /// Delete sent rows. Every existing row counts as unsent.
    #[arg(long, conflicts_with_all = ["sent_column", "sent_value", "unsent_value"])]
    delete_sent: bool,
    /// Leave sent rows unchanged, and publish every existing row.
    #[arg(long, conflicts_with_all = ["sent_column", "sent_value", "unsent_value", "delete_sent"])]
    pub(super) no_marker: bool,
    /// Columns that order the unsent rows in the snapshot.
    #[arg(long, value_name = "COLUMN,…", value_delimiter = ',')]
    order_by: Vec<String>,
    /// The relay's partitioner, detected by default.
    #[arg(long, value_name = "NAME", value_parser = KeyPartitioner::ALL.map(KeyPartitioner::name))]
    partitioner: Option<String>,
    /// Publish only rows that meet this SQL. Needs Postgres 15.
    #[arg(long = "where", value_name = "SQL", conflicts_with_all = ["sample", "print_sql"])]
    pub(super) filter: Option<String>,
    /// Build a text, json or base64 column. One named value, key, topic or headers becomes that
    /// part of the record. Repeatable.
    #[arg(long, value_name = "KIND.NAME=TEMPLATE", conflicts_with_all = ["sample", "print_sql"])]
    computed: Vec<String>,
    /// Write the file even if the old relay's records differ, or its sent rows are poison or not in Kafka.
    #[arg(long)]
    pub(super) accept_differences: bool,
}

impl RelayOptions {
    /// Whether any option describes a relay. `--no-marker` alone says that there is none.
    pub(super) fn describe_relay(&self) -> bool {
        let none = Self {
            no_marker: self.no_marker,
            partitioner: self.partitioner.clone(),
            accept_differences: self.accept_differences,
            ..Self::default()
        };
        *self != none
    }

    pub(super) fn partitioner(&self) -> Option<KeyPartitioner> {
        self.partitioner.as_deref().and_then(KeyPartitioner::named)
    }
}

/// What `init` concluded about a polled table.
#[derive(Debug)]
pub(super) struct Polled {
    /// An empty name stands for a column that the records do without.
    pub(super) table: OutboxTable,
    pub(super) properties: Pairs,
    /// What marking needs, as in `GRANT`.
    pub(super) privilege: Option<String>,
    /// The topics of some rows, whose records show the partitioner.
    pub(super) topics: Vec<String>,
    pub(super) filter: Option<Filter>,
    /// The table and those that inherit from it, which its publication gets too.
    members: Vec<Table>,
    pub(super) rows: RelayRows,
    /// What marking does, for the user.
    pub(super) marker: String,
    pub(super) is_marker_given: bool,
    /// The marker's columns disagree on which rows are sent.
    pub(super) is_marker_ambiguous: bool,
    /// The conclusions, for the user.
    pub(super) summary: Vec<String>,
    pub(super) warnings: Vec<Diagnostic>,
    /// Warnings from names alone, which the relay's records make needless.
    pub(super) guesses: Vec<Diagnostic>,
}

impl Polled {
    /// The statement that creates its publication, under which no update or delete fails.
    pub(super) fn publication(&self, name: &str) -> String {
        let filter = self.filter.as_ref().map(|it| format!(" WHERE {}", it.sql));
        let has_updates = filter.is_none() && gains_updates(&self.members);
        format!(
            "CREATE PUBLICATION {name} FOR TABLE {}{} WITH ({}, publish_via_partition_root = true)",
            self.table.qualified(),
            filter.unwrap_or_default(),
            publish_option(has_updates, false)
        )
    }
}

/// The table `label` and those that inherit from it.
async fn with_children(session: &Session, label: &str) -> Result<Vec<Table>, Failure> {
    match Catalog::new(session).table_named(label).await? {
        Some(parent) if parent.has_children => {
            selection::with_children(session, vec![parent]).await
        }
        found => Ok(found.into_iter().collect()),
    }
}

/// The columns of a table that suggest a polling relay.
#[derive(Debug)]
pub(super) struct Signs {
    /// `schema.table`.
    pub(super) label: String,
    /// The names of the columns that look like a sent marker or schedule retries; empty without any.
    pub(super) markers: String,
    pub(super) topic: Option<String>,
}

/// `table` is `table` or `schema.table`.
pub(super) async fn signs(session: &Session, table: &str) -> Result<Signs, Failure> {
    let table = catalog::named(session, table).await?;
    let mut markers = marker::candidates(&table);
    if markers.is_empty() {
        markers.extend(
            table
                .columns
                .iter()
                .filter(|it| columns::schedules_retry(it)),
        );
    }
    Ok(Signs {
        label: table.label(),
        markers: names(markers),
        topic: columns::topic_column(&table).map(|column| column.name.clone()),
    })
}

/// The names of columns that could mark rows as sent; empty if the table has no rows.
pub(super) async fn possible_markers(session: &Session, table: &str) -> Result<String, Failure> {
    let table = catalog::named(session, table).await?;
    let possible = names(marker::possible(&table));
    if possible.is_empty() {
        return Ok(possible);
    }
    // A role that cannot read the table gets the warning too.
    match catalog::any(session, &table, "true").await {
        Ok(false) => Ok(String::new()),
        Err(failure) if !is_refusal(&failure) => Err(failure),
        _ => Ok(possible),
    }
}

/// A warning if a table that no relay polls has a likelier event id than the chosen one.
pub(super) async fn event_id_warning(
    session: &Session,
    outbox: &OutboxTable,
) -> Result<Option<Diagnostic>, Failure> {
    let table = catalog::named(session, &outbox.label()).await?;
    let id = table.columns.iter().find(|it| it.name == outbox.columns.id);
    let other = id.and_then(|id| columns::other_event_id(&table, id));
    Ok(other.map(|other| {
        Diagnostic::new(other.summary).step(Step::setting(
            format!("{}, add this to the connector's file", other.condition),
            "transforms.outbox.table.field.event.id",
            &other.column.name,
        ))
    }))
}

pub(super) async fn examine(
    session: &Session,
    table: &str,
    options: &RelayOptions,
    dialogue: &mut Dialogue,
) -> Result<Polled, Failure> {
    let mut table = catalog::named(session, table).await?;
    for argument in &options.computed {
        let column = Computed::parse(&table, argument)?;
        table.computed.push(column);
    }
    let options = &computed::with_defaults(&table, options);
    let filter = match &options.filter {
        Some(text) => Some(Filter::new(session, &table.sql, text).await?),
        None => None,
    };
    table.filter = filter.as_ref().map(|it| it.sql.clone());
    let mut questions = Questions::new(dialogue);
    let layout = Layout::find(session, &table, options, &mut questions).await?;
    computed::reject_unused(&table, &Vec::from_iter(layout.record_columns()))?;
    let unsent = catalog::count(session, &table, layout.unsent()).await?;
    let topics = layout.topics(session, &mut questions).await?;
    layout.warn(&mut questions);
    if let Some(filter) = &filter {
        filter.warn_of_marker(&layout.marker, &mut questions);
    }
    effects::warn(session, &layout, &mut questions).await?;
    if let Some(exhausted) = columns::exhausted(&table) {
        let condition = format!("({}) AND {exhausted}", layout.unsent());
        let rows = catalog::count(session, &table, &condition).await?;
        if rows > 0 {
            questions.warn(format!(
                "{} {exhausted}; walpost publishes such rows even if the relay abandoned them",
                counted(rows, "unsent row has", "unsent rows have")
            ));
        }
    }
    let name = |column: Option<&Column>| column.map(|it| it.name.clone()).unwrap_or_default();
    Ok(Polled {
        table: OutboxTable {
            name: table.name.clone(),
            columns: OutboxColumns {
                id: layout.id.name.clone(),
                aggregate_type: name(layout.topic.column),
                aggregate_id: name(layout.key),
                payload: layout.payload.name.clone(),
                event_type: None,
            },
        },
        properties: layout.properties(),
        privilege: layout.privilege(),
        topics,
        filter,
        members: with_children(session, &table.label()).await?,
        rows: layout.rows(),
        marker: layout.marking(),
        is_marker_given: !options.sent_column.is_empty() || options.sent_value.is_some(),
        is_marker_ambiguous: questions.is_marker_ambiguous,
        summary: layout.summary(unsent),
        warnings: questions.warnings,
        guesses: questions.guesses,
    })
}
