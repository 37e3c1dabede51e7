//! Reads the facts about a source's tables on which the effect of a default depends.

use std::collections::HashMap;

use crate::common::error::Failure;
use crate::config::{Converter, Router, SourceConnector, TransformKind};
use crate::postgres::Session;
use crate::publish::omittable_columns;
use crate::records::{
    ChangeColumns, PublishedColumn, published_columns, route_table, unknown_columns,
};
use crate::source::{Catalog, SelectedTables, TableRouting};

pub(super) struct SourceFacts<'c> {
    pub(super) connector: &'c SourceConnector,
    /// The tables whose rows become records.
    pub(super) tables: Vec<PublishedTable<'c>>,
    pub(super) publishes_updates: bool,
}

#[derive(Default)]
pub(super) struct PublishedTable<'c> {
    /// `schema.table`.
    pub(super) label: String,
    /// The alias and the options of its router; `None` for change events.
    pub(super) router: Option<(&'c str, &'c Router)>,
    pub(super) columns: Vec<PublishedColumn>,
    /// The columns whose unchanged TOAST values an update can omit.
    pub(super) omittable: Vec<String>,
    /// The columns whose types Debezium's format lacks.
    pub(super) unknown: Vec<String>,
    /// Some of its rows are sent under a name that the table lists do not match.
    pub(super) has_unlisted_part: bool,
}

impl<'c> SourceFacts<'c> {
    pub(super) async fn read(
        session: &Session,
        connector: &'c SourceConnector,
    ) -> Result<Self, Failure> {
        let catalog = Catalog::new(session);
        let selected = SelectedTables::read(catalog, connector).await?;
        let storage = if connector.reads_omitted_values() {
            catalog.storage(selected.oids_with_partitions()).await?
        } else {
            HashMap::new()
        };
        let mut tables = Vec::new();
        for table in &selected.tables {
            let senders = selected.senders(table);
            let Some(first) = senders.first() else {
                continue;
            };
            let (relation, resolved) = selected.resolve(table, first)?;
            let router = match route_table(connector, &relation.name) {
                TableRouting::Routed(router) => Some((router.alias, router.options)),
                TableRouting::ChangeEvents(_) => None,
                TableRouting::Filtered | TableRouting::Unrouted(_) => continue,
            };
            let columns = published_columns(connector, &relation, &resolved);
            let mut omittable = Vec::new();
            if router.is_none()
                && let Some(of_changes) = ChangeColumns::of(connector, &relation, &resolved)
            {
                omittable = omittable_columns(connector, table, &of_changes, &storage)
                    .into_iter()
                    .map(|(name, _)| name.clone())
                    .collect();
            }
            tables.push(PublishedTable {
                label: table.label(),
                router,
                columns,
                omittable,
                unknown: unknown_columns(connector, &relation, &resolved.facts, &resolved.rules)
                    .into_iter()
                    .map(|position| relation.columns[position].name.clone())
                    .collect(),
                has_unlisted_part: senders
                    .iter()
                    .any(|sender| !connector.tables.takes(&sender.name)),
            });
        }
        Ok(Self {
            connector,
            tables,
            publishes_updates: selected.publication.updates,
        })
    }

    pub(super) fn change_tables(&self) -> impl Iterator<Item = &PublishedTable<'c>> {
        self.tables.iter().filter(|table| table.router.is_none())
    }

    /// Each outbox table, with the alias and the options of its router.
    pub(super) fn outboxes(
        &self,
    ) -> impl Iterator<Item = (&PublishedTable<'c>, &'c str, &'c Router)> {
        self.tables.iter().filter_map(|table| {
            let (alias, router) = table.router?;
            Some((table, alias, router))
        })
    }

    /// The routers that may get a logical message, each with its alias.
    pub(super) fn message_routers(&self) -> Vec<(&'c str, &'c Router)> {
        if !self.connector.decodes_messages() {
            return Vec::new();
        }
        let mut routers = Vec::new();
        for transform in &self.connector.routing.transforms {
            if let TransformKind::EventRouter(router) = &transform.kind {
                routers.push((transform.property_alias(), &**router));
            }
        }
        routers
    }

    /// The converter that writes structured values, and the prefix of its options.
    pub(super) fn value_converter(&self) -> (&'c Converter, String) {
        let mut converter = &self.connector.routing.converters.value;
        let mut prefix = "value.converter.".to_owned();
        while let Converter::BinaryData(Some(delegate)) = converter {
            converter = delegate;
            prefix += "delegate.converter.type.";
        }
        (converter, prefix)
    }
}

impl PublishedTable<'_> {
    /// `schema.table.column`.
    pub(super) fn path(&self, column: &str) -> String {
        format!("{}.{column}", self.label)
    }
}
