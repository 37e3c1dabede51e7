//! The member `migrations`: the definitions and the marks, which must stay small with thousands of columns.
//!
//! `packed` is the base64 of unsigned LEB128 numbers. It has four lists, each after its length:
//!
//! | List | Numbers of an entry |
//! |---|---|
//! | Tables | OID, file XOR OID, `hides_columns`, `key_schemas`, and the lists of columns, key columns and partitions |
//! | Marks | OID, a bit for each cause, LSN, and the flags `has_snapshot_begun` (1) and `was_snapshot_queued` (2) |
//! | Enums and composite types | OID, count, hash |
//! | Layouts | OID, name, LSN, and the lists of columns and key columns |
//!
//! Each OID and LSN is XORed with the previous one. A column is its name plus 65,536 times its type's position in
//! `types`, counted from 1. A smaller number repeats the column that was written at that position, counted from 0.
//!
//! `destinations` is a further list in the same encoding, apart from `packed` so that 0.8.0 ignores it. An entry has the
//! OID, the hashes of the table's name, topic, key and drops, and the list of former topics. Each of those has the hashes
//! of its topic, key and drops, and `has_old_keys`. Each hash of a key or of drops is XORed with the previous one.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::common::varint;
use crate::common::xid::Xid;
use crate::observability::{ComparisonVerdict, LastComparison, MarkCause};
use crate::source::change_events::publication::Operations;
use crate::source::tables::known::destination::{FormerTopic, StoredDestination};
use crate::source::tables::known::entry::Mark;
use crate::source::tables::known::facts::{ColumnFact, ColumnType, Layout, StoredTable, TypeFact};
use crate::source::tables::known::options::PublicationOptions;
use crate::source::tables::known::{KnownTables, MAX_LAYOUTS};
use crate::source::tables::listing::Destination;

const NAMES: usize = 1 << 16;

#[derive(Serialize, Deserialize)]
pub(super) struct Migrations {
    publication: String,
    /// The bits of the publication's operations, the transaction that last changed its options, and the bits of the
    /// operations that the connector did not skip.
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<(u8, u32, u8)>,
    /// The type OID and the type modifier of each distinct column type. The packed columns refer to them by
    /// position.
    types: Vec<(Oid, i32)>,
    packed: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    destinations: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_comparison: Option<EncodedComparison>,
}

#[derive(Serialize, Deserialize)]
struct EncodedComparison {
    timestamp_seconds: i64,
    #[serde(with = "EncodedVerdict")]
    verdict: ComparisonVerdict,
    tables: u64,
    all_tables: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ComparisonVerdict", rename_all = "snake_case")]
enum EncodedVerdict {
    Different,
    PartlyVerified,
    Verified,
}

impl Migrations {
    pub(super) fn of(state: &KnownTables) -> Self {
        let tables = Vec::from_iter(state.parts(|it| it.definition.as_ref()));
        let marks = Vec::from_iter(state.parts(|it| it.mark.as_ref()));
        let mut writer = Writer::default();
        writer.size(tables.len());
        for (oid, table) in &tables {
            writer.table(*oid, table);
        }
        writer.size(marks.len());
        for (oid, mark) in &marks {
            writer.oid(*oid);
            writer.number(encode_causes(&mark.causes, mark.unknown_bits));
            writer.lsn(mark.lsn);
            let flags = u8::from(mark.has_snapshot_begun) + 2 * u8::from(mark.was_snapshot_queued);
            writer.number(if mark.is_progress_deferred { 0 } else { flags });
        }
        writer.size(state.types.len());
        for (oid, fact) in &state.types {
            writer.oid(*oid);
            writer.size(fact.count);
            writer.number(fact.hash);
        }
        writer.size(state.layouts.len().min(MAX_LAYOUTS));
        for layout in state.layouts.iter().take(MAX_LAYOUTS) {
            writer.oid(layout.oid);
            writer.number(layout.name);
            writer.lsn(layout.lsn);
            writer.columns(&layout.columns);
            writer.columns(&layout.key);
        }
        Self {
            publication: state.publication.clone(),
            options: state.options.map(|options| {
                (
                    options.operations.bits(),
                    options.xid.as_u32(),
                    options.wanted.bits(),
                )
            }),
            types: writer
                .types
                .iter()
                .map(|it| (it.oid, it.modifier))
                .collect(),
            packed: STANDARD.encode(&writer.bytes),
            destinations: pack_destinations(state),
            last_comparison: state.last_comparison.as_ref().map(|it| EncodedComparison {
                timestamp_seconds: it.timestamp_seconds,
                verdict: it.verdict,
                tables: it.tables,
                all_tables: it.all_tables,
            }),
        }
    }

    /// Returns `None` if the packed numbers are invalid.
    pub(super) fn add_to(self, state: &mut KnownTables) -> Option<()> {
        let mut reader = Reader {
            bytes: STANDARD.decode(&self.packed).ok()?.into_iter(),
            types: self.types,
            ..Reader::default()
        };
        let tables: Vec<_> = reader.list(Reader::table)?;
        for (oid, table) in tables {
            state.entry(oid).definition = Some(table);
        }
        let marks: Vec<_> = reader.list(Reader::mark)?;
        for (oid, mark) in marks {
            *state.add_mark(oid) = mark;
        }
        state.types = reader.list(Reader::type_fact)?;
        state.layouts = reader.list(Reader::layout)?;
        if let Some(packed) = &self.destinations {
            unpack_destinations(packed, state)?;
        }
        state.publication = self.publication;
        state.options = self.options.map(|(bits, xid, wanted)| PublicationOptions {
            operations: Operations::from_bits(bits),
            xid: Xid::new(xid),
            wanted: Operations::from_bits(wanted),
            is_restored: true,
        });
        state.last_comparison = self.last_comparison.map(|it| LastComparison {
            timestamp_seconds: it.timestamp_seconds,
            verdict: it.verdict,
            tables: it.tables,
            all_tables: it.all_tables,
        });
        Some(())
    }
}

fn pack_destinations(state: &KnownTables) -> Option<String> {
    let tables =
        Vec::from_iter(state.parts(|entry| entry.definition.as_ref()?.destination.as_ref()));
    if tables.is_empty() {
        return None;
    }
    let mut writer = Writer::default();
    writer.size(tables.len());
    for (oid, stored) in tables {
        writer.oid(oid);
        writer.number(stored.name);
        writer.destination(stored.current);
        writer.size(stored.former.len());
        for former in &stored.former {
            writer.destination(former.destination);
            writer.number(former.has_old_keys);
        }
    }
    Some(STANDARD.encode(&writer.bytes))
}

fn unpack_destinations(packed: &str, state: &mut KnownTables) -> Option<()> {
    let mut reader = Reader::of_base64(packed)?;
    let tables: Vec<_> = reader.list(Reader::stored_destination)?;
    for (oid, stored) in tables {
        state.entry(oid).definition.as_mut()?.destination = Some(stored);
    }
    Some(())
}

/// `unknown_bits` are those that [`MarkCause::Unknown`] was read from, or 0 if a move has not kept them.
pub(super) fn encode_causes(causes: &BTreeSet<MarkCause>, unknown_bits: u64) -> u64 {
    let bits = causes.iter().map(|cause| match cause {
        MarkCause::Unknown if unknown_bits != 0 => unknown_bits,
        _ => bit(*cause),
    });
    bits.sum()
}

pub(super) fn decode_causes(bits: u64) -> BTreeSet<MarkCause> {
    MarkCause::ALL
        .into_iter()
        .filter(|cause| bits & bit(*cause) != 0)
        .chain((unknown_bits(bits) != 0).then_some(MarkCause::Unknown))
        .collect()
}

fn unknown_bits(bits: u64) -> u64 {
    bits & !MarkCause::ALL.into_iter().map(bit).sum::<u64>()
}

fn bit(cause: MarkCause) -> u64 {
    1 << (cause as u32)
}

#[derive(Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    types: Vec<ColumnType>,
    type_positions: BTreeMap<ColumnType, usize>,
    positions: BTreeMap<ColumnFact, usize>,
    last_oid: Oid,
    last_lsn: u64,
    last_key: u32,
    last_drops: u32,
}

impl Writer {
    pub(super) fn number(&mut self, number: impl Into<u64>) {
        varint::write_unsigned(&mut self.bytes, number.into());
    }

    pub(super) fn size(&mut self, size: usize) {
        self.number(size as u64);
    }

    pub(super) fn oid(&mut self, oid: Oid) {
        self.number(oid.0 ^ self.last_oid.0);
        self.last_oid = oid;
    }

    fn lsn(&mut self, lsn: u64) {
        self.number(lsn ^ self.last_lsn);
        self.last_lsn = lsn;
    }

    fn destination(&mut self, destination: Destination) {
        self.number(destination.topic);
        self.number(destination.key ^ self.last_key);
        self.last_key = destination.key;
        self.number(destination.drops ^ self.last_drops);
        self.last_drops = destination.drops;
    }

    fn columns(&mut self, columns: &[ColumnFact]) {
        self.size(columns.len());
        for column in columns {
            if let Some(&position) = self.positions.get(column) {
                self.size(position);
                continue;
            }
            let position = self.positions.len();
            if position < NAMES {
                self.positions.insert(*column, position);
            }
            let next = self.types.len();
            let index = *self
                .type_positions
                .entry(column.column_type)
                .or_insert(next);
            if index == next {
                self.types.push(column.column_type);
            }
            self.size((index + 1) * NAMES + usize::from(column.name));
        }
    }

    fn table(&mut self, oid: Oid, table: &StoredTable) {
        self.oid(oid);
        self.number(table.file ^ oid.0);
        self.number(table.hides_columns);
        self.number(table.key_schemas);
        self.columns(&table.columns);
        self.columns(&table.key);
        self.size(table.partitions.len());
        for partition in &table.partitions {
            self.oid(*partition);
        }
    }
}

#[derive(Default)]
pub(super) struct Reader {
    bytes: std::vec::IntoIter<u8>,
    types: Vec<(Oid, i32)>,
    columns: Vec<ColumnFact>,
    last_oid: Oid,
    last_lsn: u64,
    last_key: u32,
    last_drops: u32,
}

impl Reader {
    pub(super) fn of_base64(text: &str) -> Option<Self> {
        Some(Self {
            bytes: STANDARD.decode(text).ok()?.into_iter(),
            ..Self::default()
        })
    }

    pub(super) fn number<N: TryFrom<u64>>(&mut self) -> Option<N> {
        let mut number = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.bytes.next()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return N::try_from(number).ok();
            }
        }
        None
    }

    pub(super) fn list<T, C: FromIterator<T>>(
        &mut self,
        entry: fn(&mut Self) -> Option<T>,
    ) -> Option<C> {
        let length: usize = self.number()?;
        (0..length).map(|_| entry(self)).collect()
    }

    pub(super) fn oid(&mut self) -> Option<Oid> {
        let difference: u32 = self.number()?;
        self.last_oid.0 ^= difference;
        Some(self.last_oid)
    }

    fn lsn(&mut self) -> Option<u64> {
        let difference: u64 = self.number()?;
        self.last_lsn ^= difference;
        Some(self.last_lsn)
    }

    fn destination(&mut self) -> Option<Destination> {
        let topic = self.number()?;
        self.last_key ^= self.number::<u32>()?;
        self.last_drops ^= self.number::<u32>()?;
        Some(Destination {
            topic,
            key: self.last_key,
            drops: self.last_drops,
        })
    }

    fn former_topic(&mut self) -> Option<FormerTopic> {
        Some(FormerTopic {
            destination: self.destination()?,
            has_old_keys: self.number::<u8>()? != 0,
        })
    }

    fn stored_destination(&mut self) -> Option<(Oid, StoredDestination)> {
        let oid = self.oid()?;
        let stored = StoredDestination {
            name: self.number()?,
            current: self.destination()?,
            former: self.list(Self::former_topic)?,
        };
        Some((oid, stored))
    }

    fn column(&mut self) -> Option<ColumnFact> {
        let number: usize = self.number()?;
        if number < NAMES {
            return self.columns.get(number).copied();
        }
        let (oid, modifier) = *self.types.get(number / NAMES - 1)?;
        let column = ColumnFact {
            name: (number % NAMES) as u16,
            column_type: ColumnType { oid, modifier },
        };
        self.columns.push(column);
        Some(column)
    }

    fn table(&mut self) -> Option<(Oid, StoredTable)> {
        let oid = self.oid()?;
        let table = StoredTable {
            file: self.number::<u32>()? ^ oid.0,
            hides_columns: self.number::<u8>()? != 0,
            key_schemas: self.number()?,
            columns: self.list(Self::column)?,
            key: self.list(Self::column)?,
            partitions: self.list(Self::oid)?,
            destination: None,
            history: None,
        };
        Some((oid, table))
    }

    fn mark(&mut self) -> Option<(Oid, Mark)> {
        let oid = self.oid()?;
        let bits: u64 = self.number()?;
        let lsn = self.lsn()?;
        let flags: u8 = self.number()?;
        let mark = Mark {
            causes: decode_causes(bits),
            unknown_bits: unknown_bits(bits),
            lsn,
            has_snapshot_begun: flags & 1 != 0,
            was_snapshot_queued: flags & 2 != 0,
            is_progress_deferred: false,
        };
        Some((oid, mark))
    }

    fn type_fact(&mut self) -> Option<(Oid, TypeFact)> {
        let oid = self.oid()?;
        let fact = TypeFact {
            count: self.number()?,
            hash: self.number()?,
        };
        Some((oid, fact))
    }

    fn layout(&mut self) -> Option<Layout> {
        Some(Layout {
            oid: self.oid()?,
            name: self.number()?,
            lsn: self.lsn()?,
            columns: self.list(Self::column)?,
            key: self.list(Self::column)?,
            precedes_listing: false,
        })
    }
}
