//! Creates the slot that the plan asks for. The server first waits for all open transactions to end, so
//! one forgotten session can block it for days.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::info;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, OngoingError, progress, warn};
use crate::observability::Trouble;
use crate::postgres::{Session, SessionPermit, SessionPermits};
use crate::publish::context::Context;
use crate::source::{CreatedSlot, Holder, Replication, ReplicationSlot};
use crate::start::SlotAction;

/// How often to query which transactions block the creation.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// After this long, the log message is repeated as a warning.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Waits until the process may open the sessions of a snapshot or a recovery.
///
/// Call this before the slot exports its snapshot. Tables are found by their current names, so one that is
/// renamed or detached between the export and their listing would be left out.
pub(super) async fn wait_for_permit(context: &Context) -> SessionPermit {
    let permits = SessionPermits::of(&context.connector.database);
    let mut permit = pin!(permits.snapshot());
    if let Ok(permit) = timeout(POLL_INTERVAL, &mut permit).await {
        return permit;
    }
    let text = "waiting for other connectors to finish their snapshots or verification runs on this server";
    info!("{text}");
    context
        .telemetry
        .trouble(Trouble::SetUp, Some(text.to_owned()));
    let permit = permit.await;
    context.telemetry.trouble(Trouble::SetUp, None);
    permit
}

pub(super) async fn drop_if_replaced(
    context: &Context,
    session: &Session,
    action: SlotAction,
) -> Result<(), Failure> {
    if let SlotAction::Create { replaces: true, .. } = action {
        ReplicationSlot::of(session, &context.connector)
            .drop()
            .await?;
    }
    Ok(())
}

/// Creates the connector's slot, or else a temporary one that provides a snapshot and its LSN. The snapshot lasts
/// as long as the connection.
pub(super) async fn create(
    context: &Context,
    session: &Session,
    replication: &mut Replication,
    action: SlotAction,
) -> Result<CreatedSlot, Failure> {
    let mut slot = context.connector.slot.clone();
    let temporary = if let SlotAction::Create { is_temporary, .. } = action {
        context.telemetry.set_capturing(false);
        is_temporary
    } else {
        slot.name = format!("{:.54}_snapshot", slot.name);
        true
    };
    let creation = async {
        if temporary {
            replication.create_temporary_slot(&slot).await
        } else {
            replication.create_slot(&slot).await
        }
    };
    let created = wait_and_log_blockers(context, session, &slot.name, creation).await?;
    info!(
        slot = slot.name,
        lsn = %created.consistent_point.lsn(),
        temporary,
        "created the slot, which retains WAL while walpost is stopped; to remove it, see \
         docs/install.md#uninstalling"
    );
    Ok(created)
}

/// Awaits the `creation` of `slot`, and reports the transactions that block it.
async fn wait_and_log_blockers(
    context: &Context,
    session: &Session,
    slot: &str,
    creation: impl Future<Output = Result<CreatedSlot, Failure>>,
) -> Result<CreatedSlot, Failure> {
    let mut creation = pin!(creation);
    let began = Instant::now();
    let mut last_logged = None;
    loop {
        if let Ok(created) = timeout(POLL_INTERVAL, &mut creation).await {
            context.telemetry.trouble(Trouble::SetUp, None);
            return created;
        }
        let holders = ReplicationSlot::new(session, slot)
            .creation_waits_for()
            .await?;
        let text = describe_wait(slot, &holders);
        let pids: Vec<i32> = holders.iter().map(|holder| holder.pid).collect();
        match &last_logged {
            Some((known, at)) if *known == pids && Instant::now() < *at + WARN_INTERVAL => {}
            _ => {
                if began.elapsed() < WARN_INTERVAL {
                    progress!("{text}");
                } else {
                    warn!(LogCode::SlotCreationBlocked, message = text.as_field());
                }
                last_logged = Some((pids, Instant::now()));
            }
        }
        let error = OngoingError::new(LogCode::SlotCreationBlocked, text);
        context.telemetry.coded_trouble(Trouble::SetUp, Some(error));
    }
}

fn describe_wait(slot: &str, holders: &[Holder]) -> Diagnostic {
    let summary = format!("slot {slot:?} is not created yet: the server");
    if holders.is_empty() {
        let step = Step::sql(
            "For a standby, run this on its primary",
            "SELECT pg_log_standby_snapshot()",
        );
        return Diagnostic::new(format!("{summary} has not reached a consistent point"))
            .step(step.manual());
    }
    let names = Vec::from_iter(holders.iter().map(ToString::to_string));
    // A prepared transaction has no session, and 0 in place of a pid.
    let sessions = holders.iter().filter(|holder| holder.pid != 0);
    let steps = Step::statements(
        "To continue sooner, end the blocking session, which rolls back its transaction",
        sessions.map(|holder| format!("SELECT pg_terminate_backend({})", holder.pid)),
    );
    Diagnostic::new(format!(
        "{summary} waits for the end of {}",
        names.join(", ")
    ))
    .steps(steps.into_iter().map(Step::manual))
}
