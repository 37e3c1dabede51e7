//! `--start-over`: its refusals, and what it asks before it discards the slot and the offset.
//!
//! It refuses if a process reads the slot, if the slot belongs to another connector, or if the next start would
//! publish values that the offset remembers as hidden. A relative `offset.storage.file.filename` depends on the
//! working directory, so the command says where it has looked for the offset.

use std::path::absolute;

use super::{Preparation, START_OVER, list, unchanged};
use crate::admin::offsets::{has_offset, start_over, verify_start_over};
use crate::cli::commands::init::dialogue::Dialogue;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{OffsetStorage, SnapshotMode, SourceConnector};
use crate::postgres::literal;
use crate::source::{PublicationPlan, SetupLock};

/// Where the command has looked for the offset.
struct Store {
    description: String,
    has_offset: bool,
}

impl Store {
    async fn read(preparation: &Preparation<'_>) -> Result<Self, Failure> {
        let worker = &preparation.file.config.worker;
        let source = &preparation.file.source;
        let description = match (&source.own_offset_topic, &worker.offsets) {
            (Some(topic), _) => format!("topic {topic}"),
            (None, OffsetStorage::Topic(topic)) => format!("topic {}", topic.name),
            (None, OffsetStorage::File(path)) => {
                let path = absolute(path).unwrap_or_else(|_| path.clone());
                format!("file {}", path.display())
            }
        };
        let has_offset = Box::pin(has_offset(worker, source)).await;
        Ok(Self {
            description,
            has_offset: has_offset.map_err(unchanged)?,
        })
    }
}

pub(super) fn slot_in_use(source: &SourceConnector) -> Failure {
    Failure::config(format!("slot {:?} is in use", source.slot.name))
        .coded(LogCode::SlotInUse)
        .detail("Stop the connector and its standbys, and repeat this command.")
}

/// Changes nothing.
pub(super) async fn verify(preparation: &Preparation<'_>) -> Result<(), Failure> {
    let Preparation {
        file,
        at_file,
        slot,
        ..
    } = preparation;
    let source = at_file.connector(&file.source);
    // A slot is inactive during a snapshot or a recovery, which hold the setup lock.
    let is_active = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
    if is_active || SetupLock::is_held(&at_file.session, &source.slot.name).await? {
        return Err(slot_in_use(&source));
    }
    Box::pin(verify_start_over(
        &file.config.worker,
        &source,
        &at_file.session,
    ))
    .await
}

pub(super) async fn confirm_and_run(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
    dialogue: &mut Dialogue,
) -> Result<(), Failure> {
    let Preparation {
        request,
        file,
        at_file,
        slot,
        ..
    } = preparation;
    let source = at_file.connector(&file.source);
    let store = Store::read(preparation).await?;
    dialogue.warn(consequences(preparation, plan, &store));
    if !request.yes {
        if !dialogue.asks() {
            return Err(unchanged(Failure::config(
                "cannot prompt without a terminal; give --yes to start over",
            )));
        }
        if !dialogue.agrees("Start over?")? {
            return Err(Failure::config("nothing was changed"));
        }
    }
    Box::pin(start_over(&file.config.worker, &source, &at_file.session)).await?;
    if slot.is_some() {
        dialogue.tell(format!("dropped slot {}", source.slot.name));
    }
    let (name, place) = (&source.name, &store.description);
    dialogue.tell(if store.has_offset {
        format!("reset the offset of {name} in {place}")
    } else {
        format!("found no offset of {name} in {place}")
    });
    Ok(())
}

/// The warning for `--print-sql`.
pub(super) async fn warn_for_script(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
    dialogue: &Dialogue,
) -> Result<(), Failure> {
    let store = Store::read(preparation).await?;
    let warning = consequences(preparation, plan, &store);
    dialogue.warn(
        warning.detail(
            "The offset is not in the database, so only a run without --print-sql resets it.",
        ),
    );
    Ok(())
}

/// The statement for `--print-sql`, if there is a slot.
pub(super) fn printed_statement(preparation: &Preparation<'_>) -> Option<String> {
    preparation.slot.as_ref()?;
    let name = literal(&preparation.file.source.slot.name);
    Some(format!("SELECT pg_drop_replication_slot({name})"))
}

fn consequences(
    preparation: &Preparation<'_>,
    plan: &PublicationPlan<'_>,
    store: &Store,
) -> Diagnostic {
    let source = &preparation.file.source;
    let offset = format!("offset of {} in {}", source.name, store.description);
    let slot = format!("slot {} with its undelivered events", source.slot.name);
    let mut warning = Diagnostic::new(match (store.has_offset, preparation.slot.is_some()) {
        (true, true) => format!("starting over discards the stored {offset}, and {slot}"),
        (true, false) => format!("starting over discards the stored {offset}"),
        (false, true) => format!("there is no {offset}, so starting over discards only {slot}"),
        (false, false) => format!("there is no {offset}, and no slot to discard"),
    });
    if !store.has_offset {
        warning = warning.detail(
            "If the connector has run with another store, its offset stays there, and its next start reports a \
             missing slot. In that case, run this command with the connector's worker file and environment, and \
             in its directory if offset.storage.file.filename is relative.",
        );
    }
    warning = warning.detail(if source.snapshot.mode == SnapshotMode::NoData {
        "The file has snapshot.mode=no_data, so the next start publishes none of the rows that exist."
    } else {
        "The next start publishes the rows that exist."
    });
    if !plan.added.is_empty() {
        warning = warning.detail(format!(
            "The publication gets {} without a row filter or column list.",
            list(&plan.added)
        ));
    }
    warning
        .detail("The topics keep their old records, also those of rows that no longer exist.")
        .see(START_OVER)
}
