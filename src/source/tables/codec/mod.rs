//! The text of [`KnownTables`] in the offset, which is a stored format.
//!
//! The text is JSON with one collection for each part of an entry. Only the types of this module are serialized, so
//! their field names and their order must not change, while those of the working state may.
//!
//! If an offset of an earlier release lacks `migrations.destinations`, `migrations.options` or `column_history`,
//! nothing that they describe counts as changed. Without `publication_updates`, a harmless `ALTER PUBLICATION` can
//! outdate the topics.

mod column_history;
mod packed;
pub(super) mod published;
mod released;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::known::all_types::AllTypes;
use super::known::doubts::Doubts;
use super::known::entry::{Membership, Unprobed};
use super::known::facts::ColumnMark;
use super::known::tally::UpdateTally;
use super::known::{KnownTables, ListingScope};
use crate::common::table::{Oid, TableName};
use crate::common::xid::Xid;
use crate::offset::SnapshotMembers;
use packed::{Migrations, decode_causes, encode_causes};
use published::Published;
pub(super) use released::{GuardedTable, ReleasedNames, ReleasedRestriction, RestrictedTable};
use tally::EncodedTally;

/// Each map but `moved` has table OIDs as its keys.
#[derive(Serialize, Deserialize)]
struct Encoded {
    lists: u32,
    /// The fingerprint of each membership, with the transaction and the owner of the last rename.
    tables: BTreeMap<Oid, (u32, (u32, Oid))>,
    newest_oid: Oid,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    newest_oid_at_start: Option<Oid>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    restrictions: Vec<ReleasedRestriction>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unprobed: BTreeMap<Oid, Option<TableName>>,
    /// The highest column number and the data file. Only 0.5.0 and earlier add entries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    columns: BTreeMap<Oid, (i16, u32)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attached: BTreeMap<Oid, u64>,
    /// `None` in an offset of 0.5.0 or earlier.
    published: Option<Published>,
    /// `None` in an offset of 0.5.0 or earlier.
    migrations: Option<Migrations>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    column_history: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    publication_updates: Option<EncodedTally>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    detached: BTreeSet<Oid>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    guarded: BTreeMap<Oid, GuardedTable>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unconfirmed: BTreeSet<Oid>,
    /// A bit for each cause, by `schema.table`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    moved: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    all_types: Option<AllTypes>,
    #[serde(default, skip_serializing_if = "Doubts::is_empty")]
    doubts: Doubts,
}

impl KnownTables {
    /// Returns the text for the offset; `None` before the first listing. The cost grows with the tables, so keep the
    /// text until the state changes.
    pub(crate) fn encode(&self) -> Option<Arc<str>> {
        let scope = self.scope?;
        let tables = self.parts(|entry| {
            let membership = entry.membership?;
            let (xid, owner) = membership.renamed;
            Some((membership.fingerprint, (xid.as_u32(), owner)))
        });
        let columns = self.parts(|entry| entry.column_mark.map(|it| (it.0, it.1)));
        let encoded = Encoded {
            lists: scope.lists,
            tables: tables.collect(),
            newest_oid: scope.newest_oid,
            newest_oid_at_start: scope.newest_oid_at_start,
            restrictions: self.released.restrictions.clone(),
            unprobed: self.parts(|it| Some(it.unprobed.clone()?.name)).collect(),
            columns: columns.collect(),
            attached: self.parts(|it| it.attached_before).collect(),
            published: (!self.lacks_names).then(|| Published::from(&self.published)),
            migrations: Some(Migrations::of(self)),
            all_types: self.all_types.clone(),
            doubts: self.doubts.to_stored(),
            column_history: column_history::pack(self),
            publication_updates: self.tally.as_ref().map(EncodedTally::from),
            detached: self.detached.clone(),
            guarded: self.released.guarded.clone(),
            unconfirmed: self.unconfirmed.clone(),
            moved: self
                .moved
                .iter()
                .map(|(table, causes)| (table.clone(), encode_causes(causes, 0)))
                .collect(),
        };
        serde_json::to_string(&encoded).ok().map(Arc::from)
    }

    /// Returns `None` if `text` is invalid.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        if let Some(text) = text.strip_prefix(SnapshotMembers::OF_OTHER_DATABASE) {
            return Some(Self::decode(text)?.in_other_database());
        }
        let encoded: Encoded = serde_json::from_str(text).ok()?;
        let mut known = Self::new(ListingScope {
            lists: encoded.lists,
            newest_oid: encoded.newest_oid,
            newest_oid_at_start: encoded.newest_oid_at_start,
        });
        for (oid, (fingerprint, (xid, owner))) in encoded.tables {
            known.entry(oid).membership = Some(Membership {
                fingerprint,
                renamed: (Xid::new(xid), owner),
            });
        }
        for (oid, name) in encoded.unprobed {
            known.entry(oid).unprobed = Some(Unprobed { name });
        }
        for (oid, (last_number, file)) in encoded.columns {
            known.entry(oid).column_mark = Some(ColumnMark(last_number, file));
        }
        for (oid, lsn) in encoded.attached {
            known.entry(oid).attached_before = Some(lsn);
        }
        known.all_types = encoded.all_types;
        known.doubts = encoded.doubts;
        known.tally = encoded.publication_updates.map(UpdateTally::from);
        known.detached = encoded.detached;
        known.released = ReleasedNames {
            restrictions: encoded.restrictions,
            guarded: encoded.guarded,
        };
        known.unconfirmed = encoded.unconfirmed;
        for (table, bits) in encoded.moved {
            known.moved.insert(table, decode_causes(bits));
        }
        match encoded.published {
            Some(published) => known.published = published.into(),
            None => known.lacks_names = true,
        }
        if let Some(migrations) = encoded.migrations {
            migrations.add_to(&mut known)?;
            if let Some(text) = &encoded.column_history {
                column_history::unpack(text, &mut known)?;
            }
        }
        Some(known)
    }
}
