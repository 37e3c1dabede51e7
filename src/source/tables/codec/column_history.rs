//! The member `column_history`, in the encoding of [`packed`](super::packed).
//!
//! It is a list of tables. Each has its OID, three lists and a number for its key:
//!
//! | List | Numbers of an entry |
//! |---|---|
//! | Files | OID, file XOR OID, and 0 or the TOAST table XOR OID |
//! | Stamps | How many consecutive columns have it, and the stamp XOR the previous one |
//! | Unreviewed columns | Number |
//!
//! The key's number is 0 if it has no history. Otherwise it is the constraint XOR the OID, above four bits of flags.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::packed::{Reader, Writer};
use crate::common::table::Oid;
use crate::source::tables::known::KnownTables;
use crate::source::tables::known::column_history::ColumnHistory;
use crate::source::tables::known::key_history::KeyHistory;
use crate::source::tables::listing::{DataFile, TableStamps};

const HAS_KEY: u64 = 1;
const ALLOWS_DEFERRAL: u64 = 2;
const WAS_SWAPPED: u64 = 4;
const WAS_STREAMED_FULL: u64 = 8;
const FLAG_BITS: u32 = 4;

/// Returns `None` if no table has a history.
pub(super) fn pack(known: &KnownTables) -> Option<String> {
    let tables: Vec<_> = known
        .parts(|entry| entry.definition.as_ref()?.history.as_ref())
        .collect();
    if tables.is_empty() {
        return None;
    }
    let mut writer = Writer::default();
    let mut last_stamp = 0_u32;
    writer.size(tables.len());
    for (oid, history) in tables {
        writer.oid(oid);
        writer.size(history.stamps.files.len());
        for (&part, file) in &history.stamps.files {
            writer.oid(part);
            writer.number(file.number ^ part.0);
            writer.number(if file.toast == 0 {
                0
            } else {
                file.toast ^ part.0
            });
        }
        let runs: Vec<&[u32]> = history.stamps.columns.chunk_by(u32::eq).collect();
        writer.size(runs.len());
        for run in runs {
            writer.size(run.len());
            writer.number(run[0] ^ last_stamp);
            last_stamp = run[0];
        }
        writer.size(history.unreviewed.len());
        for number in &history.unreviewed {
            writer.number(*number);
        }
        writer.number(history.key.map_or(0, |key| pack_key(oid, key)));
    }
    Some(STANDARD.encode(&writer.bytes))
}

/// Adds the histories to the definitions in `known`. Returns `None` if `text` is invalid.
pub(super) fn unpack(text: &str, known: &mut KnownTables) -> Option<()> {
    let mut reader = Reader::of_base64(text)?;
    let mut last_stamp = 0_u32;
    for _ in 0..reader.number::<usize>()? {
        let oid = reader.oid()?;
        let files = reader.list(read_file)?;
        let mut columns = Vec::new();
        for _ in 0..reader.number::<u16>()? {
            let count: u16 = reader.number()?;
            last_stamp ^= reader.number::<u32>()?;
            columns.resize(columns.len() + usize::from(count), last_stamp);
            if columns.len() > usize::from(u16::MAX) {
                return None;
            }
        }
        let history = ColumnHistory {
            stamps: TableStamps { files, columns },
            unreviewed: reader.list(Reader::number::<u16>)?,
            key: unpack_key(oid, reader.number()?),
        };
        if let Some(definition) = &mut known.entry(oid).definition {
            definition.history = Some(history);
        }
    }
    Some(())
}

fn pack_key(oid: Oid, key: KeyHistory) -> u64 {
    (u64::from(key.constraint.0 ^ oid.0) << FLAG_BITS)
        | HAS_KEY
        | (u64::from(key.allows_deferral) * ALLOWS_DEFERRAL)
        | (u64::from(key.was_swapped) * WAS_SWAPPED)
        | (u64::from(key.was_streamed_full) * WAS_STREAMED_FULL)
}

fn unpack_key(oid: Oid, number: u64) -> Option<KeyHistory> {
    let key = KeyHistory {
        constraint: Oid(u32::try_from(number >> FLAG_BITS).ok()? ^ oid.0),
        allows_deferral: number & ALLOWS_DEFERRAL != 0,
        was_swapped: number & WAS_SWAPPED != 0,
        was_streamed_full: number & WAS_STREAMED_FULL != 0,
    };
    (number & HAS_KEY != 0).then_some(key)
}

fn read_file(reader: &mut Reader) -> Option<(Oid, DataFile)> {
    let oid = reader.oid()?;
    let number = reader.number::<u32>()? ^ oid.0;
    let toast = match reader.number::<u32>()? {
        0 => 0,
        difference => difference ^ oid.0,
    };
    Some((oid, DataFile { number, toast }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::tables::known::facts::StoredTable;

    #[test]
    fn the_history_has_its_released_value() {
        let mut without_history = KnownTables::default();
        without_history.entry(Oid(7)).definition = Some(StoredTable::default());
        assert_eq!(pack(&without_history), None);

        let file = DataFile {
            number: 9,
            toast: 10,
        };
        let mut known = without_history.clone();
        known
            .entry(Oid(7))
            .definition
            .get_or_insert_default()
            .history = Some(ColumnHistory {
            stamps: TableStamps {
                files: [(Oid(7), file)].into(),
                columns: vec![5, 5, 6],
            },
            unreviewed: [3].into(),
            key: Some(KeyHistory {
                constraint: Oid(6),
                allows_deferral: false,
                was_swapped: true,
                was_streamed_full: true,
            }),
        });
        let text = "AQcBAA4NAgIFAQMBAx0=";
        assert_eq!(pack(&known).as_deref(), Some(text));
        assert_eq!(unpack(&text[..8], &mut without_history), None);
        unpack(text, &mut without_history).unwrap();
        assert_eq!(without_history, known);
    }
}
