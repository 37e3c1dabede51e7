//! The statements that read a table's chunks, for as long as its definition stays the same.

use std::sync::Arc;

use super::basis::{Attribute, PlanBasis, definition, limits};
use super::partition_tree::PartitionTree;
use super::{Key, Range, Wanted};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::{Database, SourceConnector};
use crate::postgres::row::{Cell, Column, OwnedTuple, Tuple};
use crate::postgres::{Connection, Session, identifier, literal};
use crate::source::catalog::changes::shows_all_rows;
use crate::source::catalog::{Catalog, Table, oid_array, with_descendants};
use crate::source::resolved::{ResolvedTable, RuleNames};
use crate::source::row::Relation;
use crate::source::row_access::{
    self, IndexColumn, RowAccess, key_of, reader_of, without_children,
};
use crate::source::snapshot::reject_row_security;
use crate::source::tables::{CapturedTable, Exposure, usable_key};

pub(crate) struct Plan {
    pub(crate) oid: Oid,
    /// The columns of the stream. Its OID is 0, so that it has a binding of its own: the stream may still
    /// be at an older definition of the table.
    pub(crate) relation: Arc<Relation>,
    pub(crate) resolved: ResolvedTable,
    pub(crate) rule_names: RuleNames,
    pub(crate) key: Vec<String>,
    pub(crate) key_positions: Vec<usize>,
    /// Changes with the table's OID and files, and with the types and collations of the key.
    pub(crate) order: String,
    /// The types and collations of the key, which all partitions of a table share.
    pub(crate) key_types: String,
    /// For named keys of a partition.
    pub(crate) tree: Option<PartitionTree>,
    /// Its named keys may belong to other partitions.
    pub(super) ignores_siblings: bool,
    pub(crate) is_standby: bool,
    /// The transactions that were writing to the table after the plan was made.
    pub(crate) writers: Vec<Xid>,
    pub(crate) label: String,
    database: Database,
    /// Prepares a session.
    pub(super) settings: String,
    /// Locks the table. It takes no snapshot, so the next statement sees the result of a rewrite.
    pub(super) lock: String,
    /// An SQL expression: whether the plan still applies.
    pub(super) is_current: String,
    pub(super) has_condition: bool,
    /// If policies apply, a query for whether they still show every row.
    pub(super) policy_check: Option<String>,
    pub(super) access: RowAccess,
    /// A subquery for the wanted rows, with the start of a `WHERE` clause.
    wanted_rows: String,
}

impl Plan {
    /// `None` if the table must be listed again.
    pub(crate) async fn new(
        session: &Session,
        connector: &SourceConnector,
        captured: &CapturedTable,
        wanted: &Wanted,
    ) -> Result<Option<Self>, Failure> {
        let basis = PlanBasis::read(session, connector, &[captured.origin.oid]).await?;
        Self::from_basis(session, connector, &basis, captured, wanted).await
    }

    /// [`Plan::new`] for one of the tables that `basis` was read for, in the same `session`.
    pub(crate) async fn from_basis(
        session: &Session,
        connector: &SourceConnector,
        basis: &PlanBasis,
        captured: &CapturedTable,
        wanted: &Wanted,
    ) -> Result<Option<Self>, Failure> {
        let catalog = Catalog::new(session);
        let oid = captured.origin.oid;
        let publication = &basis.publication;
        let table = basis.tables.iter().find(|table| table.oid == oid);
        let (Some(table), Some(defined)) = (table, basis.definitions.get(&oid)) else {
            return Ok(None);
        };
        if !publication.sends(table)
            || table.label() != captured.label
            || Exposure::of(table, publication) != captured.exposure
        {
            return Ok(None);
        }
        let attributes = &defined.attributes;
        let files = defined.files;
        let index =
            usable_key(table, publication).map_err(|no_key| Failure::config(no_key.to_string()))?;
        let key = Vec::from_iter(index.key_columns().cloned());
        let user = &connector.database.user;
        let mut tree = None;
        let mut ancestors = Vec::new();
        // Only keys are read through an ancestor, where each range would scan the other partitions too.
        if matches!(wanted, Wanted::Keys(_)) && !table.ancestors.is_empty() {
            let with_siblings = catalog.publication_of(connector).await?;
            tree = Some(PartitionTree::read(session, user, &with_siblings, table, &key).await?);
            ancestors = catalog.tables(&table.ancestors).await?;
        }
        let reader = reader_of(table, &ancestors);
        verify_access(reader, user)?;

        let sent = publication.columns(table);
        let columns = attributes
            .iter()
            .filter(|it| sent.iter().any(|column| column.name == it.0))
            .map(|(name, type_oid, type_modifier, _)| Column {
                name: name.clone(),
                key: false,
                type_oid: *type_oid,
                type_modifier: *type_modifier,
            });
        let mut relation = table.relation(captured.name.clone(), columns.collect());
        let names = RuleNames::of(table, &connector.tables);
        let options = connector.change_events.as_ref();
        let mut description = basis.types.description(&relation, table, options)?;
        description.is_partitioned = table.partitioned;
        let (resolved, key_columns) = tokio::try_join!(
            ResolvedTable::read_as(session, connector, &relation, description, &names),
            IndexColumn::read(session, table, index),
        )?;
        let Some(key_columns) = key_columns else {
            return Ok(None);
        };
        let search_path = search_path(&key_columns, user)?;
        if key_columns.iter().any(|column| !column.has_usual_equality) {
            return Err(Failure::config(format!(
                "index {} has an operator class with an equality of its own, so the order of its \
                 columns may have ties; add a primary key",
                index.name
            )));
        }
        if let Some(schema) = key_columns
            .iter()
            .find_map(|column| column.denied_schema.as_deref())
        {
            return Err(missing_usage(schema, user));
        }
        relation.oid = Oid::INVALID;
        let position = |name: &String| relation.columns.iter().position(|it| it.name == *name);
        let of_key = attributes.iter().filter(|it| key.contains(&it.0));
        let access = RowAccess::read(session, publication, table, reader, key_columns).await?;
        let condition = match wanted {
            Wanted::All | Wanted::Keys(_) => "true".to_owned(),
            Wanted::Where(sql) => sql.clone(),
            Wanted::Partition(oid) => partition_bounds(session, *oid).await?,
        };
        // The line break ends a comment in the condition.
        let wanted_rows = format!(
            "(SELECT * FROM {} WHERE ({condition}\n)) wanted WHERE ({})",
            access.all_rows, access.filter
        );
        // Without statistics, Postgres would sort all remaining rows for each chunk. A condition may have a
        // better index than the key.
        let has_condition = matches!(wanted, Wanted::Where(_));
        let order = of_key.fold(format!("{oid} {files}"), |all, it| {
            format!("{all} {}/{}/{}", it.1, it.2, it.3)
        });
        let policy_check = format!("SELECT {}", shows_all_rows(reader.oid));
        // A named key may have a new row in any partition.
        let written = ancestors.last().map_or(oid, |root| root.oid);
        Ok(Some(Self {
            oid,
            resolved,
            rule_names: names,
            key_positions: key.iter().filter_map(position).collect(),
            order: order + &String::from_iter(access.key.iter().map(IndexColumn::deviation)),
            key_types: key_types(&key, attributes),
            is_standby: basis.is_standby,
            label: table.label(),
            database: connector.database.clone(),
            settings: format!(
                "{}; SET enable_sort = {has_condition}; SET row_security = {}{search_path}",
                limits(),
                reader.row_security
            ),
            lock: format!(
                "LOCK TABLE {} IN ACCESS SHARE MODE",
                without_children(reader)
            ),
            is_current: format!(
                "{} AND {} = {} AND {}",
                access.is_current,
                definition(&oid.to_string()),
                literal(&defined.text),
                tree.as_ref().map_or("true", |it| it.is_current.as_str())
            ),
            tree,
            ignores_siblings: matches!(wanted, Wanted::Keys(terms) if terms.ignores_siblings),
            wanted_rows,
            has_condition,
            writers: catalog
                .rows("look for the table's writers", &writers(written))
                .await?,
            policy_check: reader.row_security.then_some(policy_check),
            access,
            relation: Arc::new(relation),
            key,
        }))
    }

    /// A connection for its statements.
    pub(super) async fn connect(&self) -> Result<Connection, Failure> {
        row_access::connect(&self.database, "configure the session", &self.settings).await
    }

    /// The old row of a delete, which has only its key, as under the default replica identity.
    pub(crate) fn deleted_row(&self, key: &Key) -> OwnedTuple {
        let cell = |index| {
            let part = self.key_positions.iter().position(|it| *it == index);
            part.map_or(Cell::Null, |part| Cell::Text(key[part].as_bytes()))
        };
        OwnedTuple::from_cells((0..self.relation.columns.len()).map(cell))
    }

    /// An SQL expression for whether a wanted row has the key of these expressions.
    pub(super) fn has_row(&self, key: &[String]) -> String {
        format!(
            "EXISTS (SELECT FROM {} AND {})",
            self.wanted_rows,
            self.access.has_key(key)
        )
    }

    /// The key of one of its rows.
    pub(crate) fn key_of(&self, row: Tuple<'_>) -> Option<Key> {
        key_of(row, &self.key_positions)
    }

    /// Whether the stream's rows of `relation` have the same cells as a chunk's.
    pub(crate) fn fits(&self, relation: &Relation) -> bool {
        fn layout(it: &Column) -> (&str, Oid, i32) {
            (&it.name, it.type_oid, it.type_modifier)
        }
        relation
            .columns
            .iter()
            .map(layout)
            .eq(self.relation.columns.iter().map(layout))
    }

    pub(super) fn select_last_key(&self) -> String {
        let key = self.access.key_list("");
        let order = self.access.key_list(" DESC");
        format!(
            "SELECT {key} FROM {} ORDER BY {order} LIMIT 1",
            self.access.all_rows
        )
    }

    pub(super) fn select(&self, range: &Range, limit: usize) -> String {
        let key = self.access.key_list("");
        let wanted = &self.wanted_rows;
        let rows = match range {
            Range::Start => wanted.clone(),
            Range::Between(after, last) => {
                format!(
                    "{wanted} AND ({key}) > ({}) AND ({key}) <= ({})",
                    self.access.literals(after),
                    self.access.literals(last)
                )
            }
            // Without the `OFFSET`, Postgres would read the whole index in order to avoid the sort.
            Range::Keys(keys) => format!(
                "(SELECT * FROM {wanted} AND {} OFFSET 0) named",
                self.access.has_key_in(keys)
            ),
        };
        let columns = self.relation.columns.iter().map(|it| identifier(&it.name));
        format!(
            "SELECT {} FROM {rows} ORDER BY {key} LIMIT {limit}",
            Vec::from_iter(columns).join(", ")
        )
    }
}

/// In the order of the key, because partitions can differ in the order of their columns.
fn key_types(key: &[String], attributes: &[Attribute]) -> String {
    let of_key = key
        .iter()
        .filter_map(|name| attributes.iter().find(|it| it.0 == *name));
    let types = of_key.map(|(_, oid, modifier, collation)| format!("{oid}/{modifier}/{collation}"));
    Vec::from_iter(types).join(" ")
}

/// A condition for the rows of a partition, with which Postgres skips the other partitions.
async fn partition_bounds(session: &Session, oid: Oid) -> Result<String, Failure> {
    let sql = format!(
        "SELECT coalesce(pg_get_partition_constraintdef(oid), 'true') FROM pg_class \
         WHERE oid = {oid} AND relispartition"
    );
    let mut bounds = session.rows("read the partition's bounds", &sql).await?;
    Ok(bounds.pop().unwrap_or_else(|| "false".to_owned()))
}

/// A new table often gets its grants later, so the snapshot waits for them.
pub(super) fn verify_access(table: &Table, user: &str) -> Result<(), Failure> {
    if !table.may_select {
        return Err(Failure::config("the table cannot be read")
            .steps(table.grant_steps(user))
            .coded(LogCode::PostgresPrivilegeMissing)
            .about_access());
    }
    reject_row_security(std::slice::from_ref(table), user, false).map_err(Failure::about_access)
}

/// For a `schema` that has the type or the operators of a key.
pub(super) fn missing_usage(schema: &str, user: &str) -> Failure {
    let schema = identifier(schema);
    Failure::config(format!("the key's type needs USAGE on schema {schema}"))
        .step(Step::sql(
            "As the schema's owner, grant the privilege",
            format!("GRANT USAGE ON SCHEMA {schema} TO {}", identifier(user)),
        ))
        .coded(LogCode::PostgresPrivilegeMissing)
        .about_access()
}

/// A statement that makes the operators of the index visible, if it needs one. Otherwise `>` would compare
/// a `citext` key as text, while `ORDER BY` uses its own order.
fn search_path(key: &[IndexColumn], user: &str) -> Result<String, Failure> {
    let mut statements = String::new();
    for column in key.iter().filter(|column| !column.has_visible_operators) {
        if !column.may_use_operators {
            return Err(missing_usage(&column.operator_schema, user));
        }
        statements += &format!(
            "; SELECT set_config('search_path', concat_ws(', ', nullif(current_setting('search_path'), ''), {}), false)",
            literal(&identifier(&column.operator_schema))
        );
    }
    Ok(statements)
}

/// A transaction holds its locks until queries see it. Its oldest id is the top-level one.
fn writers(oid: Oid) -> String {
    format!(
        "WITH locks AS (SELECT * FROM pg_locks WHERE granted) \
         SELECT (array_agg(transactionid::text ORDER BY age(transactionid) DESC))[1] FROM locks \
         WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock' AND virtualtransaction IN (\
         SELECT virtualtransaction FROM locks WHERE mode IN ('RowExclusiveLock', 'AccessExclusiveLock') \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
         AND relation IN ({})) GROUP BY virtualtransaction",
        with_descendants(&oid_array([oid]))
    )
}
