//! Which router takes the rows of a table. Predicates see only topic and headers before the router,
//! so this is known without a row.

use std::borrow::Cow;
use std::sync::Arc;

use super::changes::with_record_key;
use super::columns::{BoundColumn, Table, UnchangedToast};
use super::exposed::unfit_columns;
use super::schema::{Kind, Schema};
use super::{Dropped, context_header, context_headers, message_topic, names, transform};
use crate::common::table::TableName;
use crate::config::{ChangeTransform, DeleteHandling, SourceConnector, TransformKind};
use crate::source::row::Relation;
use crate::source::tables::Probes;
use crate::source::{ResolvedTable, TableRouter, TableRouting, UnroutedTable};

/// The router that takes a table's inserts, or why they are dropped before any.
pub(crate) fn router_of<'c>(
    connector: &'c SourceConnector,
    table: &TableName,
) -> Result<TableRouter<'c>, Dropped> {
    let text = Arc::new(Schema::new(Kind::String));
    let headers = context_headers(connector, "").into_iter();
    let headers = headers.map(|(name, _)| context_header(name, "", &text));
    let topic = Cow::Owned(raw_topic(connector, table));
    transform::router_for(connector, topic, headers.collect())
}

/// Whether the rows of a selected table become change events that no filter drops, and are no signals.
pub(crate) fn publishes_changes(connector: &SourceConnector, table: &TableName) -> bool {
    let options = connector.change_events.as_ref();
    let signals = options.and_then(|it| it.signals.as_ref());
    matches!(route_table(connector, table), TableRouting::ChangeEvents(_))
        && !signals.is_some_and(|it| it.is(table))
}

/// Whether the settings let a row leave this table without a record that deletes it from the topic.
/// `has_deletes` is whether the publication has them.
pub(crate) fn keeps_removed_rows(
    connector: &SourceConnector,
    relation: &Relation,
    resolved: &ResolvedTable,
    has_deletes: bool,
) -> bool {
    let Some(options) = &connector.change_events else {
        return false;
    };
    let drops_deletes = |kind: &TransformKind| {
        matches!(kind, TransformKind::Change(ChangeTransform::Unwrap(unwrap))
            if unwrap.deletes == DeleteHandling::Drop && !(unwrap.keeps_tombstones && options.tombstones))
    };
    let topic = raw_topic(connector, &relation.name);
    let steps = transform::possible_steps(&connector.routing.transforms, topic);
    let lacks_deletes = !has_deletes
        || !connector.routing.delete_events
        || resolved.rule_names.iter().any(|it| options.is_pruned(it))
        || steps.iter().any(|step| drops_deletes(&step.transform.kind));
    lacks_deletes && publishes_changes(connector, &relation.name)
}

/// [`router_of`] for the checks of [`source`](crate::source).
pub(crate) fn route_table<'c>(
    connector: &'c SourceConnector,
    table: &TableName,
) -> TableRouting<'c> {
    match router_of(connector, table) {
        Ok(router) => TableRouting::Routed(router),
        Err(Dropped::NotRouted) if connector.change_events.is_some() => {
            TableRouting::ChangeEvents(Probes {
                chain: transform::hidden_columns,
                unfit: unfit_columns,
            })
        }
        Err(Dropped::NotRouted) => TableRouting::Unrouted(UnroutedTable {
            warning: unrouted_warning(connector, table),
            is_beside_messages: routes_only_messages(connector),
        }),
        Err(_) => TableRouting::Filtered,
    }
}

/// Whether no router is meant for a table. All logical messages have the same topic name, so they need only one.
fn routes_only_messages(connector: &SourceConnector) -> bool {
    let topic = Cow::Owned(message_topic(connector));
    let routers = transform::routers(&connector.routing.transforms).count();
    connector.decodes_messages()
        && routers <= usize::from(transform::router_for(connector, topic, Vec::new()).is_ok())
}

/// The topic of a table's rows with this routing value, unless it depends on more of the row.
pub(crate) fn routed_topic(
    connector: &SourceConnector,
    table: &TableName,
    routing_value: &str,
) -> Option<String> {
    let router = router_of(connector, table).ok()?;
    let rewritten = router.options.topic.rewrite(routing_value).ok()?;
    let topic = rewritten.unwrap_or_else(|| routing_value.to_owned());
    let mut chain = connector.routing.transforms.iter();
    chain.find(|transform| transform.property_alias() == router.alias)?;
    transform::final_topic(chain.as_slice(), topic)
}

/// The topic of a table's change events, unless it depends on the row.
pub(crate) fn fixed_change_topic(connector: &SourceConnector, table: &TableName) -> Option<String> {
    transform::final_topic(&connector.routing.transforms, raw_topic(connector, table))
}

/// As [`fixed_change_topic`], for the change events that no filter drops.
pub(crate) fn unfiltered_change_topic(
    connector: &SourceConnector,
    table: &TableName,
) -> Option<String> {
    let unfiltered = connector
        .routing
        .transforms
        .iter()
        .filter(|transform| !matches!(transform.kind, TransformKind::Filter));
    transform::final_topic(unfiltered, raw_topic(connector, table))
}

/// The columns of a table in its change events, before any transform.
pub(crate) struct ChangeColumns {
    pub(crate) key: Vec<String>,
    /// The columns of the value, unless they are masked.
    pub(crate) unchanged: Vec<(String, UnchangedToast)>,
}

impl ChangeColumns {
    /// `None` unless `change.events` is true.
    pub(crate) fn of(
        connector: &SourceConnector,
        relation: &Relation,
        resolved: &ResolvedTable,
    ) -> Option<Self> {
        let ResolvedTable { facts, rules, .. } = resolved;
        let facts = with_record_key(relation, facts, connector.change_events.as_ref()?);
        let table = Table::new(relation, &facts, rules, connector);
        let names = |columns: &[BoundColumn]| -> Vec<String> {
            let columns = columns
                .iter()
                .filter_map(|it| relation.columns.get(it.index));
            columns.map(|column| column.name.clone()).collect()
        };
        let key = names(&table.key);
        let placeholder = &connector.routing.values.unavailable_placeholder;
        let unchanged = table.columns.iter().filter_map(|column| {
            let name = relation.columns.get(column.index)?.name.clone();
            Some((name, column.unchanged_toast(placeholder)?))
        });
        Some(Self {
            key,
            unchanged: unchanged.collect(),
        })
    }
}

/// The warning for a table whose rows are [`Dropped::NotRouted`].
pub(crate) fn unrouted_warning(connector: &SourceConnector, table: &TableName) -> String {
    format!(
        "no router's predicate matches table {table} (topic name {}), so its rows are not \
         published; to publish them as change events, as Debezium does, add change.events=true; otherwise \
         extend a predicate, or remove the table from table.include.list",
        raw_topic(connector, table)
    )
}

/// The topic of a table's changes before any transform.
pub(crate) fn raw_topic(connector: &SourceConnector, table: &TableName) -> String {
    let delimiter = &connector.routing.topic_delimiter;
    names::table_prefix(&connector.topic_prefix, delimiter, table)
}
