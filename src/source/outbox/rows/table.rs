//! An outbox table together with its partitions or children. One statement reads all of them, because a
//! key's events may be spread over several.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;

use super::OutboxReader;
use super::cleanup::has_cutoff;
use super::columns::RowColumns;
use super::query::{Condition, EXTRA_COLUMNS, column_or_null, in_tables};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::{Oid, TableName};
use crate::common::xid::{FullXid, Xid};
use crate::config::{RecoveryOptions, Router, SourceConnector};
use crate::postgres::{LockWait, Session, epoch_microseconds, identifier, literal, query_sample};
use crate::source::catalog::{Catalog, Publication, Table, changes};
use crate::source::row::Relation;
use crate::source::snapshot::reject_row_security;

#[derive(Debug, Clone)]
pub(crate) struct ComparedTable {
    /// `schema.table` as the configuration knows it.
    pub(crate) label: String,
    pub(crate) columns: RowColumns,
    pub(crate) state: Table,
    /// The names of the columns that the stream has.
    pub(super) published: Vec<String>,
    /// The columns that decide a record's topic, id and timestamp; `None` if finding a row's record needs all
    /// columns.
    identifying: Option<Vec<String>>,
    /// The value of the time column in the rows that existed when that column was added.
    pub(super) time_of_older_rows: Option<String>,
    /// The SQL condition of the property `mark.unsent.condition`.
    pub(crate) unsent_condition: Option<String>,
    /// The tables, partitions or children that hold the outbox table's rows, by OID.
    pub(super) members: BTreeMap<Oid, Member>,
}

#[derive(Debug, Clone)]
pub(super) struct Member {
    /// The OID under which the stream sends the rows of this table, partition or child.
    sent_oid: Oid,
    /// The name under which the connector routes the rows of this table, partition or child.
    sent_name: TableName,
    is_published: bool,
    row_filter: Option<String>,
}

/// Whether a listing of outbox tables reads the publication's row filters.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RowFilters {
    /// Reads the row filters, which waits for a lock on their tables.
    Read,
    /// Skips the row filters. The listed tables must then not be used to read rows.
    Skip,
}

/// How many of a table's latest rows a recovery could sort by their version column, and how many it could not.
#[derive(Deserialize)]
pub(crate) struct VersionSample {
    pub(crate) sortable: u64,
    /// The number of rows whose version is NULL, or is repeated within their key.
    pub(crate) unsortable: u64,
}

/// A row that was looked up by its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FoundRow {
    pub(crate) xid: FullXid,
    pub(crate) time_us: Option<i64>,
}

/// Whether a table has had deletes, updates or a rewrite. A crash or failover resets the statistics behind
/// this.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TableActivity {
    pub(crate) has_deletes: bool,
    pub(crate) has_updates: bool,
    /// The last transaction that may have truncated or rewritten the table.
    pub(crate) replaced_by: Option<FullXid>,
    /// The statistics do not count the updates from before this time.
    pub(crate) reset_us: Option<i64>,
}

impl TableActivity {
    /// Records that only transactions below `xid` have updated rows, and treats their updates as a table
    /// rewrite.
    pub(crate) fn limit_updates(&mut self, xid: FullXid) {
        self.has_updates = false;
        self.replaced_by = self.replaced_by.max(xid.previous());
    }
}

/// The columns that decide a record's topic, id and timestamp. `None` if another transform may route by
/// content, a schema registry is involved, or a template can make any column's value poison.
fn identifying_columns(connector: &SourceConnector, router: &Router) -> Option<Vec<String>> {
    let transforms = &connector.routing.transforms;
    let converters = &connector.routing.converters;
    if transforms.len() > 1 || converters.key.avro().or(converters.value.avro()).is_some() {
        return None;
    }
    if !router.computed.is_empty() {
        return None;
    }
    let other_ids = router
        .placements
        .iter()
        .filter(|placement| placement.alias == "id");
    let columns = [router.id.as_str(), &router.route_by]
        .into_iter()
        .chain(router.timestamp.as_deref())
        .chain(router.headers_column.as_deref())
        .chain(other_ids.map(|placement| placement.column.as_str()));
    Some(columns.map(str::to_owned).collect())
}

fn members(
    connector: &SourceConnector,
    root: &Table,
    children: &[Table],
    publication: &Publication,
    row_filters: &HashMap<Oid, String>,
) -> BTreeMap<Oid, Member> {
    let member = |sender: &Table, name: &TableName| Member {
        sent_oid: sender.oid,
        sent_name: name.clone(),
        is_published: publication.has(sender),
        row_filter: row_filters.get(&sender.oid).cloned(),
    };
    let filter = &connector.tables;
    let root_name = root.configured_name(&connector.tables);
    if !root.partitioned {
        let children = children
            .iter()
            .filter(|child| child.listed_parent.as_ref() == Some(&root.name));
        let tables = std::iter::once(root).chain(children);
        return tables.map(|it| (it.oid, member(it, &root_name))).collect();
    }
    root.leaves()
        .filter(|leaf| publication.via_root || filter.takes_leaf(&leaf.name))
        .map(|leaf| {
            if publication.via_root {
                (leaf.oid, member(root, &root_name))
            } else {
                (leaf.oid, member(leaf, &leaf.name))
            }
        })
        .collect()
}

impl ComparedTable {
    /// Lists the connector's outbox tables that have a router. `router_of` finds a table's router by schema
    /// and name.
    pub(crate) async fn read_all<'c>(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        router_of: impl Fn(&TableName) -> Option<&'c Router>,
        row_filters: RowFilters,
    ) -> Result<Vec<Self>, Failure> {
        let publication = catalog.publication_of(connector).await?;
        let (_, tables) = catalog.own_tables(&connector.tables).await?;
        let filtered: &[Table] = match row_filters {
            RowFilters::Read => &tables,
            RowFilters::Skip => &[],
        };
        let row_filters = catalog.row_filters(&publication, filtered).await?;
        let (roots, children): (Vec<_>, Vec<_>) = tables
            .into_iter()
            .partition(|table| table.listed_parent.is_none());
        let mut compared = Vec::new();
        for state in roots {
            let members = members(connector, &state, &children, &publication, &row_filters);
            let mut names = members.values().map(|member| &member.sent_name);
            let Some(router) = names.find_map(&router_of) else {
                continue;
            };
            let typed: Vec<_> = state
                .columns
                .iter()
                .map(|column| (column.name.as_str(), column.type_oid))
                .collect();
            let columns = RowColumns::find(&typed, router, &connector.recovery);
            let time = columns.time.as_ref().and_then(|name| state.column(name));
            let published = publication.columns(&state).into_iter();
            compared.push(Self {
                time_of_older_rows: time.and_then(|column| column.missing_value.clone()),
                label: state.configured_name(&connector.tables).to_string(),
                identifying: identifying_columns(connector, router)
                    .filter(|_| columns.has_uuid_ids()),
                columns,
                published: published.map(|column| column.name.clone()).collect(),
                unsent_condition: connector.recovery.unsent_condition.clone(),
                members,
                state,
            });
        }
        Ok(compared)
    }

    /// Whether an id in this array belongs to several rows of the tables, published or not.
    pub(crate) async fn has_shared_id(
        session: &Session,
        tables: &[Self],
        ids: &str,
    ) -> Result<bool, Failure> {
        let rows = tables.iter().filter_map(|table| {
            let id = identifier(table.columns.id.as_ref()?);
            let ids = literal(ids);
            Some(format!(
                " UNION ALL SELECT {id}::text FROM {} WHERE {id} = ANY ({ids})",
                table.state.qualified()
            ))
        });
        let sql = format!(
            "SELECT count(id) > count(DISTINCT id) AS is_shared FROM (SELECT NULL::text{}) r (id)",
            rows.collect::<String>()
        );
        session.row("look for rows with the same id", &sql).await
    }

    /// How many rows with the ids in this array are unsent; 0 without an unsent condition.
    pub(crate) async fn count_unsent(&self, session: &Session, ids: &str) -> Result<u64, Failure> {
        match self.unsent_count_query(ids) {
            Some((attempt, sql)) => session.row(&attempt, &sql).await,
            None => Ok(0),
        }
    }

    /// Fails if Postgres rejects the unsent condition.
    pub(crate) async fn verify_unsent_condition(
        &self,
        session: &Session,
        wait: LockWait,
    ) -> Result<(), Failure> {
        if let Some((attempt, sql)) = self.unsent_count_query("{}") {
            wait.query(session, &attempt, &sql).await?;
        }
        Ok(())
    }

    /// The description and the SQL of the query.
    fn unsent_count_query(&self, ids: &str) -> Option<(String, String)> {
        let condition = self.unsent_condition.as_ref()?;
        let id = self.columns.id.as_ref()?;
        let attempt = format!("evaluate mark.unsent.condition for table {}", self.label);
        // IS TRUE hides the condition from a partial index, which stale statistics make look empty.
        let sql = format!(
            "SELECT count(*) FROM {} AND {} = ANY ({}) AND {condition} IS TRUE",
            self.source(),
            identifier(id),
            literal(ids)
        );
        Some((attempt, sql))
    }

    /// The distinct routing values of up to 10,000 rows. The routing column must not be computed.
    pub(crate) async fn sample_routing_values(
        &self,
        session: &Session,
    ) -> Result<Vec<String>, Failure> {
        let sql = format!(
            "SELECT DISTINCT route::text FROM (SELECT {} AS route FROM {} LIMIT 10000) AS sample",
            column_or_null(&self.columns.route, "text"),
            self.source()
        );
        let result = query_sample(session, &format!("sample table {}", self.label), &sql).await?;
        let routes: Vec<Option<String>> = result.rows()?;
        Ok(routes.into_iter().flatten().collect())
    }

    /// How many of the latest 1,000 rows a recovery could sort by version, and how many it could not,
    /// because theirs is NULL or repeated within its key. The key and routing columns must not be computed.
    pub(crate) async fn sample_versions(
        &self,
        session: &Session,
    ) -> Result<VersionSample, Failure> {
        let columns = &self.columns;
        let sql = format!(
            "SELECT count(*) FILTER (WHERE sorts) AS sortable, count(*) FILTER (WHERE NOT sorts) AS unsortable FROM (\
             SELECT version IS NOT NULL AND count(*) OVER (PARTITION BY route, key, version) = 1 FROM (\
             SELECT {}::text, {}::text, {} FROM {} ORDER BY age(xmin) LIMIT 1000\
             ) latest (route, key, version)) r (sorts)",
            column_or_null(&columns.route, "text"),
            column_or_null(&columns.key, "text"),
            column_or_null(&columns.version, "bigint"),
            self.source()
        );
        let attempt = format!("sample the versions of table {}", self.label);
        query_sample(session, &attempt, &sql).await?.row()
    }

    /// Whether one of the latest 1,000 rows has NULL in the sequence column. That takes a scan, so it is not
    /// asked of a column whose default draws from a sequence that every role may use.
    pub(crate) async fn lacks_sequence_values(&self, session: &Session) -> Result<bool, Failure> {
        let name = self.columns.sequence.as_deref();
        let column = name.and_then(|name| self.state.column(name));
        let Some(column) = column.filter(|column| !column.not_null) else {
            return Ok(false);
        };
        let sql = format!(
            "SELECT NOT EXISTS (SELECT FROM pg_attribute JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum) \
             JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid) JOIN pg_sequence ON seqrelid = refobjid \
             WHERE attrelid = {} AND attname = {} \
             AND has_sequence_privilege('public', seqrelid, 'USAGE')) \
             AND EXISTS (SELECT FROM (SELECT {} FROM {} ORDER BY age(xmin) LIMIT 1000) latest (value) \
             WHERE value IS NULL) AS has_null",
            self.oid(),
            literal(&column.name),
            identifier(&column.name),
            self.source()
        );
        let attempt = format!("sample the sequence column of table {}", self.label);
        query_sample(session, &attempt, &sql).await?.row()
    }

    /// Fails unless the role sees every row, and the configured columns exist.
    pub(crate) fn check(&self, user: &str, options: &RecoveryOptions) -> Result<(), Failure> {
        if !self.state.may_select {
            return Err(Failure::config(format!(
                "comparing table {} with Kafka needs SELECT on it for role {user:?}",
                self.label
            ))
            .steps(self.state.grant_steps(user))
            .coded(LogCode::PostgresPrivilegeMissing));
        }
        if let Some(property) = self.columns.unmatched_property(options) {
            return Err(Failure::config(format!(
                "{property}: table {} has no such column, or its type does not fit",
                self.label
            ))
            .coded(LogCode::ColumnMissing));
        }
        let marks = options.mark_statement.is_some();
        reject_row_security(std::slice::from_ref(&self.state), user, marks)
    }

    /// Leaves out the partitions and children that the publication lacks. Returns whether any is left.
    pub(crate) fn keep_published(&mut self) -> bool {
        self.members.retain(|_, member| member.is_published);
        !self.members.is_empty()
    }

    /// The OIDs of the tables whose rows the stream has.
    pub(crate) fn published_members(&self) -> impl Iterator<Item = Oid> {
        let members = self.members.iter();
        members.filter_map(|(oid, member)| member.is_published.then_some(*oid))
    }

    pub(crate) fn row_filters(&self) -> impl Iterator<Item = &str> {
        let members = self.members.values();
        members.filter_map(|member| member.row_filter.as_deref())
    }

    pub(crate) fn published_column_count(&self) -> usize {
        self.published.len()
    }

    /// The tables that hold the rows of `oid`, which is this table or one of its partitions or children.
    pub(crate) fn members_of(&self, oid: Oid) -> Vec<Oid> {
        let members = self.members.keys().copied();
        let is_root = self.state.partitioned && oid == self.state.oid;
        members.filter(|member| is_root || *member == oid).collect()
    }

    pub(crate) fn member_oids(&self) -> impl Iterator<Item = Oid> {
        self.members.keys().copied()
    }

    /// This table with only the partitions or children whose OIDs are wanted; `None` if none is.
    pub(crate) fn with_members(&self, is_wanted: impl Fn(Oid) -> bool) -> Option<Self> {
        let mut part = self.member_oids().any(&is_wanted).then(|| self.clone())?;
        part.members.retain(|oid, _| is_wanted(*oid));
        Some(part)
    }

    pub(super) fn has_member(&self, oid: Oid) -> bool {
        self.members.contains_key(&oid)
    }

    /// Whether finding a row's record may need this column.
    pub(super) fn identifies_records_by(&self, column: &str) -> bool {
        self.identifying
            .as_ref()
            .is_none_or(|names| names.iter().any(|name| name == column))
    }

    /// Whether the table's records are found by their UUIDs alone, so that a brief read omits the key and the
    /// payload.
    pub(crate) fn is_brief_without_content(&self) -> bool {
        self.identifying.is_some()
    }

    /// The position of the id column in a row.
    pub(crate) fn id_position(&self) -> Option<usize> {
        self.published
            .iter()
            .position(|name| Some(name) == self.columns.id.as_ref())
    }

    /// The schemas and names under which the stream sends this table's rows.
    pub(crate) fn sent_names(&self) -> BTreeSet<&TableName> {
        self.members
            .values()
            .map(|member| &member.sent_name)
            .collect()
    }

    pub(crate) fn oid(&self) -> Oid {
        self.state.oid
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// A snapshot's statement for the unsent rows, which the snapshot sorts.
    pub(crate) fn select_unsent(&self) -> String {
        let columns: Vec<String> = self.published.iter().map(|name| identifier(name)).collect();
        format!(
            "SELECT {} FROM {} AND {}",
            columns.join(", "),
            self.source(),
            Condition::Unsent.sql(self)
        )
    }

    /// Describes the table or partition `tableoid` as the stream would, from the result columns of
    /// `statement`.
    pub(super) fn relation(&self, tableoid: Oid, statement: &Relation) -> Option<Relation> {
        let member = self.members.get(&tableoid)?;
        let count = statement.columns.len().checked_sub(EXTRA_COLUMNS)?;
        Some(Relation {
            oid: member.sent_oid,
            name: member.sent_name.clone(),
            replica_identity: statement.replica_identity,
            columns: statement.columns[..count].to_vec(),
        })
    }

    /// The SQL after `FROM`: the table, and a `WHERE` clause for its compared partitions or children and
    /// their row filters.
    pub(crate) fn source(&self) -> String {
        let name = self.state.qualified();
        let mut by_filter: BTreeMap<&str, Vec<Oid>> = BTreeMap::new();
        for (oid, member) in &self.members {
            let filter = member.row_filter.as_deref().unwrap_or("true");
            by_filter.entry(filter).or_default().push(*oid);
        }
        let groups = by_filter
            .iter()
            .map(|(filter, oids)| format!("{} AND ({filter})", in_tables(oids)));
        format!("{name} WHERE ({})", groups.collect::<Vec<_>>().join(" OR "))
    }
}

/// Evidence about deletes, under the reader's snapshot.
impl OutboxReader {
    pub(crate) async fn find_row(
        &mut self,
        table: &ComparedTable,
        id: &str,
    ) -> Result<Option<FoundRow>, Failure> {
        let attempt = format!("look up a row of table {}", table.label);
        let sql = format!(
            "SELECT xmin, {} AS time_us FROM {} AND {} LIMIT 1",
            epoch_microseconds(&column_or_null(&table.columns.time, "timestamptz")),
            table.source(),
            Condition::IdIn(vec![id.to_owned()]).sql(table)
        );
        let row: Option<(Xid, Option<i128>)> =
            self.snapshot.query(&attempt, &sql).await?.optional_row()?;
        Ok(row.map(|(xid, time_us)| FoundRow {
            xid: self.widen_xid(xid),
            time_us: time_us.and_then(|us| us.try_into().ok()),
        }))
    }

    pub(crate) async fn has_row(
        &mut self,
        table: &ComparedTable,
        condition: &Condition,
    ) -> Result<bool, Failure> {
        let attempt = format!("read table {}", table.label);
        let sql = format!(
            "SELECT 1 FROM {} AND ({}) LIMIT 1",
            table.source(),
            condition.sql(table)
        );
        Ok(!self.snapshot.query(&attempt, &sql).await?.is_empty())
    }

    /// Reads whether the table, or only its partitions or children `members`, has had deletes, updates or a
    /// rewrite. A standby does not count replayed changes, so it always reports deletes and updates.
    pub(crate) async fn activity(
        &mut self,
        table: &ComparedTable,
        members: Option<&[Oid]>,
    ) -> Result<TableActivity, Failure> {
        let all: Vec<Oid> = table.members.keys().copied().collect();
        let sql = changes::activity(members.unwrap_or(&all));
        let result = self.snapshot.query("read table statistics", &sql).await?;
        let row: (Option<bool>, Option<bool>, Option<Xid>, Option<i64>) = result.row()?;
        let (has_deletes, has_updates, xid, reset_us) = row;
        Ok(TableActivity {
            has_deletes: has_deletes == Some(true),
            has_updates: has_updates == Some(true),
            replaced_by: xid.map(|xid| self.widen_xid(xid)),
            reset_us,
        })
    }

    /// The cutoff that `sql/cleanup.sql` has recorded for the table, in microseconds.
    pub(crate) async fn cleanup_cutoff(
        &mut self,
        table: &ComparedTable,
    ) -> Result<Option<i64>, Failure> {
        const ATTEMPT: &str = "read the outbox cleanup's cutoff";
        let name = TableName::new(&table.state.name.schema, "walpost_cleanup").quoted();
        let exists = format!("SELECT 1 WHERE to_regclass({}) IS NOT NULL", literal(&name));
        if !has_cutoff(&table.state.name.table)
            || self.snapshot.query(ATTEMPT, &exists).await?.is_empty()
        {
            return Ok(None);
        }
        // A policy that would hide the cutoff is then an error.
        let sql = format!(
            "SET LOCAL row_security = off; SELECT {} AS cutoff_us FROM {name}; SET LOCAL row_security = on",
            epoch_microseconds("max(cutoff)")
        );
        self.snapshot.query(ATTEMPT, &sql).await?.row()
    }
}
