//! Recognizes `ALTER COLUMN … TYPE … USING`, which can change every value of a column that keeps its type.
//!
//! That statement gives the table a new data file, and the column a new catalog row. `VACUUM FULL`, pg_repack and
//! `TRUNCATE` do only the first, and `SET NOT NULL` and `GRANT` only the second. One of each between two listings can
//! look like a rewrite.

use std::collections::BTreeMap;

use crate::common::table::Oid;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TableStamps {
    /// By the OID of the table itself, or of each partition whose rows are sent under its name.
    pub(crate) files: BTreeMap<Oid, DataFile>,
    /// In the order of the column numbers, the transaction that wrote the column's row in `pg_attrdef`, or in
    /// `pg_attribute` if it has no default. A new type replaces both rows, but `VACUUM FULL` also replaces the second
    /// if the column was added with a default. Freezing changes neither number.
    pub(crate) columns: Vec<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct DataFile {
    pub(crate) number: u32,
    /// The OID of the TOAST table, or 0 if there is none.
    pub(crate) toast: u32,
}

impl DataFile {
    /// `VACUUM FULL`, `CLUSTER` and `TRUNCATE` keep the TOAST table, and a rewrite by `ALTER TABLE` replaces it.
    fn may_be_rewrite_of(self, earlier: Self) -> bool {
        self.number != earlier.number && (self.toast == 0 || self.toast != earlier.toast)
    }
}

impl TableStamps {
    /// Whether the table or one of its partitions no longer has the file with which it was created.
    pub(crate) fn has_replaced_file(&self) -> bool {
        self.files.iter().any(|(oid, file)| file.number != oid.0)
    }

    /// Returns the positions in [`Self::columns`] of the columns that may have been rewritten since `earlier`.
    pub(crate) fn rewritten_since(&self, earlier: &Self) -> Vec<usize> {
        if !self.has_new_files(earlier) {
            return Vec::new();
        }
        self.columns
            .iter()
            .zip(&earlier.columns)
            .enumerate()
            .filter(|(_, (now, before))| now != before)
            .map(|(position, _)| position)
            .collect()
    }

    /// A rewrite replaces the file of every partition that exists at that time.
    fn has_new_files(&self, earlier: &Self) -> bool {
        let mut has_kept_part = false;
        for (oid, file) in &self.files {
            if let Some(before) = earlier.files.get(oid) {
                if !file.may_be_rewrite_of(*before) {
                    return false;
                }
                has_kept_part = true;
            }
        }
        has_kept_part || self.has_replaced_file()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of `files` has an OID, a file number and a TOAST table.
    fn stamps(files: &[(u32, u32, u32)], second_column: u32) -> TableStamps {
        TableStamps {
            files: files
                .iter()
                .map(|&(oid, number, toast)| (Oid(oid), DataFile { number, toast }))
                .collect(),
            columns: vec![700, second_column],
        }
    }

    #[test]
    fn a_rewrite_has_both_new_files_and_a_new_row_of_its_column() {
        let earlier = stamps(&[(1, 1, 10), (2, 2, 0)], 700);
        for (files, second_column, is_rewritten) in [
            (&[(1, 5, 11), (2, 6, 0)][..], 701, true),
            (&[(1, 5, 11), (2, 6, 0)], 700, false),
            (&[(1, 1, 10), (2, 2, 0)], 701, false),
            // A wider `varchar` can add a TOAST table.
            (&[(2, 2, 12)], 701, false),
            (&[(1, 5, 10)], 701, false),
            (&[(1, 1, 10), (2, 6, 0)], 701, false),
            (&[(2, 6, 0), (7, 7, 0)], 701, true),
            (&[(7, 7, 0)], 701, false),
            (&[(7, 8, 0)], 701, true),
        ] {
            let expected = if is_rewritten { vec![1] } else { Vec::new() };
            let found = stamps(files, second_column).rewritten_since(&earlier);
            assert_eq!(found, expected, "{files:?} {second_column}");
        }
    }
}
