//! Reads the changes that a stopped connector's slot has yet to deliver, and confirms none of them.

use std::ops::Range;

use tokio::time::sleep_until;
use tracing::debug;

use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::SourceConnector;
use crate::offset::Ownership;
use crate::postgres::Session;
use crate::source::row::Event;
use crate::source::{ProbedSlot, Replication, RouteTable, Source, StartOptions};

pub(crate) struct UndeliveredChanges {
    source: Source,
    end: Lsn,
}

impl UndeliveredChanges {
    /// Reads the commits after `offset`, at least up to `end`, which the server must flush. It reads a temporary
    /// copy of the slot, and occupies the idle slot itself only if the server refuses a copy.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
        ownership: Ownership,
        offset: Lsn,
        end: Lsn,
    ) -> Result<Self, Failure> {
        let (replication, slot) = match ProbedSlot::TemporaryCopy.open(session, connector).await {
            Ok(copy) => copy,
            Err(error) => {
                debug!(%error, "cannot decode a copy of the slot");
                ProbedSlot::Own.open(session, connector).await?
            }
        };
        let mut changes = Self::start(replication, slot, connector, ownership, offset..end).await?;
        changes
            .source
            .set_routing(connector.clone().into(), routing);
        changes.source.keep_values_omitted();
        Ok(changes)
    }

    /// Reads the commits in `range` from `slot`, which must be idle.
    pub(crate) async fn start(
        replication: Replication,
        slot: String,
        connector: &SourceConnector,
        ownership: Ownership,
        range: Range<Lsn>,
    ) -> Result<Self, Failure> {
        let options = StartOptions::new(connector, &slot, range.start, ownership);
        let source = replication.start(options).await?;
        Ok(Self {
            source,
            end: range.end,
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        !self.source.in_transaction() && self.source.received() >= self.end
    }

    /// Returns `None` if the caller has to [`fill`](Self::fill) the buffer first.
    pub(crate) fn next_event(&mut self) -> Result<Option<Event<'_>>, Failure> {
        self.source.next_event()
    }

    pub(crate) async fn fill(&mut self) -> Result<(), Failure> {
        if self.has_ended() {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = sleep_until(self.source.status_due()) => self.source.report().await,
            filled = self.source.fill() => filled,
        }
    }

    pub(crate) async fn close(self) -> Result<(), Failure> {
        self.source.stop().await
    }
}
