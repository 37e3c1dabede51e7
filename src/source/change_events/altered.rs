//! Keeps a table that has changed since the snapshot began from making all tables start over.
//!
//! After a truncate or a rewrite, a table looks empty to an older snapshot, and after a drop or a rename its
//! statement no longer fits. So each table is locked and checked before it is read. One that has changed is
//! left to an incremental snapshot. If it cannot have one, it is read after all others, as it is by then: the
//! stream then repeats the changes that those rows already have.
//!
//! Such a table is removed from the offset's list, so the offset that ends the snapshot also calls for the
//! incremental one. Locking all tables at the start would block the application's migrations for longer.
//! A table that changes after its rows were read differs from the offset's list, as after any other migration.
//!
//! For a truncated or rewritten partition, the incremental snapshot has only that partition's rows. A table
//! gets none without a key, or with `snapshot.mode=initial_only`.
//!
//! A table is postponed if a migration truncates, rewrites or renames it, drops or renames a column, or narrows a
//! row-level policy before the table is read.

use std::collections::{BTreeSet, HashMap, HashSet};

use tracing::info;

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::postgres::{Session, literal};
use crate::source::RouteTable;
use crate::source::catalog::{Catalog, Table};
use crate::source::snapshot::locks::{LockOutcome, SAVEPOINT};
use crate::source::snapshot::{SnapshotReader, select_override, statements};
use crate::source::tables::LastListing;

pub(crate) struct ChangedTables {
    connector: SourceConnector,
    routing: RouteTable,
    /// The tables that can have an incremental snapshot.
    incremental: HashSet<Oid>,
    /// What was hidden when the snapshot began.
    listing: LastListing,
    /// The tables that have changed.
    postponed: Vec<Table>,
    /// The transaction of the exported snapshot has ended.
    reads_latest: bool,
    /// The tables and partitions whose rows the snapshot lacks.
    unread: BTreeSet<Oid>,
}

impl ChangedTables {
    pub(crate) fn new(
        connector: SourceConnector,
        routing: RouteTable,
        incremental: HashSet<Oid>,
        listing: LastListing,
    ) -> Self {
        Self {
            connector,
            routing,
            incremental,
            listing,
            postponed: Vec::new(),
            reads_latest: false,
            unread: BTreeSet::new(),
        }
    }

    pub(super) fn take_unread(&mut self) -> BTreeSet<Oid> {
        std::mem::take(&mut self.unread)
    }

    /// [`SnapshotReader::ask`] for a reader that is not busy.
    pub(super) async fn ask(&mut self, reader: &mut SnapshotReader) -> Result<bool, Failure> {
        reader.check_last_table().await?;
        if reader.next_statement().is_none() && !self.postponed.is_empty() {
            self.queue_postponed(reader).await?;
        }
        let outcome = reader.lock_next_table().await?;
        let table = reader.next_statement().map(|(table, _)| table.clone());
        let Some((outcome, table)) = outcome.zip(table) else {
            return reader.read_next_table().await;
        };
        let is_unchanged = match outcome {
            LockOutcome::Busy => return Ok(true),
            LockOutcome::Locked => self.has_all_rows(reader, &table).await?,
            LockOutcome::UnknownName => false,
            // An overridden statement may not need this privilege, and any other reports it.
            LockOutcome::Denied => true,
        };
        if is_unchanged {
            reader.ignores_rewrites = outcome == LockOutcome::Locked || self.reads_latest;
            return reader.read_next_table().await;
        }
        reader.skip_table();
        self.postponed.push(table);
        Ok(true)
    }

    /// Whether the statement of a locked table returns its rows, except those of partitions that get an
    /// incremental snapshot.
    async fn has_all_rows(
        &mut self,
        reader: &mut SnapshotReader,
        table: &Table,
    ) -> Result<bool, Failure> {
        let attempt = reader.attempt();
        let named = reader.query(&attempt, &has_same_names(table)).await?;
        if !named.is_true()? {
            return Ok(false);
        }
        if table.row_security {
            // The latest policies apply, although the snapshot shows the earlier ones.
            let session = self.session().await?;
            let now = Catalog::new(&session).tables(&[table.oid]).await?;
            if now.iter().any(Table::has_hidden_rows) {
                return Ok(false);
            }
        }
        let mut rewritten = reader.rewritten(table.oid).await?;
        if !table.partitioned && select_override(&self.connector, table).is_none() {
            rewritten.retain(|oid| *oid == table.oid);
        }
        if rewritten.is_empty() {
            return Ok(true);
        }
        if !table.partitioned || !self.incremental.contains(&table.oid) {
            return Ok(false);
        }
        info!(
            table = table.label(),
            "a partition was truncated or rewritten during the snapshot; it gets an incremental snapshot"
        );
        self.unread.extend(rewritten);
        Ok(true)
    }

    /// Decides on the postponed tables, and queues those that must be read by this snapshot.
    async fn queue_postponed(&mut self, reader: &mut SnapshotReader) -> Result<(), Failure> {
        // Describing a row filter needs a lock, which could queue behind a migration that waits for ours.
        let begin = format!("COMMIT; BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; {SAVEPOINT}");
        reader.query("continue the snapshot", &begin).await?;
        self.reads_latest = true;
        let session = self.session().await?;
        let postponed = std::mem::take(&mut self.postponed).into_iter();
        let (incremental, tables): (Vec<Table>, Vec<Table>) =
            postponed.partition(|it| self.incremental.contains(&it.oid));
        for table in incremental {
            info!(
                table = table.label(),
                "a table was truncated, altered or dropped during the snapshot; it is left to an incremental snapshot"
            );
            self.leave_out(&table);
        }
        if tables.is_empty() {
            return Ok(());
        }
        let described = statements(&session, &self.connector).await?.into_iter();
        let mut described: HashMap<Oid, _> = described.map(|it| (it.0.oid, it)).collect();
        // Read last, so that no statement is from after a loss that this does not show.
        let losses = self.listing.losses(&session, &self.connector, self.routing);
        let losses = losses.await?;
        for table in tables {
            let label = table.label();
            // Under another name, its rules and its overridden statement would not apply.
            let is_same = |(it, _): &(Table, String)| it.name == table.name;
            let is_lost = |oid| losses.iter().any(|loss| loss.sender == oid);
            let has_loss = table.with_partitions().any(|it| is_lost(it.oid));
            match described.remove(&table.oid).filter(is_same) {
                Some(statement) if !has_loss => {
                    warn!(
                        LogCode::SnapshotTableChanged,
                        "{label} was truncated or altered during the snapshot, and cannot have an incremental \
                         one; its latest rows are read instead, so its changes since then may be duplicates"
                    );
                    reader.queue_again(statement);
                }
                _ => {
                    warn!(
                        LogCode::SnapshotTableChanged,
                        "the snapshot leaves out {label}, because it was dropped or renamed meanwhile, or a mask \
                         or filter no longer applies to it"
                    );
                    self.leave_out(&table);
                }
            }
        }
        Ok(())
    }

    fn leave_out(&mut self, table: &Table) {
        let oids = table.with_partitions().map(|it| it.oid);
        self.unread.extend(oids);
    }

    async fn session(&self) -> Result<Session, Failure> {
        Session::open(&self.connector.database, "snapshot catalog").await
    }
}

/// A query for whether the names of the table and its columns still mean the same, because rules go by name.
/// Unlike `pg_attribute` in an older snapshot, these functions show the latest catalog.
///
/// The table must also have had its name at the snapshot's LSN. The stream sends the changes before a rename to the old
/// name's topic, so the new one would keep the rows that they delete.
fn has_same_names(table: &Table) -> String {
    let oid = table.oid;
    let numbers = table.columns.iter().map(|it| it.number.to_string());
    let names = table.columns.iter().map(|it| literal(&it.name));
    format!(
        "SELECT to_regclass({})::oid = {oid} AND NOT EXISTS (\
         SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE c.oid = {oid} AND (nspname <> {} OR relname <> {})) AND NOT EXISTS (\
         SELECT FROM unnest(ARRAY[{}]::int[], ARRAY[{}]::text[]) described (number, name) \
         WHERE name IS DISTINCT FROM (pg_identify_object_as_address('pg_class'::regclass, {oid}, number)).object_names[3])",
        literal(&table.sql),
        literal(&table.name.schema),
        literal(&table.name.table),
        Vec::from_iter(numbers).join(", "),
        Vec::from_iter(names).join(", ")
    )
}
