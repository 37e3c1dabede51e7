//! Finds the objects of `sql/cleanup.sql` that an installation has lost, as to a generated migration.
//!
//! Earlier releases of that file have fewer objects, and work without the others. An object that was added later is
//! therefore missing only if the remaining ones show that it was installed.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;

use crate::common::error::Failure;
use crate::postgres::{Session, literal};
use crate::source::Catalog;

/// The age of rows that `init`, `check` and the manual propose for a cleanup.
pub(crate) const CLEANUP_AGE_DAYS: u64 = 7;

const DELETE_ROWS: &str = "outbox_delete_older_than";
const DROP_PARTITIONS: &str = "outbox_drop_partitions_older_than";
const RECORD_CUTOFF: &str = "outbox_record_cutoff";
const RECORD_DELETES: &str = "outbox_record_deletes";

/// An object that the cleanup needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CleanupPart {
    /// The column `created_at` of the outbox.
    TimeColumn,
    Index,
    CutoffTable,
    /// A column that every release of `walpost_cleanup` has.
    CutoffColumn(&'static str),
    CutoffKey,
    DeletedColumn,
    /// The session's role may read `walpost_cleanup`.
    SelectPrivilege,
    Procedure,
    Function(&'static str),
}

impl fmt::Display for CleanupPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimeColumn => f.write_str("column outbox.created_at"),
            Self::Index => f.write_str("index outbox_created_at_aggregateid"),
            Self::CutoffTable => f.write_str("table walpost_cleanup"),
            Self::CutoffColumn(name) => write!(f, "column walpost_cleanup.{name}"),
            Self::CutoffKey => f.write_str("the primary key of walpost_cleanup"),
            Self::DeletedColumn => f.write_str("column walpost_cleanup.deleted"),
            Self::SelectPrivilege => f.write_str("the SELECT privilege on walpost_cleanup"),
            Self::Procedure => write!(f, "procedure {DELETE_ROWS}"),
            Self::Function(name) => write!(f, "function {name}"),
        }
    }
}

/// What a database has of `sql/cleanup.sql` for the table `outbox` of one schema.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct CleanupParts {
    /// The schema of the routines, if it is not that of the outbox.
    pub(crate) routine_schema: Option<String>,
    /// The source of each routine, by its name.
    routines: BTreeMap<String, String>,
    has_time_column: bool,
    has_index: bool,
    cutoff_table: Option<CutoffTable>,
}

/// The table `walpost_cleanup`.
#[derive(Debug, Deserialize)]
struct CutoffTable {
    columns: Vec<String>,
    has_key: bool,
    may_select: bool,
}

impl CleanupParts {
    /// Returns the parts in each of `schemas`, by its name. Reads only the catalog, so it needs no privilege.
    pub(crate) async fn read(
        session: &Session,
        schemas: &[&str],
    ) -> Result<BTreeMap<String, Self>, Failure> {
        let names = Vec::from_iter(schemas.iter().map(|schema| literal(schema)));
        // The file creates its routines in the current schema, and points their search_path at the outbox.
        let sql = format!(
            "SELECT json_build_array(wanted, (WITH home AS (SELECT oid FROM pg_namespace WHERE nspname = wanted), \
             relation AS (SELECT c.oid, relname FROM pg_class c JOIN home ON home.oid = relnamespace \
             WHERE relname IN ('outbox', 'outbox_created_at_aggregateid', 'outbox_created_at', 'walpost_cleanup')), \
             routine AS (SELECT proname, pronamespace, prosrc, proconfig FROM pg_proc \
             WHERE proname IN ('{DELETE_ROWS}', '{DROP_PARTITIONS}', '{RECORD_CUTOFF}', '{RECORD_DELETES}')), \
             place AS (SELECT pronamespace, pronamespace = home.oid AS is_home FROM routine, home \
             WHERE pronamespace = home.oid \
             OR format('search_path=%s, pg_temp', home.oid::regnamespace) = ANY (proconfig) \
             ORDER BY is_home DESC, pronamespace LIMIT 1) \
             SELECT json_build_object(\
             'routine_schema', (SELECT nspname FROM place JOIN pg_namespace n ON n.oid = pronamespace \
             WHERE NOT is_home), \
             'routines', (SELECT coalesce(jsonb_object_agg(proname, prosrc), '{{}}') \
             FROM routine JOIN place USING (pronamespace)), \
             'has_time_column', EXISTS (SELECT FROM relation JOIN pg_attribute ON attrelid = relation.oid \
             WHERE relname = 'outbox' AND attname = 'created_at'), \
             'has_index', EXISTS (SELECT FROM relation \
             WHERE relname IN ('outbox_created_at_aggregateid', 'outbox_created_at')), \
             'cutoff_table', (SELECT json_build_object(\
             'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = relation.oid), \
             'has_key', EXISTS (SELECT FROM pg_index WHERE indrelid = relation.oid AND indisunique), \
             'may_select', has_table_privilege(relation.oid, 'SELECT')) \
             FROM relation WHERE relname = 'walpost_cleanup')))) \
             FROM unnest(ARRAY[{}]::name[]) wanted",
            names.join(", ")
        );
        let found: Vec<(String, Self)> = Catalog::new(session)
            .rows("look for the objects of the cleanup", &sql)
            .await?;
        Ok(found.into_iter().collect())
    }

    /// The index alone does not count, because `sql/guards.sql` creates it too.
    pub(crate) fn is_installed(&self) -> bool {
        !self.routines.is_empty() || self.cutoff_table.is_some()
    }

    /// Whether a routine that deletes rows is left. `sql/cleanup.sql` then accepts an outbox with other columns.
    pub(crate) fn deletes_rows(&self) -> bool {
        self.routines.contains_key(DELETE_ROWS) || self.routines.contains_key(DROP_PARTITIONS)
    }

    /// Empty if the cleanup is complete, or not installed at all.
    pub(crate) fn missing(&self) -> Vec<CleanupPart> {
        if !self.is_installed() {
            return Vec::new();
        }
        let records_cutoff = self.cutoff_table.is_some()
            || self.is_mentioned("walpost_cleanup")
            || self.is_mentioned(RECORD_CUTOFF);
        let counts_deletes = self.has_cutoff_column("deleted")
            || self.is_mentioned("SET deleted")
            || self.is_mentioned(RECORD_DELETES);

        let mut missing = Vec::new();
        if !self.has_time_column {
            missing.push(CleanupPart::TimeColumn);
        }
        if let Some(table) = &self.cutoff_table {
            for column in ["singleton", "cutoff", "recorded_at"] {
                if !self.has_cutoff_column(column) {
                    missing.push(CleanupPart::CutoffColumn(column));
                }
            }
            if counts_deletes && !self.has_cutoff_column("deleted") {
                missing.push(CleanupPart::DeletedColumn);
            }
            if !table.has_key {
                missing.push(CleanupPart::CutoffKey);
            }
            if !table.may_select {
                missing.push(CleanupPart::SelectPrivilege);
            }
        } else if records_cutoff {
            missing.push(CleanupPart::CutoffTable);
        }
        if !self.has_index {
            missing.push(CleanupPart::Index);
        }
        if !self.routines.contains_key(DELETE_ROWS) {
            missing.push(CleanupPart::Procedure);
        }
        for (name, is_expected) in [
            (DROP_PARTITIONS, true),
            (RECORD_CUTOFF, records_cutoff),
            (RECORD_DELETES, counts_deletes),
        ] {
            if is_expected && !self.routines.contains_key(name) {
                missing.push(CleanupPart::Function(name));
            }
        }
        missing
    }

    fn is_mentioned(&self, text: &str) -> bool {
        self.routines.values().any(|source| source.contains(text))
    }

    fn has_cutoff_column(&self, name: &str) -> bool {
        self.cutoff_table
            .as_ref()
            .is_some_and(|table| table.columns.iter().any(|column| column == name))
    }
}
