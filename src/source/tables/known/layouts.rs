//! The column layouts from the stream that wait for the next listing. A migration can add one for every table.

use std::collections::{BTreeMap, HashMap};

use super::MAX_LAYOUTS;
use super::facts::Layout;

#[derive(Debug, Clone, Default)]
pub(crate) struct Layouts {
    /// Each layout by its sequence number.
    by_age: BTreeMap<u64, Layout>,
    /// The sequence numbers for each [`Layout::name`], in ascending order.
    by_name: HashMap<u32, Vec<u64>>,
    next_number: u64,
}

/// What a table's columns in the stream mean for the known tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LayoutEffect {
    /// They are those of the stored definition.
    None,
    /// They wait for a listing, and the offset has no room for them.
    Pending,
    /// They wait for a listing, and the offset changes.
    Stored,
}

impl Layouts {
    /// Adds `layout` as the newest, in place of an equal one with an earlier LSN.
    pub(crate) fn push(&mut self, layout: Layout) -> LayoutEffect {
        let last_stored = self.by_age.keys().nth(MAX_LAYOUTS - 1).copied();
        let numbers = self.by_name.entry(layout.name).or_default();
        let position = numbers.iter().position(|number| {
            let earlier = &self.by_age[number];
            earlier.oid == layout.oid
                && earlier.columns == layout.columns
                && earlier.key == layout.key
        });
        let mut first_changed = self.next_number;
        if let Some(position) = position {
            first_changed = numbers.remove(position);
            self.by_age.remove(&first_changed);
        }
        numbers.push(self.next_number);
        self.by_age.insert(self.next_number, layout);
        self.next_number += 1;
        if last_stored.is_none_or(|last| first_changed <= last) {
            LayoutEffect::Stored
        } else {
            LayoutEffect::Pending
        }
    }

    /// Removes and returns the layouts with this [`Layout::name`], oldest first.
    pub(crate) fn take_named(&mut self, name: u32) -> Vec<Layout> {
        let numbers = self.by_name.remove(&name).unwrap_or_default();
        numbers
            .iter()
            .filter_map(|number| self.by_age.remove(number))
            .collect()
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&Layout) -> bool) {
        let layouts = std::mem::take(&mut self.by_age).into_values();
        *self = layouts.filter(is_kept).collect();
    }

    /// Oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Layout> {
        self.by_age.values()
    }

    /// The caller must not change the names.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Layout> {
        self.by_age.values_mut()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_age.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_age.is_empty()
    }
}

impl FromIterator<Layout> for Layouts {
    fn from_iter<I: IntoIterator<Item = Layout>>(layouts: I) -> Self {
        let mut all = Self::default();
        for layout in layouts {
            all.push(layout);
        }
        all
    }
}

impl PartialEq for Layouts {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::Oid;

    fn layout(oid: u32, lsn: u64) -> Layout {
        Layout {
            oid: Oid(oid),
            name: oid % 7,
            lsn,
            ..Layout::default()
        }
    }

    #[test]
    fn the_offset_changes_exactly_if_the_oldest_layouts_do() {
        let stored = |all: &[Layout]| all[..all.len().min(MAX_LAYOUTS)].to_vec();
        let mut layouts = Layouts::default();
        let mut model: Vec<Layout> = Vec::new();
        for step in 0..500_u32 {
            let next = layout(step * step % 211, step.into());
            let before = stored(&model);
            model.retain(|it| it.oid != next.oid);
            model.push(next.clone());
            let is_stored = layouts.push(next) == LayoutEffect::Stored;
            assert_eq!(is_stored, stored(&model) != before, "step {step}");
            if step.is_multiple_of(90) {
                let named = Vec::from_iter(model.extract_if(.., |it| it.name == 1));
                assert_eq!(layouts.take_named(1), named);
                model.retain(|it| it.oid != Oid(4));
                layouts.retain(|it| it.oid != Oid(4));
            }
            assert!(layouts.iter().eq(&model), "step {step}");
        }
    }
}
