//! Hashes of keys and values. A *cell* has 31 bits of a value's hash, and one bit for whether it can be
//! omitted: in a record, it may stand for an unchanged TOAST value; in a row, it may be such a value.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use super::scratch::OLD_KEY;
use crate::postgres::row::{Cell, Tuple};

/// Takes the place of a hash for null, and for no other value.
const NULL: u32 = 0;

/// Keyed at random, so that a hash on disk reveals nothing and a collision does not repeat.
#[derive(Clone, Default)]
pub(super) struct Hashes([RandomState; 2]);

impl Hashes {
    pub(super) fn key(&self, table: u32, key: &[u8]) -> u128 {
        let [high, low] = self.0.each_ref().map(|state| {
            let mut hasher = state.build_hasher();
            hasher.write_u32(table);
            hasher.write(key);
            hasher.finish()
        });
        u128::from(high) << 64 | u128::from(low)
    }

    /// Differs from each [`Hashes::key`], because no table has the complement of another's number.
    pub(super) fn old_key(&self, table: u32, partition: i32, bytes: &[u8]) -> u128 {
        self.key(
            !table,
            &[partition.to_be_bytes().as_slice(), bytes].concat(),
        )
    }

    pub(super) fn encoding(&self, bytes: &[u8]) -> u32 {
        let mut hasher = self.0[0].build_hasher();
        hasher.write(bytes);
        hasher.finish() as u32
    }

    /// A hash of the row's key columns, which needs no conversion.
    pub(super) fn row(&self, row: Tuple<'_>, key_positions: &[usize]) -> u32 {
        let mut hasher = self.0[0].build_hasher();
        for &position in key_positions {
            if let Cell::Text(text) = row.cell(position) {
                hasher.write(text);
            }
            hasher.write_u8(0);
        }
        (hasher.finish() as u32).min(OLD_KEY - 1)
    }

    pub(super) fn cell(&self, value: &str, can_be_omitted: bool) -> u32 {
        let hash = match value {
            "null" => NULL,
            _ => (self.encoding(value.as_bytes()) >> 1).max(NULL + 1),
        };
        hash << 1 | u32::from(can_be_omitted)
    }
}

pub(super) fn can_be_omitted(cell: u32) -> bool {
    cell & 1 == 1
}

pub(super) fn is_null(cell: u32) -> bool {
    cell >> 1 == NULL
}

pub(super) fn have_same_value(one: u32, other: u32) -> bool {
    one >> 1 == other >> 1
}
