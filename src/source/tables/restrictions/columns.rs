//! Decides whether a column may be published, given the names that its table has hidden and published.
//!
//! A name decides, with one exception: a hidden column can take the name of a published one. So once a hidden name
//! is missing or has moved, a published name counts only if the catalog shows that it is still the same column.

use super::seen::{SeenColumn, SeenTable};
use crate::offset::{ColumnName, TableNames, Treatment};

/// Why nobody has decided on a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Doubt {
    WasHidden,
    /// The catalog shows that it is the hidden column of this name.
    Renamed(String),
    /// The hidden column of this name is missing or has moved, and nothing shows that this is another one.
    MayBeRenamed(String),
    /// The hidden column of this name may have taken a name that the accept list has for another column.
    TookAcceptedName(String),
    /// The table has lost its column list, which may have left this column out.
    MayBeUnlisted,
    /// It is new in a table that hides another column.
    New,
    /// The column of this `schema.table.column` is hidden, and has the same name.
    HiddenElsewhere(String),
}

impl Doubt {
    /// Whether something that was hidden no longer is, as opposed to a name that is merely new.
    pub(super) fn is_loss(&self) -> bool {
        !matches!(self, Self::New | Self::HiddenElsewhere(_))
    }
}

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

    /// Whether the table has hidden more of any column.
    pub(super) fn is_needed(&self) -> bool {
        self.earlier.has_column_list || self.better_hidden().next().is_some()
    }

    /// `None` if the table has published this column before.
    pub(super) fn doubt(&self, column: &SeenColumn) -> Option<Doubt> {
        let remembered = self.earlier.columns.get(&column.name);
        if remembered.is_some_and(|it| it.treatment > self.treatment) {
            return Some(Doubt::WasHidden);
        }
        let number = self.number(&column.name);
        let has_number = |it: &ColumnName| number.is_some() && it.number == number;
        if let Some((name, _)) = self.present_hidden().find(|(_, it)| has_number(it)) {
            return Some(Doubt::Renamed(name.clone()));
        }
        let is_remembered_column = self.earlier.columns.values().any(has_number);
        let may_be_renamed = |name: &String| Doubt::MayBeRenamed(name.clone());
        let Some(remembered) = remembered else {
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

    /// Whether every hidden column still exists under its name, or under another one that is hidden too.
    pub(super) fn has_every_hidden_column(&self) -> bool {
        let exists =
            |name: &str| self.seen.has(name) || self.seen.number_in_catalog(name).is_some();
        let mut unlisted = self.present_hidden();
        self.missing().next().is_none()
            && self.moved().is_none()
            && self
                .better_hidden()
                .all(|(name, it)| !it.is_dropped || exists(name))
            && unlisted.all(|(name, it)| it.treatment != Treatment::Unlisted || exists(name))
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

    /// The hidden columns that the rows lack. Those outside a column list are expected to.
    fn missing(&self) -> impl Iterator<Item = (&'a String, &'a ColumnName)> {
        let is_hidden_again = |hidden: &ColumnName| {
            self.seen.columns.iter().any(|column| {
                column.treatment.is_none_or(|it| it > self.treatment)
                    && hidden.number.is_some()
                    && self.number(&column.name) == hidden.number
            })
        };
        self.present_hidden().filter(move |(name, it)| {
            it.treatment != Treatment::Unlisted && !self.seen.has(name) && !is_hidden_again(it)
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
