//! Finds what a change of a source's offset makes its next start skip, and warns about it.

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::Lsn;
use crate::common::xid::{FullXid, XidTime};
use crate::config::{SnapshotMode, SourceConnector};
use crate::offset::{
    ExistingRowsLoss, ForeignPart, Gap, Mode, OffsetStore, SkippedRows, SnapshotState,
    StoredOffset, with_repair_of_deletes,
};
use crate::postgres::{ServerIdentity, Session};
use crate::records::id_header;
use crate::source::{Server, SlotState};
use crate::start::{
    Decision, Gatherer, Policy, Purpose, SlotFate, StartupFacts, location, slot_owner,
};

/// How long a transaction is assumed to stay open at most, if the offset has no samples, as Debezium's.
const LONGEST_TRANSACTION_MS: i64 = 3_600_000;

/// The facts from before a change. The change does not depend on them, since it is also the remedy for
/// an offset that cannot be read.
pub(super) struct SkipCheck {
    facts: Result<StartupFacts, Failure>,
    /// The slot's confirmed LSN.
    confirmed: Option<Lsn>,
}

/// How much of the server's history is in Kafka.
enum Delivered {
    /// Neither an offset nor a usable slot exists, so a change loses nothing.
    NotStarted,
    UpTo(Lsn),
    UnfinishedSnapshot,
    /// No LSN of this server describes it, for this reason.
    Unknown(&'static str),
}

impl SkipCheck {
    pub(super) async fn before(
        session: &Session,
        connector: &SourceConnector,
        store: &mut OffsetStore,
        slot: Option<SlotState>,
        server: ServerIdentity,
    ) -> Self {
        let confirmed = slot.as_ref().and_then(|slot| slot.confirmed);
        let reading = async {
            store.load_to_replace().await?;
            let offsets = store.loaded_at(location(connector, slot.as_ref(), &server));
            let pinned = connector.at(session.host());
            let gatherer = Gatherer::new(
                session,
                &pinned,
                Purpose::ChangeOffset,
                offsets,
                slot,
                server,
            )
            .await?;
            gatherer.finish(&pinned).await
        };
        Self {
            facts: reading.await,
            confirmed,
        }
    }

    /// Whether an offset at `lsn` in place of `previous` passes events that Kafka may lack.
    pub(super) fn skips_events(
        &self,
        connector: &SourceConnector,
        previous: Option<&StoredOffset>,
        lsn: Lsn,
    ) -> bool {
        let policy = Policy::of(connector);
        let facts = self.facts.as_ref().ok();
        match facts.and_then(|facts| delivered(facts, &policy).ok()) {
            // The abandoned snapshot has a warning of its own.
            Some(Delivered::NotStarted | Delivered::UnfinishedSnapshot) => false,
            Some(Delivered::UpTo(from)) => lsn > from,
            Some(Delivered::Unknown(_)) => true,
            None => {
                let stored = previous.and_then(|previous| previous.position);
                Some(lsn) > stored.map(|at| at.lsn()).or(self.confirmed)
            }
        }
    }

    /// The outbox rows that an offset at `lsn` may skip, with those of an earlier warning.
    pub(super) async fn skipped_rows(
        &self,
        session: &Session,
        connector: &SourceConnector,
        lsn: Lsn,
    ) -> Result<SkippedRows, Failure> {
        let Ok(facts) = &self.facts else {
            return Ok(SkippedRows::default());
        };
        let mut rows = undelivered_rows(facts, &Policy::of(connector)).unwrap_or_default();
        if lsn <= facts.server.wal_position {
            let sql = "SELECT txid_snapshot_xmax(txid_current_snapshot())";
            let xid: FullXid = session.row("read the next transaction id", sql).await?;
            if xid < rows.since.xid {
                // The server was restored, and uses the ids of delivered transactions again.
                rows = SkippedRows::default();
            }
            let time_us = Server::new(session).commit_clock_us().await?;
            rows.until = Some(XidTime::new(xid, time_us / 1_000));
        }
        Ok(rows)
    }

    /// Call it once `store` has the new offset.
    pub(super) async fn warn(self, connector: &SourceConnector, store: &mut OffsetStore) {
        let name = connector.name.as_str();
        let is_comparable = id_header(connector).is_ok();
        let warning = match self.skipped(connector, store).await {
            Ok(None) => return,
            Ok(Some(what)) => Diagnostic::new(what),
            Err(failure) => {
                Diagnostic::new("the next start may skip events").caused_by(failure.diagnostic())
            }
        };
        let warning = match Mode::of(connector) {
            Mode::Outbox if !is_comparable => warning.detail(
                "The outbox cannot be compared with Kafka, so only a snapshot publishes the rows that still exist.",
            ),
            Mode::Outbox => warning
                .detail("Only events whose rows still exist can be published afterwards.")
                .step(Step::walpost(
                    "Before starting the connector, publish the rows that Kafka lacks",
                    &["recover"],
                )),
            Mode::ChangeEvents => with_repair_of_deletes(warning),
        };
        warn!(
            LogCode::OffsetChangeSkipsEvents,
            connector = name,
            message = warning.as_field()
        );
    }

    async fn skipped(
        self,
        connector: &SourceConnector,
        store: &mut OffsetStore,
    ) -> Result<Option<String>, Failure> {
        let facts = self.facts?;
        if let Some(slot) = &facts.previous_slot {
            warn!(
                LogCode::SlotOrphaned,
                message = slot_owner::left_behind(slot).as_field()
            );
        }
        let policy = Policy::of(connector);
        let delivered = delivered(&facts, &policy)?;
        let facts = facts.with_offset(store.load().await?);
        // An outbox has no deletes to miss.
        let replaces_slot = Mode::of(connector) == Mode::ChangeEvents
            && !matches!(facts.gap(&policy)?, (_, SlotFate::Keep(_)));
        Ok(match (delivered, next_start(&facts, &policy)) {
            (Delivered::UpTo(from), Some(to)) if to > from => Some(format!(
                "the next start skips any events between {from} and {to} ({} bytes of WAL)",
                to.bytes_since(from)
            )),
            (Delivered::Unknown(why), Some(to)) => Some(format!(
                "the next start may skip events before {to}, because {why}"
            )),
            (Delivered::UnfinishedSnapshot, Some(to)) => Some(format!(
                "the next start may skip events before {to}, because the snapshot had not finished"
            )),
            (Delivered::NotStarted, _) => None,
            (_, None) if replaces_slot => {
                Some("the next start takes a snapshot with a new slot".to_owned())
            }
            _ => None,
        })
    }
}

fn delivered(facts: &StartupFacts, policy: &Policy) -> Result<Delivered, Failure> {
    let is_unfinished = |snapshot| snapshot == SnapshotState::Unfinished;
    if facts
        .stored
        .as_ref()
        .is_some_and(|stored| is_unfinished(stored.snapshot))
    {
        return Ok(Delivered::UnfinishedSnapshot);
    }
    Ok(match (facts.offset(), facts.gap(policy)?) {
        (None, (_, SlotFate::Keep(confirmed))) => Delivered::UpTo(confirmed),
        (None, _) => Delivered::NotStarted,
        (_, (Some(Gap::TimelineForked(fork)), _)) => Delivered::UpTo(fork),
        (_, (Some(Gap::OffsetPastWalEnd | Gap::WalDiffers), _)) => {
            Delivered::Unknown("the server was restored to before the previous offset")
        }
        // Another slot of the same database has the same WAL.
        (_, (Some(Gap::Foreign { part, .. }), _)) if part != ForeignPart::Slot => {
            Delivered::Unknown(
                "the previous offset belongs to another cluster, database or timeline",
            )
        }
        (Some(offset), _) => Delivered::UpTo(offset),
    })
}

/// The outbox rows that the stored offset does not show as delivered; `None` if that can be any row.
fn undelivered_rows(facts: &StartupFacts, policy: &Policy) -> Option<SkippedRows> {
    if facts.has_unfinished_snapshot() {
        return None;
    }
    let offset = facts.stored.as_ref()?.position?;
    let (gap, _) = facts.gap(policy).ok()?;
    let delivered = match &gap {
        Some(Gap::TimelineForked(fork)) => *fork,
        Some(
            Gap::OffsetPastWalEnd
            | Gap::WalDiffers
            | Gap::Foreign {
                part: ForeignPart::Timeline,
                ..
            },
        ) => return None,
        _ => offset.lsn(),
    };
    let rows = match facts.stored_existing_rows_loss() {
        Some(ExistingRowsLoss::OffsetSet) => SkippedRows {
            until: None,
            ..facts.horizon.skipped.clone()?
        },
        Some(_) => return None,
        None if facts.horizon.samples.is_empty() && delivered == offset.lsn() => {
            SkippedRows::after_time(offset.commit()?.time_us / 1_000 - LONGEST_TRANSACTION_MS)
        }
        None => facts.horizon.rows_after(delivered),
    };
    Some(match gap {
        Some(Gap::Foreign {
            part: ForeignPart::Cluster | ForeignPart::Database,
            ..
        }) => rows.without_transaction_ids(),
        _ => rows,
    })
}

/// The LSN before which the next start publishes nothing; `None` if it publishes the existing rows.
fn next_start(facts: &StartupFacts, policy: &Policy) -> Option<Lsn> {
    let confirmed = facts.slot.as_ref().and_then(|slot| slot.confirmed);
    let new_slot = (policy.snapshot == SnapshotMode::NoData).then_some(facts.server.wal_position);
    match facts.decide(policy) {
        Decision::Create { .. } => new_slot,
        // Postgres sends nothing that the slot has confirmed.
        Decision::Adopt { at } | Decision::Resume { at, .. } => confirmed.max(Some(at.lsn())),
        // Once the cause is removed: the server reaches the offset, or the invalidated slot is dropped.
        Decision::Stop(_) => facts.offset().or(new_slot),
        Decision::SnapshotAgain { .. } | Decision::Done | Decision::Wait { .. } => None,
    }
}
