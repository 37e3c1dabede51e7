//! Which earlier columns a column of a Relation message can be.
//!
//! The message has no column numbers, and the catalog may be several migrations ahead of it. Postgres never reorders
//! columns and adds them at the end, and a column that the catalog still has was not dropped. Every assignment that
//! agrees with this counts, so no position is guessed.
//!
//! Names are trusted unless they contradict the order or the catalog, because every table with a dropped column
//! would be ambiguous otherwise: a column is the earlier one of its name, or replaces it if that one has lost the name
//! since. A new name belongs to the column that has it in the catalog.

use super::names::KnownColumn;
use crate::source::tables::restrictions::stored::NumberedColumn;

#[derive(Debug, Default)]
pub(super) struct Origin<'e> {
    /// The earlier columns that it can be.
    pub(super) candidates: Vec<&'e KnownColumn>,
    pub(super) may_be_new: bool,
}

/// Returns the origin of each of the columns `now`. `catalog` is empty if it says nothing about them.
pub(super) fn origins<'e>(
    earlier: &'e [KnownColumn],
    now: &[&str],
    catalog: &[NumberedColumn],
) -> Vec<Origin<'e>> {
    let evidence = Evidence::new(earlier, now, catalog);
    if evidence.has_all_numbers() {
        let numbers = evidence.numbers.iter();
        let found = numbers.map(|number| earlier.iter().find(|it| it.0 == *number));
        return found.map(Origin::exactly).collect();
    }
    let by_name = || evidence.align(|at, from| evidence.agrees_with_names(at, from));
    let aligned = evidence.are_names_in_order().then(by_name).flatten();
    aligned
        .or_else(|| evidence.align(|_, _| true))
        .unwrap_or_else(|| evidence.without_order())
}

/// Returns, for each column, the earlier one that it is beyond doubt.
pub(super) fn settled<'e>(origins: &[Origin<'e>], now: &[&str]) -> Vec<Option<&'e KnownColumn>> {
    let settle = |(origin, name): (&Origin<'e>, &&str)| {
        let [only] = origin.candidates[..] else {
            return None;
        };
        let has_it = |it: &&Origin<'e>| it.candidates.contains(&only);
        let is_unrivalled = || origins.iter().filter(has_it).count() == 1;
        (!origin.may_be_new || (only.1 == *name && is_unrivalled())).then_some(only)
    };
    origins.iter().zip(now).map(settle).collect()
}

impl<'e> Origin<'e> {
    fn exactly(column: Option<&'e KnownColumn>) -> Self {
        Self {
            candidates: Vec::from_iter(column),
            may_be_new: column.is_none(),
        }
    }
}

struct Evidence<'e, 'n> {
    earlier: &'e [KnownColumn],
    now: &'n [&'n str],
    /// For each earlier column, its name in the catalog.
    surviving: Vec<Option<&'n str>>,
    /// For each earlier column, whether it has its name in the catalog, and a present column has that name too.
    has_kept_name: Vec<bool>,
    /// For each present column, the index of the earlier one of its name.
    namesakes: Vec<Option<usize>>,
    /// For each present column, the number that its name has in the catalog.
    numbers: Vec<Option<i16>>,
}

impl<'e, 'n> Evidence<'e, 'n> {
    fn new(earlier: &'e [KnownColumn], now: &'n [&'n str], catalog: &'n [NumberedColumn]) -> Self {
        let name_of = |column: &KnownColumn| {
            let found = catalog.iter().find(|it| Some(it.0) == column.0);
            found.map(|it| it.1.as_str())
        };
        let number_of = |name: &&str| catalog.iter().find(|it| it.1 == *name).map(|it| it.0);
        let mut numbers = Vec::from_iter(now.iter().map(number_of));
        // A number that is out of order belongs to a column that has taken the name since.
        let mut following = i16::MAX;
        for number in numbers.iter_mut().rev() {
            *number = number.filter(|it| *it < following);
            following = number.unwrap_or(following);
        }
        let namesake = |name: &&str| earlier.iter().position(|it| it.1 == *name);
        let has_kept_name = |column: &KnownColumn| {
            name_of(column).is_some_and(|name| name == column.1 && now.contains(&name))
        };
        Self {
            earlier,
            now,
            has_kept_name: earlier.iter().map(has_kept_name).collect(),
            surviving: earlier.iter().map(name_of).collect(),
            namesakes: now.iter().map(namesake).collect(),
            numbers,
        }
    }

    /// Whether the catalog has the present columns, so that numbers decide. A publication's column list may leave
    /// out others, but an earlier column that was renamed since may be one of the present ones.
    fn has_all_numbers(&self) -> bool {
        let is_accounted_for = |(column, name): (&KnownColumn, &Option<&str>)| {
            let is_renamed = name.is_some_and(|name| name != column.1);
            column.0.is_some() && (!is_renamed || self.numbers.contains(&column.0))
        };
        let mut earlier = self.earlier.iter().zip(&self.surviving);
        self.numbers.iter().all(Option::is_some) && earlier.all(is_accounted_for)
    }

    /// Whether the columns that have earlier names are in their earlier order, apart from those that the catalog
    /// shows as replacements. Otherwise names may have been swapped.
    fn are_names_in_order(&self) -> bool {
        let is_added = |number: &Option<i16>| {
            let mut earlier = self.earlier.iter();
            earlier.all(|it| it.0.is_some() && it.0 < *number)
        };
        let columns = self.namesakes.iter().zip(&self.numbers);
        let kept = columns.filter(|(_, number)| !is_added(number));
        kept.filter_map(|(namesake, _)| *namesake).is_sorted()
    }

    fn agrees_with_names(&self, at: usize, from: usize) -> bool {
        match (self.namesakes[at], self.numbers[at], self.earlier[from].0) {
            (Some(namesake), ..) => namesake == from,
            (None, ..) if self.has_kept_name[from] => false,
            (None, Some(number), Some(earlier)) => number == earlier,
            (None, ..) => true,
        }
    }

    /// Collects the origins from all assignments in which the present column `at` is the earlier column `from` only
    /// if they `fit`. `None` if there is no such assignment.
    fn align(&self, fit: impl Fn(usize, usize) -> bool) -> Option<Vec<Origin<'e>>> {
        let present = self.now.len();
        let earlier = self.earlier.len();
        let may_be_dropped = |from: usize| self.surviving[from].is_none();
        // `completes[at][from]`: the present columns from `at` on can be the earlier ones from `from` on, followed by
        // new ones.
        let mut completes = vec![vec![true; earlier + 1]; present + 1];
        for at in (0..=present).rev() {
            for from in (0..earlier).rev() {
                completes[at][from] = (may_be_dropped(from) && completes[at][from + 1])
                    || (at < present && fit(at, from) && completes[at + 1][from + 1]);
            }
        }
        if !completes[0][0] {
            return None;
        }
        // `reached[from]`: the present columns so far can use up exactly the earlier ones before `from`.
        let mut reached = vec![false; earlier + 1];
        reached[0] = true;
        let mut origins = Vec::new();
        for (at, rest) in completes.iter().skip(1).enumerate() {
            let mut origin = Origin::default();
            let mut next = vec![false; earlier + 1];
            for (from, column) in self.earlier.iter().enumerate() {
                reached[from + 1] |= reached[from] && may_be_dropped(from);
                if reached[from] && fit(at, from) && rest[from + 1] {
                    origin.candidates.push(column);
                    next[from + 1] = true;
                }
            }
            origin.may_be_new = reached[earlier];
            next[earlier] |= origin.may_be_new;
            origins.push(origin);
            reached = next;
        }
        Some(origins)
    }

    /// For columns that no assignment explains, because a publication's column list has lost one.
    fn without_order(&self) -> Vec<Origin<'e>> {
        let origin = |at: usize| {
            let earlier = self.earlier.iter().enumerate();
            let fitting = earlier.filter(|(from, _)| self.agrees_with_names(at, *from));
            Origin {
                candidates: fitting.map(|(_, column)| column).collect(),
                may_be_new: true,
            }
        };
        (0..self.now.len()).map(origin).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers the words from 1, and skips each `-`.
    fn numbered(names: &str) -> Vec<NumberedColumn> {
        let columns = (1..).zip(names.split_whitespace().map(str::to_owned));
        columns.filter(|it| it.1 != "-").collect()
    }

    #[test]
    fn a_column_is_settled_only_if_no_other_migration_explains_it() {
        // `+` is a new column, and `|` separates the possibilities.
        #[rustfmt::skip]
        let cases = [
            ("rename", "id ssn", "id tax", "id tax", "id ssn"),
            ("rename and back", "id ssn", "id tax", "id ssn", "id ssn"),
            ("rename, reuse the name", "id ssn", "id tax", "id x tax", "id ssn"),
            ("rename, drop", "id ssn", "id tax", "id", "id ssn|+"),
            ("rename, drop table", "id ssn", "id tax", "", "id ssn|+"),
            ("rename, replace", "ssn a", "tax a", "- a tax", "ssn a"),
            ("before a rename", "id ssn", "id ssn", "id tax", "id ssn"),
            ("before a replacement", "id ssn", "id ssn", "id old ssn", "id ssn"),
            ("before two drops", "id fax ssn", "id fax ssn", "id", "id fax ssn"),
            ("swap and back", "a ssn", "ssn a", "a ssn", "a ssn"),
            ("swap, drop table", "ssn a", "a ssn", "", "ssn|a|+ a|+"),
            ("chain", "ssn a", "a b", "a b", "ssn a"),
            ("copy, drop", "ssn a", "old a ssn", "- a ssn", "ssn a +"),
            ("drop, copy, drop", "id fax ssn", "id old ssn", "id - - ssn", "id fax|ssn|+ ssn|+"),
            ("the same before another", "fax ssn a", "old a ssn", "- - a ssn", "fax|ssn a +"),
            ("copy and drop a neighbor", "id a ssn", "id old ssn a", "id - ssn a", "id a ssn +"),
            ("rename a neighbor twice", "id fax ssn", "id a ssn", "id b ssn", "id fax ssn"),
            ("name of a dropped one", "a ssn", "a", "- a", "ssn"),
            ("that, rename", "a ssn", "a", "- b", "ssn"),
            ("before that", "a ssn", "a ssn", "- a", "a ssn"),
            ("drop", "ssn a", "a", "- a", "a"),
            ("drop, drop table", "ssn a", "a", "", "a"),
            ("add, drop table", "id ssn", "id ssn a", "", "id ssn +"),
            ("drop and add", "id ssn", "id a", "id - a", "id +"),
            ("that, drop another", "id b ssn", "id b a", "id - - a", "id b +"),
            ("drop another and add, rename", "fax ssn", "ssn a", "- ssn b", "ssn +"),
            ("drop and add again", "ssn a", "a ssn", "- a ssn", "a +"),
            ("drop, rename another", "ssn a", "b", "- b", "a"),
            ("shorter column list", "ssn a", "a", "ssn a", "a"),
            ("that, rename", "id ssn a", "id tax", "id x a", "id ssn|a|+"),
            ("longer column list", "- - ssn", "a ssn", "a b ssn", "+ ssn"),
        ];
        for (case, earlier, now, catalog, expected) in cases {
            let earlier = numbered(earlier).into_iter();
            let earlier = Vec::from_iter(earlier.map(|(number, name)| (Some(number), name)));
            let now = Vec::from_iter(now.split(' '));
            let origins = origins(&earlier, &now, &numbered(catalog));
            let describe = |(origin, settled): (&Origin<'_>, Option<&KnownColumn>)| {
                let names = origin.candidates.iter().map(|it| it.1.as_str());
                let is_open = origin.may_be_new && settled.is_none();
                Vec::from_iter(names.chain(is_open.then_some("+"))).join("|")
            };
            let found = origins.iter().zip(settled(&origins, &now)).map(describe);
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{case}");
        }
    }

    /// Applies every sequence of four migrations, and reads the columns after each with the final catalog.
    #[test]
    fn a_column_with_a_new_name_always_has_its_true_origin_among_the_candidates() {
        const STEPS: usize = 9;
        let start = numbered("a b c d");
        let earlier = Vec::from_iter(start.iter().map(|it| (Some(it.0), it.1.clone())));
        for mut choices in 0..STEPS.pow(4) {
            let mut columns = start.clone();
            let mut states = Vec::new();
            for step in 0..4 {
                let choice = choices % STEPS;
                choices /= STEPS;
                match choice {
                    0..4 if choice < columns.len() => drop(columns.remove(choice)),
                    4..8 if choice - 4 < columns.len() => {
                        columns[choice - 4].1 = format!("renamed{step}");
                    }
                    _ => columns.push((5 + step, format!("added{step}"))),
                }
                states.push(columns.clone());
            }
            for state in &states {
                let now = Vec::from_iter(state.iter().map(|it| it.1.as_str()));
                for (origin, (number, _)) in origins(&earlier, &now, &columns).iter().zip(state) {
                    let is_found = origin.candidates.iter().any(|it| it.0 == Some(*number));
                    assert!(is_found || (*number > 4 && origin.may_be_new), "{states:?}");
                }
            }
        }
    }
}
