//! Finds many names in one list of members or fields, in linear time for all of them together.

use crate::common::record::FastMap;

/// An index costs about as much as this many scans of the list, and as a scan of this many entries for each name.
const SCANS_MAX: usize = 16;

/// The searches in one list, whose names are distinct.
#[derive(Default)]
pub(super) struct NameSearch {
    /// Where a scan begins, because names are mostly wanted in the order of the list.
    next: usize,
    /// The entries that all scans have compared in vain.
    skipped: usize,
    index: Option<FastMap<Box<str>, usize>>,
}

impl NameSearch {
    /// The position of the entry with this name.
    pub(super) fn find<T>(
        &mut self,
        entries: &[T],
        name_of: impl Fn(&T) -> &str,
        name: &str,
    ) -> Option<usize> {
        if entries.len() > SCANS_MAX && self.skipped > SCANS_MAX * entries.len() {
            let index = self.index.get_or_insert_with(|| {
                entries
                    .iter()
                    .enumerate()
                    .map(|(at, entry)| (Box::from(name_of(entry)), at))
                    .collect()
            });
            return index.get(name).copied();
        }
        for at in (self.next..entries.len()).chain(0..self.next) {
            if name_of(&entries[at]) == name {
                self.next = at + 1;
                return Some(at);
            }
            self.skipped += 1;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn names_in_any_order_take_a_bounded_number_of_steps_each() {
        let names: Vec<String> = (0..2000).map(|number| number.to_string()).collect();
        let present = &names[..1000];
        let steps = Cell::new(0_usize);
        let mut search = NameSearch::default();
        for (at, name) in names.iter().enumerate().rev() {
            let found = search.find(
                present,
                |entry| {
                    steps.set(steps.get() + 1);
                    entry.as_str()
                },
                name,
            );
            assert_eq!(found, (at < present.len()).then_some(at));
        }
        assert!(steps.get() <= (SCANS_MAX + 2) * present.len());
    }

    #[test]
    fn names_in_the_order_of_the_list_need_no_index() {
        let names: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
        let mut search = NameSearch::default();
        for (at, name) in names.iter().enumerate() {
            assert_eq!(search.find(&names, String::as_str, name), Some(at));
        }
        assert!(search.index.is_none());
    }
}
