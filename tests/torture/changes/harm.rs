//! The third oracle: a key that equalled its row before a repair still does afterwards.

use std::collections::BTreeSet;
use std::fmt::Debug;

use crate::support::checker::{Breach, Findings};

/// How the folded topics compare with one database, while no change is in flight. A key in neither set has
/// no row and no live record.
pub(super) struct Agreement<K> {
    pub(super) equal: BTreeSet<K>,
    pub(super) wrong: BTreeSet<K>,
}

impl<K: Ord + Debug> Agreement<K> {
    /// Reports the keys that have become wrong since `before`. Returns how many equal keys that has checked.
    pub(super) fn check_since(
        &self,
        before: &Self,
        database: &str,
        findings: &mut Findings,
    ) -> usize {
        for key in self.wrong.difference(&before.wrong) {
            let text = format!("a repair has made {key:?} of {database} wrong");
            findings.breach(Breach::Altered, text);
        }
        before.equal.len()
    }

    /// Leaves out the keys that a repair is allowed to harm.
    pub(super) fn excuse(&mut self, is_excused: impl Fn(&K) -> bool) {
        self.equal.retain(|key| !is_excused(key));
        self.wrong.retain(|key| !is_excused(key));
    }
}
