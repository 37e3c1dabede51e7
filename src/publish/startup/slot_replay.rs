//! What an attempt does around a replay of its slot: before the check of the stored offset against the WAL, and
//! before it skips WAL.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;

use super::Prepared;
use crate::common::error::Failure;
use crate::common::log::{LogCode, OngoingError, progress};
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::observability::{Telemetry, Trouble};
use crate::offset::{DecodingOptions, WalEvidence};
use crate::postgres::Session;
use crate::source::{ProbedSlot, Replication, SetupLock, WalReplay};

/// The status names a replay that takes longer.
const SLOW_REPLAY: Duration = Duration::from_secs(2);

/// Prepares the replay that compares the stored offset with the WAL.
///
/// A replay needs no spare slot or WAL sender: it reads the connector's slot, and closes the `idle`
/// connection. It takes the setup `lock`, or two instances could keep taking the slot from each other
/// between their replay and their stream.
pub(super) async fn before_replay(
    connector: &SourceConnector,
    session: &Session,
    lock: &mut Option<SetupLock>,
    idle: &mut Option<Replication>,
) -> Result<(), Failure> {
    let slot = &connector.slot.name;
    if lock.is_none() {
        #[cfg(debug_assertions)]
        crate::common::pause::at("wal_check_needs_lock").await;
        let acquired = SetupLock::try_acquire(session, slot).await?;
        *lock = Some(acquired.ok_or_else(|| {
            Failure::retriable(format!("another instance is about to read slot {slot:?}"))
                .coded(LogCode::SlotInUse)
                .about_held_slot()
        })?);
    }
    if let Some(replication) = idle.take() {
        replication.close().await;
    }
    progress!(slot, "comparing the stored offset with the server's WAL");
    Ok(())
}

/// Awaits the `replay`, and names it in the status if it is slow.
pub(super) async fn report_if_slow<T>(telemetry: &Telemetry, replay: impl Future<Output = T>) -> T {
    const CAUSE: &str = "comparing the stored offset with the server's WAL, which postgres has to replay \
        from the slot's restart_lsn";
    let mut replay = pin!(replay);
    if let Ok(result) = timeout(SLOW_REPLAY, &mut replay).await {
        return result;
    }
    let cause = OngoingError::new(LogCode::OffsetCheckSlow, CAUSE);
    telemetry.coded_trouble(Trouble::SetUp, Some(cause));
    let result = replay.await;
    telemetry.trouble(Trouble::SetUp, None);
    result
}

/// Gathers evidence for an offset at `to`, with which a recovery or a snapshot skips a kept slot's
/// WAL. Without it, a clone's recovery would leave an offset that the original server accepts.
///
/// The WAL may be undecodable, or no slot may be free. The offset then has no evidence.
pub(super) async fn before_jump(ready: &Prepared, from: Lsn, to: Lsn) {
    let connector = &ready.connector;
    let options = DecodingOptions::of(connector);
    let at = to.as_u64();
    let replay = WalReplay {
        options: &options,
        range: from.as_u64()..at,
        offset: at,
    };
    let log = ready.store.wal_evidence();
    let copy = ProbedSlot::TemporaryCopy;
    match Box::pin(replay.run(&ready.session, connector, &ready.facts.server, copy)).await {
        Ok(replayed) if replayed.lacks_publication => log.reset(None),
        Ok(replayed) => {
            let seen = replayed.seen;
            log.extend(WalEvidence { at, seen, options });
        }
        Err(error) => debug!(%error, "cannot decode the WAL that the new offset skips"),
    }
}
