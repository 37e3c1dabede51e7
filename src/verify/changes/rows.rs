//! Reads the rows of a table, and encodes them as the connector would.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::cells::Hashes;
use super::encoder::{Encoder, Image, value_text};
use super::format::Format;
use super::report::TableKey;
use super::scratch::{Entry, Kind};
use super::tables::ComparedTable;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::record::Record;
use crate::postgres::row::Tuple;
use crate::producer::RecordLimits;
use crate::source::incremental::{ChunkConnection, Plan, Step, TableCursor};

/// How [`read_rows`] reads.
#[derive(Clone, Copy)]
pub(super) struct RowReading<'a> {
    pub(super) limits: &'a RecordLimits,
    pub(super) hashes: &'a Hashes,
    pub(super) rows_read: &'a AtomicU64,
    /// Only the rows with one of these [hashes](Hashes::row) are converted and passed on.
    pub(super) only: Option<&'a HashSet<u32>>,
}

/// A row, as [`read_rows`] passes it on.
pub(super) struct EncodedRow<'a> {
    /// The key of its records.
    pub(super) key: &'a [u8],
    /// One for each of its encodings; none if it cannot be published.
    records: &'a [Record<'static>],
    /// The size limit that keeps a snapshot from publishing it.
    pub(super) exceeded_limit: Option<&'a str>,
    hash: u32,
    tuple: Tuple<'a>,
    plan: &'a Plan,
    format: &'a Format,
}

impl EncodedRow<'_> {
    pub(super) fn entry<'c>(
        &self,
        table: u32,
        hashes: &Hashes,
        cells: &'c mut Vec<u32>,
    ) -> Entry<'c> {
        cells.clear();
        let mut kind = Kind::Unusable;
        for record in self.records {
            kind = self.format.read_row(value_text(record), hashes, cells);
        }
        if kind == Kind::Live && self.exceeded_limit.is_some() {
            kind = Kind::Oversized;
        }
        Entry {
            key: hashes.key(table, self.key),
            table,
            kind,
            position: (0, 0),
            encoding: self.hash,
            cells,
        }
    }

    pub(super) fn table_key(&self) -> Option<TableKey> {
        Some(TableKey {
            table: self.plan.label.clone(),
            key: self.plan.key_of(self.tuple)?,
        })
    }
}

/// Returns an LSN after all changes that the rows show; `None` if the table's definition has changed.
pub(super) async fn read_rows(
    connection: &mut ChunkConnection,
    table: &mut ComparedTable<'_>,
    reading: RowReading<'_>,
    mut on_row: impl FnMut(&EncodedRow<'_>) -> Result<(), Failure>,
) -> Result<Option<Lsn>, Failure> {
    let first = std::iter::once((&table.plan, &mut table.encoder));
    let siblings = table.siblings.iter_mut();
    let parts = Vec::from_iter(first.chain(siblings.map(|it| (&it.plan, &mut it.encoder))));
    let mut latest = Lsn::MIN;
    for (plan, encoder) in parts {
        match read_part(
            connection,
            plan,
            encoder,
            &table.format,
            reading,
            &mut on_row,
        )
        .await?
        {
            Some(lsn) => latest = latest.max(lsn),
            None => return Ok(None),
        }
    }
    Ok(Some(latest))
}

/// [`read_rows`] for one of a unit's tables.
async fn read_part(
    connection: &mut ChunkConnection,
    plan: &Plan,
    encoder: &mut Encoder,
    format: &Format,
    reading: RowReading<'_>,
    on_row: &mut impl FnMut(&EncodedRow<'_>) -> Result<(), Failure>,
) -> Result<Option<Lsn>, Failure> {
    let mut cursor = TableCursor::begin(plan, connection).await;
    let mut records = Vec::new();
    loop {
        let rows = match cursor.step().await? {
            Step::Rows(rows) => rows,
            Step::End(lsn) => return Ok(Some(lsn)),
            Step::Outdated => return Ok(None),
        };
        reading.rows_read.fetch_add(rows.len() as u64, Relaxed);
        for row in &rows {
            let tuple = row.as_tuple();
            let hash = reading.hashes.row(tuple, &plan.key_positions);
            if reading.only.is_some_and(|only| !only.contains(&hash)) {
                continue;
            }
            records.clear();
            let mut exceeded_limit = None;
            if let Ok(record) = encoder.convert(Image::Read(tuple)).await? {
                // The limits apply to the record before it is decoded.
                exceeded_limit = reading.limits.rejection(&record, None);
                records.push(encoder.decode(record)?);
            }
            if !records.is_empty() {
                records.extend(encoder.encode_keeping_nulls(tuple).await?);
            }
            let key = match records.first() {
                Some(record) => Cow::Borrowed(record.key.as_deref().unwrap_or_default()),
                None => key_of_poison(encoder, plan, tuple).await?,
            };
            on_row(&EncodedRow {
                key: &key,
                records: &records,
                exceeded_limit: exceeded_limit.as_deref(),
                hash,
                tuple,
                plan,
                format,
            })?;
        }
    }
}

async fn key_of_poison(
    encoder: &mut Encoder,
    plan: &Plan,
    row: Tuple<'_>,
) -> Result<Cow<'static, [u8]>, Failure> {
    let own = plan.key_of(row).unwrap_or_default();
    let old = plan.deleted_row(&own);
    let delete = encoder.encode(Image::Deleted(old.as_tuple())).await?;
    // A key that cannot be published has no record either.
    let key = delete.ok().and_then(|record| record.key);
    Ok(key.unwrap_or_else(|| own.join(", ").into_bytes().into()))
}
