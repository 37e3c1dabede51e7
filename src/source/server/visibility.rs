//! Whether queries see a commit that was streamed.
//!
//! Postgres streams a commit as soon as it is flushed, but queries see it only later: with a synchronous
//! standby, once that has confirmed it. All ids have the stream's 32 bits, and are those of top-level
//! transactions.

use super::synchronous::MATCHES;
use crate::common::error::Failure;
use crate::common::xid::{FullXid, Xid};
use crate::postgres::{QueryResult, Session};

/// Whether a snapshot sees a committed transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum XidVisibility {
    Visible,
    Invisible,
    Unknown,
}

/// The snapshot of a transaction.
#[derive(Debug, Clone)]
pub(crate) struct Visibility {
    pub(crate) xmin: Xid,
    pub(crate) xmax: FullXid,
    /// `None` on a standby, which prints its snapshots without the running transactions.
    pub(crate) running: Option<Vec<Xid>>,
    /// walpost is a synchronous standby, so a commit may stay invisible until walpost confirms it.
    pub(crate) may_await_walpost: bool,
}

impl Visibility {
    /// The query whose result [`Self::from_result`] takes.
    pub(crate) fn query() -> String {
        format!("SELECT txid_current_snapshot(), pg_is_in_recovery(), {MATCHES}")
    }

    pub(crate) async fn read(session: &Session) -> Result<Self, Failure> {
        let result = session
            .query("read the visible transactions", &Self::query())
            .await?;
        Self::from_result(&result)
    }

    pub(crate) fn from_result(result: &QueryResult) -> Result<Self, Failure> {
        let (text, is_standby, may_await_walpost): (String, bool, bool) = result.row()?;
        Self::parse(&text, is_standby, may_await_walpost)
    }

    /// Parses `xmin:xmax:xip,…`.
    pub(crate) fn parse(
        text: &str,
        is_standby: bool,
        may_await_walpost: bool,
    ) -> Result<Self, Failure> {
        let ids: Result<Vec<FullXid>, _> =
            text.split_terminator([':', ',']).map(str::parse).collect();
        let Ok([xmin, xmax, running @ ..]) = ids.as_deref() else {
            return Err(Failure::internal(
                "the server has printed an invalid snapshot",
            ));
        };
        Ok(Self {
            xmin: xmin.without_epoch(),
            xmax: *xmax,
            running: (!is_standby).then(|| running.iter().map(|xid| xid.without_epoch()).collect()),
            may_await_walpost,
        })
    }

    /// For a transaction that has committed by now.
    pub(crate) fn of(&self, xid: Xid) -> XidVisibility {
        if xid.precedes(self.xmin) {
            return XidVisibility::Visible;
        }
        if !xid.precedes(self.xmax.without_epoch()) {
            return XidVisibility::Invisible;
        }
        match &self.running {
            Some(running) if running.contains(&xid) => XidVisibility::Invisible,
            Some(_) => XidVisibility::Visible,
            None => XidVisibility::Unknown,
        }
    }

    /// For a caller that takes [`XidVisibility::Unknown`] for visible, as `pg_visible_in_snapshot` does.
    pub(crate) fn hides(&self, xid: Xid) -> bool {
        self.of(xid) == XidVisibility::Invisible
    }
}

#[cfg(test)]
mod tests {
    use super::XidVisibility::{Invisible, Unknown, Visible};
    use super::*;

    #[test]
    fn a_snapshot_of_a_later_epoch_is_compared_with_32_bits() {
        let wrap = 3_u64 << 32;
        let text = format!("{}:{}:{},{}", wrap - 5, wrap + 9, wrap - 5, wrap + 4);
        let xids = [u32::MAX - 5, u32::MAX - 4, u32::MAX, 4, 8, 9].map(Xid::new);
        let primary = Visibility::parse(&text, false, false).unwrap();
        assert_eq!(
            xids.map(|xid| primary.of(xid)),
            [Visible, Invisible, Visible, Invisible, Visible, Invisible]
        );
        let standby = Visibility::parse(&text, true, false).unwrap();
        assert_eq!(
            xids.map(|xid| standby.of(xid)),
            [Visible, Unknown, Unknown, Unknown, Unknown, Invisible]
        );
        assert_eq!(
            xids.map(|xid| standby.hides(xid)),
            [false, false, false, false, false, true]
        );
        assert!(Visibility::parse("7:7:", false, false).is_ok());
        assert!(Visibility::parse("7:", false, false).is_err());
    }
}
