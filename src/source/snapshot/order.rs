//! The order in which a snapshot reads an outbox.
//!
//! A key's rows are sorted by the first of these that orders them: versions, commit timestamps, the sequence
//! column, the time column, and the transaction id with the number of the statement. Different keys keep roughly the
//! order of their inserts. The physical position only breaks ties, because Postgres reuses the space of deleted rows.
//!
//! The first event is published when the sort has ended. A snapshot override is sorted too, if it is a plain query of
//! one table, without clauses such as `ORDER BY`, `LIMIT` or `DISTINCT`.

use serde::Deserialize;

use crate::common::error::Failure;
use crate::postgres::{Session, identifier, literal};
use crate::source::RowColumns;
use crate::source::catalog::{Catalog, Table, oid_array};

/// The last of the columns that [`SnapshotOrder::sorted`] puts before those of its statements. It holds the index
/// of the row's statement. A [`SnapshotReader`](super::SnapshotReader) removes these columns.
pub(super) const PART_COLUMN: &str = "walpost: part";

/// What can order the rows of an outbox table.
#[derive(Debug)]
pub(crate) struct SnapshotOrder {
    columns: RowColumns,
    /// The value of the time column in the rows that existed when that column was added.
    time_of_older_rows: Option<String>,
    /// A privilege on single columns does not cover the system columns.
    reads_system_columns: bool,
    facts: OrderFacts,
}

#[derive(Debug, Default, Deserialize)]
struct OrderFacts {
    has_commit_times: bool,
    has_updates: bool,
    /// The insert fills the sequence column. An ORM takes its ids in blocks instead, so they need not ascend.
    sequence_has_default: bool,
}

impl SnapshotOrder {
    /// `tables` are an outbox table, or those of its partitions and children that are read together.
    pub(crate) async fn read(
        session: &Session,
        tables: &[&Table],
        columns: RowColumns,
    ) -> Result<Self, Failure> {
        let oids = oid_array(tables.iter().flat_map(|table| {
            table
                .with_partitions()
                .map(|part| part.oid)
                .chain(table.ancestors.iter().copied())
        }));
        // A standby has commit timestamps only if its primary has, and does not count updates.
        let sql = format!(
            "SELECT to_json(facts) FROM (SELECT current_setting('track_commit_timestamp')::boolean \
             AND NOT pg_is_in_recovery() \
             AND has_function_privilege('pg_xact_commit_timestamp(xid)', 'EXECUTE') AS has_commit_times, \
             EXISTS (SELECT FROM unnest({oids}) part WHERE pg_stat_get_tuples_updated(part) > 0) AS has_updates, \
             EXISTS (SELECT FROM pg_attribute WHERE attrelid = ANY ({oids}) AND attname = {} \
             AND (atthasdef OR attidentity <> '')) AS sequence_has_default) facts",
            literal(columns.sequence.as_deref().unwrap_or_default())
        );
        let mut facts: Vec<OrderFacts> = Catalog::new(session)
            .rows("find the order of the outbox's rows", &sql)
            .await?;
        let time_of_older_rows = tables
            .iter()
            .find_map(|table| table.column(columns.time.as_ref()?)?.missing_value.clone());
        Ok(Self {
            time_of_older_rows,
            columns,
            reads_system_columns: tables.iter().all(|table| table.may_select),
            facts: facts.pop().unwrap_or_default(),
        })
    }

    /// One statement for the rows of all `parts`, in a snapshot's order. Each part is the text after `SELECT` of a
    /// query that reads one table without sorting it, and all have the same columns.
    pub(crate) fn sorted(&self, parts: &[&str]) -> String {
        let evidence = self.evidence();
        let part_column = identifier(PART_COLUMN);
        // A part may end with a comment.
        let parts: Vec<String> = parts
            .iter()
            .enumerate()
            .map(|(index, part)| format!("SELECT {evidence}, {index} AS {part_column}, {part}\n"))
            .collect();
        let position = format!("{part_column}, walpost_table, walpost_tid");
        let rows = self.with_transaction_age(&parts.join("UNION ALL "), &position);
        let inserts = format!("{}, {position}", self.insert_order());
        if self.columns.version.is_none() && !self.uses_commit_times() {
            return format!("SELECT * FROM ({rows}) r ORDER BY {inserts}");
        }
        self.ordered_within_keys(&format!(
            "SELECT row_number() OVER (ORDER BY {inserts}) AS walpost_place, * FROM ({rows}) r"
        ))
    }

    /// Whether the sequence column rises with each insert.
    fn has_reliable_sequence(&self) -> bool {
        self.columns.sequence_is_named || self.facts.sequence_has_default
    }

    /// An update renews a row's commit timestamp, but also its transaction id, which is therefore no better.
    fn uses_commit_times(&self) -> bool {
        self.reads_system_columns && self.facts.has_commit_times
    }

    /// The select list of all that may order a row.
    fn evidence(&self) -> String {
        let columns = &self.columns;
        let stored = |name: Option<&str>| name.map_or("NULL::int".to_owned(), identifier);
        let key = if columns.computes_key_or_route() {
            "NULL::text".to_owned()
        } else {
            let route = stored(columns.route.as_deref());
            let key = stored(columns.key.as_deref());
            format!("ROW({route}, {key})::text COLLATE \"C\"")
        };
        let mut time = stored(columns.time.as_deref());
        if let Some(text) = &self.time_of_older_rows {
            time = format!("nullif({time}, {})", literal(text));
        }
        let commit = if self.uses_commit_times() {
            "pg_xact_commit_timestamp(xmin)"
        } else {
            "NULL::timestamptz"
        };
        // A frozen row keeps its xmin, whose age turns negative after 2^31 transactions. The mask undoes that.
        let system = if self.reads_system_columns {
            "age(xmin) & 4294967295 AS walpost_own_age, cmin::text::bigint AS walpost_command, \
             tableoid AS walpost_table, ctid AS walpost_tid"
        } else {
            "0 AS walpost_own_age, 0 AS walpost_command, 0 AS walpost_table, \
             row_number() OVER () AS walpost_tid"
        };
        format!(
            "{key} AS walpost_key, {} AS walpost_version, {} AS walpost_sequence, {time} AS walpost_time, \
             {commit} AS walpost_commit, {system}",
            stored(columns.version.as_deref()),
            stored(columns.sequence.as_deref()),
        )
    }

    /// Adds the age of each row's transaction.
    ///
    /// A savepoint has a later id than its transaction, and Postgres does not tell which that is. Without a sequence
    /// column, a row counts as part of an older transaction if it lies between rows of that transaction and of its
    /// own key, both physically and by the number of its statement. A row that only precedes them may instead be a new
    /// one in the space of a deleted row. It counts if all share a page, and the first has the transaction's next id.
    fn with_transaction_age(&self, rows: &str, position: &str) -> String {
        if self.columns.sequence.is_some() || !self.reads_system_columns {
            return format!("SELECT walpost_own_age AS walpost_age, * FROM ({rows}) r");
        }
        let stored = format!("PARTITION BY walpost_key ORDER BY {position}");
        let starts = format!(
            "SELECT lag(walpost_command) OVER stored >= walpost_command \
             AND (lag(walpost_command) OVER stored, lag(walpost_own_age) OVER stored) \
             <> (walpost_command, walpost_own_age) AS walpost_starts, * \
             FROM ({rows}) r WINDOW stored AS ({stored})"
        );
        let runs = format!(
            "SELECT count(*) FILTER (WHERE walpost_starts) OVER ({stored}) AS walpost_run, * FROM ({starts}) r"
        );
        let page = "split_part(walpost_tid::text, ',', 1)";
        // A frame up to the end of the partition would take quadratic time.
        format!(
            "SELECT CASE WHEN first_value(walpost_own_age) OVER so_far + 1 = max(walpost_own_age) OVER from_end \
             AND first_value({page}) OVER so_far = first_value({page}) OVER from_end \
             THEN max(walpost_own_age) OVER from_end \
             ELSE least(max(walpost_own_age) OVER so_far, max(walpost_own_age) OVER from_end) END AS walpost_age, * \
             FROM ({runs}) r WINDOW run AS (PARTITION BY walpost_key, walpost_run), \
             so_far AS (run ORDER BY {position}), from_end AS (run ORDER BY {} DESC)",
            position.replace(',', " DESC,")
        )
    }

    /// An `ORDER BY` list for the order of the inserts. A NULL is usually that of a row that is older than its column.
    fn insert_order(&self) -> String {
        let columns = if self.has_reliable_sequence() {
            "walpost_sequence NULLS FIRST, walpost_time NULLS FIRST"
        } else {
            "walpost_time NULLS FIRST, walpost_sequence NULLS FIRST"
        };
        // Rows with the same microsecond are of one transaction, whichever savepoints it had.
        let within_transaction = if self.columns.time.is_some() {
            "CASE WHEN walpost_time <> date_trunc('milliseconds', walpost_time) THEN walpost_command END, "
        } else {
            ""
        };
        format!("{columns}, {within_transaction}walpost_age DESC, walpost_command")
    }

    /// Sorts `rows` by their place, except that a row waits for those of its key with a lower version or an earlier
    /// commit.
    ///
    /// Versions count if all of the key's are set and distinct. A column that was chosen by its name gives way to the
    /// order of the inserts, since it may hold a schema's version. Any other gives way only to commit timestamps too.
    /// Commit timestamps count unless a row with a lower sequence value has a later transaction id and a later
    /// commit, as after an update or a restore. In a table with updates, an earlier time counts like such a value.
    fn ordered_within_keys(&self, rows: &str) -> String {
        let is_guessed = self.columns.version_is_guessed;
        let is_unversioned = if self.columns.version.is_some() {
            format!(
                "walpost_version IS NULL OR lag(walpost_version) OVER by_version = walpost_version \
                 OR lag(walpost_place) OVER by_version > walpost_place \
                 AND (lag(walpost_age) OVER by_version, walpost_command) \
                 < (walpost_age, lag(walpost_command) OVER by_version) \
                 AND ({is_guessed} OR lag(walpost_commit) OVER by_version > walpost_commit)"
            )
        } else {
            "true".to_owned()
        };
        let shows_renewals = self.has_reliable_sequence() || self.facts.has_updates;
        let is_renewed = if self.uses_commit_times() && shows_renewals {
            "min(walpost_age) OVER by_place < walpost_age AND max(walpost_commit) OVER by_place > walpost_commit"
        } else {
            "false"
        };
        let doubts = format!(
            "SELECT {is_unversioned} AS walpost_unversioned, {is_renewed} AS walpost_renewed, * FROM ({rows}) r \
             WINDOW by_version AS (PARTITION BY walpost_key ORDER BY walpost_version), \
             by_place AS (PARTITION BY walpost_key ORDER BY walpost_place)"
        );
        let trusted = format!(
            "SELECT CASE WHEN bool_or(walpost_unversioned) OVER of_key IS NOT TRUE THEN walpost_version END \
             AS walpost_by_version, \
             CASE WHEN bool_or(walpost_renewed) OVER of_key IS NOT TRUE THEN walpost_commit END \
             AS walpost_by_commit, * FROM ({doubts}) r WINDOW of_key AS (PARTITION BY walpost_key)"
        );
        // Savepoints share their transaction's commit timestamp and its count of statements. An update renews both.
        let has_updates = self.facts.has_updates;
        let within_key = format!(
            "walpost_by_version, walpost_by_commit NULLS FIRST, \
             CASE WHEN walpost_by_commit IS NOT NULL AND walpost_sequence IS NULL \
             AND (walpost_time IS NULL OR NOT {has_updates}) THEN walpost_command END, walpost_place"
        );
        format!(
            "SELECT * FROM ({trusted}) r \
             ORDER BY max(walpost_place) OVER (PARTITION BY walpost_key ORDER BY {within_key}), {within_key}"
        )
    }
}
