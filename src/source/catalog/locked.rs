//! Queries about the tables that the open transaction has locked, which are those that it reads.

use super::policies_allow_all;

/// For each outbox that the open transaction reads, also through views: the table in which `sql/cleanup.sql`
/// records its cutoff, and whether any version of that file is installed.
pub(crate) const CLEANUP_TABLES: &str = "SELECT DISTINCT to_regclass(relnamespace::regnamespace || '.walpost_cleanup'), \
    EXISTS (SELECT FROM pg_proc WHERE proname = 'outbox_delete_older_than' AND pronamespace = relnamespace) \
    FROM pg_locks JOIN pg_class ON oid = relation \
    WHERE pid = pg_backend_pid() AND relname = 'outbox' AND has_schema_privilege(relnamespace, 'USAGE')";

/// Whether the policies of the tables that the open transaction has locked show this role every row; NULL if
/// none applies. Behind a view the policies of its owner apply instead, so a view makes it false.
pub(crate) fn policies_hide_nothing() -> String {
    format!(
        "SELECT bool_and({}) \
         FROM pg_class c JOIN pg_locks l ON l.relation = c.oid AND l.pid = pg_backend_pid() \
         WHERE row_security_active(c.oid) OR relkind = 'v' AND relnamespace <> 'pg_catalog'::regnamespace",
        policies_allow_all('r')
    )
}
