//! Decides whether a column may be published, given the names that its table has hidden and published.
//!
//! A name decides, with two exceptions. A published column keeps its decision under a new name. And a hidden column can
//! take the name of a published one. So once a hidden name is missing or has moved, a published name counts only if
//! the catalog shows that it is still the same column.

use super::seen::{SeenColumn, SeenTable};
use crate::offset::{ColumnName, Doubt, TableNames, Treatment};

/// Compares the columns that have one treatment with the remembered ones that are hidden better.
pub(super) struct ColumnComparison<'a> {
    earlier: &'a TableNames,
    seen: &'a SeenTable,
    treatment: Treatment,
}

impl<'a> ColumnComparison<'a> {
    pub(super) fn new(earlier: &'a TableNames, seen: &'a SeenTable, treatment: Treatment) -> Self {
        Self {
            earlier,
            seen,
            treatment,
        }
    }

    /// Whether the table has hidden more of any column, or is meant to.
    pub(super) fn is_needed(&self) -> bool {
        self.earlier.has_column_list
            || (self.earlier.is_named_by_rule && self.treatment == Treatment::Published)
            || self.better_hidden().next().is_some()
    }

    /// `None` if the table has published this column before.
    pub(super) fn doubt(&self, column: &SeenColumn) -> Option<Doubt> {
        let remembered = self.earlier.columns.get(&column.name);
        if let Some(remembered) = remembered
            && remembered.treatment > self.treatment
        {
            return Some(Doubt::WasHidden(remembered.treatment));
        }
        let number = self.number(&column.name);
        let has_number = |it: &ColumnName| number.is_some() && it.number == number;
        if let Some((name, _)) = self.present_hidden().find(|(_, it)| has_number(it)) {
            return Some(match self.earlier.undecided.get(name) {
                None | Some(Doubt::WasHidden(_) | Doubt::HiddenElsewhere(_)) => {
                    Doubt::Renamed(name.clone())
                }
                Some(inherited) => inherited.clone(),
            });
        }
        let is_remembered_column = self.earlier.columns.values().any(has_number);
        let may_be_renamed = |name: &String| Doubt::MayBeRenamed(name.clone());
        let Some(remembered) = remembered else {
            if self.was_published_under_another_name(column) {
                return None;
            }
            let mut missing = self.missing();
            let renamed = missing.find(|(_, it)| number.is_none() || it.number.is_none());
            return Some(match renamed {
                Some((name, _)) => may_be_renamed(name),
                None if self.has_lost_column_list() => Doubt::MayBeUnlisted,
                None => Doubt::New,
            });
        };
        if let Some(name) = self.hidden_name_if_reordered() {
            return (!column.is_key).then(|| may_be_renamed(name));
        }
        if is_remembered_column {
            return None;
        }
        if number.is_some() && remembered.number.is_some() {
            return Some(Doubt::New);
        }
        let displaced = self.displaced().filter(|_| !column.is_key);
        displaced.map(may_be_renamed)
    }

    /// Whether the catalog shows that `column` is a published one that was renamed.
    pub(super) fn was_published_under_another_name(&self, column: &SeenColumn) -> bool {
        let Some(number) = self.number(&column.name) else {
            return false;
        };
        let was_published = self.earlier.columns.values().any(|remembered| {
            remembered.number == Some(number) && remembered.treatment <= self.treatment
        });
        was_published && (self.seen.is_listed || self.fits_catalog_up_to(column))
    }

    /// A waiting change is older than the catalog, which may have given its names to other columns since.
    fn fits_catalog_up_to(&self, column: &SeenColumn) -> bool {
        let columns = &self.seen.columns;
        let numbers: Vec<i16> = columns
            .iter()
            .filter_map(|column| self.number(&column.name))
            .collect();
        let has_earlier_names = columns
            .iter()
            .take_while(|earlier| earlier.name != column.name)
            .all(|earlier| self.number(&earlier.name).is_some());
        if !has_earlier_names || !numbers.is_sorted() {
            return false;
        }
        if self.missing().next().is_none() && self.moved().is_none() {
            return true;
        }
        // The names can have shifted only if one column was dropped, and another was added.
        let has_no_gap = numbers.iter().copied().eq((1_i16..).take(numbers.len()));
        let has_no_addition = numbers.iter().all(|number| {
            self.earlier
                .columns
                .values()
                .any(|remembered| remembered.number == Some(*number))
        });
        numbers.len() == columns.len()
            && numbers.len() == self.seen.catalog.len()
            && (has_no_gap || has_no_addition)
    }

    /// A hidden column that no longer exists under its name, nor under another one that is hidden too.
    pub(super) fn lost_hidden_column(&self) -> Option<&'a String> {
        let gone = self.better_hidden().find(|(name, column)| {
            (column.is_dropped || self.is_outside_column_list(name, column))
                && !self.seen.has(name)
                && self.seen.number_in_catalog(name).is_none()
        });
        let lost = gone.or_else(|| self.missing().next());
        lost.map(|(name, _)| name).or_else(|| self.moved())
    }

    fn is_outside_column_list(&self, name: &str, column: &ColumnName) -> bool {
        column.treatment == Treatment::Unlisted && !self.earlier.undecided.contains_key(name)
    }

    fn better_hidden(&self) -> impl Iterator<Item = (&'a String, &'a ColumnName)> {
        let hidden = self.earlier.hidden_columns();
        hidden.filter(|(_, it)| it.treatment > self.treatment)
    }

    fn present_hidden(&self) -> impl Iterator<Item = (&'a String, &'a ColumnName)> {
        self.better_hidden().filter(|(_, it)| !it.is_former)
    }

    /// The number of the column `name`, if it can be compared with the remembered numbers.
    fn number(&self, name: &str) -> Option<i16> {
        let is_same_table = self.earlier.oid == self.seen.oid;
        self.seen.number_in_catalog(name).filter(|_| is_same_table)
    }

    /// The hidden columns that the rows lack. Those outside a column list are expected to, and so are new ones.
    fn missing(&self) -> impl Iterator<Item = (&'a String, &'a ColumnName)> {
        let is_hidden_again = |hidden: &ColumnName| {
            self.seen.columns.iter().any(|column| {
                column.treatment.is_none_or(|it| it > self.treatment)
                    && hidden.number.is_some()
                    && self.number(&column.name) == hidden.number
            })
        };
        self.present_hidden().filter(move |(name, it)| {
            !self.is_outside_column_list(name, it)
                && self.earlier.undecided.get(*name) != Some(&Doubt::New)
                && !self.seen.has(name)
                && !is_hidden_again(it)
        })
    }

    /// A hidden name that another column has taken.
    fn moved(&self) -> Option<&'a String> {
        let mut hidden = self.present_hidden();
        let moved = hidden.find(|(name, it)| {
            let numbers = self.number(name).zip(it.number);
            numbers.is_some_and(|(now, before)| now != before)
        });
        moved.map(|(name, _)| name)
    }

    /// A hidden name whose column may now have a published name. New names explain as many missing ones.
    fn displaced(&self) -> Option<&'a String> {
        let columns = self.seen.columns.iter();
        let new = columns.filter(|it| !self.earlier.columns.contains_key(&it.name));
        let unexplained = self.missing().nth(new.count());
        unexplained.map(|(name, _)| name).or_else(|| self.moved())
    }

    /// Postgres never reorders columns, so names that are out of order were swapped, and swapped back since.
    fn hidden_name_if_reordered(&self) -> Option<&'a String> {
        let numbers = self.seen.columns.iter().filter_map(|column| {
            let remembered = self.earlier.columns.get(&column.name)?.number;
            remembered.filter(|_| remembered == self.number(&column.name))
        });
        let hidden = self.present_hidden().next();
        hidden
            .filter(|_| !numbers.is_sorted())
            .map(|(name, _)| name)
    }

    fn has_lost_column_list(&self) -> bool {
        let membership = self.seen.membership.as_ref();
        self.earlier.has_column_list && membership.is_some_and(|it| it.column_list.is_none())
    }
}
