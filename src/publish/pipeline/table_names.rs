//! Finds the table of a record that Kafka has rejected. A delivery report has room for only the
//! record's LSN and one byte, its [`TableIndex`].

use std::collections::VecDeque;

use crate::common::lsn::Lsn;
use crate::common::record::{FastMap, Origin, TableIndex};
use crate::common::table::{Oid, TableName};
use crate::records::Item;
use crate::source::row::Relation;

/// The index of every table that has none of its own. Their records are told apart by LSN.
const SHARED: TableIndex = TableIndex(TableIndex::CHUNK.0 - 1);

/// How many records with the shared index are remembered.
const RECENT_MAX: usize = 1 << 17;

/// The tables of one attempt.
#[derive(Default)]
pub(super) struct TableNames {
    /// Schema and table, by number. A renamed table gets a new number.
    names: Vec<TableName>,
    numbers: FastMap<Oid, usize>,
    /// The LSN and table number of the latest records with the shared index.
    recent: VecDeque<(Lsn, usize)>,
}

impl TableNames {
    /// The LSN, table and commit time that identify an event in errors.
    pub(super) fn origin(&mut self, item: &Item<'_>) -> Origin {
        let table = match item {
            Item::Change(change) => self.index(change.relation, item.lsn()),
            Item::Message(_) => TableIndex::NONE,
        };
        Origin {
            lsn: item.lsn(),
            table,
            committed_us: item.commit().map(|commit| commit.time_us),
        }
    }

    fn index(&mut self, relation: &Relation, lsn: Lsn) -> TableIndex {
        let number = self.numbers.entry(relation.oid).or_insert(usize::MAX);
        let known = self.names.get(*number);
        if known.is_none_or(|name| *name != relation.name) {
            *number = self.names.len();
            self.names.push(relation.name.clone());
        }
        if let Some(own) = u8::try_from(*number).ok().filter(|it| *it < SHARED.0) {
            return TableIndex(own);
        }
        if self.recent.back() != Some(&(lsn, *number)) {
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((lsn, *number));
        }
        SHARED
    }

    /// The record's `schema.table`, if that is certain. All rows of a snapshot have the same LSN.
    pub(super) fn name(&self, origin: Origin) -> Option<String> {
        let number = match origin.table {
            SHARED => {
                let mut found = self.recent.iter().filter(|(lsn, _)| *lsn == origin.lsn);
                found.next().filter(|_| found.next().is_none())?.1
            }
            TableIndex(own) if own < SHARED.0 => usize::from(own),
            _ => return None,
        };
        self.names.get(number).map(TableName::to_string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(names: &mut TableNames, oid: u32, table: &str, lsn: u64) -> Origin {
        let relation = Relation {
            oid: Oid(oid),
            name: TableName::new("s", table),
            replica_identity: b'd',
            columns: Vec::new(),
        };
        let lsn = Lsn::new(lsn).unwrap();
        Origin {
            lsn,
            table: names.index(&relation, lsn),
            committed_us: None,
        }
    }

    #[test]
    fn a_record_has_the_name_of_its_own_table_or_none() {
        let mut names = TableNames::default();
        let rows: Vec<Origin> = (1..=600)
            .map(|n| row(&mut names, n, &format!("t{n}"), n.into()))
            .collect();
        let renamed = row(&mut names, 1, "renamed", 601);
        assert_eq!(names.name(renamed).unwrap(), "s.renamed");
        for (n, origin) in (1..).zip(&rows) {
            assert_eq!(names.name(*origin), Some(format!("s.t{n}")));
        }
        for table in [TableIndex::NONE, TableIndex::POSITION, TableIndex::CHUNK] {
            assert_eq!(names.name(Origin { table, ..renamed }), None);
        }

        let in_snapshot = row(&mut names, 300, "t300", 700);
        row(&mut names, 300, "t300", 700);
        assert_eq!(names.name(in_snapshot).unwrap(), "s.t300");
        row(&mut names, 301, "t301", 700);
        assert_eq!(names.name(in_snapshot), None);

        for lsn in (1_000..).take(RECENT_MAX) {
            row(&mut names, 300, "t300", lsn);
        }
        assert_eq!(names.name(renamed), None);
    }
}
