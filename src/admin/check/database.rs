//! The part of `walpost check` that finds what would hurt a source's database in production.

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::shell;
use crate::common::table::{Oid, TableName};
use crate::config::{SnapshotMode, SourceConnector};
use crate::postgres::{Session, identifier, literal};
use crate::publish::check::repetition::without_repeated_steps;
use crate::records::router_of;
use crate::source::{
    CLEANUP_AGE_DAYS, CleanupPart, CleanupParts, CleanupSigns, ComparedTable, Server,
};
use crate::verify::outbox::requirements;

const TIMESTAMP: Oid = Oid(1114);
const TIMESTAMPTZ: Oid = Oid(1184);
/// A row of this age should have met a cleanup.
const OLD_DAYS: f64 = 7.0;
/// The same if partitions are dropped, which leaves no trace. Also the longest pause of a cleanup job.
const MONTH_DAYS: f64 = 30.0;

/// The zone is NULL if it equals UTC in winter and summer. `reset_val` is that of other sessions.
const SETTINGS: &str = "SELECT current_setting('max_slot_wal_keep_size', true), pg_is_in_recovery(), \
    (SELECT reset_val FROM pg_settings, unnest(ARRAY[now(), now() + interval '6 months']) t \
    WHERE name = 'TimeZone' AND t AT TIME ZONE (CASE name WHEN 'TimeZone' THEN reset_val END) \
    <> t AT TIME ZONE 'UTC' LIMIT 1)";

pub(super) async fn check_database(
    session: &Session,
    connector: &SourceConnector,
    tables: &[ComparedTable],
    checks: &mut Checks,
) -> Result<(), Failure> {
    let (wal_limit, is_standby, zone): (Option<String>, bool, Option<String>) =
        session.row("read the server's settings", SETTINGS).await?;
    if wal_limit.as_deref() == Some("-1") && connector.snapshot.mode != SnapshotMode::InitialOnly {
        checks.warn(Subject::WalRetention, unlimited_wal(session).await);
    }
    let schemas = Vec::from_iter(tables.iter().map(|table| table.state.name.schema.as_str()));
    let installed = CleanupParts::read(session, &schemas).await?;
    for table in tables {
        let parts = installed.get(&table.state.name.schema);
        if let Some(outcome) = cleanup(session, connector, table, parts, is_standby).await {
            checks.add(Subject::Cleanup, outcome);
        }
    }
    // The comparison has the same requirements, and reports the one that is not met.
    if !checks.has_failed(Subject::Comparison)
        && let Err(failure) = check_default_verification(session, connector, tables).await
    {
        let reason = without_repeated_steps(checks, failure).diagnostic();
        let reason = reason.within("it is off");
        checks.add(Subject::Verification, Outcome::not_checked(reason));
    }
    let Some(zone) = &zone else {
        return Ok(());
    };
    for table in tables {
        for column in local_time_columns(connector, table) {
            checks.warn(Subject::TimeZone, local_time(table, column, zone));
        }
    }
    Ok(())
}

async fn unlimited_wal(session: &Session) -> Diagnostic {
    let warning = Diagnostic::new(
        "max_slot_wal_keep_size is -1, so the slot of a stopped connector retains WAL until the disk is full",
    )
    .detail(
        "A limit protects the disk. But a slot that reaches a limit loses its undelivered events, and only \
         rows that still exist can be published again.",
    );
    if let Some(service) = Server::new(session).service().await {
        return warning.detail(format!(
            "Set it to a size that the disk can spare, such as 50GB, in the settings of {}.",
            service.name
        ));
    }
    warning
        .step(Step::sql(
            "As a superuser, set it to a size that the disk can spare",
            "ALTER SYSTEM SET max_slot_wal_keep_size = '50GB'",
        ))
        .step(Step::sql("", "SELECT pg_reload_conf()"))
}

fn local_time(table: &ComparedTable, column: &str, zone: &str) -> Diagnostic {
    Diagnostic::new(format!(
        "column {column:?} of table {} is a timestamp without time zone, which is read as UTC, but the \
         server's time zone is {zone}",
        table.label
    ))
    .detail("Its records can get shifted times. Change it to timestamptz, or write UTC and give it the default \
         (now() AT TIME ZONE 'UTC').")
}

/// Fails with the unmet requirement that turns the default verification off.
async fn check_default_verification(
    session: &Session,
    connector: &SourceConnector,
    tables: &[ComparedTable],
) -> Result<(), Failure> {
    let is_one_off = connector.snapshot.mode == SnapshotMode::InitialOnly;
    if !connector.recovery.verifies_by_default || is_one_off || tables.is_empty() {
        return Ok(());
    }
    requirements::check_configuration(connector)?;
    requirements::check_catalog(session, connector).await
}

/// The `timestamp` columns whose values reach records, unless their default shows that they hold UTC.
fn local_time_columns<'t>(connector: &SourceConnector, table: &'t ComparedTable) -> Vec<&'t str> {
    let names = table.sent_names().into_iter();
    let routers = names.filter_map(|name| router_of(connector, name).ok());
    let mut sent = Vec::new();
    for router in routers.map(|router| router.options) {
        sent.extend(&router.timestamp);
        sent.extend(router.placements.iter().map(|placement| &placement.column));
        let references = router.computed.iter().flat_map(|it| it.references());
        sent.extend(references.map(|reference| &reference.column));
    }
    let holds_utc = |default: &String| default.to_lowercase().contains("utc'");
    table
        .state
        .columns
        .iter()
        .filter(|column| column.type_oid == TIMESTAMP && sent.contains(&&column.name))
        .filter(|column| !column.default.as_ref().is_some_and(holds_utc))
        .map(|column| column.name.as_str())
        .collect()
}

/// Whether the table has the columns that a first installation of `sql/cleanup.sql` needs.
fn has_kit_columns(table: &ComparedTable) -> bool {
    let names = ["id", "aggregatetype", "aggregateid", "type", "payload"];
    let created_at = table.state.column("created_at");
    names.iter().all(|name| table.state.column(name).is_some())
        && created_at.is_some_and(|column| matches!(column.type_oid, TIMESTAMP | TIMESTAMPTZ))
}

/// `None` if there is nothing to report.
async fn cleanup(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
    parts: Option<&CleanupParts>,
    is_standby: bool,
) -> Option<Outcome> {
    let label = &table.label;
    let state = &table.state;
    let not_checked = |why: &str| Some(Outcome::not_checked(format!("table {label}: {why}")));
    let marking = connector.recovery.mark_statement.as_ref();
    let is_polled = marking.is_some() || connector.recovery.unsent_condition.is_some();
    if is_polled && let Some(outcome) = cleanup_beside_marking(session, table).await {
        return Some(outcome);
    }
    if connector.recovery.deletes_sent_rows() {
        return None;
    }
    // A standby cannot run the steps.
    if !is_polled
        && !is_standby
        && let Some(parts) = parts
        && let Some(outcome) = incomplete_cleanup(session, connector, table, parts)
    {
        return Some(outcome);
    }
    if !state.may_select || (state.row_security && !state.policies_allow_all) {
        return not_checked("finding old rows needs SELECT on all rows");
    }
    if is_standby {
        return not_checked("a standby does not count deleted rows");
    }
    let signs = match CleanupSigns::read(session, table).await {
        Ok(signs) => signs,
        Err(failure) => return Some(Outcome::not_checked(&failure)),
    };
    // The kit deletes by age alone, so it would also delete unsent rows.
    let fits_kit = state.name.table == "outbox"
        && (has_kit_columns(table) || signs.is_installed)
        && !is_polled;
    let has_partitions = state.partitioned || state.has_children;
    match is_cleaned(&signs, has_partitions, fits_kit) {
        Some(true) => return None,
        None => return not_checked("no cleanup has run yet; make sure that one is scheduled"),
        Some(false) => {}
    }
    let has_time = signs.oldest_days.is_some() || state.column("created_at").is_some();
    let age = signs
        .oldest_days
        .filter(|days| *days >= OLD_DAYS)
        .map_or_else(String::new, |days| {
            format!(", which has rows from {days:.0} days ago")
        });
    let warning = Diagnostic::new(format!(
        "nothing seems to clean table {label}{age}, and walpost does not delete published rows"
    ))
    .detail("Start a cleanup only once the connector has delivered the existing rows.");
    Some(Outcome::warning(match (fits_kit, is_polled, has_time) {
        (true, ..) => warning
            .step(install_cleanup(
                "As the table's owner, install the cleanup routines",
                session,
                connector,
                &identifier(&state.name.schema),
            ))
            .step(Step::sql(
                "Schedule this call",
                cleanup_call(&state.name.schema),
            )),
        (_, true, _) => warning.step(cleanup_recipe(
            "Schedule a job that deletes only rows that are marked as sent",
        )),
        (.., true) => warning.step(cleanup_recipe(
            "Schedule a job that deletes old rows or drops old partitions",
        )),
        (.., false) => warning.step(Step::sql(
            "Add a column for the age, and schedule a job that deletes old rows",
            add_time_column(table),
        )),
    }))
}

/// Warns if `sql/cleanup.sql` is installed for the table, and has lost one of its objects.
fn incomplete_cleanup(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
    parts: &CleanupParts,
) -> Option<Outcome> {
    if table.state.name.table != "outbox" {
        return None;
    }
    let schema = &table.state.name.schema;
    let missing = parts.missing();
    // The file rejects a table with other columns, so what is left of it there belongs to an earlier table.
    if missing.is_empty() || !(parts.deletes_rows() || has_kit_columns(table)) {
        return None;
    }
    let names = Vec::from_iter(missing.iter().map(CleanupPart::to_string));
    let consequence = match missing[..] {
        [CleanupPart::Index] => "Without it, each run of the cleanup reads the whole table.",
        [CleanupPart::SelectPrivilege] => {
            "Without it, a recovery cannot read the cleanup's cutoff."
        }
        _ => "A scheduled job that needs a missing part fails, and the table grows.",
    };
    let mut warning = Diagnostic::new(format!(
        "the cleanup of table {} lacks {}",
        table.label,
        names.join(", ")
    ))
    .detail(consequence)
    .detail("If a generated migration has dropped a part, make your migration tool ignore walpost's objects.")
    .see("docs/orms.md#objects-that-a-migration-tool-must-ignore");
    if missing.contains(&CleanupPart::TimeColumn) {
        warning = warning.step(Step::sql("Add the column", add_time_column(table)));
    }
    if missing
        .iter()
        .any(|part| matches!(part, CleanupPart::CutoffColumn(_) | CleanupPart::CutoffKey))
    {
        warning = warning.step(Step::sql(
            "Drop the altered table, whose cutoff the next run of the cleanup records again",
            format!(
                "DROP TABLE {}",
                TableName::new(schema, "walpost_cleanup").quoted()
            ),
        ));
    }
    if missing.contains(&CleanupPart::Index) {
        warning = warning.detail("Inserts into the outbox wait while the index is built.");
    }
    let schemas = parts.routine_schema.iter().chain([schema]);
    let path = Vec::from_iter(schemas.map(|schema| identifier(schema)));
    Some(Outcome::warning(warning.step(install_cleanup(
        "As the role that installed the cleanup, install it again",
        session,
        connector,
        &path.join(", "),
    ))))
}

fn add_time_column(table: &ComparedTable) -> String {
    format!(
        "ALTER TABLE {} ADD created_at timestamptz NOT NULL DEFAULT now()",
        table.state.qualified()
    )
}

fn cleanup_call(schema: &str) -> String {
    let prefix = match schema {
        "public" => String::new(),
        _ => format!("{}.", identifier(schema)),
    };
    format!("CALL {prefix}outbox_delete_older_than(interval '{CLEANUP_AGE_DAYS} days')")
}

/// The file names no schema, so it finds the outbox through `search_path`.
fn install_cleanup(
    instruction: &str,
    session: &Session,
    connector: &SourceConnector,
    search_path: &str,
) -> Step {
    let server = session.host();
    let port = server.port.to_string();
    let mut database = connector.database.dbname.clone();
    // psql would take such a name for a connection string.
    if database.contains(['=', ':']) {
        database = format!(
            "dbname='{}'",
            database.replace('\\', r"\\").replace('\'', r"\'")
        );
    }
    let psql = shell::join(&["psql", "-h", &server.name, "-p", &port, "-d", &database]);
    let path = format!("SET search_path = {search_path}");
    let input = shell::join(&["-v", "ON_ERROR_STOP=1", "-c", &path, "-f", "-"]);
    Step::shell_line(
        instruction,
        format!("{} sql cleanup | {psql} {input}", shell::program()),
    )
}

fn cleanup_recipe(action: &str) -> Step {
    Step::walpost_exactly(
        format!("{action}, as in this recipe"),
        &["sql", "recipe_cleanup"],
    )
}

/// Warns if `sql/cleanup.sql` is installed for a table with a sent marker. It looks for the routines instead of
/// `walpost_cleanup`, so that the warning can end while a recovery still finds the cutoff.
async fn cleanup_beside_marking(session: &Session, table: &ComparedTable) -> Option<Outcome> {
    if table.state.name.table != "outbox" {
        return None;
    }
    let schema = &table.state.name.schema;
    let sql = format!(
        "SELECT string_agg(format('%I.%I', nspname, proname), ', ' ORDER BY proname) \
         FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace WHERE nspname = {} \
         AND proname IN ('outbox_delete_older_than', 'outbox_drop_partitions_older_than')",
        literal(schema)
    );
    let routines = match session
        .row::<Option<String>>("look for cleanup routines", &sql)
        .await
    {
        Ok(routines) => routines?,
        Err(failure) => return Some(Outcome::not_checked(&failure)),
    };
    let warning = Diagnostic::new(format!(
        "cleanup.sql is installed for table {}, and deletes by age alone, so it also deletes unsent rows",
        table.label
    ))
    .step(cleanup_recipe("Replace its job with one that keeps them"))
    .step(Step::sql("Drop its routines", format!("DROP ROUTINE {routines}")));
    Some(Outcome::warning(warning))
}

/// `None` if it is too early to tell. `fits_kit`: `sql/cleanup.sql` can be installed for the table.
fn is_cleaned(signs: &CleanupSigns, has_partitions: bool, fits_kit: bool) -> Option<bool> {
    let limit = if has_partitions { MONTH_DAYS } else { OLD_DAYS };
    let is_old = signs.oldest_days.map(|days| days >= limit);
    let has_deletes = signs.deleted > 0.0;
    // A few deletes by hand are no cleanup.
    let has_many_deletes = has_deletes && signs.deleted * 100.0 >= signs.inserted;
    match (is_old, signs.last_run) {
        _ if !signs.has_rows => Some(true),
        // Rows can be older than the cutoff by the span of a partition.
        (Some(true), Some(run)) => Some(
            run.days_ago <= MONTH_DAYS + 1.0
                && signs.oldest_days <= Some(run.cutoff_age_days + MONTH_DAYS + 1.0),
        ),
        (Some(true), None) => Some(has_many_deletes),
        _ if has_deletes || signs.last_run.is_some() => Some(true),
        _ if signs.is_installed || has_partitions => None,
        (Some(false), _) if !fits_kit => None,
        _ => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::CleanupRun;

    #[test]
    fn a_table_is_cleaned_if_old_rows_leave_it_or_soon_will() {
        let rows = |oldest_days, deleted| CleanupSigns {
            has_rows: true,
            oldest_days,
            deleted,
            inserted: 1000.0,
            ..CleanupSigns::default()
        };
        let run = |days_ago, cutoff_age_days| CleanupRun {
            days_ago,
            cutoff_age_days,
        };
        let installed = |oldest_days, last_run| CleanupSigns {
            is_installed: true,
            last_run,
            ..rows(Some(oldest_days), 0.0)
        };
        // The signs, whether the table has partitions, whether it fits the kit, and the result.
        for (signs, has_partitions, fits_kit, expected) in [
            (CleanupSigns::default(), false, true, Some(true)),
            (rows(Some(0.1), 0.0), false, true, Some(false)),
            (rows(Some(0.1), 0.0), false, false, None),
            (rows(Some(0.1), 1.0), false, true, Some(true)),
            (rows(Some(14.0), 0.0), true, true, None),
            (rows(Some(40.0), 0.0), true, true, Some(false)),
            (rows(Some(90.0), 1.0), false, false, Some(false)),
            (rows(Some(90.0), 100.0), false, false, Some(true)),
            (rows(None, 0.0), false, false, Some(false)),
            (rows(None, 1.0), false, false, Some(true)),
            (installed(0.1, None), false, true, None),
            (installed(0.1, Some(run(0.0, 3.0))), false, true, Some(true)),
            (installed(8.0, None), false, true, Some(false)),
            (
                installed(90.0, Some(run(1.0, 61.0))),
                true,
                true,
                Some(true),
            ),
            (
                installed(90.0, Some(run(1.0, 4.0))),
                true,
                true,
                Some(false),
            ),
            (
                installed(90.0, Some(run(60.0, 90.0))),
                false,
                true,
                Some(false),
            ),
        ] {
            let found = is_cleaned(&signs, has_partitions, fits_kit);
            assert_eq!(found, expected, "{signs:?} {has_partitions} {fits_kit}");
        }
    }
}
