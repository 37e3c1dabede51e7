//! What `walpost check` verifies in a sink's database and topics.

pub(super) mod id_header;
pub(super) mod mismatch;
pub(super) mod rebuild;
pub(super) mod sample;
pub(super) mod trial;

use super::apply::inbox_schemas::explain_missing;
use super::apply::targets::durability_warning;
use super::apply::{inbox, leftovers, row_security, waiting};
use super::consume::offset_client::OffsetClient;
use super::position::rename::reject_if_renamed;
use super::position::store::StoredOffsets;
use crate::common::check_result::{Checks, Outcome, Subject, name_topics};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{SinkConnector, Statement, Topics, Versions};
use crate::postgres::{Planning, Transactional};

/// Checks the server, `apply.statement`, the inbox and the settings.
pub(crate) async fn check(db: &Transactional, sink: &SinkConnector, checks: &mut Checks) {
    checks.add(Subject::Postgres, check_server(db).await);
    let statement = check_statement(db, &sink.statement).await;
    let statement = row_security::explained(db, statement).await;
    checks.add(Subject::ApplyStatement, statement);
    if !checks.has_failed(Subject::ApplyStatement) {
        checks.warn_if_found(Subject::ReadModel, row_security::warning(db, sink).await);
    }
    checks.add(Subject::Inbox, check_inbox(db, sink).await);
    if !checks.has_failed(Subject::Inbox) {
        checks.warn_if_found(Subject::Inbox, id_header::change_warning(db, sink).await);
        checks.warn_if_found(Subject::Inbox, waiting::warning(db, sink).await);
        if let Err(failure) = leftovers::require_repaired(db, sink).await {
            checks.add(Subject::Inbox, Outcome::Failed(failure));
        }
    }
    checks.warn_if_found(Subject::ReadModel, durability_warning(db, sink).await);
    checks.add(Subject::TimeZone, check_time_zone(db).await);
    if let Some(warning) = read_only_warning(db).await.transpose() {
        checks.add(Subject::ReadOnly, warning.map(Outcome::warning));
    }
}

/// Whether the sink has run, but only with 0.9.0 or earlier, which store no statement.
pub(crate) async fn has_offsets_of_earlier_release(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<bool, Failure> {
    let stored = StoredOffsets::read(db, sink).await?;
    Ok(stored.has_started() && stored.statement().is_none())
}

/// Fails if the sink may not read one of its topics, or has a predecessor under another name.
pub(crate) async fn check_topics(
    db: &Transactional,
    sink: &SinkConnector,
    checks: &mut Checks,
) -> Result<(), Failure> {
    let stored = StoredOffsets::read(db, sink).await;
    let has_inbox = stored.is_ok();
    let stored = stored.unwrap_or_else(|failure| {
        // A missing inbox has its own finding.
        checks.add(
            Subject::Offsets,
            Outcome::not_checked(failure.diagnostic().summary),
        );
        StoredOffsets::default()
    });
    let lookup = move |offset_client: &OffsetClient, sink: &SinkConnector| {
        let access = offset_client.access(sink, &stored)?;
        let missing = missing_topics(&sink.topics, &access.partitions);
        let logs = offset_client.logs(access.partitions)?;
        let unreplicated = offset_client.unreplicated_topics(sink)?;
        Ok((access.denied, missing, unreplicated, logs, stored))
    };
    let found = OffsetClient::new(sink)?.run_once(sink, lookup).await?;
    let (denied, missing, unreplicated, logs, stored) = found;
    if !denied.is_empty() {
        return Err(Failure::config(format!(
            "read topics {denied:?}: not authorized; grant the Read ACL to the sink's principal"
        ))
        .coded(LogCode::KafkaAclMissing));
    }
    if has_inbox {
        reject_if_renamed(sink, db, &stored, &logs).await?;
    }
    match missing {
        Some(warning) => checks.warn(Subject::Topics, warning),
        None => checks.add(Subject::Topics, "readable".to_owned()),
    }
    checks.warn_of_single_replicas(&unreplicated, false);
    Ok(())
}

/// A warning unless the existing `partitions` cover the subscription.
pub(super) fn missing_topics(topics: &Topics, partitions: &[(String, i32)]) -> Option<String> {
    match topics {
        Topics::Named(names) => {
            let mut missing = names.clone();
            missing.retain(|name| partitions.iter().all(|(topic, _)| topic != name));
            (!missing.is_empty()).then(|| {
                format!(
                    "missing {}, for which the sink waits; correct the property topics, or create \
                     what is missing",
                    name_topics(&missing)
                )
            })
        }
        Topics::Matching(_) => partitions.is_empty().then(|| {
            "topics.regex matches the whole name of no topic that the sink may describe; correct it, \
             create the topics, or grant the Read ACL"
                .to_owned()
        }),
    }
}

/// Reports the server's host, version and database, and fails on a standby. Calls no WAL function,
/// which some managed services reject.
async fn check_server(db: &Transactional) -> Result<String, Failure> {
    const SERVER: &str =
        "SELECT current_setting('server_version'), current_database(), pg_is_in_recovery()";
    let (version, database, is_standby): (String, String, bool) =
        db.session().row("identify the server", SERVER).await?;
    let found = format!(
        "{}, version {version}, database {database}",
        db.session().host()
    );
    if is_standby {
        return Err(Failure::config(format!(
            "{found}: it is a standby, which is read-only; connect to its primary"
        ))
        .coded(LogCode::PostgresWrongServer));
    }
    Ok(found)
}

async fn check_statement(db: &Transactional, statement: &Statement) -> Result<Outcome, Failure> {
    const ATTEMPT: &str = "prepare apply.statement";
    db.validate(ATTEMPT, statement).await?;
    let planning = db.transact(db.session().plan(ATTEMPT, statement)).await?;
    let pooling = if db.is_pooled() {
        "; through this pooler or proxy, events are applied one by one"
    } else {
        ""
    };
    Ok(match planning {
        Planning::Succeeded => Outcome::Passed(format!(
            "valid, but not executed, so an event can still violate a constraint{pooling}"
        )),
        Planning::Unsupported => Outcome::not_checked(format!(
            "Postgres parses this kind of statement, but cannot plan it{pooling}"
        )),
    })
}

/// Checks that `sql/inbox.sql` is installed and that the user has privileges on its tables. The
/// inbox's functions run with the privileges of their caller.
async fn check_inbox(db: &Transactional, sink: &SinkConnector) -> Result<Outcome, Failure> {
    let accept = db.validate(inbox::ATTEMPT, &inbox::accept(sink)).await;
    explain_missing(db, sink, accept).await?;
    let tables = match sink.versions {
        Versions::None => "{inbox}",
        Versions::Snapshot | Versions::Delta => "{inbox,inbox_aggregate,inbox_waiting}",
    };
    let sql = format!(
        "SELECT string_agg(name, ', '), \
         EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('inbox') AND attname = 'key_hash'), \
         quote_ident(current_user) \
         FROM unnest('{tables}'::text[]) AS name, to_regclass(name) AS its \
         WHERE NOT (has_table_privilege(its, 'SELECT') AND has_table_privilege(its, 'INSERT') \
         AND has_table_privilege(its, 'UPDATE') AND has_table_privilege(its, 'DELETE'))"
    );
    let result = db.query("check the privileges on the inbox", &sql).await?;
    let (denied, is_current, user): (Option<String>, bool, String) = result.row()?;
    match denied {
        Some(tables) => {
            let grant = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO {user}");
            Err(Failure::config(format!(
                "apply events: the sink's user lacks privileges on {tables}"
            ))
            .coded(LogCode::PostgresPrivilegeMissing)
            .step(Step::sql("Grant them as the owner of the inbox", grant)))
        }
        None if is_current => Ok(Outcome::Passed("inbox.sql is installed".to_owned())),
        None => Ok(Outcome::Noted(
            Diagnostic::new("an older inbox.sql is installed")
                .detail(
                    "It does not detect events that share id and payload but have different keys.",
                )
                .step(Step::walpost_exactly(
                    "Print the current one, and run the output in the sink's database",
                    &["sql", "inbox"],
                )),
        )),
    }
}

/// The sink begins its transactions `READ WRITE`. It also changes the setting in its session, so only
/// `reset_val` has the value of the server, database or role.
async fn read_only_warning(db: &Transactional) -> Result<Option<String>, Failure> {
    const IS_ON: &str = "SELECT FROM pg_settings \
        WHERE name = 'default_transaction_read_only' AND reset_val = 'on'";
    let rows = db
        .query("read default_transaction_read_only", IS_ON)
        .await?;
    Ok((!rows.is_empty()).then(|| {
        "default_transaction_read_only is on, but the sink writes regardless; to stop its \
         writes, pause or stop it, or revoke its user's privileges on the table inbox"
            .to_owned()
    }))
}

async fn check_time_zone(db: &Transactional) -> Result<String, Failure> {
    const ZONES: &str = "SELECT setting, reset_val FROM pg_settings WHERE name = 'TimeZone'";
    let zones: [String; 2] = db.query("read the time zone", ZONES).await?.row()?;
    let [ours, default] = zones.each_ref().map(|zone| match zone.as_str() {
        "Etc/UTC" | "GMT" | "Etc/GMT" => "UTC",
        zone => zone,
    });
    Ok(if ours == default {
        format!("apply.statement runs in {ours}")
    } else {
        format!(
            "apply.statement runs in {ours}, but the database's time zone is {default}; to use that, put \
             options=-c%20TimeZone={default} in connection.url"
        )
    })
}
