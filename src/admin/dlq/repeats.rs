//! Recognizes dead letters whose event has been published in another way.
//!
//! This needs `mark.unsent.condition` and unique event ids. Otherwise a duplicate is better than a loss.
//!
//! Dead letters with one id count as copies only if their table name, key columns and Kafka record are
//! equal.

use std::collections::HashMap;

use sha2::{Digest as _, Sha256};

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::record::Record;
use crate::config::SourceConnector;
use crate::deadletter::{Body, Letter, LetterId, RowOperation};
use crate::mark::find_table_without_unique_ids;
use crate::postgres::row::Cell;
use crate::postgres::{Session, array};
use crate::source::ComparedTable;
use crate::verify::outbox::outbox_tables;

pub(super) struct Repeats {
    /// The [`streamed_id`] of each event that this replay has published, by its fingerprint.
    published: HashMap<[u8; 32], Option<LetterId>>,
    /// The outbox tables, if the connector can tell which of their rows are unsent.
    marked_tables: Vec<ComparedTable>,
    has_unique_ids: bool,
}

impl Repeats {
    pub(super) async fn new(
        session: &Session,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let marked_tables = match connector.recovery.unsent_condition {
            Some(_) => outbox_tables(session, connector).await?,
            None => Vec::new(),
        };
        let ambiguous = find_table_without_unique_ids(&marked_tables);
        Ok(Self {
            published: HashMap::new(),
            has_unique_ids: ambiguous.is_none(),
            marked_tables,
        })
    }

    /// Whether this replay has published the same row from another letter. Two inserts are separate
    /// events even then, such as an event and its resend.
    pub(super) fn is_copy(&self, letter: &Letter, record: &Record<'_>) -> bool {
        let earlier = fingerprint(letter, record).and_then(|it| self.published.get(&it));
        earlier.is_some_and(|earlier| match (earlier, streamed_id(letter)) {
            (Some(earlier), Some(id)) => *earlier == id,
            _ => true,
        })
    }

    /// Remembers the event, and warns if its row counts as sent. That is no reason to withhold the
    /// event, since an operator may have marked or deleted the row.
    pub(super) async fn on_published(
        &mut self,
        session: &Session,
        letter: &Letter,
        record: &Record<'_>,
    ) {
        if self.marked_tables.is_empty() {
            return;
        }
        if let Some(event) = fingerprint(letter, record).filter(|_| self.has_unique_ids) {
            self.published.insert(event, streamed_id(letter));
        }
        let (Some(id), Body::Row { .. }) = (&letter.event_id, &letter.body) else {
            return;
        };
        let ids = array(std::iter::once(id.as_str()));
        let mut is_sent = true;
        for table in &self.marked_tables {
            is_sent &= matches!(table.count_unsent(session, &ids).await, Ok(0));
        }
        if is_sent {
            warn!(
                LogCode::ReplayMayDuplicate,
                event_id = id,
                "replaying an event whose row is no longer unsent; Kafka may now have it twice"
            );
        }
    }
}

/// `None` for a snapshot's letter, which may repeat any other.
fn streamed_id(letter: &Letter) -> Option<LetterId> {
    match letter.body {
        Body::Row {
            operation: RowOperation::Read,
            ..
        } => None,
        _ => Some(letter.id()),
    }
}

/// Identifies a row and its record. `None` for a logical message or a row without an id.
fn fingerprint(letter: &Letter, record: &Record<'_>) -> Option<[u8; 32]> {
    let Body::Row {
        relation,
        new: Some(row),
        ..
    } = &letter.body
    else {
        return None;
    };
    let mut parts = vec![
        relation.name.schema.as_bytes(),
        relation.name.table.as_bytes(),
        letter.event_id.as_ref()?.as_bytes(),
        record.topic.as_bytes(),
        record.key.as_deref().unwrap_or_default(),
        record.value.as_deref().unwrap_or_default(),
    ];
    parts.extend(
        record
            .headers
            .iter()
            .map(|header| header.value.as_deref().unwrap_or_default()),
    );
    // The id may be only a part of the primary key.
    for (index, column) in relation.columns.iter().enumerate() {
        if let (true, Cell::Text(text)) = (column.key, row.as_tuple().cell(index)) {
            parts.push(text);
        }
    }
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    Some(hash.finalize().into())
}
