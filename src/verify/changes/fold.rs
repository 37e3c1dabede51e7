//! Folds the records of each key as a consumer would, and compares the result with the key's row. Pure.
//!
//! If the file sets `unavailable.value.placeholder`, a placeholder stands for the value in the key's previous record.
//! Otherwise a last record with a placeholder is stale. A record's null equals NULL, whatever the column's default.
//! Records without a key are ignored, so a truncate leaves orphaned keys even if its event is published.
//!
//! Only the table's present columns are compared, and a column that a record lacks counts as null. If a transform sends
//! all partitions of a table to one topic, the rows of a dropped or detached partition are orphaned.

use smallvec::SmallVec;

use super::cells::{can_be_omitted, have_same_value, is_null};
use super::report::KeyStatus;
use super::risks::Risk;
use super::scratch::{Entry, Kind, OLD_KEY};
use crate::common::record::FastMap;

/// The keys of one bucket.
#[derive(Default)]
pub(super) struct Fold {
    keys: FastMap<u128, Key>,
}

#[derive(Default)]
struct Key {
    table: u32,
    is_old: bool,
    /// Its kind, and the cells of each of its encodings. A snapshot would publish the first.
    row: Option<(Kind, Vec<u32>)>,
    /// The [`Entry::encoding`] of each row. Merged partitions can share a key.
    row_hashes: SmallVec<u32, 1>,
    logs: SmallVec<Log, 1>,
    /// `Some` if it has records from during the comparison: for each column that all of them may omit, the cell
    /// that they have in its place.
    later: Option<Vec<Option<u32>>>,
}

/// A key's last record in one partition and with one encoding. Compaction keeps each of these.
struct Log {
    encoding: u32,
    kind: Kind,
    position: (i32, i64),
    /// For each column, its cell and the last one that was certainly a value.
    cells: Vec<[u32; 2]>,
}

/// The result for one key.
#[derive(Debug, PartialEq)]
pub(super) struct Finding {
    pub(super) table: u32,
    pub(super) key: u128,
    /// Its table can no longer have this key.
    pub(super) is_old: bool,
    pub(super) state: KeyStatus,
    pub(super) risk: Risk,
    /// The stale or incomplete ones.
    pub(super) columns: Vec<usize>,
    /// Of the last record in each of its logs.
    pub(super) positions: SmallVec<(i32, i64), 1>,
    /// By these, its rows are found again.
    pub(super) row_hashes: SmallVec<u32, 1>,
}

impl Fold {
    fn key(&mut self, entry: &Entry<'_>) -> &mut Key {
        let key = self.keys.entry(entry.key).or_default();
        key.table = entry.table;
        key.is_old = entry.encoding == OLD_KEY;
        key
    }

    pub(super) fn add_row(&mut self, entry: &Entry<'_>) {
        let key = self.key(entry);
        key.row_hashes.push(entry.encoding);
        let (_, cells) = key.row.get_or_insert((entry.kind, Vec::new()));
        cells.extend_from_slice(entry.cells);
    }

    /// A record from before the comparison, in the order of its partition.
    pub(super) fn add_record(&mut self, entry: &Entry<'_>) {
        let logs = &mut self.key(entry).logs;
        let mut log = Log {
            encoding: entry.encoding,
            kind: entry.kind,
            position: entry.position,
            cells: entry.cells.iter().map(|cell| [*cell; 2]).collect(),
        };
        let is_same =
            |it: &&mut Log| (it.position.0, it.encoding) == (entry.position.0, entry.encoding);
        let Some(earlier) = logs.iter_mut().find(is_same) else {
            return logs.push(log);
        };
        for ([last, known], [_, before]) in log.cells.iter_mut().zip(&earlier.cells) {
            if can_be_omitted(*last) {
                *known = *before;
            }
        }
        *earlier = log;
    }

    /// A record that has arrived during the comparison.
    pub(super) fn add_later_record(&mut self, entry: &Entry<'_>) {
        let later = &mut self.key(entry).later;
        let omitted = later.get_or_insert_with(|| entry.cells.iter().copied().map(Some).collect());
        omitted.truncate(entry.cells.len());
        for (placeholder, cell) in omitted.iter_mut().zip(entry.cells) {
            if !can_be_omitted(*cell) {
                *placeholder = None;
            }
        }
    }

    /// Empties the fold. `has_every_row` says whether a table's topic should have a record for each row,
    /// and `width` how many columns its records have.
    pub(super) fn drain(
        &mut self,
        has_every_row: impl Fn(u32) -> bool,
        width: impl Fn(u32) -> usize,
    ) -> impl Iterator<Item = Finding> {
        self.keys.drain().filter_map(move |(hash, mut key)| {
            key.forget_deleted_encodings();
            let (state, columns) = key.judge(has_every_row(key.table));
            let is_deleted = state == KeyStatus::Equal && key.row.is_none();
            (!is_deleted).then(|| Finding {
                table: key.table,
                key: hash,
                is_old: key.is_old,
                state,
                risk: key.risk(width(key.table)),
                columns,
                positions: key.logs.iter().map(|log| log.position).collect(),
                row_hashes: key.row_hashes,
            })
        })
    }
}

impl Key {
    /// The tombstone of an old key says nothing of the row's record under its new key, unless it follows that.
    fn forget_deleted_encodings(&mut self) {
        let Some(live) = self.logs.iter().find(|it| it.kind != Kind::Deleted) else {
            return;
        };
        let encoding = live.encoding;
        let (partition, offset) = live.position;
        self.logs.retain(|log| {
            let follows = log.position.0 == partition && log.position.1 > offset;
            log.kind != Kind::Deleted || log.encoding == encoding || follows
        });
    }

    fn risk(&self, width: usize) -> Risk {
        let has = |kind: Kind| self.logs.iter().any(|log| log.kind == kind);
        let mut risk = Risk {
            is_unmarked: has(Kind::Unmarked),
            is_contested: self.row.is_some() && has(Kind::Unusable),
            ..Risk::default()
        };
        let Some((Kind::Live, row)) = &self.row else {
            return risk;
        };
        for (at, &published) in row.iter().take(width).enumerate() {
            let mut encodings = row[at..].iter().step_by(width);
            let gets_default = !is_null(published) && encodings.any(|cell| is_null(*cell));
            if !gets_default {
                continue;
            }
            risk.loses_null |= self.logs.is_empty();
            for log in &self.logs {
                let last = log.cells.get(at).map(|[last, _]| *last);
                risk.loses_null |= last.is_none_or(|last| !have_same_value(last, published));
                risk.has_right_null |= last.is_some_and(is_null);
            }
        }
        risk
    }

    fn judge(&self, has_every_row: bool) -> (KeyStatus, Vec<usize>) {
        let (state, columns) = self.judge_records(has_every_row);
        let is_oversized = matches!(self.row, Some((Kind::Oversized, _)));
        if is_oversized && (state.needs_row() || state == KeyStatus::Expired) {
            return (KeyStatus::Poison, Vec::new());
        }
        (state, columns)
    }

    fn judge_records(&self, has_every_row: bool) -> (KeyStatus, Vec<usize>) {
        if let Some(omitted) = &self.later {
            return self.judge_changed(omitted);
        }
        let mut results = self.logs.iter().map(|log| self.judge_log(log));
        let Some(first) = results.next() else {
            let state = match self.row {
                Some((Kind::Unusable, _)) => KeyStatus::Poison,
                _ if !has_every_row => KeyStatus::Expired,
                _ => KeyStatus::Missing,
            };
            return (state, Vec::new());
        };
        // The order of the logs does not matter if all are right, or all are wrong.
        let agrees = |other: KeyStatus| {
            other == first.0 || (other.is_difference() && first.0.is_difference())
        };
        if results.all(|(state, _)| agrees(state)) {
            first
        } else {
            (KeyStatus::Unordered, Vec::new())
        }
    }

    /// The later records have the key's present state, except for the values that all of them omit. The earlier
    /// records must prove each of those values.
    fn judge_changed(&self, omitted: &[Option<u32>]) -> (KeyStatus, Vec<usize>) {
        let mut unproven = Vec::new();
        for (at, placeholder) in omitted.iter().enumerate() {
            if placeholder.is_some_and(|cell| self.is_unproven(at, cell)) {
                unproven.push(at);
            }
        }
        // An old key never has a row. If it is changed, its table is compared again.
        if unproven.is_empty() || self.is_old {
            return (KeyStatus::Changed, Vec::new());
        }
        if let [log] = &self.logs[..]
            && let (KeyStatus::Stale, mut columns) = self.judge_log(log)
        {
            columns.retain(|at| unproven.contains(at));
            if !columns.is_empty() {
                return (KeyStatus::Stale, columns);
            }
        }
        (KeyStatus::Incomplete, unproven)
    }

    /// Whether the earlier records leave the value of column `at` in doubt, where the later ones have `placeholder`.
    fn is_unproven(&self, at: usize, placeholder: u32) -> bool {
        let Some((_, row)) = &self.row else {
            // The row has arrived after the table was read. A consumer keeps an orphan's value, except for a null.
            return !is_null(placeholder) && self.logs.iter().any(|log| log.kind != Kind::Deleted);
        };
        let Some(&value) = row.get(at) else {
            // The row cannot be converted, so there is no value to compare.
            return !is_null(placeholder);
        };
        if !can_be_omitted(value) || have_same_value(value, placeholder) {
            return false;
        }
        let has_value = |log: &Log| {
            let cells = log.cells.get(at);
            cells.is_some_and(|[_, known]| have_same_value(*known, value))
        };
        self.logs.is_empty() || !self.logs.iter().all(has_value)
    }

    fn judge_log(&self, log: &Log) -> (KeyStatus, Vec<usize>) {
        let state = match (&self.row, log.kind) {
            (_, Kind::Unusable) => KeyStatus::Foreign,
            (None, Kind::Deleted) => KeyStatus::Equal,
            (None, _) => KeyStatus::Orphaned,
            (Some((Kind::Unusable, _)), _) => KeyStatus::Poison,
            (Some(_), Kind::Deleted) => KeyStatus::Missing,
            (Some((_, row)), _) => return compare(row, &log.cells),
        };
        (state, Vec::new())
    }
}

/// `row` has one cell for each column, once for each of its encodings.
fn compare(row: &[u32], record: &[[u32; 2]]) -> (KeyStatus, Vec<usize>) {
    let mut stale = Vec::new();
    let mut incomplete = Vec::new();
    for (at, &[last, known]) in record.iter().enumerate() {
        let mut encodings = row[at..].iter().step_by(record.len());
        if encodings.any(|cell| have_same_value(*cell, last)) {
            continue;
        }
        if !can_be_omitted(last) || !can_be_omitted(row[at]) {
            stale.push(at);
        } else if can_be_omitted(known) {
            incomplete.push(at);
        } else if !have_same_value(known, row[at]) {
            stale.push(at);
        } else if is_null(last) {
            // A consumer keeps its value for a placeholder, but takes null for NULL.
            incomplete.push(at);
        }
    }
    if !stale.is_empty() {
        (KeyStatus::Stale, stale)
    } else if !incomplete.is_empty() {
        (KeyStatus::Incomplete, incomplete)
    } else {
        (KeyStatus::Equal, Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words such as `1aB`: partition 1, or 2 for another encoding, and a letter for each column.
    /// A capital can be omitted, `n` is null, `-` is a delete, `!` is unusable, and `+` begins an oversized row.
    fn add(words: &str, mut add: impl FnMut(&Entry<'_>)) {
        for (offset, word) in words.split_whitespace().enumerate() {
            let columns = word.trim_start_matches(|it: char| it.is_ascii_digit());
            let cell = |it: u8| {
                u32::from(it.to_ascii_lowercase() ^ b'n') << 1 | u32::from(it.is_ascii_uppercase())
            };
            let (kind, cells) = match columns {
                "-" => (Kind::Deleted, Vec::new()),
                "!" => (Kind::Unusable, Vec::new()),
                _ if columns.starts_with('+') => {
                    (Kind::Oversized, columns.bytes().skip(1).map(cell).collect())
                }
                _ => (Kind::Live, columns.bytes().map(cell).collect()),
            };
            add(&Entry {
                key: 1,
                table: 0,
                kind,
                position: (i32::from(word.starts_with('1')), offset as i64),
                encoding: u32::from(word.starts_with('2')),
                cells: &cells,
            });
        }
    }

    fn find(row: &str, records: &str, later: &str, has_every_row: bool) -> Option<Finding> {
        let mut fold = Fold::default();
        add(row, |entry| fold.add_row(entry));
        add(records, |entry| fold.add_record(entry));
        add(later, |entry| fold.add_later_record(entry));
        fold.drain(|_| has_every_row, |_| 2).next()
    }

    fn judge(row: &str, records: &str, later: &str, has_every_row: bool) -> String {
        let finding = find(row, records, later, has_every_row);
        finding.map_or(String::new(), |it| {
            let columns = it.columns.iter().map(usize::to_string);
            it.state.label().to_owned() + &String::from_iter(columns)
        })
    }

    #[test]
    fn each_history_has_its_state() {
        // `P` is a placeholder, and `N` a null that may be one.
        for (row, records, later, expected) in [
            ("ab", "xy ab", "", "equal"),
            ("ab", "ab ax", "", "stale1"),
            ("ab", "", "", "missing"),
            ("ab", "ab -", "", "missing"),
            ("", "ab", "", "orphaned"),
            ("", "ab - -", "", ""),
            ("ab ax", "ax", "", "equal"),
            ("aB", "xb yP aP", "", "equal"),
            ("aB", "xb ay aP", "", "stale1"),
            ("aB", "aP", "", "incomplete1"),
            ("aB", "xP", "", "stale0"),
            ("aB", "ab - aP", "", "incomplete1"),
            ("aP", "ab aP", "", "equal"),
            ("an", "ab aN", "", "equal"),
            ("ab", "ab aN", "", "stale1"),
            ("aB", "ab aN", "", "incomplete1"),
            ("aB", "ax aN", "", "stale1"),
            ("ad an", "aN", "", "equal"),
            ("!", "", "", "poison"),
            ("!", "ab", "", "poison"),
            ("+ab", "", "", "poison"),
            ("+ab", "ax", "", "poison"),
            ("+aB", "aP", "", "poison"),
            ("+ab", "ab", "", "equal"),
            ("+ab", "", "ax", "changed"),
            ("ab", "ab !", "", "foreign"),
            ("", "!", "", "foreign"),
            ("ab", "! ab", "", "equal"),
            ("ab", "0ab 1ab", "", "equal"),
            ("ab", "0xy 1ab", "", "unordered"),
            ("", "0ab 1-", "", "unordered"),
            ("", "ab 2-", "", "unordered"),
            ("ab", "2ab ab 2-", "", "unordered"),
            ("ab", "2ab 2- ab", "", "equal"),
            ("ab", "2ab 2- 1ab", "", "equal"),
            ("", "2ab 2- 1ab", "", "orphaned"),
            ("", "0ab 1xy", "", "orphaned"),
            ("ab", "0xb 1-", "", "stale0"),
            ("ab", "", "ab", "changed"),
            ("", "ab", "-", "changed"),
            ("aB", "xy", "ab aP", "changed"),
            ("aB", "xy", "- aP", "changed"),
            ("an", "xy", "aN", "changed"),
            ("aB", "xb", "aP", "changed"),
            ("aB", "xy", "zP aP", "stale1"),
        ] {
            assert_eq!(
                judge(row, records, later, true),
                expected,
                "{row} | {records} | {later}"
            );
        }
    }

    #[test]
    fn earlier_records_must_prove_a_value_that_later_ones_omit() {
        for (row, records, later, expected) in [
            // A row moves onto an orphaned key, after or before the table is read.
            ("", "xy", "aP", "incomplete1"),
            ("aB", "xy", "aP", "stale1"),
            ("aB", "0xy 1xy", "aP", "incomplete1"),
            ("aB", "0xb 1xy", "aP", "incomplete1"),
            ("aB", "", "aP", "incomplete1"),
            ("aB", "", "aN", "incomplete1"),
            ("aB", "ab -", "aP", "incomplete1"),
            ("aB", "xP", "aP", "incomplete1"),
            ("!", "xy", "aP", "incomplete1"),
        ] {
            let state = judge(row, records, later, true);
            assert_eq!(state, expected, "{row} | {records} | {later}");
        }
    }

    #[test]
    fn ordinary_writes_only_change_a_key() {
        for (row, records, later) in [
            ("aB", "xb yP", "aP"),
            ("aB", "0xb 1yb", "aP"),
            ("aB", "ab", "aN"),
            ("aB", "", "xb aP"),
            ("an", "", "aN"),
            ("aP", "", "aP"),
            ("", "xy", "aP -"),
            ("", "xy", "- aP"),
            ("", "xy", "ab aP"),
            ("", "xy", "aN"),
            ("", "xy -", "aP"),
            ("", "", "aP"),
        ] {
            let state = judge(row, records, later, true);
            assert_eq!(state, "changed", "{row} | {records} | {later}");
        }
    }

    #[test]
    fn an_old_key_with_a_later_placeholder_is_changed() {
        let mut fold = Fold::default();
        add("xy", |entry| fold.add_record(entry));
        add("aP", |entry| fold.add_later_record(entry));
        fold.keys.get_mut(&1).unwrap().is_old = true;
        let found = fold.drain(|_| true, |_| 2).next().unwrap();
        assert_eq!(found.state, KeyStatus::Changed);
    }

    #[test]
    fn only_a_key_without_any_record_can_have_expired() {
        let states = [("ab", ""), ("!", ""), ("ab", "-"), ("", "ab")];
        let states = states.map(|(row, records)| judge(row, records, "", false));
        assert_eq!(states, ["expired", "poison", "missing", "orphaned"]);
    }

    #[test]
    fn a_null_is_at_risk_unless_the_records_have_the_default_already() {
        // `d` is the default.
        for (row, records, expected) in [
            ("ad an", "an", true),
            ("ad an", "", true),
            ("ad an", "0ad 1an", true),
            ("ad an", "an ad", false),
            ("an an", "an", false),
            ("ad", "an", false),
        ] {
            let risk = find(row, records, "", false).unwrap().risk;
            assert_eq!(risk.loses_null, expected, "{row} | {records}");
        }
    }

    #[test]
    fn a_differing_key_is_withheld_only_for_a_null_in_its_last_record() {
        for (records, expected) in [
            ("xn", true),
            ("xN", true),
            ("xd", false),
            ("an ax", false),
            ("an -", false),
            ("", false),
        ] {
            let found = find("ad an", records, "", true).unwrap();
            assert_eq!(found.risk.protects_null(found.state), expected, "{records}");
        }
    }

    #[test]
    fn a_foreign_key_is_contested_only_if_it_has_a_row() {
        let risks = ["ab", ""].map(|row| find(row, "!", "", true).unwrap().risk);
        assert_eq!(risks.map(|it| it.is_contested), [true, false]);
    }
}
