//! Divides the selected rows of a table among statements, which bounds memory.
//!
//! Postgres keeps a large sequential scan in a small ring of buffers, but not a scan of a range of blocks. New rows
//! fill gaps in old blocks, so their range can be the whole table, and reading it would evict the application's data.

use crate::source::{BlockRange, Condition, TableSurvey};

/// The most rows in a heap block of 8 kB.
const ROWS_PER_BLOCK: u64 = 291;

/// More pieces than this are ranges of blocks, because each sequential scan reads the whole table.
const MAX_SCANS: u64 = 32;

/// Some of the selected rows in one part of a table, which one statement reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) part: usize,
    /// `None` for a sequential scan.
    blocks: Option<BlockRange>,
    /// The piece has the rows whose hash leaves `remainder` when divided by `modulus`.
    modulus: u64,
    remainder: u64,
}

impl Piece {
    /// All selected rows of a part.
    pub(super) fn whole(part: usize, survey: &TableSurvey) -> Self {
        Self {
            part,
            blocks: (!survey.is_wide).then_some(survey.blocks),
            modulus: 1,
            remainder: 0,
        }
    }

    /// Splits it into pieces of up to about `rows` selected rows. `members` is the number of partitions.
    pub(super) fn split(self, survey: &TableSurvey, members: usize, rows: u64) -> Vec<Self> {
        let count = survey.selected.div_ceil(self.modulus * rows);
        if count <= 1 {
            return vec![self];
        }
        if self.blocks.is_none() && self.modulus * count <= MAX_SCANS {
            let share = |index| Self {
                modulus: self.modulus * count,
                remainder: self.remainder + index * self.modulus,
                ..self
            };
            return (0..count).map(share).collect();
        }
        let blocks = rows * self.modulus / (ROWS_PER_BLOCK * members as u64);
        let blocks = blocks.clamp(1, u32::MAX.into()) as u32;
        let BlockRange { first, last } = self.blocks.unwrap_or(survey.blocks);
        let range = |first: u32| Self {
            blocks: Some(BlockRange {
                first,
                last: first.saturating_add(blocks - 1).min(last),
            }),
            ..self
        };
        (first..=last).step_by(blocks as usize).map(range).collect()
    }

    /// Limits the condition for the selected rows to this piece.
    pub(super) fn restrict(self, mut selected: Condition) -> Condition {
        if self.modulus > 1 {
            selected = selected.and(Condition::PlaceHash {
                modulus: self.modulus,
                remainder: self.remainder,
            });
        }
        match self.blocks {
            Some(blocks) => Condition::Blocks(blocks).and(selected),
            None => selected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pieces for a search, and those for the suspects of each.
    fn pieces(selected: u64, is_wide: bool) -> [Vec<Piece>; 2] {
        let survey = TableSurvey {
            selected,
            is_wide,
            blocks: BlockRange {
                first: 3,
                last: 9_000,
            },
            ..TableSurvey::default()
        };
        let searched = Piece::whole(0, &survey).split(&survey, 1, 500_000);
        let suspects = searched.iter().flat_map(|it| it.split(&survey, 1, 50_000));
        let suspects = suspects.collect();
        [searched, suspects]
    }

    #[test]
    fn each_row_is_in_one_piece() {
        for selected in [10, 60_000, 1_200_000, 2_500_000, 20_000_000] {
            let both = [true, false].map(|is_wide| pieces(selected, is_wide));
            for pieces in both.into_iter().flatten() {
                for (block, hash) in (3..=9_000).zip(0_u64..) {
                    let has_row = |piece: &&Piece| {
                        let has_block = |it: BlockRange| (it.first..=it.last).contains(&block);
                        piece.blocks.is_none_or(has_block)
                            && hash % piece.modulus == piece.remainder
                    };
                    assert_eq!(pieces.iter().filter(has_row).count(), 1, "{selected}");
                }
            }
        }
    }

    #[test]
    fn only_a_wide_range_is_scanned_sequentially_and_not_too_often() {
        let scans = |selected, is_wide| {
            let count = |all: Vec<Piece>| all.iter().filter(|it| it.blocks.is_none()).count();
            pieces(selected, is_wide).map(count)
        };
        assert_eq!(scans(10, false), [0, 0]);
        assert_eq!(scans(10, true), [1, 1]);
        assert_eq!(scans(1_200_000, true), [3, 24]);
        assert_eq!(scans(2_500_000, true), [5, 0]);
        assert_eq!(scans(20_000_000, true), [0, 0]);
    }
}
