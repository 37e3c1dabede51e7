//! What an error of the server means: one table from SQLSTATE to class and advice.
//!
//! The server's texts can quote row data ("Key (id)=(..)", "invalid input syntax .. \"..\""), so
//! DETAIL is never read, and the message is repeated only where its SQLSTATE cannot quote values.
//! `rejection` describes the other errors.

use tokio_postgres::error::{DbError, ErrorPosition};

use super::rejection;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::losses;
use crate::config::Database;

/// What was being done when the server refused. The same SQLSTATE means different things.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doing {
    /// Logging in, or an ordinary statement.
    Anything,
    /// Reading the server's WAL position.
    ReadingWal,
    /// CREATE_REPLICATION_SLOT.
    CreatingSlot,
    /// `pg_copy_logical_replication_slot`.
    CopyingSlot,
    /// SET TRANSACTION SNAPSHOT.
    ImportingSnapshot,
    /// START_REPLICATION and all that follows.
    Streaming,
    /// What an operator wants done with an event.
    Applying,
    /// Logging in with an RDS IAM token.
    IamLogin,
}

impl Doing {
    pub(super) fn login(db: &Database) -> Self {
        match db.iam {
            Some(_) => Doing::IamLogin,
            None => Doing::Anything,
        }
    }
}

/// An error as the server sent it, without what may carry data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} (SQLSTATE {code})")]
pub(crate) struct ServerError {
    pub(crate) code: String,
    message: String,
    /// Somebody's function has raised it, with a code of its own choice.
    raised: bool,
    too_short_type: Option<String>,
    is_of_row_security: bool,
}

impl ServerError {
    pub(crate) fn new(code: &str, message: &str) -> Self {
        Self {
            code: code.to_owned(),
            message: if rejection::quotes_values(code) {
                rejection::REJECTED.to_owned()
            } else {
                message.to_owned()
            },
            raised: false,
            too_short_type: None,
            is_of_row_security: false,
        }
    }

    /// With the names of the objects concerned, which are no data, and the position in the statement.
    pub(super) fn of_driver(error: &DbError) -> Self {
        let mut message = rejection::describe(error)
            .unwrap_or_else(|| format!("{}{}", error.message(), rejection::names(error)));
        if let Some(ErrorPosition::Original(position)) = error.position() {
            message += &format!(" at character {position}");
        }
        Self {
            code: error.code().code().to_owned(),
            message,
            raised: error.routine() == Some(rejection::RAISE),
            too_short_type: rejection::too_short_type(error),
            is_of_row_security: rejection::is_of_row_security(error),
        }
    }

    /// The failure of `attempt`, classified.
    pub(crate) fn into_failure(self, attempt: &str, doing: Doing) -> Failure {
        // For a single value the server reports its limit as an internal error.
        let too_large = self
            .message
            .starts_with("invalid memory alloc request size");
        let code = match () {
            () if too_large => TOO_LARGE,
            () if self.raised && is_unknown(&self.code) => "P0001",
            () => &self.code,
        };
        let rule = rule(code, doing);
        let logged_as = log_code(code, doing, rule.class);
        let advice = if self.is_of_row_security {
            "row-level security applies to database.user, which lacks BYPASSRLS"
        } else {
            rule.advice
        };
        let text = match advice {
            "" => Diagnostic::new(attempt),
            sentence if sentence.ends_with('.') => Diagnostic::new(attempt).detail(sentence),
            advice => Diagnostic::new(format!("{attempt}: {advice}")),
        };
        let stopping = matches!(self.code.as_str(), "57P01" | "57P03");
        let held = doing == Doing::Streaming && self.code == SLOT_HELD;
        let failure = Failure::of(rule.class, text)
            .coded(logged_as)
            .caused_by(self);
        if stopping {
            failure.about_server_stopping()
        } else if rule.access {
            failure.about_access()
        } else if held {
            failure.about_held_slot()
        } else {
            failure
        }
    }

    /// Whether `pg_hba.conf` has no entry for the connection, or rejects it. Every translation of
    /// these messages names the file.
    pub(super) fn is_of_pg_hba(&self) -> bool {
        self.code == "28000" && self.message.contains("pg_hba.conf")
    }

    /// Whether the stream ended on something in the data, so that it will end there again.
    pub(crate) fn is_about_a_row(&self) -> bool {
        ["22", "54", "XX"]
            .iter()
            .any(|class| self.code.starts_with(class))
    }

    /// Whether it is the warning with which Postgres 18 and later passes over the rows of a
    /// publication that did not exist when they were written; before, that was an error.
    pub(crate) fn skips(&self, publication: &str) -> bool {
        self.code == "55000" && self.message.contains(publication)
    }

    /// The failure that servers before 18 report instead.
    pub(crate) fn of_missing_publication(self, attempt: &str) -> Failure {
        let rule = rule("42704", Doing::Streaming);
        Failure::new(rule.class, format!("{attempt}: {}", rule.advice))
            .coded(LogCode::PublicationMissing)
            .caused_by(self)
    }
}

/// Whether the server answered, and said no.
pub(crate) fn is_refusal(failure: &Failure) -> bool {
    failure.is_caused_by::<ServerError>()
}

/// Whether a running stream has ended at a change from a time without its publication.
pub(crate) fn is_missing_publication(failure: &Failure) -> bool {
    failure.class() == Class::Retriable && matches!(sqlstate(failure), Some("42704" | "55000"))
}

/// The SQLSTATE with which the server caused `failure`.
pub(crate) fn sqlstate(failure: &Failure) -> Option<&str> {
    failure
        .cause_of_type::<ServerError>()
        .map(|error| error.code.as_str())
}

/// The type, such as `character varying(8)`, if `failure` is about a value that is too long for it.
pub(crate) fn too_short_type(failure: &Failure) -> Option<&str> {
    failure
        .cause_of_type::<ServerError>()?
        .too_short_type
        .as_deref()
}

/// The server's message, if `failure` is a rejection by row-level security.
pub(crate) fn row_security_message(failure: &Failure) -> Option<&str> {
    let error = failure.cause_of_type::<ServerError>()?;
    error.is_of_row_security.then_some(error.message.as_str())
}

/// `object_in_use`: of a slot, that another process streams from it.
const SLOT_HELD: &str = "55006";

/// A limit of the server itself is exceeded.
const TOO_LARGE: &str = "54000";

struct Rule {
    /// A whole SQLSTATE, or its first two characters.
    code: &'static str,
    doing: Doing,
    class: Class,
    /// Passes by itself once the same access has worked.
    access: bool,
    /// A whole sentence follows the server's message, and a phrase precedes it.
    advice: &'static str,
}

const fn rule_of(code: &'static str, class: Class, advice: &'static str) -> Rule {
    Rule {
        code,
        doing: Doing::Anything,
        class,
        access: false,
        advice,
    }
}

const fn access(code: &'static str, advice: &'static str) -> Rule {
    Rule {
        access: true,
        ..rule_of(code, Class::Config, advice)
    }
}

const fn during(doing: Doing, code: &'static str, class: Class, advice: &'static str) -> Rule {
    Rule {
        doing,
        ..rule_of(code, class, advice)
    }
}

/// The first row that fits wins, so whole codes and special circumstances stand before classes.
static RULES: &[Rule] = &[
    // A CASE without a branch for a value, a function without a result for it.
    during(Doing::Applying, "20", Class::Poison, ""),
    during(Doing::Applying, "2F", Class::Poison, ""),
    during(
        Doing::Applying,
        "2D",
        Class::Config,
        "the statement ends the transaction that applies events; it must not commit or roll back",
    ),
    // One payload that names a row twice.
    during(Doing::Applying, "21", Class::Poison, ""),
    during(Doing::Applying, "22", Class::Poison, ""),
    during(Doing::Applying, "23", Class::Poison, ""),
    // The check option of a view.
    during(Doing::Applying, "44", Class::Poison, ""),
    // What a function raises, finds no row for, or too many, or asserts.
    during(Doing::Applying, "P0", Class::Poison, ""),
    during(Doing::Applying, "WP", Class::Poison, ""),
    // A key that no index takes, an expression too deep: it is the event's size.
    during(Doing::Applying, "54", Class::Poison, ""),
    // A primary that has become a standby; a result that has another type than when it was prepared.
    during(
        Doing::Applying,
        "25006",
        Class::Retriable,
        "the database is currently read-only",
    ),
    during(Doing::Applying, "0A", Class::Retriable, ""),
    during(
        Doing::Streaming,
        "42704",
        Class::Retriable,
        "the publication or the slot does not exist at the slot's LSN; changes written before the \
         publication was created cannot be decoded, so if publication.name has changed, set it back, which \
         loses nothing; otherwise see docs/recovery.md",
    ),
    during(
        Doing::Streaming,
        "55000",
        Class::Gap,
        "the slot can no longer deliver changes; see wal_status and invalidation_reason in \
         pg_replication_slots, and max_slot_wal_keep_size",
    ),
    during(
        Doing::Streaming,
        "58P01",
        Class::Gap,
        "WAL that the slot needs was removed; see max_slot_wal_keep_size",
    ),
    during(
        Doing::ImportingSnapshot,
        "22023",
        Class::Retriable,
        "the exported snapshot has ended with the connection that exported it",
    ),
    during(
        Doing::ImportingSnapshot,
        "42704",
        Class::Retriable,
        "the exported snapshot has ended with the connection that exported it",
    ),
    during(
        Doing::CreatingSlot,
        "55000",
        Class::Config,
        "logical decoding needs wal_level = logical (on a standby: also on its primary, and \
         Postgres 16 or later)",
    ),
    during(
        Doing::CreatingSlot,
        "42710",
        Class::Retriable,
        "another process has just created the slot",
    ),
    // Stock Postgres returns neither code here.
    during(
        Doing::ReadingWal,
        "55000",
        Class::Config,
        "WAL functions are unavailable until wal_level is logical; on Aurora, set \
         rds.logical_replication=1 in the cluster parameter group and reboot the writer",
    ),
    during(
        Doing::ReadingWal,
        "0A",
        Class::Retriable,
        "the server does not support WAL functions, like an Aurora reader; waiting until \
         database.hostname resolves to the writer",
    ),
    access(
        "08P01",
        "the server, or a connection pooler in front of it, does not \
         accept this connection; name the server's own address in database.hostname",
    ),
    rule_of("08", Class::Retriable, ""),
    Rule {
        doing: Doing::IamLogin,
        ..access(
            "28",
            "IAM authentication failed; check the rds-db:connect permission, the token's host and \
             region, database.sslmode, and that database.user has the role rds_iam",
        )
    },
    access("28P01", "Check database.user and database.password."),
    access(
        "28",
        "check database.user, database.sslmode and the server's pg_hba.conf",
    ),
    access("3D000", "check database.dbname"),
    access(
        "42501",
        "permission denied; grant the missing privilege to database.user",
    ),
    access("0P", "check database.user"),
    access("0L", "check the privileges of database.user"),
    rule_of("40", Class::Retriable, ""),
    access(
        "25006",
        "the database is read-only; if the server is a standby, name its primary in database.hostname; \
         otherwise turn off default_transaction_read_only for the role or the database",
    ),
    during(
        Doing::CreatingSlot,
        "53400",
        Class::Config,
        losses::FREE_A_SLOT,
    ),
    during(
        Doing::CopyingSlot,
        "53400",
        Class::Config,
        losses::FREE_A_SLOT,
    ),
    // The server's message names the limit, such as `temp_file_limit`.
    rule_of("53400", Class::Config, ""),
    rule_of(
        "53300",
        Class::Retriable,
        "too many connections; see max_connections and \
         max_wal_senders",
    ),
    rule_of(
        "53",
        Class::Retriable,
        "the server has insufficient resources",
    ),
    rule_of(
        TOO_LARGE,
        Class::Config,
        "a row holds a value that is larger than the server can send (500 MB or more, depending on its type)",
    ),
    rule_of(SLOT_HELD, Class::Retriable, "in use by another process"),
    rule_of("55P03", Class::Retriable, ""),
    rule_of("57014", Class::Retriable, "the statement was cancelled"),
    rule_of(
        "57P01",
        Class::Retriable,
        "Postgres has ended the session, as pg_terminate_backend or a restart does",
    ),
    rule_of("57P02", Class::Retriable, "the server has crashed"),
    rule_of(
        "57P03",
        Class::Retriable,
        "the server is starting up or shutting down",
    ),
    rule_of("57P04", Class::Config, "the database was dropped"),
    rule_of("57", Class::Retriable, ""),
    rule_of("0A", Class::Config, "the server does not support this"),
    rule_of(
        "22021",
        Class::Config,
        "a row contains invalid UTF-8, which a SQL_ASCII database stores but cannot send",
    ),
    rule_of("22", Class::Config, ""),
    rule_of("23", Class::Config, ""),
    rule_of("3F", Class::Config, ""),
    rule_of("42", Class::Config, ""),
    rule_of("P0", Class::Config, ""),
];

/// What the table does not name is trouble of the server: repeating loses nothing, stopping might
/// cost a night.
static OTHERWISE: Rule = rule_of("", Class::Retriable, "");

/// Whether a code means nothing to us under any circumstances.
fn is_unknown(code: &str) -> bool {
    !RULES.iter().any(|rule| code.starts_with(&rule.code[..2]))
}

fn rule(code: &str, doing: Doing) -> &'static Rule {
    RULES
        .iter()
        .find(|rule| {
            (rule.doing == Doing::Anything || rule.doing == doing) && code.starts_with(rule.code)
        })
        .unwrap_or(&OTHERWISE)
}

fn log_code(sqlstate: &str, doing: Doing, class: Class) -> LogCode {
    match (sqlstate, doing) {
        _ if class == Class::Poison => LogCode::PoisonEvent,
        ("55000" | "58P01", Doing::Streaming) => LogCode::SlotInvalidated,
        ("42704", Doing::Streaming) => LogCode::PublicationMissing,
        (SLOT_HELD, Doing::Streaming) | ("42710", Doing::CreatingSlot) => LogCode::SlotInUse,
        ("55000", Doing::CreatingSlot | Doing::ReadingWal) => LogCode::WalLevelInsufficient,
        ("25006", _) | ("0A000", Doing::ReadingWal) => LogCode::PostgresWrongServer,
        ("08P01", _) => LogCode::PostgresConnectionRejected,
        ("57P01" | "57P02" | "57P03", _) => LogCode::PostgresUnreachable,
        ("3D000" | "57P04", _) => LogCode::DatabaseMissing,
        ("42501", _) => LogCode::PostgresPrivilegeMissing,
        ("3F000" | "42P01" | "42703" | "42883", _) => LogCode::PostgresObjectMissing,
        ("53300", _) => LogCode::PostgresTooManyConnections,
        ("53400", Doing::CreatingSlot | Doing::CopyingSlot) => LogCode::SlotLimitReached,
        (TOO_LARGE | "22021", _) => LogCode::RowUnreadable,
        _ => match sqlstate.get(..2) {
            Some("08") => LogCode::PostgresUnreachable,
            Some("28" | "0P") => LogCode::PostgresAuthenticationFailed,
            Some("0L") => LogCode::PostgresPrivilegeMissing,
            _ => LogCode::PostgresError,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_wrong_password_follows_the_cause() {
        let error = ServerError::new("28P01", "password authentication failed");
        assert_eq!(
            error.into_failure("log in", Doing::Anything).to_string(),
            "log in: password authentication failed (SQLSTATE 28P01). Check database.user and database.password."
        );
    }

    #[test]
    fn only_the_creation_of_a_slot_lacks_a_free_one() {
        let error = ServerError::new("53400", "a limit is exceeded");
        let creation = error.clone().into_failure("create", Doing::CreatingSlot);
        assert_eq!(creation.code(), LogCode::SlotLimitReached);
        let sort = error.into_failure("sort", Doing::Anything);
        assert_eq!(sort.code(), LogCode::PostgresError);
        assert!(!sort.to_string().contains("slot"), "{sort}");
    }

    #[test]
    fn every_row_of_the_table_is_reached() {
        for expected in RULES {
            let code = format!("{:0<5}", expected.code);
            let found = rule(&code, expected.doing);
            assert!(
                std::ptr::eq(found, expected),
                "{code} is hidden by {}",
                found.code
            );
        }
    }

    #[test]
    fn classes_are_the_published_ones() {
        use Class::{Config, Gap, Poison, Retriable};
        use Doing::{Anything, Applying, CreatingSlot, ImportingSnapshot, Streaming};
        for (code, doing, class, is_access) in [
            ("28P01", Anything, Config, true),
            ("28000", Anything, Config, true),
            ("3D000", Anything, Config, true),
            ("42501", Anything, Config, true),
            ("0P000", Anything, Config, true),
            ("0LP01", Anything, Config, true),
            ("08006", Anything, Retriable, false),
            ("08P01", Anything, Config, true),
            ("40001", Anything, Retriable, false),
            ("25006", Anything, Config, true),
            ("53300", Anything, Retriable, false),
            ("53100", Anything, Retriable, false),
            ("53400", Anything, Config, false),
            ("55006", Streaming, Retriable, false),
            ("55P03", CreatingSlot, Retriable, false),
            ("55000", Streaming, Gap, false),
            ("55000", CreatingSlot, Config, false),
            ("58P01", Streaming, Gap, false),
            ("58P01", Anything, Retriable, false),
            ("57014", Anything, Retriable, false),
            ("57P01", Streaming, Retriable, false),
            ("57P02", Streaming, Retriable, false),
            ("57P03", Anything, Retriable, false),
            ("57P04", Anything, Config, false),
            ("57P05", Anything, Retriable, false),
            ("22023", ImportingSnapshot, Retriable, false),
            ("22023", Anything, Config, false),
            ("42704", ImportingSnapshot, Retriable, false),
            ("42704", Streaming, Retriable, false),
            ("42704", Anything, Config, false),
            ("42710", CreatingSlot, Retriable, false),
            ("42P01", Anything, Config, false),
            ("0A000", Anything, Config, false),
            ("22P02", Anything, Config, false),
            ("23505", Anything, Config, false),
            ("3F000", Anything, Config, false),
            ("P0001", Anything, Config, false),
            ("XX000", Streaming, Retriable, false),
            ("99999", Anything, Retriable, false),
            ("22P02", Applying, Poison, false),
            ("23503", Applying, Poison, false),
            ("P0001", Applying, Poison, false),
            ("WP001", Applying, Poison, false),
            ("20000", Applying, Poison, false),
            ("2F005", Applying, Poison, false),
            ("2D000", Applying, Config, false),
            ("54000", Applying, Poison, false),
            ("42P01", Applying, Config, false),
            ("40P01", Applying, Retriable, false),
            ("55P03", Applying, Retriable, false),
            ("53100", Applying, Retriable, false),
            ("53200", Applying, Retriable, false),
            ("25006", Applying, Retriable, false),
            ("0A000", Applying, Retriable, false),
            ("P0002", Applying, Poison, false),
            ("21000", Applying, Poison, false),
            ("44000", Applying, Poison, false),
        ] {
            let failure = ServerError::new(code, "m").into_failure("try", doing);
            assert_eq!(failure.class(), class, "{code} while {doing:?}");
            let later = failure.once_worked().class();
            assert_eq!(
                later != class,
                is_access,
                "{code} after the access has worked"
            );
        }
    }

    #[test]
    fn the_log_code_depends_on_the_sqlstate_and_the_operation() {
        for (sqlstate, doing, code) in [
            ("55000", Doing::Streaming, "slot_invalidated"),
            ("55000", Doing::CreatingSlot, "wal_level_insufficient"),
            ("55000", Doing::Anything, "postgres_error"),
            ("08006", Doing::Anything, "postgres_unreachable"),
            ("57P01", Doing::Applying, "postgres_unreachable"),
            ("28P01", Doing::IamLogin, "postgres_authentication_failed"),
            ("42501", Doing::Applying, "postgres_privilege_missing"),
            ("22021", Doing::Streaming, "row_unreadable"),
            ("22021", Doing::Applying, "poison_event"),
        ] {
            let failure = ServerError::new(sqlstate, "m").into_failure("try", doing);
            assert_eq!(failure.code().name(), code, "{sqlstate} while {doing:?}");
        }
    }

    #[test]
    fn only_a_slot_that_somebody_streams_from_is_held() {
        let held = |doing| {
            let error = ServerError::new(SLOT_HELD, "m").into_failure("try", doing);
            error.restart() == Some(crate::common::error::Restart::SlotTaken)
        };
        assert!(held(Doing::Streaming) && !held(Doing::Applying));
    }

    #[test]
    fn a_value_that_the_server_cannot_send_is_not_tried_for_ever() {
        let text = "invalid memory alloc request size 1073741824";
        let failure = ServerError::new("XX000", text).into_failure("try", Doing::Streaming);
        assert_eq!(failure.class(), Class::Config);
        assert!(failure.to_string().contains("500 MB"), "{failure}");
    }

    #[test]
    fn what_a_function_raises_is_about_the_event() {
        for (code, class) in [("SH001", Class::Poison), ("40001", Class::Retriable)] {
            let mut error = ServerError::new(code, "m");
            error.raised = true;
            let failure = error.into_failure("try", Doing::Applying);
            assert_eq!(failure.class(), class, "{code}");
        }
    }

    #[test]
    fn values_quoted_by_the_server_are_not_repeated() {
        let error = ServerError::new("22P02", "invalid input syntax for type uuid: \"secret\"");
        let text = error
            .into_failure("run the heartbeat query", Doing::Anything)
            .to_string();
        assert!(!text.contains("secret"), "{text}");
        let error = ServerError::new("3D000", "database \"shop\" does not exist");
        let text = error.into_failure("connect", Doing::Anything).to_string();
        assert!(text.contains("\"shop\""), "{text}");
    }
}
