//! Why a table must not get an automatic snapshot.
//!
//! Only a topic that mirrors its table may get the table's rows again: each row has its own key there, and that key's
//! last record is the row's present state. Any other topic is a log of events, whose consumers would process every
//! event again, in the order of the table's key. Filling a new topic repeats nothing.

use crate::common::table::Oid;
use crate::common::text::some_of;
use crate::config::{MigrationStrategy, SnapshotMode, SourceConnector};
use crate::observability::{MarkCause, MarkKind};
use crate::source::tables::known::KnownTables;
use crate::source::tables::known::published::Parent;
use crate::source::tables::listing::CapturedTable;

const NAMED_COLUMNS: usize = 5;
const TWO_KEYS: &str = "consumers would have each row under two keys";
const LOSES_NULL: &str = "a NULL would be published as its column's default";

/// Returns the name of the setting that rules out an automatic snapshot of `table`, if there is one.
pub(crate) fn snapshot_exclusion(
    connector: &SourceConnector,
    table: &CapturedTable,
) -> Option<&'static str> {
    let wanted = &connector.change_events.as_ref()?.snapshot_tables;
    let name = &table.selected_as;
    let overrides = &connector.snapshot.select_overrides;
    if table.is_outbox {
        Some("the Event Router")
    } else if connector.snapshot.mode == SnapshotMode::NoData {
        Some("snapshot.mode")
    } else if !wanted.is_empty() && !wanted.iter().any(|pattern| pattern.matches(name)) {
        Some("snapshot.include.collection.list")
    } else {
        let is_overridden = overrides.contains_key(name) || overrides.contains_key(&table.label);
        is_overridden.then_some("snapshot.select.statement.overrides")
    }
}

impl KnownTables {
    /// Returns why `table` must not get an automatic snapshot after a schema change, or `None` if it may.
    pub(crate) fn snapshot_obstacle(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> Option<String> {
        let oid = table.origin.oid;
        let definition = &table.definition;
        let rows = table.row_count();
        let is_guarded = connector.routing.columns.mismatch.fails;
        let unreviewed: Vec<u16> = self.unreviewed_columns(oid).collect();
        let reason = if !is_guarded && self.definition(oid).is_some_and(|it| it.hides_columns) {
            "it hides a column under column.rule.mismatch.strategy=warn, so check first that the migration \
             exposes no hidden value"
        } else if !unreviewed.is_empty() {
            let columns = definition.relation.columns.iter().zip(&definition.columns);
            let names = columns
                .filter(|(_, state)| unreviewed.contains(&state.number.unsigned_abs()))
                .map(|(column, _)| &column.name);
            return Some(format!(
                "it hides a column, and no setting has the exact name of its new column {}, so check first that \
                 the migration exposes no hidden value",
                some_of(names, NAMED_COLUMNS)
            ));
        } else if self.has_mark(oid, MarkKind::OldKeys) {
            TWO_KEYS
        } else if self.has_mark(oid, MarkKind::DeletedRows) {
            "consumers must first have read the tombstones of its old keys"
        } else if let Some(property) = snapshot_exclusion(connector, table) {
            return Some(format!("{property} rules it out"));
        } else if table.chunk_key.is_err() {
            "it has no usable key"
        } else if !self.has_only_unsent_rows(oid)
            && let Some(flaw) = self.mirror_flaw(connector, table)
        {
            flaw
        } else if definition.shape.replaces_null {
            LOSES_NULL
        } else if self.exceeds_max_rows(connector, oid, rows) {
            "it has more rows than migration.snapshot.max.rows"
        } else if self.causes(oid).any(|it| it == MarkCause::RowsDiffer) {
            "only a repair publishes what a comparison has found"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    /// Returns why the topic of `table` is not known to mirror it.
    pub(crate) fn mirror_flaw(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> Option<&'static str> {
        let routing = &connector.routing;
        let lacks_updates = self
            .options
            .is_some_and(|options| !options.operations.has_updates());
        if !routing.insert_events || !routing.update_events || lacks_updates {
            Some("its inserts or updates are skipped, so its topic may be a log of events")
        } else if !has_key_of_row(table) {
            Some(
                "its records are not keyed or routed by the row's key alone, so its topic may be a log of events",
            )
        } else if !routing.transforms.is_empty() && self.shares_keys(table) {
            Some("it shares its topic with another table, whose rows may have the same keys")
        } else {
            None
        }
    }

    /// Whether `table` is marked although its topic lacks no event, and may be a log of events. No comparison can
    /// clear that mark, and a snapshot would repeat the events.
    pub(crate) fn is_outdated_log(
        &self,
        connector: &SourceConnector,
        table: &CapturedTable,
    ) -> bool {
        let oid = table.origin.oid;
        self.is_marked(oid)
            && self.causes(oid).all(|cause| match cause {
                MarkCause::RowsUnsent => false,
                MarkCause::Truncated => true,
                _ => cause.kind() == MarkKind::StaleValues,
            })
            && self.mirror_flaw(connector, table).is_some()
    }

    /// Whether a router gives `table` the topic of another table, and no field of the key tells them apart. The
    /// partitions of one table count as that table.
    fn shares_keys(&self, table: &CapturedTable) -> bool {
        let shape = &table.definition.shape;
        let present = &self.published.present;
        let own = present.iter().find(|own| own.oid == table.origin.oid);
        let root = own.map(|own| &own.parent);
        !shape.has_table_in_key
            && present.iter().any(|other| {
                let is_sibling = other.parent != Parent::None && Some(&other.parent) == root;
                other.oid != table.origin.oid
                    && !is_sibling
                    && self
                        .destination(other.oid)
                        .is_some_and(|stored| stored.current.topic == shape.destination.topic)
            })
    }

    /// Whether the stale values or unsent rows of `table` get an automatic snapshot.
    pub(super) fn gets_snapshot(&self, connector: &SourceConnector, table: &CapturedTable) -> bool {
        let options = connector.change_events.as_ref();
        options.is_some_and(|options| options.migration_strategy == MigrationStrategy::Snapshot)
            && self.snapshot_obstacle(connector, table).is_none()
    }

    /// Whether so many `rows` of the table `oid` are too many for an automatic snapshot. Filling a new, renamed or
    /// recreated topic has no limit, because `snapshot.mode` asks for that.
    pub(crate) fn exceeds_max_rows(
        &self,
        connector: &SourceConnector,
        oid: Oid,
        rows: u64,
    ) -> bool {
        let options = connector.change_events.as_ref();
        options.is_some_and(|options| rows > options.migration_max_rows)
            && !self.has_only_unsent_rows(oid)
    }

    /// Returns how a snapshot could harm the earlier records in the topic of a table that was recreated, or that
    /// has returned to the publication.
    pub(crate) fn harm_to_earlier_records(&self, table: &CapturedTable) -> Option<&'static str> {
        let oid = table.origin.oid;
        let continues_topic = self
            .causes(oid)
            .any(|it| matches!(it, MarkCause::Recreated | MarkCause::Returned));
        if !continues_topic {
            None
        } else if self.has_mark(oid, MarkKind::OldKeys) {
            Some(TWO_KEYS)
        } else {
            table.definition.shape.replaces_null.then_some(LOSES_NULL)
        }
    }
}

/// Whether the records of `table` keep all columns of a unique index in their key.
fn has_key_of_row(table: &CapturedTable) -> bool {
    let definition = &table.definition;
    let shape = &definition.shape;
    let has_usable_key = table.chunk_key.iter().flatten().all(|name| {
        shape
            .final_key
            .iter()
            .any(|at| definition.relation.columns[*at].name == *name)
    });
    let has_other_index = definition.key_constraint.is_some()
        && shape
            .key
            .iter()
            .all(|at| shape.final_key.contains(at) && definition.facts.columns[*at].not_null);
    (table.chunk_key.is_ok() && has_usable_key) || has_other_index
}
