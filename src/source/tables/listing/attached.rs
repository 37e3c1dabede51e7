//! The partitions whose changes Postgres 14 may not send.
//!
//! Its walsender decides at a table's first change whether and under which name the table is published, and
//! attaching the table does not make it decide again. Only a stream that starts after the attach is certain
//! to have the partition.

use std::collections::{BTreeMap, HashSet};

use super::origin::lineages;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::Session;
use crate::source::catalog::{Catalog, Publication, Table, oid_array};

const ATTEMPT: &str = "look for attached partitions";

/// First version that notices an attach.
const NOTICED_SINCE: u32 = 15;

/// Those of `$1` that were not created as partitions, or have such an ancestor. Attaching rewrites all attributes.
const ATTACHED: &str = "SELECT tree.oid FROM $1 WHERE EXISTS (\
    SELECT FROM unnest(lineage) a (relid) JOIN pg_class p ON p.oid = a.relid AND p.relispartition \
    JOIN pg_depend d ON classid = 'pg_type'::regclass AND objid = p.reltype AND deptype = 'i' \
    WHERE NOT EXISTS (SELECT FROM pg_attribute \
    WHERE attrelid = p.oid AND attinhcount > 0 AND xmin = d.xmin AND cmin = d.cmin))";

/// Those of `$1` that never had a change: they are empty, and were neither truncated nor vacuumed. Postgres 13
/// does not show the latter, so it has none.
const UNUSED: &str = "SET LOCAL lock_timeout = '100ms'; SELECT oid FROM pg_class WHERE \
    CASE WHEN oid = ANY ($1) AND relfilenode = oid AND reltuples < 0 THEN pg_relation_size(oid) = 0 END";

#[derive(Debug, Clone, Default)]
pub(crate) struct AttachedPartitions {
    /// Their `schema.table` names, by OID.
    pub(crate) labels: BTreeMap<Oid, String>,
    /// They were attached before this LSN.
    pub(crate) before: u64,
}

impl AttachedPartitions {
    /// Finds them among the `senders` and their partitions. Call [`Self::complete`] next.
    pub(super) async fn read(
        session: &Session,
        publication: &Publication,
        senders: &[Table],
    ) -> Result<Self, Failure> {
        let needs_root = |table: &&Table| {
            let is_member = publication.all_tables || publication.tables.contains_key(&table.oid);
            !table.partitioned
                && !table.ancestors.is_empty()
                && (publication.via_root || !is_member)
        };
        let leaves = senders.iter().flat_map(Table::with_partitions);
        let leaves = Vec::from_iter(leaves.filter(needs_root));
        if leaves.is_empty() || session.version().await? / 10_000 >= NOTICED_SINCE {
            return Ok(Self::default());
        }
        let sql = ATTACHED.replace("$1", &lineages(&leaves));
        let attached: Vec<Oid> = Catalog::new(session).rows(ATTEMPT, &sql).await?;
        let attached: HashSet<Oid> = attached.into_iter().collect();
        let leaves = leaves.into_iter().filter(|it| attached.contains(&it.oid));
        Ok(Self {
            labels: leaves.map(|it| (it.oid, it.label())).collect(),
            before: 0,
        })
    }

    /// Removes the partitions that never had a change, and reads the LSN. This waits for locks on the partitions, so
    /// it must run outside the listing's transaction.
    pub(super) async fn complete(&mut self, session: &Session) -> Result<(), Failure> {
        if self.labels.is_empty() {
            return Ok(());
        }
        // A size needs a lock. Without it, each partition may have had changes.
        let sql = UNUSED.replace("$1", &oid_array(self.labels.keys().copied()));
        let unused: Vec<Oid> = Catalog::new(session)
            .rows(ATTEMPT, &sql)
            .await
            .unwrap_or_default();
        for oid in unused {
            self.labels.remove(&oid);
        }
        self.before = session
            .row(ATTEMPT, "SELECT pg_current_wal_lsn() - '0/0'")
            .await?;
        Ok(())
    }
}
