//! Decides whose slot it is. The *owner* of a slot is the connector with the newest offset that names it. A connector
//! is a name and a `topic.prefix`, and only `offsets adopt` moves an offset to another one.
//!
//! Several offsets can name a slot: 0.9.0 and earlier left the old one behind after a rename, and a slot can be
//! dropped and created again. LSNs cannot order them: an unfinished snapshot has none, an idle slot gives several
//! offsets the same one, and a restore turns them back. Each offset therefore has a [`StartStamp`].
//!
//! Servers from one image have the same system identifier, and one server can have several host names. The offset of
//! another host therefore counts only if its position shows that it was read from this slot.

use std::sync::Arc;

use super::kept::KeptRecord;
use super::{
    HiddenNames, HorizonTracker, Mode, Offset, OffsetIdentity, OffsetStore, OtherOffset, Ownership,
    PossibleLosses, Release, SlotFacts, SnapshotState, StoredOffset,
};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::record::wall_clock_ms;
use crate::config::SourceConnector;

/// Describes the start that has stored an offset. Offsets of Debezium and of 0.6.0 or earlier have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StartStamp {
    /// The time of the start, but later than that of every offset that it has read, whatever the clocks say.
    pub(crate) started_ms: i64,
    /// The checksum of `topic.prefix`, the transforms and the column rules.
    pub(crate) routing: u32,
    /// The checksum of the configured hosts and ports. Offsets of 0.7.0 or earlier lack it.
    pub(super) host: Option<u32>,
    /// The release whose defaults the start has applied. Offsets of 0.9.0 or earlier lack it.
    pub(crate) release: Option<Release>,
}

impl StartStamp {
    /// An unknown host counts as the same.
    pub(crate) fn is_of_host(self, host: Option<u32>) -> bool {
        self.host.zip(host).is_none_or(|(own, other)| own == other)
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
    /// The offsets of other connectors, if they were read; see [`OffsetStore::load_candidates`].
    pub(crate) others: Vec<OtherOffset>,
    /// The checksum of the connector's configured hosts.
    pub(super) host: Option<u32>,
    kept: KeptRecord,
}

/// The offset from which a connector continues.
#[derive(Debug, Clone)]
pub(crate) struct Lineage {
    here: OffsetIdentity,
    pub(crate) offset: Option<Arc<Offset>>,
    /// The position in that offset.
    pub(crate) stored: Option<StoredOffset>,
    /// The connector has no offset, and a [possible owner](LoadedOffsets::possible_owners) of its slot has not
    /// finished its snapshot.
    pub(crate) follows_unfinished_snapshot: bool,
    pub(super) kept: KeptRecord,
}

impl Lineage {
    /// The hidden names that the last reset has kept; `None` if there is an offset.
    pub(crate) fn kept_names(&self) -> Option<HiddenNames> {
        self.stored
            .is_none()
            .then(|| self.kept.hidden_names(Some(&self.here)))
    }
}

/// Orders the offsets of a slot from the oldest to the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recency {
    started_ms: i64,
    /// The slot has not passed the offset.
    is_resumable: bool,
    lsn: Option<Lsn>,
}

impl LoadedOffsets {
    /// For a standby, which reads no offset.
    pub(crate) fn none(here: Location) -> Self {
        Self {
            here,
            own: None,
            others: Vec::new(),
            host: None,
            kept: KeptRecord::default(),
        }
    }

    pub(crate) fn lineage(&self, connector: &SourceConnector) -> Lineage {
        let mode = Mode::of(connector);
        let stored = self.own.as_ref().and_then(|own| own.position_in(mode));
        Lineage {
            here: self.here.identity.clone(),
            offset: self.own.clone(),
            kept: self.kept.clone(),
            follows_unfinished_snapshot: stored.is_none()
                && self
                    .possible_owners()
                    .into_iter()
                    .any(OtherOffset::has_unfinished_snapshot),
            stored,
        }
    }

    /// The offset of the slot's owner, if that is another connector. A missing slot has no owner, and the holder of
    /// an active one identifies itself.
    pub(crate) fn owner(&self) -> Option<&OtherOffset> {
        self.newer_offsets()
            .filter(|other| {
                other.stamp.is_of_host(self.host)
                    || (other.lsn.is_some() && other.lsn == self.confirmed() && !self.is_in_step())
            })
            .max_by_key(|other| self.recency(other))
    }

    /// The offsets of other hosts that fit this slot, but may as well be those of a copy of this server.
    pub(crate) fn possible_owners(&self) -> Vec<&OtherOffset> {
        self.newer_offsets()
            .filter(|other| {
                !other.stamp.is_of_host(self.host)
                    && !self.is_in_step()
                    && !self.has_passed(other.lsn)
                    && other.lsn <= Some(self.here.wal_position)
            })
            .collect()
    }

    /// The slot's confirmed LSN.
    pub(crate) fn confirmed(&self) -> Option<Lsn> {
        self.here.slot.as_ref()?.confirmed
    }

    /// Whether the slot is confirmed beyond an offset at `lsn`.
    pub(crate) fn has_passed(&self, lsn: Option<Lsn>) -> bool {
        lsn.is_some() && lsn < self.confirmed()
    }

    pub(crate) fn recency(&self, other: &OtherOffset) -> Recency {
        Recency {
            started_ms: other.stamp.started_ms,
            is_resumable: !self.has_passed(other.lsn),
            lsn: other.lsn,
        }
    }

    /// Whether `other` has used the slot after the connector, or the connector has never used it.
    pub(crate) fn is_newer_than_own(&self, other: &OtherOffset) -> bool {
        let Some(own) = self.own_of_slot() else {
            return true;
        };
        let own_ms = own.metadata.stamp.started_ms;
        if own_ms != 0 {
            return other.stamp.started_ms > own_ms;
        }
        // Debezium stores no stamp, and may have run after any offset that has one.
        let own_position = (!self.has_passed(own.lsn()), own.lsn());
        (!self.has_passed(other.lsn), other.lsn) > own_position
    }

    fn newer_offsets(&self) -> impl Iterator<Item = &OtherOffset> {
        self.others.iter().filter(|other| {
            self.has_idle_slot()
                && other.has_slot_of(&self.here.identity)
                && self.is_newer_than_own(other)
        })
    }

    fn has_idle_slot(&self) -> bool {
        let database = &self.here.identity.database;
        self.here.slot.as_ref().is_some_and(|slot| {
            slot.holder.is_none() && slot.database.as_ref().is_none_or(|name| name == database)
        })
    }

    /// The connector's offset, unless it names another slot, or only records a wait. Debezium's offsets name none.
    fn own_of_slot(&self) -> Option<&Offset> {
        self.own.as_deref().filter(|own| {
            let identity = own.metadata.identity.as_ref();
            !own.members.is_only_table_wait()
                && identity.is_none_or(|identity| identity.has_slot_of(&self.here.identity))
        })
    }

    /// Whether the connector can stream from its offset, so that no other one has consumed anything since.
    fn is_in_step(&self) -> bool {
        let (Some(own), Some(slot)) = (self.own_of_slot(), &self.here.slot) else {
            return false;
        };
        let is_streaming = own
            .stored
            .as_ref()
            .is_ok_and(|stored| stored.snapshot != SnapshotState::Unfinished);
        is_streaming && !slot.is_invalidated() && !self.has_passed(own.lsn())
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
            host: self.state.stamp.host,
            kept: self.kept.clone(),
        }
    }

    /// As [`OffsetStore::loaded_at`], but also reads the other offsets if one of them may own the slot. That takes a
    /// read of the whole topic, which an ordinary restart must not need.
    pub(crate) async fn load_candidates(
        &mut self,
        connector: &SourceConnector,
        here: Location,
    ) -> Result<LoadedOffsets, Failure> {
        let loaded = self.loaded_at(here);
        // For a connector without an offset, they were read already.
        let has_offset = self
            .loaded()
            .is_some_and(|own| !own.members.is_only_table_wait());
        let is_ordinary = loaded.is_in_step() && !connector.slot.drop_on_stop;
        if !has_offset || !loaded.has_idle_slot() || is_ordinary {
            return Ok(loaded);
        }
        self.load_others().await?;
        Ok(self.loaded_at(loaded.here))
    }

    /// Lets later offsets continue from the one in `lineage`, and initializes `ownership` from it.
    pub(crate) fn continue_from(&mut self, lineage: &Lineage, ownership: Ownership) {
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
        losses: &PossibleLosses,
    ) {
        self.state.possible_losses = losses.clone();
        self.continue_from(lineage, ownership);
        self.state.publications.switch_to(publication);
        self.state.horizon = horizon;
    }

    /// The offsets with unfinished snapshots that the connector's own offset has superseded. Without that
    /// offset, one of them would own the slot again.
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

    /// The stamp for the offsets that follow the loaded ones.
    pub(super) fn next_stamp(&self) -> StartStamp {
        let others = self.others.iter().map(|other| other.stamp);
        let loaded = self.loaded().map(|own| own.metadata.stamp);
        let stamps = others.chain(loaded);
        let later = stamps.map(|stamp| stamp.started_ms.saturating_add(1));
        StartStamp {
            started_ms: later.fold(wall_clock_ms(), i64::max),
            ..self.state.stamp
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::lsn::ResumePoint;
    use crate::offset::{Metadata, codec};

    /// An LSN of 0 stands for an unfinished snapshot.
    fn offset(name: &str, lsn: u64, started_ms: i64) -> OtherOffset {
        let mut offset = OtherOffset::for_test(name, lsn);
        offset.stamp.started_ms = started_ms;
        offset
    }

    /// For a connector without an offset, on a slot that is confirmed up to 20. The WAL ends at 50.
    fn loaded(others: Vec<OtherOffset>) -> LoadedOffsets {
        let here = Location {
            identity: offset("", 0, 0).identity,
            slot: Some(SlotFacts {
                confirmed: Lsn::new(20),
                ..SlotFacts::default()
            }),
            wal_position: Lsn::new(50).unwrap(),
        };
        LoadedOffsets {
            here,
            own: None,
            others,
            host: Some(1),
            kept: KeptRecord::default(),
        }
    }

    fn with_own(mut offsets: LoadedOffsets, own: &OtherOffset) -> LoadedOffsets {
        let metadata = Metadata {
            mode: Some(own.mode),
            identity: Some(own.identity.clone()),
            stamp: own.stamp,
            ..Metadata::default()
        };
        let draft = codec::encode(
            ResumePoint::restored(own.lsn.unwrap(), None),
            None,
            metadata,
        );
        offsets.own = Some(Arc::new(codec::decode(draft.into_members())));
        offsets
    }

    fn owner(offsets: &LoadedOffsets) -> Option<&str> {
        offsets.owner().map(|owner| owner.connector.as_str())
    }

    #[test]
    fn the_newest_offset_owns_the_slot() {
        for (case, a, b, expected) in [
            ("renamed", (10, 1), (20, 2), "b"),
            ("an idle slot", (20, 2), (20, 1), "a"),
            ("a restore", (90, 1), (20, 2), "b"),
            ("a superseded snapshot", (0, 1), (20, 2), "b"),
            ("a later snapshot", (20, 1), (0, 2), "b"),
            ("the slot was advanced", (0, 1), (10, 2), "b"),
            ("no stamps, renamed", (30, 0), (20, 0), "a"),
            ("no stamps, superseded", (20, 0), (0, 0), "a"),
            ("no stamps, started over", (0, 0), (10, 0), "a"),
        ] {
            let offsets = loaded(vec![offset("a", a.0, a.1), offset("b", b.0, b.1)]);
            assert_eq!(owner(&offsets), Some(expected), "{case}");
        }
    }

    #[test]
    fn only_an_idle_slot_of_the_same_cluster_and_database_has_an_owner() {
        let changes: [fn(&mut LoadedOffsets); 6] = [
            |offsets| offsets.others[0].identity.slot.push('2'),
            |offsets| offsets.others[0].identity.system_id.push('2'),
            |offsets| offsets.others[0].identity.database.push('2'),
            |offsets| offsets.here.slot = None,
            |offsets| offsets.here.slot.as_mut().unwrap().holder = Some("a".to_owned()),
            |offsets| offsets.here.slot.as_mut().unwrap().database = Some("b".to_owned()),
        ];
        for change in changes {
            let mut offsets = loaded(vec![offset("a", 20, 1)]);
            offsets.here.identity.timeline += 1;
            assert_eq!(owner(&offsets), Some("a"));
            change(&mut offsets);
            assert_eq!(owner(&offsets), None, "{offsets:?}");
        }
    }

    #[test]
    fn a_connector_keeps_its_slot_until_another_one_has_used_it_later() {
        for (case, own, other, is_lost) in [
            ("the new name", (20, 2), (10, 1), false),
            ("the new name after a gap", (15, 2), (10, 1), false),
            ("the earlier name", (10, 1), (20, 2), true),
            ("the earlier name of an idle slot", (20, 1), (20, 2), true),
            ("Debezium has run last", (15, 0), (10, 1), false),
            ("Debezium has run first", (15, 0), (20, 1), true),
        ] {
            let offsets = loaded(vec![offset("other", other.0, other.1)]);
            let offsets = with_own(offsets, &offset("own", own.0, own.1));
            assert_eq!(owner(&offsets).is_some(), is_lost, "{case}");
        }
        let mut of_other_slot = offset("own", 20, 2);
        of_other_slot.identity.slot.push('2');
        let offsets = with_own(loaded(vec![offset("other", 20, 1)]), &of_other_slot);
        assert_eq!(owner(&offsets), Some("other"));
    }

    #[test]
    fn an_offset_of_another_host_counts_only_at_the_slots_position() {
        for (lsn, is_owner, is_possible) in [
            (0, false, true),
            (10, false, false),
            (20, true, true),
            (30, false, true),
            (60, false, false),
        ] {
            let mut other = offset("other", lsn, 2);
            other.stamp.host = Some(2);
            let offsets = loaded(vec![other]);
            assert_eq!(owner(&offsets).is_some(), is_owner, "{lsn}");
            assert_eq!(offsets.possible_owners().is_empty(), !is_possible, "{lsn}");

            let offsets = with_own(offsets, &offset("own", 20, 1));
            assert!(owner(&offsets).is_none() && offsets.possible_owners().is_empty());
        }
    }
}
