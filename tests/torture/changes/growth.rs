//! Topics gain partitions, which must move no key.

use super::Changes;
use super::event::{self, Event, Op};
use super::tables::{ACCOUNTS, DOCUMENTS, ITEMS};
use crate::plan::mixed;
use crate::support::checker::{Breach, Findings};

/// Of each new topic, whether the test or walpost creates it.
const FIRST_PARTITIONS: i32 = 3;

impl Changes<'_> {
    /// Adds a partition to a topic that an earlier round has written to.
    pub(super) fn grow_topic(&mut self, round: u64) {
        let table = [ACCOUNTS, ITEMS, DOCUMENTS][mixed(self.seed ^ 0x6209, round).usize(..3)];
        let topic = format!("{}.public.{}", self.stage.scene.name, table.name);
        let partitions = self.servers.kafka.topics()[&topic] + 1;
        self.servers.kafka.grow_topic(&topic, partitions);
        self.tail.add_partitions(&topic, partitions);
    }
}

/// The history compares the partitions of a key only within a round. A truncate has no key, and may be anywhere.
pub(super) fn check(events: &[Event], findings: &mut Findings) {
    let has_moved =
        |event: &&Event| event.op != Op::Truncate && event.partition >= FIRST_PARTITIONS;
    if let Some(moved) = events.iter().find(has_moved) {
        let key = event::describe(&moved.key);
        let text = format!("{key} is in the added partition {}", moved.partition);
        findings.breach(Breach::Reordered, text);
    }
}
