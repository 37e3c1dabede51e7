//! Decides how a source starts. `publish/startup` acts on the plan, and `check` prints it. This module stores no
//! offset, and changes neither the slot nor the publication.
//!
//! 1. `gather` takes the readings that the caller's purpose needs, in one order.
//! 2. `facts` derives the facts from them, and `position` rewinds the offset if it must.
//! 3. `plan` combines `rules`, `recovery` and `existing_rows`, and may ask for one of the `probes`.
//!
//! Steps 2 and 3 do no I/O, and `plan_tests` enumerates their inputs. A new rule belongs there, and any query for
//! it in step 1 or in `publish/startup/probes`.

mod changes_before_slot;
mod clones;
mod decision;
mod existing_rows;
mod facts;
mod gap_request;
mod gather;
mod known_tables;
mod plan;
mod position;
mod probes;
mod publication;
mod recovery;
mod rows_before_slot;
mod rules;
pub(crate) mod slot_owner;
mod takeover;

pub(crate) use changes_before_slot::ChangesBeforeSlot;
pub(crate) use decision::{Decision, Policy, SlotFate};
pub(crate) use facts::{StartupFacts, location, slot_facts};
pub(crate) use gap_request::{GapRequest, SlotContent, SlotStart, WalHistory};
pub(crate) use gather::{Gatherer, Purpose, Step, gather};
pub(crate) use known_tables::{
    decode_tables, has_omitted_unknown_types, known_in, listing_in, warn_if_invalid,
};
pub(crate) use plan::{NoPlan, Plan, Request, SlotAction, Start, plan};
pub(crate) use position::wal_evidence_to_keep;
pub(crate) use probes::{Answers, FoundLateTables, Probe};
pub(crate) use recovery::{RecoverOptions, Recovery, RecoveryCause};
pub(crate) use rows_before_slot::{RowsBeforeSlot, slot_without_offset};
pub(crate) use rules::decide;
