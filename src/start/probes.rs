//! The costly queries that run only if the plan depends on them, and their results.
//! `publish/startup/probes` runs them.

use super::plan::NoPlan;
use super::{ChangesBeforeSlot, RowsBeforeSlot};
use crate::common::lsn::Lsn;
use crate::offset::Horizon;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// Whether the server lacks transactions that it once had.
    Restore { has_slot: bool },
    /// Which tables have entered the publication late.
    LateTables,
    /// Whether the connector's tables may have rows.
    Rows,
    /// Whether the outbox has rows that the slot lacks from its `confirmed` LSN on, and whether Kafka may have them.
    RowsBeforeSlot { confirmed: Lsn },
    /// What the topics of change events and the catalog show of the time before a slot without an offset.
    ChangesBeforeSlot,
    /// A time by which the server was writing WAL of its own.
    Divergence { was_promoted: bool },
}

/// The results of the probes, each `None` until it is checked. Reading such a result asks for its probe.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    pub(crate) was_restored: Option<bool>,
    pub(crate) late_tables: Option<Box<FoundLateTables>>,
    pub(crate) has_rows: Option<bool>,
    pub(crate) rows_before_slot: Option<RowsBeforeSlot>,
    pub(crate) changes_before_slot: Option<ChangesBeforeSlot>,
    pub(crate) diverged_by_ms: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct FoundLateTables {
    /// The horizon, which now lists the late tables.
    pub(crate) horizon: Horizon,
    /// An automatic recovery must wait, because it could not compare every table.
    pub(crate) is_postponed: bool,
}

impl Answers {
    pub(super) fn was_restored(&self, has_slot: bool) -> Result<bool, NoPlan> {
        self.was_restored
            .ok_or(NoPlan::Needs(Probe::Restore { has_slot }))
    }

    pub(super) fn late_tables(&self) -> Result<&FoundLateTables, NoPlan> {
        self.late_tables
            .as_deref()
            .ok_or(NoPlan::Needs(Probe::LateTables))
    }

    pub(super) fn has_rows(&self) -> Result<bool, NoPlan> {
        self.has_rows.ok_or(NoPlan::Needs(Probe::Rows))
    }

    pub(super) fn rows_before_slot(&self, confirmed: Lsn) -> Result<RowsBeforeSlot, NoPlan> {
        if !self.has_rows()? {
            return Ok(RowsBeforeSlot::None);
        }
        self.rows_before_slot
            .ok_or(NoPlan::Needs(Probe::RowsBeforeSlot { confirmed }))
    }

    pub(super) fn changes_before_slot(&self) -> Result<ChangesBeforeSlot, NoPlan> {
        self.changes_before_slot
            .ok_or(NoPlan::Needs(Probe::ChangesBeforeSlot))
    }

    pub(super) fn diverged_by_ms(&self, was_promoted: bool) -> Result<i64, NoPlan> {
        self.diverged_by_ms
            .ok_or(NoPlan::Needs(Probe::Divergence { was_promoted }))
    }
}
