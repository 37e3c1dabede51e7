//! Finds the partition that a named key belongs to. A partition lacks the rows of its siblings, so their keys
//! would otherwise count as deleted.
//!
//! If only the partitions have keys, a key belongs to the published partition that has its row. A key that fits
//! no partition is deleted under the name of a remaining one, unless the topic, the key's schema or
//! `key.enforce.uniqueness` needs the partition's name.

use super::Key;
use super::plan::{Plan, verify_access};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::{Connection, Doing, LockWait, Session, array, identifier, literal};
use crate::source::catalog::{Catalog, Publication, Table, oid_array, with_descendants};
use crate::source::row_access::{reader_of, rows_through};
use crate::source::tables::{CapturedTable, usable_key};

/// The partitions under a partition's root, including itself.
pub(crate) struct PartitionTree {
    /// The root has a key of its own, so a key is unique across partitions, and their bounds show where it belongs.
    pub(crate) has_root_key: bool,
    /// The planned partition comes first.
    partitions: Vec<Partition>,
    /// An SQL expression: whether no partition has been attached, detached or renamed since.
    pub(super) is_current: String,
}

struct Partition {
    oid: Oid,
    /// An item of `FROM`.
    rows: String,
    /// SQL conditions.
    bounds: String,
    row_filter: String,
}

/// A key, and the OID of the partition that it belongs to.
pub(crate) struct LocatedKey {
    pub(crate) key: Key,
    pub(crate) partition: Option<Oid>,
}

impl PartitionTree {
    /// For the partition `table` with the columns `key`.
    pub(super) async fn read(
        session: &Session,
        user: &str,
        publication: &Publication,
        table: &Table,
        key: &[String],
    ) -> Result<Self, Failure> {
        const ATTEMPT: &str = "read the table's partitions";
        let catalog = Catalog::new(session);
        let tree = with_descendants(&oid_array(table.ancestors.last().copied()));
        // Read first, so that a change during the other queries leads to another plan.
        let layout = format!(
            "ARRAY(SELECT (inhrelid, i.xmin, relnamespace, relname) FROM pg_inherits i \
             JOIN pg_class c ON c.oid = inhrelid WHERE inhrelid IN ({tree}) ORDER BY inhrelid)::text"
        );
        let current: String = session.row(ATTEMPT, &format!("SELECT {layout}")).await?;
        let is_current = format!("{layout} = {}", literal(&current));
        let sql = format!(
            "SELECT oid, coalesce(pg_get_partition_constraintdef(oid), 'true') \
             FROM ({tree}) members ORDER BY oid <> {}, oid",
            table.oid
        );
        let members: Vec<(Oid, String)> = catalog.rows(ATTEMPT, &sql).await?;
        let oids = Vec::from_iter(members.iter().map(|(oid, _)| *oid));
        let relatives = catalog.tables(&oids).await?;
        if relatives.first().is_none_or(|it| it.oid != table.oid) {
            return Err(Failure::retriable("the partitions have just changed"));
        }
        let mut row_filters = catalog
            .row_filters_within(LockWait::brief(), publication, &relatives)
            .await?;
        let has_same_key =
            |it: &Table| usable_key(it, publication).is_ok_and(|index| index.key_columns().eq(key));
        let has_root_key = relatives.iter().all(|it| {
            it.partition_key.iter().all(|column| key.contains(column))
                && (!publication.sends(it) || has_same_key(it))
        });
        let mut partitions = Vec::new();
        for (oid, bounds) in members {
            let member = relatives.iter().find(|it| it.oid == oid);
            let Some(member) = member.filter(|it| oid == table.oid || !it.partitioned) else {
                continue;
            };
            let reader = reader_of(member, &relatives);
            if !has_root_key {
                // Only rows show where a key belongs, and consumers have none of an unpublished partition.
                if !publication.sends(member) {
                    continue;
                }
                verify_access(reader, user)?;
            }
            partitions.push(Partition {
                oid,
                rows: rows_through(member, reader),
                bounds,
                row_filter: row_filters
                    .remove(&oid)
                    .unwrap_or_else(|| "true".to_owned()),
            });
        }
        Ok(Self {
            has_root_key,
            partitions,
            is_current,
        })
    }

    fn partition(&self, oid: Oid) -> Option<&Partition> {
        self.partitions.iter().find(|it| it.oid == oid)
    }

    /// A query for how many of the `keys` have a published row in the partition `oid`.
    pub(super) fn count_rows(&self, plan: &Plan, oid: Oid, keys: &[Key]) -> Option<String> {
        let partition = self.partition(oid)?;
        Some(format!(
            "SELECT count(*) FROM {} WHERE ({}) AND {}",
            partition.rows,
            partition.row_filter,
            plan.access.has_key_in(keys)
        ))
    }

    pub(super) async fn locate(
        &self,
        connection: &mut Connection,
        plan: &Plan,
        keys: &[Key],
    ) -> Result<Vec<LocatedKey>, Failure> {
        const ATTEMPT: &str = "find the partitions of the keys";
        let sql = self.select_partitions(plan, keys);
        let result = connection.query(ATTEMPT, Doing::Anything, &sql).await?;
        let partitions = result.rows()?.into_iter();
        let located = partitions
            .zip(result.into_texts(1))
            .map(|(partition, key)| LocatedKey {
                partition,
                key: key.into_iter().flatten().collect(),
            });
        Ok(located.collect())
    }

    /// A query for each key, followed by the OID of its partition.
    fn select_partitions(&self, plan: &Plan, keys: &[Key]) -> String {
        let columns = Vec::from_iter(plan.key.iter().map(|name| identifier(name)));
        // The subquery gives the values the column's domain and collation, on which the bounds depend.
        let values = columns.iter().enumerate().map(|(index, column)| {
            let texts = array(keys.iter().map(|key| key[index].as_str()));
            format!(
                "coalesce({}, ARRAY(SELECT {column} FROM {} LIMIT 0))",
                literal(&texts),
                plan.access.all_rows
            )
        });
        let named = Vec::from_iter(columns.iter().map(|column| format!("named.{column}")));
        let cases = self.partitions.iter().map(|partition| {
            let test = if self.has_root_key {
                partition.bounds.clone()
            } else {
                format!(
                    "EXISTS (SELECT FROM (SELECT * FROM {}) present WHERE {})",
                    partition.rows,
                    plan.access.has_key(&named)
                )
            };
            format!(" WHEN {test} THEN {}", partition.oid)
        });
        format!(
            "SELECT CASE{} END, * FROM unnest({}) named ({})",
            String::from_iter(cases),
            Vec::from_iter(values).join(", "),
            columns.join(", ")
        )
    }
}

impl Plan {
    /// Those of the `tables` that may have other rows under this table's keys, and so must not share its topic.
    pub(crate) fn unrelated(&self, tables: &[CapturedTable]) -> Vec<CapturedTable> {
        let tree = self.tree.as_ref().filter(|tree| tree.has_root_key);
        let is_unrelated =
            |it: &&CapturedTable| tree.is_none_or(|tree| tree.partition(it.origin.oid).is_none());
        tables.iter().filter(is_unrelated).cloned().collect()
    }
}
