//! What `init --for` does about an outbox itself, which the connector's file does not describe: its table and its cleanup.

use super::{Preparation, command_line};
use crate::cli::commands::init::cleanup::Cleanup;
use crate::cli::commands::init::dialogue::Dialogue;
use crate::cli::commands::init::server::address;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::shell::{join, program};
use crate::common::table::TableName;
use crate::config::SourceConnector;
use crate::records::router_of;
use crate::source::catalog::Table;
use crate::source::{CLEANUP_AGE_DAYS, PublicationPlan};

/// The published tables whose rows become outbox events, without their partitions.
fn outboxes<'p>(source: &SourceConnector, plan: &'p PublicationPlan<'_>) -> Vec<&'p Table> {
    if source.change_events.is_some() {
        return Vec::new();
    }
    plan.published
        .iter()
        .filter(|table| table.ancestors.is_empty())
        .filter(|table| router_of(source, &table.name).is_ok())
        .collect()
}

fn is_polled(source: &SourceConnector) -> bool {
    source.recovery.mark_statement.is_some() || source.recovery.unsent_condition.is_some()
}

/// The cleanup of each outbox, if `--cleanup` asks for it. Changes nothing.
pub(super) async fn read_cleanups(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
) -> Result<Vec<Cleanup>, Failure> {
    let Some(retention) = preparation.request.cleanup else {
        return Ok(Vec::new());
    };
    let source = &preparation.file.source;
    let admin = &preparation.admin;
    let tables = outboxes(source, plan);
    if tables.is_empty() && plan.problems.is_empty() {
        return Err(Failure::config(
            "nothing was changed: --cleanup needs an outbox table, and this connector publishes none",
        ));
    }
    let mut cleanups = Vec::new();
    for table in tables {
        let name = Some(table.name.clone());
        let cleanup = Cleanup::read(
            &admin.session,
            name,
            is_polled(source),
            &admin.database,
            retention,
        );
        cleanups.push(cleanup.await?);
    }
    Ok(cleanups)
}

/// Names each newly published outbox that has no cleanup of walpost's.
pub(super) async fn note_missing_cleanups(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
    dialogue: &Dialogue,
) -> Result<(), Failure> {
    let source = &preparation.file.source;
    if preparation.request.cleanup.is_some() || is_polled(source) {
        return Ok(());
    }
    let admin = &preparation.admin;
    for table in outboxes(source, plan) {
        let label = table.label();
        if !plan.added.contains(&label) {
            continue;
        }
        let name = Some(table.name.clone());
        let proposed = Cleanup::proposed(&admin.session, name, &admin.database).await?;
        if proposed.as_ref().is_some_and(Cleanup::is_installed) {
            continue;
        }
        let mut note = Diagnostic::new(format!("found no cleanup for table {label}"))
            .detail("walpost deletes no rows, so the outbox grows until a job cleans it.")
            .see("docs/outbox.md#cleanup");
        if proposed.is_some() {
            let command = command_line(preparation.request, preparation.path, &admin.database);
            let step = Step::shell_line(
                "Unless you have such a job, set one up",
                format!("{command} --cleanup {CLEANUP_AGE_DAYS}d"),
            );
            note = note.step(step.manual());
        }
        dialogue.note(note);
    }
    Ok(())
}

/// How to create the outbox, if the file selects the table of `outbox.sql` and the database lacks it.
pub(super) async fn creation_step(preparation: &Preparation<'_>) -> Result<Option<Step>, Failure> {
    let source = &preparation.file.source;
    if source.change_events.is_some() || is_polled(source) {
        return Ok(None);
    }
    let admin = &preparation.admin;
    let sql = "SELECT CASE WHEN to_regclass('outbox') IS NULL THEN current_schema() END, \
               (SELECT 'SET ROLE ' || datdba::regrole FROM pg_database WHERE datname = current_database() \
               AND pg_get_userbyid(datdba) <> current_user AND pg_has_role(datdba, 'USAGE') \
               AND has_schema_privilege(datdba, current_schema(), 'CREATE'))";
    let (schema, set_role): (Option<String>, Option<String>) =
        admin.session.row("look for the outbox", sql).await?;
    if !schema.is_some_and(|schema| source.tables.takes(&TableName::new(schema, "outbox"))) {
        return Ok(None);
    }
    let url = address(&admin.database, Some(&admin.database.user));
    let mut words = vec!["psql", "-Xq", "-v", "ON_ERROR_STOP=1", &url];
    // As with --install, the outbox belongs to the database's owner.
    if let Some(set_role) = &set_role {
        words.extend(["-c", set_role, "-f", "-"]);
    }
    let psql = join(&words);
    let step = Step::shell_line(
        "If no migration of yours creates the outbox, create it first",
        format!("{} sql outbox | {psql}", program()),
    );
    Ok(Some(step.manual()))
}
