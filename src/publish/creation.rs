//! The wait for a new slot. The server gives it out once every transaction that was open has ended,
//! and one forgotten session is enough to hold that up for days.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::supervisor::Context;
use crate::error::Failure;
use crate::observability::Trouble;
use crate::postgres::Session;
use crate::source::CreatedSlot;

/// How often the server is asked what it waits for.
const LOOK: Duration = Duration::from_secs(1);

/// A wait that lasts is spoken of again after so long, and as a warning.
const REPEAT: Duration = Duration::from_secs(60);

/// Awaits `creation` of `slot`, and says whom the server waits for.
pub(super) async fn of(
    context: &Context,
    session: &Session,
    slot: &str,
    creation: impl Future<Output = Result<CreatedSlot, Failure>>,
) -> Result<CreatedSlot, Failure> {
    let mut creation = pin!(creation);
    let began = Instant::now();
    let mut told = None;
    loop {
        if let Ok(created) = timeout(LOOK, &mut creation).await {
            context.telemetry.trouble(Trouble::SetUp, None);
            return created;
        }
        let holders = session.slot_creation_waits_for(slot).await?;
        let names: Vec<String> = holders.iter().map(ToString::to_string).collect();
        let why = match names.is_empty() {
            false => format!("the server waits for the end of {}", names.join(", ")),
            true => "the server has not reached a consistent point; for a standby, run \
                     pg_log_standby_snapshot() on its primary"
                .to_owned(),
        };
        let text = format!("slot {slot:?} is not created yet: {why}");
        let pids: Vec<i32> = holders.iter().map(|holder| holder.pid).collect();
        match &told {
            Some((known, at)) if *known == pids && Instant::now() < *at + REPEAT => {}
            _ => {
                if began.elapsed() < REPEAT {
                    info!("{text}");
                } else {
                    warn!("{text}");
                }
                told = Some((pids, Instant::now()));
            }
        }
        context.telemetry.trouble(Trouble::SetUp, Some(text));
    }
}
