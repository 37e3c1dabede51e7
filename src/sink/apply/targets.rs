//! The tables that `apply.statement` writes to, and what the catalog says about them.
//!
//! They are found by name in the statement, and from there through partitions, views, triggers and
//! functions. A query plan would show neither of the last two, and would wait for locks. Names that
//! dynamic SQL builds are not found, so the result can be incomplete.

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::config::{SinkConnector, Versions};
use crate::postgres::{Transactional, is_refusal, literal, too_short_type};

/// An identifier, as a group of a regular expression.
const NAME: &str = r#"("[^"]+"|[[:alpha:]_][\w$]*)"#;
/// White space and comments.
const GAP: &str = r"(?:\s|/\*[^*]*\*/|--[^\n]*\n)*";
/// The bit of `pg_trigger.tgtype`. A view with such a trigger is written through it, not through its query.
const INSTEAD_OF: u8 = 64;
/// First version with `BEGIN ATOMIC`.
const SQL_BODIES_SINCE: u32 = 14;

/// Selects the OID of each object in `catalog` that `pattern` names in `reached.body`. The
/// columns of `catalog` begin with `prefix`.
fn named(pattern: &str, (catalog, prefix): (&str, &str), is_visible: &str) -> String {
    let parsed = |group: u8| format!("(parse_ident(m[{group}]))[1]::name");
    format!(
        "SELECT o.oid FROM regexp_matches(reached.body, {}, 'gi') m \
         JOIN {catalog} o ON o.{prefix}name = {} JOIN pg_namespace n ON n.oid = o.{prefix}namespace \
         WHERE n.nspname <> 'pg_catalog' AND CASE WHEN m[1] IS NOT NULL THEN n.nspname = {} \
         WHEN reached.path IS NOT NULL THEN strpos(reached.path, n.nspname) > 0 \
         ELSE {is_visible}(o.oid) END",
        literal(pattern),
        parsed(2),
        parsed(1),
    )
}

/// How far the search follows the statement.
#[derive(Clone, Copy)]
pub(super) enum Reach {
    /// To the tables that store the rows.
    Storage,
    /// To the relations whose privileges and policies are checked for the sink's own role.
    OwnRole,
}

/// A `WITH` clause that defines `target`, the rows of `pg_class` that store what the statement writes.
fn with_targets(sink: &SinkConnector, server_major: u32) -> String {
    format!(
        "{}, target AS (SELECT * FROM pg_class WHERE relkind = 'r' AND relpersistence <> 't' \
         AND oid IN (SELECT relation FROM reached)) ",
        with_reached(sink, server_major, Reach::Storage)
    )
}

/// A `WITH` clause that defines `reached`, whose column `relation` has what the statement writes to.
pub(super) fn with_reached(sink: &SinkConnector, server_major: u32, reach: Reach) -> String {
    let qualified = format!(r"(?:{NAME}\s*\.\s*)?{NAME}");
    let written = format!(r"\m(?:into|update|delete\s+from)\M{GAP}(?:only\M{GAP})?{qualified}");
    let tables = named(&written, ("pg_class", "rel"), "pg_table_is_visible");
    let called = format!(r"{qualified}\s*\(");
    let functions = named(&called, ("pg_proc", "pro"), "pg_function_is_visible");
    let body = if server_major >= SQL_BODIES_SINCE {
        "coalesce(pg_get_function_sqlbody(p.oid), prosrc)"
    } else {
        "prosrc"
    };
    let (underlying, followed_functions) = match reach {
        Reach::Storage => (
            format!(
                "UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = reached.relation \
                 UNION ALL SELECT refobjid FROM pg_rewrite r JOIN pg_depend ON objid = r.oid \
                 AND classid = 'pg_rewrite'::regclass AND refclassid = 'pg_class'::regclass \
                 WHERE ev_class = reached.relation \
                 AND (ev_type <> '1' OR NOT EXISTS (SELECT FROM pg_trigger \
                 WHERE tgrelid = ev_class AND tgtype & {INSTEAD_OF} <> 0))"
            ),
            "true",
        ),
        Reach::OwnRole => (String::new(), "NOT p.prosecdef"),
    };
    // Each row is a relation, or SQL text with the search path that its function sets.
    format!(
        "WITH RECURSIVE reached (relation, body, path) AS (\
         SELECT NULL::oid, {}::text COLLATE \"default\", NULL::text COLLATE \"default\" \
         UNION SELECT next.* FROM reached, LATERAL (\
         SELECT oid, NULL::text COLLATE \"default\", NULL::text COLLATE \"default\" \
         FROM ({tables} {underlying}) t \
         UNION ALL SELECT NULL, {body} COLLATE \"default\", \
         coalesce((SELECT it FROM unnest(proconfig) it WHERE it LIKE 'search_path=%') COLLATE \"default\", reached.path) \
         FROM ({functions} UNION ALL SELECT tgfoid FROM pg_trigger \
         WHERE tgrelid = reached.relation AND tgenabled <> 'D' AND NOT tgisinternal) f \
         JOIN pg_proc p USING (oid) WHERE {followed_functions}) next) ",
        literal(&sink.statement.sql)
    )
}

/// Whether the statement writes to known tables, and none of them has any data. That needs no privilege on them.
pub(in crate::sink) async fn are_empty(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<bool, Failure> {
    let sql = format!(
        "{}SELECT 1 FROM target HAVING sum(pg_relation_size(oid::regclass)) = 0",
        with_targets(sink, db.server_major())
    );
    let rows = db.query("read the size of the read model", &sql).await?;
    Ok(!rows.is_empty())
}

/// A warning if a crash of Postgres would empty only one of the read model and the inbox.
pub(in crate::sink) async fn durability_warning(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<Option<Diagnostic>, Failure> {
    let inbox = match sink.versions {
        Versions::None => "to_regclass('inbox')",
        _ => "to_regclass('inbox'), to_regclass('inbox_aggregate'), to_regclass('inbox_waiting')",
    };
    let sql = format!(
        "{}, used AS (SELECT oid, relpersistence FROM target UNION \
         SELECT oid, relpersistence FROM pg_class WHERE oid IN ({inbox})) \
         SELECT oid::regclass::text, oid IN ({inbox}) FROM used \
         WHERE relpersistence = 'u' AND EXISTS (SELECT FROM used WHERE relpersistence = 'p') \
         ORDER BY 1 LIMIT 10",
        with_targets(sink, db.server_major())
    );
    let rows: Vec<(String, Option<bool>)> = db.rows("look for unlogged tables", &sql).await?;
    let tables: Vec<&str> = rows.iter().map(|(table, _)| table.as_str()).collect();
    let consequence = if rows.iter().any(|(_, is_inbox)| *is_inbox == Some(true)) {
        "events could be applied twice or not at all"
    } else {
        "the sink would not apply the lost events again, because the inbox survives"
    };
    if tables.is_empty() {
        return Ok(None);
    }
    let mut warning = Diagnostic::new(format!(
        "a crash or failover of Postgres empties unlogged table {}, and {consequence}",
        tables.join(", ")
    ));
    let mut instruction = "As the owner, make each table logged";
    for table in tables {
        let statement = format!("ALTER TABLE {table} SET LOGGED");
        warning = warning.step(Step::sql(std::mem::take(&mut instruction), statement));
    }
    Ok(Some(warning))
}

/// Postgres names only the type that a value is too long for. This adds the columns that have it.
pub(super) async fn name_too_short_columns(
    db: &Transactional,
    sink: &SinkConnector,
    failure: Failure,
) -> Result<Failure, Failure> {
    let Some(name) = too_short_type(&failure) else {
        return Ok(failure);
    };
    let sql = format!(
        "{}SELECT DISTINCT format('%s.%I', coalesce(pg_partition_root(attrelid), attrelid::regclass), attname) \
         FROM target JOIN pg_attribute ON attrelid = target.oid AND NOT attisdropped \
         JOIN pg_type t ON t.oid = atttypid \
         WHERE {} IN (rtrim(format_type(atttypid, atttypmod), '[]'), format_type(typbasetype, typtypmod)) \
         ORDER BY 1 LIMIT 10",
        with_targets(sink, db.server_major()),
        literal(name)
    );
    let columns: Vec<String> = match db.rows("find the column that is too short", &sql).await {
        Ok(columns) => columns,
        Err(error) if is_refusal(&error) => return Ok(failure),
        Err(error) => return Err(error),
    };
    Ok(if columns.is_empty() {
        failure
    } else {
        failure.within(&format!("column {}", columns.join(" or ")))
    })
}
