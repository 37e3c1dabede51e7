//! An offset belongs to its slot, so a connector with a new name or `topic.prefix` inherits the newest offset
//! that names the slot. The old offset stays.
//!
//! LSNs cannot order those offsets: an unfinished snapshot has none, an idle slot gives several offsets the same
//! one, and a restore turns them back. Each offset therefore has a [`StartStamp`].
//!
//! Servers from one image have the same system identifier, so only the configured host tells their slots apart.
//! A server can also get a new host name. The offset of another host therefore passes on what hides values,
//! but nothing that counts as delivered.

use std::cmp::Reverse;
use std::sync::Arc;

use super::{
    ExistingRowsLoss, HorizonTracker, Mode, Offset, OffsetIdentity, OffsetStore, OtherOffset,
    Ownership, SlotFacts, SnapshotState, StoredOffset,
};
use crate::common::error::Failure;
use crate::common::lasting_losses::LastingLosses;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::record::wall_clock_ms;
use crate::config::{SnapshotMode, SourceConnector};

/// Describes the start that has stored an offset. Offsets of Debezium and of 0.6.0 or earlier have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StartStamp {
    /// The time of the start, but later than that of every offset that it has read, whatever the clocks say.
    pub(crate) started_ms: i64,
    /// The checksum of `topic.prefix`, the transforms and the column rules.
    pub(crate) routing: u32,
    /// The checksum of the configured hosts and ports. Offsets of 0.7.0 or earlier lack it.
    pub(super) host: Option<u32>,
    /// This start or an earlier one has left out the existing rows, under `snapshot.mode=no_data`.
    pub(super) has_skipped_snapshot: bool,
}

impl StartStamp {
    /// An unknown host counts as the same.
    pub(crate) fn is_of_host(self, host: Option<u32>) -> bool {
        self.host.zip(host).is_none_or(|(own, other)| own == other)
    }
}

impl Offset {
    /// Why an heir's topics may lack the rows that precede this offset. `None` if the offset already has a
    /// possible loss of the rows of all its tables, whose cause is more specific.
    fn loss_for_heir(&self) -> Option<ExistingRowsLoss> {
        let stored = self.metadata.possible_losses.as_ref();
        match stored.and_then(|stored| stored.existing_rows) {
            None | Some(ExistingRowsLoss::IncompleteLoad) => Some(ExistingRowsLoss::Renamed),
            Some(_) => None,
        }
    }
}

/// The connector's server and slot as they are now.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(crate) identity: OffsetIdentity,
    pub(crate) slot: Option<SlotFacts>,
    pub(crate) wal_position: Lsn,
}

/// The offsets that a store has read.
#[derive(Debug)]
pub(crate) struct LoadedOffsets {
    pub(super) here: Location,
    pub(super) own: Option<Arc<Offset>>,
    /// The offsets of other connectors. They are only sure to be read if the connector may inherit one.
    pub(crate) others: Vec<OtherOffset>,
    pub(super) next_stamp: StartStamp,
}

/// The offset from which a connector continues, and how it relates to the last one that has used its slot.
#[derive(Debug, Clone)]
pub(crate) struct Lineage {
    here: OffsetIdentity,
    /// The connector's own offset, or the inherited one.
    pub(crate) offset: Option<Arc<Offset>>,
    /// The position in that offset.
    pub(crate) stored: Option<StoredOffset>,
    /// The name of the connector whose offset is inherited.
    pub(crate) predecessor: Option<String>,
    /// The `topic.prefix` under which the slot was last used, if that is another one.
    pub(crate) last_prefix: Option<String>,
    /// The slot was also used under the connector's present prefix.
    pub(crate) has_used_prefix: bool,
    /// Why the inherited offset is no substitute for a snapshot.
    pub(crate) loss: Option<ExistingRowsLoss>,
    /// The slot's offset was stored for another host, and so perhaps for a copy of this server.
    pub(crate) is_from_other_host: bool,
}

/// A connector that is about to use an inactive slot.
struct Successor {
    here: OffsetIdentity,
    mode: Mode,
    routing: u32,
    host: Option<u32>,
    /// The stamp of its own offset, if it has one.
    own: Option<StartStamp>,
    /// The slot's confirmed LSN.
    confirmed: Lsn,
}

impl Successor {
    /// The newest offset that names the slot on this host, unless that is the connector's own.
    fn newest<'o>(&self, others: &'o [OtherOffset]) -> Option<&'o OtherOffset> {
        // Among offsets without a stamp, one that the slot has not passed supersedes an unfinished snapshot.
        let order = |it: &&OtherOffset| (it.stamp.started_ms, !self.has_passed(it), it.lsn);
        let of_slot = others
            .iter()
            .filter(|it| it.has_slot_of(&self.here) && it.stamp.is_of_host(self.host));
        let newest = of_slot.max_by_key(order)?;
        let own_ms = self.own.map(|own| own.started_ms);
        (Some(newest.stamp.started_ms) > own_ms).then_some(newest)
    }

    /// An offset that the connector could inherit if it had the same host. Among several, the one nearest to
    /// the slot is this server's, if any is.
    fn of_other_host<'o>(&self, others: &'o [OtherOffset]) -> Option<&'o OtherOffset> {
        others
            .iter()
            .filter(|it| it.has_slot_of(&self.here) && !it.stamp.is_of_host(self.host))
            .filter(|it| self.own.is_none() && self.may_inherit(it))
            .max_by_key(|it| (it.lsn.map(Reverse), it.stamp.started_ms))
    }

    /// Whether the connector has no offset, and the last one that has used the slot, on any host, has not
    /// finished its snapshot.
    fn abandons_snapshot(&self, others: &[OtherOffset]) -> bool {
        let last = others
            .iter()
            .filter(|other| other.has_slot_of(&self.here))
            .max_by_key(|other| (other.stamp.started_ms, !self.has_passed(other), other.lsn));
        // The last one may have run on a copy of this server.
        let candidates = [last, self.newest(others), self.of_other_host(others)];
        self.own.is_none()
            && candidates
                .into_iter()
                .flatten()
                .any(OtherOffset::has_unfinished_snapshot)
    }

    fn has_passed(&self, other: &OtherOffset) -> bool {
        other.lsn.is_some_and(|lsn| lsn < self.confirmed)
    }

    fn may_inherit(&self, newest: &OtherOffset) -> bool {
        // With another routing, the events since the connector's own offset may have gone to other topics.
        let is_same_connector = self.own.is_none() || newest.stamp.routing == self.routing;
        is_same_connector
            && !self.has_passed(newest)
            && newest.mode == self.mode
            && !newest.lacks_tables
            && newest.identity.timeline <= self.here.timeline
    }
}

impl LoadedOffsets {
    /// For a standby, which reads no offset.
    pub(crate) fn none(here: Location) -> Self {
        Self {
            here,
            own: None,
            others: Vec::new(),
            next_stamp: StartStamp::default(),
        }
    }

    /// Chooses the offset from which the connector continues. The caller must check the slot's owner before it
    /// stores an inherited one.
    pub(crate) fn lineage(&self, connector: &SourceConnector) -> Lineage {
        let mode = Mode::of(connector);
        let mut lineage = Lineage {
            here: self.here.identity.clone(),
            offset: self.own.clone(),
            stored: self.own.as_ref().and_then(|own| own.position_in(mode)),
            predecessor: None,
            last_prefix: None,
            has_used_prefix: false,
            loss: None,
            is_from_other_host: false,
        };
        let Some(successor) = self.successor(connector, lineage.stored.as_ref()) else {
            return lineage;
        };
        let newest = successor.newest(&self.others);
        let prefix = &connector.topic_prefix;
        lineage.last_prefix = newest
            .map(|other| other.topic_prefix.clone())
            .filter(|last| last != prefix);
        lineage.has_used_prefix = lineage.stored.is_some()
            || self
                .others
                .iter()
                .any(|other| other.has_slot_of(&successor.here) && other.topic_prefix == *prefix);
        lineage.loss = successor
            .abandons_snapshot(&self.others)
            .then_some(ExistingRowsLoss::AbandonedSnapshot);
        let (from, inherited) = if let Some(from) =
            newest.filter(|other| successor.may_inherit(other))
            && let Some(offset) = &from.offset
        {
            // The heir continues an unfinished snapshot.
            lineage.loss = offset.loss_for_heir();
            (from, Some(offset.inherited(self.next_stamp)))
        } else if let Some(from) = successor.of_other_host(&self.others)
            && let Some(offset) = &from.offset
        {
            lineage.is_from_other_host = true;
            lineage.loss.get_or_insert(ExistingRowsLoss::NoOffset);
            (
                from,
                offset.for_other_host(successor.here, successor.confirmed, self.next_stamp),
            )
        } else {
            return lineage;
        };
        if let Some(inherited) = inherited {
            lineage.predecessor = Some(from.connector.clone());
            lineage.stored = inherited.stored.clone().ok();
            lineage.offset = Some(Arc::new(inherited));
        }
        lineage
    }

    /// `None` unless the slot may have moved on under another name. `stored` is the connector's own position.
    fn successor(
        &self,
        connector: &SourceConnector,
        stored: Option<&StoredOffset>,
    ) -> Option<Successor> {
        let slot = self
            .here
            .slot
            .as_ref()
            .filter(|slot| slot.holder.is_none())?;
        let confirmed = slot.confirmed?;
        let may_have_predecessor = match stored {
            Some(own) => {
                own.snapshot == SnapshotState::Unfinished
                    || own.position.map(ResumePoint::lsn) < Some(confirmed)
            }
            // A wait for a table ends with a snapshot of its own.
            None => self.own.as_deref().and_then(Offset::table_wait).is_none(),
        };
        (may_have_predecessor && connector.snapshot.mode != SnapshotMode::InitialOnly).then(|| {
            Successor {
                here: self.here.identity.clone(),
                mode: Mode::of(connector),
                routing: self.next_stamp.routing,
                host: self.next_stamp.host,
                own: self.own.as_ref().map(|own| own.metadata.stamp),
                confirmed,
            }
        })
    }
}

impl OffsetStore {
    /// The offsets that were loaded, for a connector that is `here`.
    pub(crate) fn loaded_at(&mut self, here: Location) -> LoadedOffsets {
        self.locate(here.clone());
        LoadedOffsets {
            here,
            own: self.loaded.clone(),
            others: self.others.clone(),
            next_stamp: self.next_stamp(),
        }
    }

    /// As [`OffsetStore::loaded_at`], but also reads the other offsets if the connector may inherit one of them.
    pub(crate) async fn load_candidates(
        &mut self,
        connector: &SourceConnector,
        here: Location,
    ) -> Result<LoadedOffsets, Failure> {
        let loaded = self.loaded_at(here);
        // For a connector without an offset, they were read already.
        let stored = self
            .loaded()
            .and_then(|own| own.position_in(self.state.mode));
        if stored.is_none() || loaded.successor(connector, stored.as_ref()).is_none() {
            return Ok(loaded);
        }
        self.load_others().await?;
        Ok(self.loaded_at(loaded.here))
    }

    /// Lets later offsets continue from the one that `lineage` has chosen, and initializes `ownership` from it.
    pub(crate) fn continue_from(&mut self, lineage: &Lineage, ownership: Ownership) {
        if lineage.predecessor.is_some() {
            self.loaded.clone_from(&lineage.offset);
            self.lacks_tables = false;
        }
        self.identify(lineage.here.clone());
        self.recall(ownership, lineage.stored.as_ref());
    }

    /// [`OffsetStore::continue_from`] for a start, whose offsets also have its publication, its horizon and its
    /// `losses`. Replaces `losses` with the stored ones.
    pub(crate) fn start_from(
        &mut self,
        lineage: &Lineage,
        ownership: Ownership,
        publication: &str,
        horizon: HorizonTracker,
        losses: &LastingLosses,
    ) {
        self.continue_from(lineage, ownership);
        self.state.publications.switch_to(publication);
        self.state.horizon = horizon;
        losses.recall(self.state.lasting_losses.entries());
        self.state.lasting_losses = losses.clone();
    }

    /// The offsets with unfinished snapshots that the connector's own offset has superseded. Without that
    /// offset, a start could inherit one of them.
    pub(crate) async fn superseded_snapshots(&mut self) -> Result<Vec<&OtherOffset>, Failure> {
        self.load_even_if_invalid().await?;
        let Some(own) = self.loaded() else {
            return Ok(Vec::new());
        };
        let Some(identity) = own.metadata.identity.clone() else {
            return Ok(Vec::new());
        };
        let stamp = own.metadata.stamp;
        let own_lsn = own.lsn();
        self.load_others().await?;
        let is_superseded = |other: &&OtherOffset| {
            other.has_slot_of(&identity)
                && other.stamp.is_of_host(stamp.host)
                && other.has_unfinished_snapshot()
                // The slot has passed a lower LSN, and a higher one may be that of a clone.
&& (other.lsn.is_none() || other.lsn == own_lsn)
&& (other.stamp.started_ms, other.lsn) < (stamp.started_ms, own_lsn)
        };
        Ok(self.others.iter().filter(is_superseded).collect())
    }

    /// Stores with each later offset whether the existing rows were left out.
    pub(crate) fn set_snapshot_skipped(&mut self, is_skipped: bool) {
        self.state.stamp.has_skipped_snapshot = is_skipped;
    }

    /// The stamp for the offsets that follow the loaded ones.
    pub(super) fn next_stamp(&self) -> StartStamp {
        let others = self.others.iter().map(|other| other.stamp);
        let loaded = self.loaded().map(|own| own.metadata.stamp);
        let stamps = others.chain(loaded);
        let later = stamps.map(|stamp| stamp.started_ms.saturating_add(1));
        StartStamp {
            started_ms: later.fold(wall_clock_ms(), i64::max),
            has_skipped_snapshot: loaded.is_some_and(|it| it.has_skipped_snapshot),
            ..self.state.stamp
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::{StoredLosses, codec};

    /// An LSN of 0 stands for an unfinished snapshot.
    fn offset(name: &str, lsn: u64, started_ms: i64) -> OtherOffset {
        let mut offset = OtherOffset::for_test(name, lsn);
        offset.stamp.started_ms = started_ms;
        offset
    }

    /// For a slot that is confirmed up to 20.
    fn successor(own: Option<StartStamp>) -> Successor {
        Successor {
            here: offset("", 0, 0).identity,
            mode: Mode::Outbox,
            routing: 0,
            host: Some(1),
            own,
            confirmed: Lsn::new(20).unwrap(),
        }
    }

    fn inherited(own: Option<StartStamp>, others: &[OtherOffset]) -> Option<&str> {
        let successor = successor(own);
        let newest = successor.newest(others)?;
        successor.may_inherit(newest).then_some(&*newest.connector)
    }

    #[test]
    fn the_newest_offset_is_inherited_unless_the_slot_has_passed_it() {
        for (case, a, b, expected) in [
            ("renamed twice", (10, 1), (20, 2), Some("b")),
            ("an idle slot", (20, 2), (20, 1), Some("a")),
            ("a restore", (90, 1), (20, 2), Some("b")),
            ("a superseded snapshot", (0, 1), (20, 2), Some("b")),
            ("a later snapshot", (20, 1), (0, 2), Some("b")),
            ("the newest was reset", (5, 1), (10, 2), None),
            ("the slot was advanced", (0, 1), (10, 2), None),
            ("released, renamed", (30, 0), (20, 0), Some("a")),
            ("released, superseded", (20, 0), (0, 0), Some("a")),
            ("released, started over", (0, 0), (10, 0), Some("a")),
        ] {
            let others = [offset("a", a.0, a.1), offset("b", b.0, b.1)];
            assert_eq!(inherited(None, &others), expected, "{case}");
        }
    }

    #[test]
    fn an_offset_that_the_connector_could_not_resume_from_is_not_inherited() {
        let changes: [fn(&mut OtherOffset); 5] = [
            |it| it.identity.slot.push('2'),
            |it| it.identity.system_id.push('2'),
            |it| it.identity.timeline += 1,
            |it| it.mode = Mode::ChangeEvents,
            |it| it.lacks_tables = true,
        ];
        for change in changes {
            let mut others = [offset("a", 20, 1)];
            change(&mut others[0]);
            assert_eq!(inherited(None, &others), None, "{others:?}");
        }
    }

    #[test]
    fn an_earlier_name_inherits_only_a_later_offset_with_its_routing() {
        let own = |started_ms| Some(offset("a", 10, started_ms).stamp);
        let mut others = [offset("b", 20, 2)];
        assert_eq!(inherited(own(1), &others), Some("b"));
        assert_eq!(inherited(own(3), &others), None);
        others[0].stamp.routing = 7;
        assert_eq!(inherited(own(1), &others), None);
        assert_eq!(inherited(None, &others), Some("b"));
    }

    #[test]
    fn another_hosts_offset_is_neither_inherited_nor_hides_ours() {
        let mut others = [offset("a", 20, 1), offset("b", 30, 2)];
        for (host, expected) in [(None, "b"), (Some(1), "b"), (Some(2), "a")] {
            others[1].stamp.host = host;
            assert_eq!(inherited(None, &others), Some(expected));
        }
        assert_eq!(inherited(None, &others[1..]), None);
        others[0].stamp.host = Some(3);
        assert_eq!(
            successor(None).of_other_host(&others).unwrap().connector,
            "a"
        );
        assert!(
            successor(Some(others[0].stamp))
                .of_other_host(&others)
                .is_none()
        );
    }

    #[test]
    fn every_heir_has_a_possible_loss_in_all_tables() {
        for (existing_rows, expected) in [
            (None, Some(ExistingRowsLoss::Renamed)),
            (
                Some(ExistingRowsLoss::IncompleteLoad),
                Some(ExistingRowsLoss::Renamed),
            ),
            (Some(ExistingRowsLoss::OtherTransforms), None),
        ] {
            let mut offset = codec::decode(serde_json::Map::new());
            offset.metadata.possible_losses = Some(StoredLosses {
                existing_rows,
                ..StoredLosses::default()
            });
            assert_eq!(offset.loss_for_heir(), expected, "{existing_rows:?}");
        }
    }

    #[test]
    fn an_unfinished_snapshot_counts_on_any_host_until_a_later_start_has_replaced_it() {
        let elsewhere = |lsn, started_ms| {
            let mut other = offset("a", lsn, started_ms);
            other.stamp.host = Some(99);
            other
        };
        for (others, expected) in [
            (vec![elsewhere(0, 1)], true),
            (vec![offset("a", 0, 1)], true),
            (vec![elsewhere(20, 1)], false),
            (vec![elsewhere(20, 1), elsewhere(0, 2)], true),
            (vec![elsewhere(0, 1), elsewhere(20, 2)], false),
        ] {
            assert_eq!(
                successor(None).abandons_snapshot(&others),
                expected,
                "{others:?}"
            );
            assert!(!successor(Some(others[0].stamp)).abandons_snapshot(&others));
        }
    }
}
