//! Chooses the tables of a comparison, and refuses those that cannot be compared.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::encoder::Encoder;
use super::format::Format;
use crate::common::error::{Class, Failure};
use crate::config::internal::SourceConnector;
use crate::config::{Autocreate, Converter, SnapshotRequest};
use crate::postgres::Session;
use crate::publish::snapshot_exclusion;
use crate::records::{ValueLayout, delete_refusal, fixed_change_topic, route_table};
use crate::source::incremental::{CapturedTable, CapturedTables, Plan, Wanted};
use crate::source::{LastListing, Loss, TableRouting};

pub(crate) enum Selection {
    All,
    /// As for `walpost snapshot`.
    Matching(SnapshotRequest),
    /// By `schema.table`.
    Named(BTreeSet<String>),
}

impl Selection {
    /// The selected tables, and the names of the selected ones that are not published.
    pub(super) fn apply<'c>(
        &self,
        connector: &SourceConnector,
        captured: &'c CapturedTables,
    ) -> Result<(Vec<&'c CapturedTable>, Vec<String>), Failure> {
        let is_dropped = |(schema, table): &(String, String)| {
            matches!(
                route_table(connector, schema, table),
                TableRouting::Filtered
            )
        };
        let mut tables = Vec::from_iter(captured.tables.iter().filter(|it| !is_dropped(&it.name)));
        // Without an include list, a publication that walpost does not maintain selects the tables.
        let is_expected = !connector.tables.tables.include.is_empty()
            || connector.publication.autocreate == Autocreate::Filtered;
        let mut unpublished = if is_expected {
            captured.unpublished.clone()
        } else {
            Vec::new()
        };
        match self {
            Selection::All => {}
            Selection::Matching(request) => {
                let matcher = request.matcher();
                let names = tables.iter().flat_map(|it| [&it.label, &it.selected_as]);
                let names = Vec::from_iter(names.chain(&unpublished).map(String::as_str));
                if let Some(text) = matcher.unmatched(&names).first() {
                    return Err(Failure::config(format!("no selected table matches {text}")));
                }
                tables.retain(|it| matcher.selects(&[&it.label, &it.selected_as]));
                unpublished.retain(|label| matcher.selects(&[label]));
            }
            Selection::Named(labels) => {
                tables.retain(|it| labels.contains(&it.label));
                let is_gone = |label: &&String| tables.iter().all(|it| it.label != **label);
                unpublished = labels.iter().filter(is_gone).cloned().collect();
            }
        }
        Ok((tables, unpublished))
    }
}

/// Whether it is a partition that is published under its own name.
pub(super) fn is_partition(table: &CapturedTable) -> bool {
    !table.is_outbox && table.selected_as != format!("{}.{}", table.name.0, table.name.1)
}

/// A dropped or detached partition leaves its rows in a topic that no table has any more. Returns each root of
/// the `selected` tables that may have such `topics`, with a text that names them.
pub(super) fn former_partitions<'c>(
    connector: &SourceConnector,
    captured: &CapturedTables,
    selected: &[&'c CapturedTable],
    topics: &[String],
) -> Vec<(&'c str, String)> {
    const ANY_TABLE: &str = "walpostanytable";
    let topic = |schema: &str, table: &str| fixed_change_topic(connector, schema, table);
    let tables = captured.tables.iter();
    let used = BTreeSet::from_iter(tables.filter_map(|it| topic(&it.name.0, &it.name.1)));
    let partitions = selected.iter().filter(|it| is_partition(it));
    let roots = BTreeSet::from_iter(partitions.map(|it| (it.selected_as.as_str(), &it.name.0)));
    let found = roots.into_iter().filter_map(|(root, schema)| {
        let pattern = topic(schema, ANY_TABLE)?;
        // Without a prefix, every topic of the cluster would match.
        let (prefix, suffix) = pattern.split_once(ANY_TABLE).filter(|it| !it.0.is_empty())?;
        let (own_schema, own_name) = root.split_once('.')?;
        let own = topic(own_schema, own_name);
        let mut unused = topics.iter().filter(|it| {
            it.starts_with(prefix) && it.ends_with(suffix) && !used.contains(*it) && Some(*it) != own.as_ref()
        });
        let first = unused.next()?;
        let more = match unused.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let cause = format!(
            "consumers may keep the rows of a dropped or detached partition, because no table has the topic \
             {first}{more}; remove its rows there, and delete the topic"
        );
        Some((root, cause))
    });
    found.collect()
}

/// A table that can be compared.
pub(super) struct ComparedTable<'c> {
    pub(super) captured: &'c CapturedTable,
    pub(super) topic: String,
    pub(super) plan: Plan,
    pub(super) encoder: Encoder,
    pub(super) format: Arc<Format>,
    /// Why its topic need not have its older rows.
    pub(super) without_snapshot: Option<String>,
}

pub(super) enum Prepared<'c> {
    Table(Box<ComparedTable<'c>>),
    Refused(String),
    /// Its definition has changed since it was listed.
    Outdated,
}

/// What decides whether a table can be compared.
pub(super) struct Inspection<'c> {
    connector: &'c SourceConnector,
    captured: &'c CapturedTables,
    listing: &'c LastListing,
    losses: Vec<Loss>,
}

impl<'c> Inspection<'c> {
    pub(super) fn new(
        connector: &'c SourceConnector,
        captured: &'c CapturedTables,
        listing: &'c LastListing,
    ) -> Self {
        Self {
            losses: captured
                .restrictions
                .losses(&connector.routing.columns, listing),
            connector,
            captured,
            listing,
        }
    }

    /// The table's topic, or why it cannot be compared. Needs no query.
    pub(super) fn topic(&self, table: &CapturedTable) -> Result<String, String> {
        let connector = self.connector;
        let converters = &connector.routing.converters;
        let overrides = &connector.snapshot.select_overrides;
        let has_loss = self.losses.iter().any(|it| it.sender == table.origin.oid);
        let cause = if table.is_outbox {
            "an Event Router takes its rows"
        } else if let Some(refusal) = &table.refusal {
            // Its remedy is for a snapshot.
            refusal.split("; ").next().unwrap_or_default()
        } else if !self.captured.has_all_changes {
            "the publication does not have all of insert, update and delete"
        } else if has_loss {
            "it has lost what hid its values; the connector's status has the remedy"
        } else if overrides.contains_key(&table.selected_as) || overrides.contains_key(&table.label)
        {
            "snapshot.select.statement.overrides decides which of its rows are published"
        } else if !matches!(converters.value, Converter::Json(_) | Converter::Avro(_)) {
            "value.converter is neither JsonConverter nor AvroConverter"
        } else if matches!(converters.key, Converter::BinaryData(_)) {
            "key.converter is BinaryDataConverter"
        } else {
            let topic = fixed_change_topic(connector, &table.name.0, &table.name.1);
            let cause = "a transform routes its records by their content or time, or drops them";
            return topic.ok_or_else(|| cause.to_owned());
        };
        Err(cause.to_owned())
    }

    pub(super) async fn prepare(
        &self,
        session: &Session,
        table: &'c CapturedTable,
        topic: String,
    ) -> Result<Prepared<'c>, Failure> {
        match self.try_prepare(session, table, topic).await {
            Err(failure) if failure.class() == Class::Config => {
                Ok(Prepared::Refused(failure.to_string()))
            }
            prepared => prepared,
        }
    }

    async fn try_prepare(
        &self,
        session: &Session,
        captured: &'c CapturedTable,
        topic: String,
    ) -> Result<Prepared<'c>, Failure> {
        let connector = self.connector;
        let Some(plan) = Plan::new(session, connector, captured, &Wanted::All).await? else {
            return Ok(Prepared::Outdated);
        };
        if let Some(cause) = delete_refusal(connector, &plan, &self.captured.tables) {
            return Ok(Prepared::Refused(cause));
        }
        let layout = ValueLayout::of(connector, &plan.relation).map_err(Failure::config)?;
        let mut encoder = Encoder::new(connector, &plan)?;
        let format = Format::probe(&mut encoder, &plan, layout).await?;
        Ok(Prepared::Table(Box::new(ComparedTable {
            format: Arc::new(format.map_err(Failure::config)?),
            without_snapshot: self.without_snapshot(captured),
            captured,
            topic,
            plan,
            encoder,
        })))
    }

    fn without_snapshot(&self, table: &CapturedTable) -> Option<String> {
        if let Some(property) = snapshot_exclusion(self.connector, table) {
            return Some(format!(
                "{property} leaves out its existing rows; to publish them, run \"walpost snapshot\""
            ));
        }
        let listed = self.listing.tables.as_ref()?;
        let mut parts = table.partitions.iter().chain([&table.origin]);
        let cause =
            "it or one of its partitions is new to the connector, and may still get a snapshot";
        parts
            .any(|it| !listed.contains(&it.oid))
            .then(|| cause.to_owned())
    }
}
