//! Sessions with a Postgres server.
//!
//! Owns: how to reach one of several hosts, TLS, logins, session settings, the wire format, what an
//! SQLSTATE means. Never: a slot, an outbox.
//!
//! Two kinds: [`Session`] for ordinary SQL, which any task may use; and a connection of our own for
//! replication, where rows are parsed in place.

mod auth;
mod blocking;
mod buffer;
mod closing;
mod connection;
mod cursor;
mod encoding;
mod epoch;
mod fallback;
mod lock_wait;
mod permits;
mod planning;
mod pooling;
mod prepared;
pub(crate) mod protocol;
mod query_result;
mod read_delay;
mod read_transaction;
mod rejection;
pub(crate) mod row;
mod session;
mod socket;
mod sqlstate;
mod tls;
mod transactional;
mod watchdog;

pub(crate) use crate::common::table::identifier;
pub(crate) use blocking::{BACKEND, BlockingWatch, report_blocked_sessions, snapshot_holders};
pub(crate) use buffer::Frame;
pub(crate) use closing::wait_for_closed_connections;
pub(crate) use connection::{Connection, Purpose, unexpected_tag};
pub(crate) use cursor::Cursor;
pub(crate) use cursor::Malformed;
pub(crate) use encoding::to_utf8;
pub(crate) use epoch::epoch_microseconds;
pub(crate) use lock_wait::{
    LockTimeout, LockWait, exclusive_locks, is_any_locked, is_lock_conflict, is_unknown_table,
    lock_against_migrations, query_sample, query_table, try_with_locks,
};
pub(crate) use permits::{SessionPermit, SessionPermits};
pub(crate) use planning::Planning;
pub(crate) use pooling::transaction_pooler;
pub(crate) use prepared::Prepared;
pub(crate) use prepared::Rows;
pub(crate) use query_result::QueryResult;
pub(crate) use read_delay::ReadHints;
pub(crate) use read_transaction::ReadTransaction;
pub(crate) use rejection::condition_failure;
pub(crate) use session::{ServerIdentity, Session};
pub(crate) use sqlstate::{
    Doing, is_missing_publication, is_refusal, row_security_message, sqlstate, too_short_type,
};
pub(crate) use transactional::{Query, Transactional};

/// Settings that decide what values look like as text, limits that must not end our sessions, and how
/// soon the server notices that our host has vanished: after a minute, as we do, not after two hours.
/// Roles and databases may have their own; these win, in every session.
pub(crate) const SETTINGS: &str = "SET DateStyle = 'ISO'; SET IntervalStyle = 'postgres'; \
    SET client_min_messages = 'warning'; SET extra_float_digits = 3; SET bytea_output = 'hex'; SET TimeZone = 'UTC'; \
    SET statement_timeout = 0; SET lock_timeout = 0; \
    SET idle_in_transaction_session_timeout = 0; SET tcp_keepalives_idle = 30; \
    SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3";

/// For whoever has to write, whatever the role's default is.
pub(crate) const WRITE: &str = "SET default_transaction_read_only = off";

/// The statements that fix a session of a server of this major version.
fn session_settings(server_major: u32) -> String {
    let mut settings = SETTINGS.to_owned();
    if server_major >= 14 {
        settings.push_str("; SET idle_session_timeout = 0");
    }
    if server_major >= 17 {
        settings.push_str("; SET transaction_timeout = 0");
    }
    settings
}

/// The newest major version that the tests run on.
pub(crate) const NEWEST_TESTED_MAJOR: u32 = 19;

/// The major version in a `server_version` such as `15.18 (Debian 15.18-1)` or `18beta1`; 0 when
/// there is none.
fn major_version(server_version: &str) -> u32 {
    let digits = server_version
        .bytes()
        .position(|byte| !byte.is_ascii_digit())
        .unwrap_or(server_version.len());
    server_version
        .get(..digits)
        .and_then(|major| major.parse().ok())
        .unwrap_or(0)
}

/// A text as an SQL literal.
pub(crate) fn literal(text: &str) -> String {
    postgres_protocol::escape::escape_literal(text)
}

/// The text form of an array of `elements`.
pub(crate) fn array<'a>(elements: impl Iterator<Item = &'a str>) -> String {
    let mut array = String::from("{");
    for element in elements {
        if array.len() > 1 {
            array.push(',');
        }
        array.push('"');
        for c in element.chars() {
            if matches!(c, '"' | '\\') {
                array.push('\\');
            }
            array.push(c);
        }
        array.push('"');
    }
    array + "}"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_quoted_whole() {
        assert_eq!(literal("it's").trim(), "'it''s'");
    }

    #[test]
    fn major_versions_are_read_from_any_vendor_text() {
        for (text, major) in [
            ("15.18 (Debian 15.18-1)", 15),
            ("18beta1", 18),
            ("17", 17),
            ("", 0),
            ("EnterpriseDB", 0),
        ] {
            assert_eq!(major_version(text), major, "{text:?}");
        }
    }

    #[test]
    fn only_settings_that_the_server_knows_are_set() {
        assert!(!session_settings(13).contains("idle_session_timeout"));
        assert!(session_settings(14).contains("idle_session_timeout"));
        assert!(session_settings(17).contains("transaction_timeout"));
    }
}
