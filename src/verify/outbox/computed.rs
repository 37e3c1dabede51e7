//! What SQL does for a stored key or routing column, done here for a computed one.
//!
//! No SQL expression is equivalent to a template. For example, `->>` fails the whole query on one row with
//! invalid JSON, or with `\u0000` in another member.
//!
//! To order a recovery, this module numbers the rows' keys, and `source/outbox/rows/key_numbers` passes the numbers
//! to the statement that sorts stored keys too. That statement thus grows with the rows to publish.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::quality::FixedState;

use super::Comparison;
use crate::common::error::Failure;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::records::{KeyAndRoute, RecordBuilder};
use crate::source::row::Change;
use crate::source::{
    ComparedTable, KeyNumbers, OutboxReader, ResolvedTable, RowDetails, RowEvent, RowId, Selection,
    VersionSample,
};

impl Comparison {
    /// The selected rows whose key passes `is_wanted`, including poison events.
    pub(super) async fn find_by_key(
        &mut self,
        selection: &Selection,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<HashSet<RowId>, Failure> {
        let mut rows = HashSet::new();
        let reader = &mut self.router.reader;
        reader.select(std::slice::from_ref(selection));
        let reading = read_bound(
            reader,
            &self.router.session,
            &self.connector,
            |builder, change, row| {
                let found = builder.key_and_route(change);
                if found.key.is_some_and(|key| is_wanted(&key)) {
                    rows.insert(row.id);
                }
            },
        );
        reading.await?;
        Ok(rows)
    }

    /// Numbers the keys of the rows to publish, in the tables whose key or routing column is computed.
    pub(super) async fn number_keys(&mut self) -> Result<KeyNumbers, Failure> {
        let reader = &mut self.router.reader;
        let selections: Vec<Selection> = self
            .selections
            .iter()
            .filter(|one| one.table.columns.computes_key_or_route())
            .map(|one| reader.narrow(one, &self.to_publish))
            .collect();
        let mut rows = KeyNumbers::new();
        if selections.is_empty() {
            return Ok(rows);
        }
        reader.select(&selections);
        let mut numbers: HashMap<u64, usize> = HashMap::new();
        let reading = read_bound(
            reader,
            &self.router.session,
            &self.connector,
            |builder, change, row| {
                if self.to_publish.contains(&row.id) {
                    let next = numbers.len();
                    let hash = FixedState::default().hash_one(builder.key_and_route(change));
                    rows.insert(row.id, *numbers.entry(hash).or_insert(next));
                }
            },
        );
        reading.await?;
        Ok(rows)
    }
}

/// The distinct routing values of up to 10,000 rows.
pub(crate) async fn sample_routing_values(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
) -> Result<Vec<String>, Failure> {
    if !table.columns.route_is_computed {
        return table.sample_routing_values(session).await;
    }
    let mut reader = select_latest(session, connector, table, 10_000).await?;
    let mut values: BTreeSet<String> = BTreeSet::new();
    let reading = read_bound(&mut reader, session, connector, |builder, change, _| {
        let found = builder.key_and_route(change);
        values.extend(found.route.and_then(|route| String::from_utf8(route).ok()));
    });
    reading.await?;
    Ok(Vec::from_iter(values))
}

/// How many of the latest 1,000 rows have a version that is distinct within their key.
pub(crate) async fn sample_versions(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
) -> Result<VersionSample, Failure> {
    if !table.columns.computes_key_or_route() {
        return table.sample_versions(session).await;
    }
    let mut reader = select_latest(session, connector, table, 1_000).await?;
    let mut counts: HashMap<(KeyAndRoute, Vec<u8>), u64> = HashMap::new();
    let mut total = 0;
    let reading = read_bound(&mut reader, session, connector, |builder, change, row| {
        let found = builder.key_and_route(change);
        total += 1;
        // A configured version column need not be an integer.
        let mut columns = change.relation.columns.iter();
        let position = columns.position(|it| Some(&it.name) == table.columns.version.as_ref());
        let text = position
            .and_then(|at| change.new_text(at))
            .map(<[u8]>::to_vec);
        if let Some(version) = text.or_else(|| Some(row.version?.to_string().into_bytes())) {
            *counts.entry((found, version)).or_default() += 1;
        }
    });
    reading.await?;
    let sortable: u64 = counts.into_values().filter(|count| *count == 1).sum();
    Ok(VersionSample {
        sortable,
        unsortable: total - sortable,
    })
}

async fn select_latest(
    session: &Session,
    connector: &SourceConnector,
    table: &ComparedTable,
    limit: usize,
) -> Result<OutboxReader, Failure> {
    let database = connector.at(session.host()).database;
    let mut reader = OutboxReader::open(&database, None, ResumePoint::slot_start(Lsn::MIN)).await?;
    reader.yield_to_locks(session).await?;
    reader.select_latest(&Arc::new(table.clone()), "true", limit);
    Ok(reader)
}

/// Passes each row that `reader` has selected to `visit`, with a record builder that is bound to its table.
pub(super) async fn read_bound(
    reader: &mut OutboxReader,
    session: &Session,
    connector: &SourceConnector,
    mut visit: impl FnMut(&RecordBuilder, &Change<'_>, &RowDetails<'_>),
) -> Result<(), Failure> {
    let mut builder = RecordBuilder::new(connector, "");
    while reader.ask().await? {
        match reader.next_row()? {
            Some(RowEvent::Row(change, details)) => visit(&builder, &change, &details),
            Some(RowEvent::Relation(relation)) => {
                let table = ResolvedTable::read(session, connector, &relation, None).await?;
                builder.bind_resolved(&relation, &table)?;
            }
            None => {
                // Other tasks keep sessions alive, and must not starve.
                tokio::task::yield_now().await;
                reader.fill().await?;
            }
        }
    }
    Ok(())
}
