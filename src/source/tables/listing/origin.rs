//! What the catalog shows of a table's past, which decides whether the stream has had all its rows.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::literal;
use crate::source::catalog::{Catalog, Member, Publication, Renamed, Table};

/// How a table or a partition has entered the publication.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) oid: Oid,
    /// Changes whenever it is added or attached again.
    pub(crate) entry: u32,
    /// The default value for a partition whose rows are sent under another name.
    pub(crate) renamed: Renamed,
    /// The catalog shows no time without its name, and no later change of the publication's options.
    pub(crate) is_as_created: bool,
    /// The catalog shows no time without its name or its publication. Deleted catalog rows do not show.
    pub(crate) is_published_from_start: bool,
    /// If its file was replaced, as by `TRUNCATE` or `SET LOGGED`: an LSN after that. `None` on a standby.
    pub(crate) rewritten_before: Option<u64>,
    /// Whether it has no rows. This is checked only for a new table without a usable key, and for a newly attached
    /// partition.
    pub(crate) is_known_empty: bool,
}

#[derive(Deserialize)]
struct History {
    oid: Oid,
    /// The sum of the transaction ids that attached it and its ancestors.
    attachments: u32,
    rewritten_before: Option<u64>,
    /// No catalog row that decides on its name or its publication is newer than the table.
    is_as_created: bool,
}

/// The dependency of a table's row type dates its creation, because nothing rewrites it. A rename rewrites the
/// row type, attaching rewrites all attributes, and `SET LOGGED` replaces the file. A standby has no command ids.
/// A commit that replaces a file is flushed before it is visible, also with `synchronous_commit=off`.
const HISTORY: &str = "c.oid::bigint, \
    (SELECT coalesce(sum(xmin::text::bigint), 0) % 4294967296 FROM pg_inherits \
    WHERE inhrelid = ANY (lineage)) AS attachments, \
    CASE WHEN relfilenode NOT IN (0, c.oid) AND NOT pg_is_in_recovery() \
    THEN pg_current_wal_flush_lsn() - '0/0' END AS rewritten_before, \
    NOT pg_is_in_recovery() AND (NOT relispartition OR EXISTS (\
    SELECT FROM pg_attribute WHERE attrelid = c.oid AND attinhcount > 0 AND xmin = d.xmin AND cmin = d.cmin)) \
    AND (SELECT bool_and(age(xid) > age(d.xmin) OR xid = d.xmin AND command::text::bigint <= d.cmin::text::bigint) \
    FROM (SELECT t.xmin, t.cmin FROM pg_class r JOIN pg_type t ON t.oid = r.reltype WHERE r.oid = ANY (lineage) \
    UNION ALL SELECT n.xmin, n.cmin FROM pg_class r JOIN pg_namespace n ON n.oid = r.relnamespace \
    WHERE r.oid = ANY (lineage) \
    UNION ALL SELECT xmin, cmin FROM pg_inherits WHERE inhrelid = ANY (lineage) AND inhrelid <> c.oid \
    UNION ALL SELECT xmin, cmin FROM pg_publication WHERE pubname = $1) versions (xid, command)) AS is_as_created";

/// Returns the origins of the `senders` and of their partitions, by OID.
pub(super) async fn read_origins(
    catalog: Catalog<'_>,
    publication: &Publication,
    senders: &[Table],
) -> Result<HashMap<Oid, Origin>, Failure> {
    let parts = Vec::from_iter(senders.iter().flat_map(Table::with_partitions));
    let sql = format!(
        "SELECT to_json(h) FROM (SELECT {} FROM {} JOIN pg_class c ON c.oid = tree.oid \
         JOIN pg_depend d ON classid = 'pg_type'::regclass AND objid = reltype AND deptype = 'i') h",
        HISTORY.replace("$1", &literal(&publication.name)),
        lineages(&parts)
    );
    let histories: Vec<History> = catalog.rows("look for new tables", &sql).await?;
    let parts: HashMap<Oid, &Table> = parts.into_iter().map(|it| (it.oid, it)).collect();
    let origins = histories
        .iter()
        .map(|it| (it.oid, Origin::new(parts[&it.oid], publication, it)));
    Ok(origins.collect())
}

impl Origin {
    fn new(table: &Table, publication: &Publication, history: &History) -> Self {
        let member = oldest_member(publication, table);
        Self {
            oid: table.oid,
            renamed: table.renamed,
            rewritten_before: history.rewritten_before,
            is_known_empty: false,
            entry: history
                .attachments
                .wrapping_add(member.map_or(0, |member| member.oid.0)),
            is_as_created: history.is_as_created,
            is_published_from_start: history.is_as_created
                && member.is_none_or(|it| it.oid < table.oid),
        }
    }
}

/// Returns an SQL relation `tree` with the `oid` of each table, and its `lineage`: the table and its ancestors.
/// `pg_partition_ancestors` would show the present tree instead of the snapshot's.
pub(super) fn lineages(tables: &[&Table]) -> String {
    let rows = tables.iter().map(|table| {
        let lineage = Vec::from_iter(table.ancestors.iter().chain([&table.oid]));
        json!({ "oid": table.oid, "lineage": lineage })
    });
    let rows = literal(&Value::from_iter(rows).to_string());
    format!("json_to_recordset({rows}) tree (oid oid, lineage oid[])")
}

/// Finds the tables that were added to a publication after its creation.
pub(in crate::source::tables) struct Additions<'p> {
    publication: &'p Publication,
    /// Whether the publication's `xmin` is still that of its first member. `ALTER PUBLICATION` can renew it.
    is_unaltered: bool,
}

impl<'p> Additions<'p> {
    pub(in crate::source::tables) fn of(publication: &'p Publication) -> Self {
        Self {
            publication,
            is_unaltered: publication.is_unaltered(),
        }
    }

    /// Returns the catalog row that publishes `table`, unless the publication was created with it or is for all tables.
    pub(in crate::source::tables) fn find(&self, table: &'p Table) -> Option<&'p Member> {
        let member = oldest_member(self.publication, table)?;
        let is_original = self.is_unaltered && member.xid == self.publication.xid;
        (!is_original).then_some(member)
    }
}

fn oldest_member<'p>(publication: &'p Publication, table: &'p Table) -> Option<&'p Member> {
    let names = table.ancestor_names.iter().chain([&table.name]);
    let by_schema = names.filter_map(|name| publication.schemas.get(&name.schema));
    publication
        .members_of(table)
        .chain(by_schema)
        .min_by_key(|member| member.oid)
}
