//! The line of a connector's file that leaves tables out.

use std::slice;

use super::column_mismatch::ColumnMismatch;
use crate::common::diagnostic::Step;
use crate::config::validated::{Pattern, TableFilter};

impl TableFilter {
    /// Returns the setting with which the lists select none of these `schema.table` names. There is none if
    /// `table.include.list` has no other table, because an empty list selects every table.
    pub(crate) fn removal_step(&self, instruction: &str, names: &[&str]) -> Option<Step> {
        let lists = &self.tables;
        if lists.include.is_empty() {
            let excluded = ColumnMismatch::extended(&lists.exclude, names.iter().copied());
            return Some(Step::setting(instruction, "table.exclude.list", &excluded));
        }
        let included: Vec<String> = lists
            .include
            .iter()
            .filter_map(|entry| without_names(entry, names))
            .collect();
        if included.is_empty() {
            return None;
        }
        let included = included.join(",");
        Some(Step::setting(instruction, "table.include.list", &included))
    }
}

/// Returns an entry that matches the other names that `entry` matches, or `None` if `entry` is just one of the
/// `names`. A file cannot have an exclude list beside its include list.
fn without_names(entry: &Pattern, names: &[&str]) -> Option<String> {
    let text = ColumnMismatch::extended(slice::from_ref(entry), []);
    let plain = text.replace("[.]", ".");
    let mut exceptions = String::new();
    for name in names {
        if plain.eq_ignore_ascii_case(name) {
            return None;
        }
        if entry.matches(name) {
            exceptions += &format!("(?!{}$)", ColumnMismatch::expression(name));
        }
    }
    if !exceptions.is_empty() && text.contains('|') {
        return Some(format!("{exceptions}({text})"));
    }
    Some(exceptions + &text)
}
