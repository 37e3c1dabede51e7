//! Finds out whether Postgres can decode a slot's changes. `pgoutput` looks the publication up as of each
//! change, and the catalog does not show when it was absent, so only decoding can tell.

use std::ops::Range;

use crate::common::error::{Class, Failure};
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::offset::Ownership;
use crate::postgres::{Session, is_missing_publication, literal};
use crate::source::slot::temporary::copy_slot;
use crate::source::{Replication, UndeliveredChanges};

/// The slot that a probe decodes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ProbedSlot {
    /// The connector's slot, which must be idle.
    Own,
    /// A temporary copy, which does not disturb a running connector.
    TemporaryCopy,
}

impl ProbedSlot {
    /// Returns a connection, and the name of the slot to stream from.
    pub(in crate::source) async fn open(
        self,
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<(Replication, String), Failure> {
        match self {
            Self::Own => {
                let replication = Replication::connect_for(connector).await?;
                Ok((replication, connector.slot.name.clone()))
            }
            Self::TemporaryCopy => copy_slot(session, connector).await,
        }
    }
}

/// Whether a commit in `range` has a change from a time without the publication. Reads the slot
/// without confirming anything, unless the publication is older than all that the slot retains.
pub(crate) async fn slot_lacks_publication(
    session: &Session,
    connector: &SourceConnector,
    range: Range<Lsn>,
    probed: ProbedSlot,
) -> Result<bool, Failure> {
    let slot = &connector.slot.name;
    let publication = &connector.publication.name;
    let sql = format!(
        "SELECT FROM pg_publication p, pg_replication_slots WHERE pubname = {} AND slot_name = {} \
         AND age(p.xmin) NOT BETWEEN 0 AND age(catalog_xmin)",
        literal(publication),
        literal(slot)
    );
    if session.has_rows("read the publication's age", &sql).await? {
        return Ok(false);
    }
    let (replication, slot) = probed.open(session, connector).await?;
    let mut changes =
        UndeliveredChanges::start(replication, slot, connector, Ownership::default(), range)
            .await?;
    let lacks = match discard(&mut changes).await {
        Err(failure) if is_missing_publication(&failure) => true,
        Err(failure) if failure.class() == Class::Retriable => return Err(failure),
        // The stream reports any other problem once it gets there.
        _ => false,
    };
    changes.close().await?;
    Ok(lacks)
}

async fn discard(changes: &mut UndeliveredChanges) -> Result<(), Failure> {
    while !changes.has_ended() {
        if changes.next_event()?.is_none() {
            changes.fill().await?;
        }
    }
    Ok(())
}
