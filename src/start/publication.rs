//! Finds out whether the configured publication can deliver the changes in the slot.
//!
//! Changes from a time without the publication are a gap. The catalog cannot show one, so a start decodes the
//! slot without confirming it: after a stream has failed that way, and before a recovery that would keep the
//! stored offset. `check` takes the same steps with a copy of the slot.

use super::decision::Policy;
use super::{RecoverOptions, StartupFacts};
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::SourceConnector;
use crate::offset::Mode;
use crate::postgres::Session;
use crate::source::{Catalog, ProbedSlot, PublicationSwitch, slot_lacks_publication};

/// The occasion on which a changed `publication.name` is checked.
#[derive(Debug, Clone, Copy)]
pub(super) enum SwitchCheck {
    /// The connector is about to stream, so the check may occupy its slot.
    Start,
    /// The check only reports what a start would find, and decodes a temporary copy of the slot.
    Diagnosis,
    /// `walpost recover` is about to skip the changes in the slot.
    Recovery(RecoverOptions),
}

/// Checks a change of `publication.name`. Fails if the slot has changes that only the previous
/// publication can deliver; before a recovery, only if the change can still be undone. If any
/// other check passes, and the previous publication is unchanged and has every selected table,
/// this returns the checksum to remember for the publication's tables, so that they do not look
/// newly added.
pub(super) async fn verify_switch(
    facts: &StartupFacts,
    connector: &SourceConnector,
    session: &Session,
    check: SwitchCheck,
) -> Result<Option<u64>, Failure> {
    let probed = match check {
        SwitchCheck::Recovery(options) if options.force || facts.is_slot_active() => {
            return Ok(None);
        }
        SwitchCheck::Start | SwitchCheck::Recovery(_) => ProbedSlot::Own,
        SwitchCheck::Diagnosis => ProbedSlot::TemporaryCopy,
    };
    let Some(delivered) = resumes_from(facts, connector) else {
        return Ok(None);
    };
    let Some(switch) = PublicationSwitch::find(session, connector, &facts.publications).await?
    else {
        return Ok(None);
    };
    let is_recovery = matches!(check, SwitchCheck::Recovery(_));
    if is_recovery && !switch.can_be_undone() {
        return Ok(None);
    }
    let verified = Box::pin(switch.verify(delivered, probed)).await;
    if is_recovery {
        return verified.map(|()| None).map_err(suggest_force);
    }
    verified?;
    let catalog = Catalog::new(session);
    let version = facts.server.version;
    if let Some(previous) = switch.complete_predecessor()
        && catalog.publication_checksum(previous, version).await? == facts.horizon.members
    {
        let name = &connector.publication.name;
        return catalog.publication_checksum(name, version).await.map(Some);
    }
    Ok(None)
}

/// The LSN from which streaming would resume; `None` if the slot is unusable, resuming would
/// skip changes, or a snapshot or recovery is unfinished.
fn resumes_from(facts: &StartupFacts, connector: &SourceConnector) -> Option<Lsn> {
    let confirmed = facts.usable_slot(connector)?.confirmed;
    if facts.has_unfinished_snapshot() {
        return None;
    }
    facts.offset().max(confirmed)
}

/// Whether to find out now if the slot can be decoded, because the last stream has failed or a recovery
/// may follow. Otherwise the stream first delivers what precedes a dropped publication.
pub(super) async fn needs_probe(
    facts: &StartupFacts,
    connector: &SourceConnector,
    session: &Session,
    has_lacked_publication: bool,
) -> Result<bool, Failure> {
    let horizon = &facts.horizon;
    // A prepared slot that is older than its publication has no delivered event to continue from.
    let position = facts.stored.as_ref().and_then(|stored| stored.position);
    let has_delivered = match facts.mode {
        Mode::Outbox => {
            position.and_then(ResumePoint::commit).is_some() || !horizon.samples.is_empty()
        }
        Mode::ChangeEvents => position.is_some(),
    };
    // An interrupted snapshot would otherwise begin with the same undecodable changes for ever.
    let has_failed = has_lacked_publication && (has_delivered || facts.has_unfinished_snapshot());
    if has_failed || horizon.recovering.is_some() {
        return Ok(true);
    }
    // No automatic recovery starts from an offset that does not record the delivered rows.
    if !connector.recovery.requires_recovery() || horizon.samples.is_empty() {
        return Ok(false);
    }
    let name = &connector.publication.name;
    let members = Catalog::new(session).publication_checksum(name, facts.server.version);
    Ok(members.await? != horizon.members)
}

/// Finds out whether the slot has changes from a time when the publication did not exist, which
/// Postgres cannot decode.
pub(super) async fn probe(
    facts: &StartupFacts,
    connector: &SourceConnector,
    session: &Session,
    probed: ProbedSlot,
) -> Result<bool, Failure> {
    let Some(at) = probed_from(facts, connector)? else {
        return Ok(false);
    };
    slot_lacks_publication(session, connector, at..facts.server.wal_position, probed).await
}

/// The LSN from which a missing publication is a gap; `None` if no stream would resume.
pub(super) fn probed_from(
    facts: &StartupFacts,
    connector: &SourceConnector,
) -> Result<Option<Lsn>, Failure> {
    // A repeated snapshot keeps the slot, and reads all of it.
    let start = if facts.has_unfinished_snapshot() {
        facts.usable_slot(connector).and_then(|slot| slot.confirmed)
    } else {
        facts.offset()
    };
    if start.is_none() || facts.is_slot_active() || facts.gap(&Policy::of(connector))?.0.is_some() {
        return Ok(None);
    }
    Ok(start)
}

/// Turns the rejection of a changed `publication.name` into an error which says that
/// `walpost recover --force` recovers anyway.
fn suggest_force(failure: Failure) -> Failure {
    match failure.code() {
        code @ LogCode::PublicationMismatch => Failure::of(Class::Gap, failure.diagnostic())
            .detail("The option --force recovers anyway, and loses the events of deleted rows.")
            .coded(code),
        _ => failure,
    }
}
