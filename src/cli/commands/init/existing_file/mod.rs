//! `walpost init --for FILE`: gives a database what an existing connector file needs.
//!
//! It plans everything first, and changes nothing until every refusal has had its turn. Each change can be repeated,
//! so a second run completes an interrupted one.
//!
//! - It creates the publication in every `publication.autocreate.mode`, but not while the slot exists, because a slot
//!   cannot read a newer publication. It guesses no row filter and no tables.
//! - It leaves out a table whose updates would fail, or that has lost a rule. Before it adds an outbox without a key,
//!   it removes `update` from the publication.
//! - A publication may have chosen its tables on purpose. With `publication.mismatch.strategy=warn`, it gets no
//!   table. If the file has no table lists, or the publication has only other tables and there is no slot yet, it
//!   gets only what the connector's own mode would add.
//! - For change events, it extends a publication only if it can read the offset, which has the earlier masks and
//!   filters.

mod access;
mod credentials;
mod loading;
mod marking;
mod other_readers;
mod outboxes;
mod privileges;
mod replacement;
mod running;
mod start_over;

use std::path::Path;

use self::access::Access;
use self::loading::ExistingFile;
use self::privileges::Privileges;
pub(super) use self::replacement::{NewFile, check_new_file};
use super::cleanup::Cleanup;
use super::dialogue::Dialogue;
use super::server::address;
use super::trial::try_out_config;
use super::{InitRequest, RUN, START, next_steps};
use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::shell::{option, program};
use crate::common::text::some_of;
use crate::config::{Database, SourceConnector};
use crate::kafka::ReadEnd;
use crate::publish::check::verify_nothing_is_exposed;
use crate::publish::ownership::recall_tables;
use crate::publish::verify_entries;
use crate::records::route_table;
use crate::source::{
    Catalog, LastListing, PlanRequest, PublicationPlan, ReplicationSlot, Server, SetupLock,
    SlotState,
};

const ADD_A_TABLE: &str = "docs/routine-changes.md#add-a-table";
const START_OVER: &str = "docs/routine-changes.md#start-over";

/// How many tables a message names.
const NAMED_TABLES_MAX: usize = 10;

/// One run of the command, on a database that is known to be the file's.
struct Preparation<'a> {
    request: &'a InitRequest,
    path: &'a Path,
    file: ExistingFile,
    /// Changes the publication and the privileges.
    admin: Access,
    /// Reads and drops the slot, which is on the file's server even if that is a standby.
    at_file: Access,
    slot: Option<SlotState>,
}

/// Returns the exit code.
pub(super) async fn init_for_file(
    request: &InitRequest,
    path: &Path,
    answer: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let dialogue = &mut Dialogue::new(request.yes);
    let file = ExistingFile::load(request, path).await?;
    request.connector_files(path).assign_to_thread();
    let preparation = Preparation::connect(request, path, file, dialogue).await;
    let preparation = preparation.map_err(unchanged)?;
    Box::pin(preparation.run(dialogue, answer)).await
}

fn unchanged(failure: Failure) -> Failure {
    failure.within("nothing was changed")
}

impl<'a> Preparation<'a> {
    async fn connect(
        request: &'a InitRequest,
        path: &'a Path,
        file: ExistingFile,
        dialogue: &mut Dialogue,
    ) -> Result<Self, Failure> {
        let source = &file.source;
        let admin = Access::of_administrator(request, &source.database, dialogue).await?;
        let at_file = admin.require_database(&source.database).await?;
        if !request.print_sql
            && let Some(problem) = Server::new(&admin.session).wal_level_problem().await?
        {
            return Err(problem);
        }
        let slot = ReplicationSlot::of(&at_file.session, source)
            .state()
            .await?;
        if let Some(slot) = &slot {
            verify_slot(source, slot)?;
        }
        Ok(Self {
            request,
            path,
            file,
            admin,
            at_file,
            slot,
        })
    }

    async fn run(
        &self,
        dialogue: &mut Dialogue,
        answer: impl Fn(&str) -> Result<(), Failure>,
    ) -> Result<u8, Failure> {
        let mut connector = self.at_file.connector(&self.file.source);
        let mut earlier = LastListing::of_first_start();
        let mut unread_offset = None;
        if self.request.start_over {
            // The next start will know no earlier names and rules, so neither does the plan.
            start_over::verify(self).await.map_err(unchanged)?;
        } else {
            let worker = &self.file.config.worker;
            let session = &self.at_file.session;
            match recall_tables(session, worker, &connector, ReadEnd::HighWatermark).await {
                Ok(recalled) => (connector, earlier) = recalled,
                Err(failure) => {
                    earlier = LastListing::of_publication();
                    unread_offset = Some(failure);
                }
            }
        }
        let connector = self.admin.connector(&connector);
        let plan = PublicationPlan::read(PlanRequest {
            session: &self.admin.session,
            connector: &connector,
            routing: route_table,
            earlier: &earlier,
            has_slot: self.slot.is_some(),
            assumes_privileges: self.request.print_sql,
        });
        let plan = plan.await.map_err(unchanged)?;
        self.verify_plan(&plan, unread_offset, dialogue)
            .await
            .map_err(unchanged)?;
        if !(connector.waits_for_table && plan.published.is_empty()) {
            let catalog = Catalog::new(&self.admin.session);
            let verified = verify_entries(catalog, plan.connector(), &earlier);
            verified.await.map_err(unchanged)?;
        }
        let verified = verify_nothing_is_exposed(&self.admin.session, plan.connector(), &earlier);
        Box::pin(verified).await.map_err(unchanged)?;
        Box::pin(credentials::verify(self, &plan))
            .await
            .map_err(unchanged)?;
        let privileges = Privileges::read(&self.admin.session, &self.file.source, &plan.published);
        let privileges = privileges.await.map_err(unchanged)?;
        let cleanups = outboxes::read_cleanups(self, &plan).await?;
        let obstacle = Box::pin(running::obstacle(self, &plan, &privileges)).await;
        if let Some(obstacle) = obstacle.map_err(unchanged)? {
            if !self.request.print_sql {
                return Err(unchanged(Failure::of(Class::Config, obstacle)));
            }
            dialogue.warn(obstacle.within("do not run these statements yet"));
        }
        if let Some(risk) = &plan.other_readers {
            other_readers::confirm(self, risk.clone(), dialogue).map_err(unchanged)?;
        }

        if self.request.print_sql {
            if self.request.start_over {
                start_over::warn_for_script(self, &plan, dialogue).await?;
            }
            answer(&self.script(&plan, &privileges, &cleanups, dialogue))?;
            outboxes::note_missing_cleanups(self, &plan, dialogue).await?;
            for cleanup in &cleanups {
                // Standard output is the script.
                dialogue.write(&cleanup.schedule());
            }
            return Ok(report_problems(&plan.problems, dialogue));
        }
        if self.request.start_over {
            start_over::confirm_and_run(self, &plan, dialogue).await?;
        }
        // The privileges come first, because a running connector reads a table as soon as it is published.
        let mut problems = privileges.grant(&self.admin.session, dialogue).await?;
        problems.extend(self.publish(&plan, dialogue).await?);
        problems.extend_from_slice(&plan.problems);
        outboxes::note_missing_cleanups(self, &plan, dialogue).await?;
        if !problems.is_empty() {
            return Ok(report_problems(&problems, dialogue));
        }
        for cleanup in &cleanups {
            cleanup.install(&self.admin.session, dialogue).await?;
        }
        let code = self.try_out(dialogue).await;
        if code == 0 {
            let has_changed = self.request.start_over
                || !plan.statements.is_empty()
                || !privileges.is_empty()
                || cleanups.iter().any(Cleanup::needs_installation);
            answer(&self.result(&plan, has_changed))?;
        }
        for cleanup in &cleanups {
            answer(&cleanup.schedule())?;
        }
        Ok(code)
    }

    /// Refuses a plan that would lose events or could publish hidden values.
    async fn verify_plan(
        &self,
        plan: &PublicationPlan<'_>,
        unread_offset: Option<Failure>,
        dialogue: &Dialogue,
    ) -> Result<(), Failure> {
        let source = &self.file.source;
        if plan.is_new && self.slot.is_some() && !self.request.start_over {
            return Err(self.slot_precedes_publication());
        }
        if let Some(guess) = &plan.guess {
            return Err(Failure::of(Class::Config, guess.clone()));
        }
        // Before an offset is discarded, the next start must be known to work.
        let is_blocked =
            self.request.start_over || (plan.statements.is_empty() && plan.published.is_empty());
        if is_blocked && !plan.problems.is_empty() {
            report_problems(&plan.problems, dialogue);
            return Err(Failure::config(format!(
                "database {:?} is not ready for {}",
                source.database.dbname,
                self.path.display()
            ))
            .detail("Solve the problems above, and repeat this command.")
            .steps(outboxes::creation_step(self).await?));
        }
        // An outbox that has lost its row filter stops the connector at once, so it needs no refusal here.
        let adds_changes = source.change_events.is_some() && !plan.added.is_empty();
        match unread_offset {
            Some(failure) if adds_changes && !plan.is_new => Err(failure
                .within("read the stored offset")
                .detail("The offset shows whether a table has lost a mask or filter, so no table is added without it.")),
            Some(failure) if adds_changes => {
                let warning = failure.diagnostic().within("read the stored offset");
                dialogue.warn(warning.detail(
                    "If this connector has run before, check that its masks and filters still apply before you \
                     start it.",
                ));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn slot_precedes_publication(&self) -> Failure {
        let source = &self.file.source;
        Failure::config(format!(
            "publication {:?} does not exist, and slot {:?} cannot read one that is newer than itself",
            source.publication.name, source.slot.name
        ))
        .coded(LogCode::PublicationMissing)
        .detail(
            "If publication.name is mistyped, correct it. If the publication was dropped and its events matter, \
             the check command shows how to recover them.",
        )
        .step(self.start_over_step())
        .see(START_OVER)
    }

    fn start_over_step(&self) -> Step {
        let command = command_line(self.request, self.path, &self.admin.database);
        Step::shell_line(
            "For a development database, discard the slot's undelivered events and the offset",
            format!("{command} --start-over"),
        )
        .manual()
    }

    /// The statements for `--print-sql`.
    fn script(
        &self,
        plan: &PublicationPlan<'_>,
        privileges: &Privileges,
        cleanups: &[Cleanup],
        dialogue: &Dialogue,
    ) -> String {
        let mut statements = Vec::new();
        if self.request.start_over {
            statements.extend(start_over::printed_statement(self));
        }
        let mut changes = privileges.printed_statements(dialogue);
        changes.extend_from_slice(&plan.statements);
        // They come last, because each changes the search path.
        changes.extend(cleanups.iter().filter_map(Cleanup::statements));
        if !changes.is_empty() {
            // A table must not be published before its replica identity is set.
            statements.extend(["BEGIN", "SET LOCAL lock_timeout = '500ms'"].map(str::to_owned));
            statements.extend(changes);
            statements.push("COMMIT".to_owned());
        }
        self.note_unrestricted_tables(plan, dialogue);
        statements
            .iter()
            .map(|statement| format!("{statement};\n"))
            .collect()
    }

    /// Returns the problems of the tables that could not be added.
    async fn publish(
        &self,
        plan: &PublicationPlan<'_>,
        dialogue: &Dialogue,
    ) -> Result<Vec<Diagnostic>, Failure> {
        if plan.statements.is_empty() {
            return Ok(Vec::new());
        }
        let source = &self.file.source;
        let name = &source.publication.name;
        let problems = if plan.is_new {
            let session = &self.at_file.session;
            let Some(lock) = SetupLock::try_acquire(session, &source.slot.name).await? else {
                return Err(start_over::slot_in_use(source).within("create the publication"));
            };
            if ReplicationSlot::of(session, source)
                .state()
                .await?
                .is_some()
            {
                return Err(self.slot_precedes_publication());
            }
            let problems = Box::pin(plan.apply()).await?;
            lock.release().await?;
            dialogue.tell(format!(
                "created publication {name} with {}",
                list(&plan.added)
            ));
            problems
        } else {
            let problems = Box::pin(plan.apply()).await?;
            if problems.is_empty() && !plan.added.is_empty() {
                dialogue.tell(format!("added {} to publication {name}", list(&plan.added)));
            }
            problems
        };
        self.note_unrestricted_tables(plan, dialogue);
        Ok(problems)
    }

    /// Says what a connector file does not record about its publication.
    fn note_unrestricted_tables(&self, plan: &PublicationPlan<'_>, dialogue: &Dialogue) {
        if plan.added.is_empty() {
            return;
        }
        let source = &self.file.source;
        let summary = if plan.is_new {
            "the new publication has no row filters or column lists"
        } else {
            "an added table has no row filter or column list"
        };
        let mut note = Diagnostic::new(summary)
            .detail("If you rely on them to hide values, set them before the connector starts with this file.");
        if source.change_events.is_none() {
            note = note.detail(
                "With either, the publication must publish only inserts, or Postgres may reject the table's updates.",
            );
        }
        dialogue.note(note.see("docs/hide-columns.md"));
        let has_partitions = plan.published.iter().any(|table| table.partitioned);
        if plan.is_new
            && has_partitions
            && source.change_events.is_some()
            && !source.publication.via_partition_root
        {
            dialogue.warn(
                Diagnostic::new("each partition gets a topic of its own, because publish.via.partition.root is false")
                    .detail(
                        "If another environment of this file has one topic for the whole table, set that property \
                         to true, drop the new publication, and repeat this command.",
                    ),
            );
        }
    }

    /// Checks the file with the connector's own credentials, and returns the exit code.
    async fn try_out(&self, dialogue: &Dialogue) -> u8 {
        if let Some(problem) = &self.file.unknown_password {
            let warning = problem
                .clone()
                .within("the connector's own connection was not tested");
            dialogue.warn(warning);
            return 0;
        }
        let trial = try_out_config(
            self.request,
            self.path,
            &self.file.config,
            None,
            false,
            dialogue,
        );
        let code = Box::pin(trial).await;
        if code == Class::Gap.exit_code() && !self.request.start_over {
            let note = Diagnostic::new("a database that was reset on purpose needs no recovery");
            dialogue.note(note.step(self.start_over_step()).see(START_OVER));
        }
        code
    }

    /// What was achieved, and what to do next.
    fn result(&self, plan: &PublicationPlan<'_>, has_changed: bool) -> String {
        let source = &self.file.source;
        let layout = Layout::stdout();
        let state = if has_changed {
            "is ready for"
        } else {
            "already has everything for"
        };
        let summary = format!(
            "database {} {state} {}",
            source.database.dbname,
            self.path.display()
        );
        let mut text = layout.item(0, &summary);
        let kept_slot = if self.request.start_over {
            None
        } else {
            self.slot.as_ref()
        };
        let mut steps = Vec::new();
        let is_late = kept_slot.is_some() && !plan.added.is_empty();
        if is_late && source.change_events.is_none() && !source.recovery.requires_recovery() {
            steps.push(Step::walpost(
                "Stop walpost, and publish the rows that the added tables already have",
                &["recover"],
            ));
        } else if kept_slot.is_some_and(|slot| slot.active_pid.is_some()) {
            text += &layout.paragraph(
                2,
                "If you have edited the file, restart the walpost process.",
            );
            return text;
        }
        steps.push(Step::walpost(START, &RUN));
        text + &next_steps(steps, &self.request.connector_files(self.path))
    }
}

/// Slot names are shared by all databases of a server, and a session can drop the slot of any.
fn verify_slot(source: &SourceConnector, slot: &SlotState) -> Result<(), Failure> {
    let difference = match (&slot.database, slot.plugin.as_deref()) {
        (None, _) => "is a physical slot".to_owned(),
        (Some(database), _) if *database != source.database.dbname => {
            format!("belongs to database {database:?}")
        }
        (_, Some("pgoutput")) => return Ok(()),
        _ => "has another output plugin than pgoutput".to_owned(),
    };
    Err(
        Failure::config(format!("slot {:?} {difference}", source.slot.name))
            .coded(LogCode::SlotUnsuitable)
            .detail("Give this connector another slot.name."),
    )
}

/// Returns the exit code.
fn report_problems(problems: &[Diagnostic], dialogue: &Dialogue) -> u8 {
    for problem in problems {
        dialogue.still_to_do(problem.clone());
    }
    if problems.is_empty() {
        0
    } else {
        Class::Config.exit_code()
    }
}

/// `init --for` with this file, as the administrator. It has no password.
fn command_line(request: &InitRequest, path: &Path, admin: &Database) -> String {
    let mut words = vec![
        format!("{} init", program()),
        option("--for", &path.display().to_string()),
        option("--url", &address(admin, Some(&admin.user))),
    ];
    if let Some(worker) = &request.worker {
        words.push(option("-w", &worker.display().to_string()));
    }
    if let Some(variable) = &request.password_env {
        words.push(option("--password-env", variable));
    }
    words.join(" ")
}

fn list(tables: &[String]) -> String {
    if tables.is_empty() {
        return "no table".to_owned();
    }
    some_of(tables, NAMED_TABLES_MAX)
}
