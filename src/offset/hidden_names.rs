//! The names that a connector has hidden and published. [`crate::source::tables`] judges other names by them.
//!
//! These types are a stored format. They go by name, so that they outlast a dump and its restore. OIDs and column
//! numbers only add evidence within one database.
//!
//! The names belong to no LSN. A name that was decided on stays decided, so a replay passes with newer names.
//!
//! The member `walpost_hidden_names` has them as a string of JSON. It survives `offsets set` and a move to another
//! database, where the OIDs become 0 and the column numbers are dropped. If it is unreadable, a start exits with code
//! 3.
//!
//! An undecided column is also stored as `unlisted`, so that 0.10.0 stops at it. 0.10.0 discards `matched`. 0.9.0 and
//! earlier stored `restrictions` and `guarded` in `walpost_snapshot_tables` instead, which the first start replaces
//! with names.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Metadata, Offset, OffsetStore, Release, StoredOffset, codec};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};

/// Stands for the OID of a table that was last seen in another database.
pub(crate) const UNKNOWN_OID: Oid = Oid::INVALID;

/// How many hashes are kept of entries that the file no longer has, for a standby or a rollback with an older file.
const FORMER_ENTRIES_MAX: usize = 500;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HiddenNames {
    /// The checksum of the column rules and transforms that were in effect. If it differed from that of its file,
    /// 0.10.0 would publish each hidden column that has no rule.
    pub(crate) rules: u32,
    /// By `schema.table`, the tables under whose names rows were published.
    pub(crate) tables: BTreeMap<String, TableNames>,
    /// The tables that hid something, and whose names others have taken before anybody decided on their new ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) displaced: Vec<TableNames>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) excluded: Vec<ExcludedTable>,
    /// The schema and the name of an excluded table, by the hash of its columns' names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) excluded_columns: BTreeMap<u32, TableName>,
    /// The hashes of the hiding entries that have matched a name, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) matched: Vec<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableNames {
    /// The table to which the column numbers refer.
    pub(crate) oid: Oid,
    /// The `schema.table` of each table that it is a partition of.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) roots: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) columns: BTreeMap<String, ColumnName>,
    /// The names that are left out until the file decides on them. They outlast their columns, because a replay may
    /// have them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) undecided: BTreeMap<String, Doubt>,
    /// A column rule names the table, even if it matches none of its columns.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_named_by_rule: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_column_list: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) row_filter: Option<RowFilter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct ColumnName {
    #[serde(rename = "is")]
    pub(crate) treatment: Treatment,
    /// Its `attnum`, if the catalog has confirmed that.
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    pub(crate) number: Option<i16>,
    /// The table has lost this hidden name, and no value was exposed by that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_former: bool,
    /// No other hidden name has taken the place of this former one, so its values may still come back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dropped: bool,
    /// The accept list has had this name since the column appeared, so that entry is meant for this column only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_accepted: bool,
    /// Only a transform that coarsens dates hides a part of it. It is stored as published, which it is for 0.10.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_coarsened: bool,
    /// Nothing has hidden it but `column.include.list`, so its name in that list is a decision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_outside_include_list: bool,
}

/// Why nobody has decided on a column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Doubt {
    WasHidden(Treatment),
    /// The catalog shows that it is the hidden column of this name.
    Renamed(String),
    /// The hidden column of this name is missing or has moved, and nothing shows that this is another one.
    MayBeRenamed(String),
    /// The hidden column of this name may have taken a name that the accept list has for another column.
    TookAcceptedName(String),
    /// The table has lost its column list, which may have left this column out.
    MayBeUnlisted,
    /// It is new in a table that hides another column.
    New,
    /// A wildcard fits it, but it may hold the values of the hidden column of this name, which is gone.
    MayReplace(String),
    /// This `schema.table` hides a column of the same name.
    HiddenElsewhere(String),
    /// Its mask or truncation does not hide it.
    Unfit,
}

impl Doubt {
    /// Whether something that was hidden no longer is, as opposed to a name that is merely new.
    pub(crate) fn is_loss(&self) -> bool {
        !matches!(
            self,
            Self::New | Self::MayReplace(_) | Self::HiddenElsewhere(_)
        )
    }
}

/// What records have of a column, from the most to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Treatment {
    Published,
    /// It is truncated, or a transform leaves it only in the key.
    Partial,
    /// By a column rule or a transform.
    Hidden,
    /// No rule hides it, but the publication's column list leaves it out, or it is undecided.
    Unlisted,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RowFilter {
    /// The table on which the filter was seen.
    pub(crate) oid: Oid,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) condition: Option<String>,
    /// The `relreplident` under which Postgres accepted updates and deletes, if the publication had those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<char>,
    /// The table has been published without the filter, so the slot may have unfiltered changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_absent: bool,
}

/// A table that an exclude list names, or whose records a transform drops.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ExcludedTable {
    pub(crate) oid: Oid,
    pub(crate) name: TableName,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_partition: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dropped_by_transform: bool,
    /// The OID is that of a newer table, which had exactly the columns of the excluded one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copy: bool,
}

impl TableNames {
    pub(crate) fn hidden_columns(&self) -> impl Iterator<Item = (&String, &ColumnName)> {
        let columns = self.columns.iter();
        columns.filter(|(_, column)| column.treatment > Treatment::Published)
    }

    /// The hidden columns whose names need a decision in other tables too. One that is merely new does not, nor
    /// one that an include list merely lacks.
    pub(crate) fn names_to_guard(&self) -> impl Iterator<Item = (&String, &ColumnName)> {
        self.hidden_columns()
            .filter(|(_, column)| !column.is_outside_include_list)
            .filter(|(name, _)| self.undecided.get(*name).is_none_or(Doubt::is_loss))
    }

    pub(crate) fn hides_columns(&self) -> bool {
        self.has_column_list || self.is_named_by_rule || self.hidden_columns().next().is_some()
    }

    pub(crate) fn hides_anything(&self) -> bool {
        self.row_filter.is_some() || self.hides_columns() || !self.undecided.is_empty()
    }

    /// Makes these the names of the table `oid`.
    pub(crate) fn move_to(&mut self, oid: Oid) {
        if std::mem::replace(&mut self.oid, oid) != oid {
            for column in self.columns.values_mut() {
                column.number = None;
            }
        }
    }
}

impl HiddenNames {
    pub(crate) fn hides_anything(&self) -> bool {
        !self.excluded.is_empty()
            || !self.displaced.is_empty()
            || self.tables.values().any(TableNames::hides_anything)
    }

    /// Takes the hashes of all entries of the file that have matched. Returns whether one is new.
    pub(crate) fn add_matched(&mut self, hashes: &[u32]) -> bool {
        let known: HashSet<u32> = self.matched.iter().copied().collect();
        let current: BTreeSet<u32> = hashes.iter().copied().collect();
        if current.iter().all(|hash| known.contains(hash)) {
            return false;
        }
        self.matched.retain(|hash| !current.contains(hash));
        let excess = self.matched.len().saturating_sub(FORMER_ENTRIES_MAX);
        self.matched.drain(..excess);
        self.matched.extend(current);
        true
    }

    /// Returns the names in an offset's `text`. OIDs count only if the offset `is_of_this_database`.
    /// Unreadable names count as none, for the operator who replaces them; [`OffsetStore::load`] rejects them.
    pub(crate) fn decode(text: Option<&str>, is_of_this_database: bool) -> Self {
        let Some(text) = text else {
            return Self::default();
        };
        let mut names: Self = serde_json::from_str(text).unwrap_or_default();
        names.set_coarsened(Treatment::Partial);
        if !is_of_this_database {
            names.displaced.clear();
            for table in names.tables.values_mut() {
                table.move_to(UNKNOWN_OID);
            }
            for table in &mut names.excluded {
                table.oid = UNKNOWN_OID;
            }
        }
        names
    }

    /// `None` if nothing is hidden and no entry has matched. Of a table that hides no column, only the names that
    /// others hide are stored, because the next start accepts its other columns anyway.
    pub(crate) fn encode(&self) -> Option<Arc<str>> {
        if !self.hides_anything() {
            if self.matched.is_empty() {
                return None;
            }
            let text = serde_json::json!({ "matched": self.matched });
            return Some(text.to_string().into());
        }
        let hidden = self.tables.values().flat_map(TableNames::hidden_columns);
        let hidden: HashSet<&String> = hidden.map(|(name, _)| name).collect();
        let mut stored = self.clone();
        for table in stored.tables.values_mut() {
            if !table.hides_columns() {
                table.columns.retain(|name, _| hidden.contains(name));
            }
        }
        stored.set_coarsened(Treatment::Published);
        serde_json::to_string(&stored).ok().map(Arc::from)
    }

    fn set_coarsened(&mut self, treatment: Treatment) {
        for table in self.tables.values_mut().chain(&mut self.displaced) {
            for column in table.columns.values_mut() {
                if column.is_coarsened {
                    column.treatment = treatment;
                }
            }
        }
    }
}

/// The names for the next offset.
#[derive(Debug, Default)]
pub(super) struct CurrentNames(Mutex<EncodedNames>);

#[derive(Debug, Default)]
struct EncodedNames {
    names: HiddenNames,
    /// All offsets share this text until the names change.
    text: Option<Arc<str>>,
    is_text_current: bool,
}

impl CurrentNames {
    pub(super) fn recalled(names: HiddenNames) -> Self {
        Self(Mutex::new(EncodedNames {
            names,
            ..EncodedNames::default()
        }))
    }

    pub(super) fn for_offset(&self) -> Option<Arc<str>> {
        let mut state = self.0.lock();
        if !std::mem::replace(&mut state.is_text_current, true) {
            state.text = state.names.encode();
        }
        state.text.clone()
    }
}

impl Offset {
    /// Whether it has the hashes of the entries that have matched. Debezium and earlier releases store none.
    pub(crate) fn knows_matched_entries(&self) -> bool {
        let first = Release {
            major: 0,
            minor: 11,
        };
        self.metadata.stamp.release >= Some(first)
    }

    /// See [`HiddenNames::decode`].
    pub(crate) fn hidden_names(&self, is_of_this_database: bool) -> HiddenNames {
        HiddenNames::decode(self.metadata.hidden_names.as_deref(), is_of_this_database)
    }

    pub(super) fn has_unreadable_hidden_names(&self) -> bool {
        self.metadata
            .hidden_names
            .as_deref()
            .is_some_and(|text| serde_json::from_str::<HiddenNames>(text).is_err())
    }
}

impl OffsetStore {
    /// Lends the hidden names, from [`OffsetStore::recall`] on.
    pub(crate) fn with_hidden_names<T>(&self, read: impl FnOnce(&HiddenNames) -> T) -> T {
        read(&self.state.hidden_names.0.lock().names)
    }

    /// `change` returns whether it has changed the names, which are then stored even if the stream is idle.
    pub(crate) fn change_hidden_names(&self, change: impl FnOnce(&mut HiddenNames) -> bool) {
        let mut state = self.state.hidden_names.0.lock();
        if change(&mut state.names) {
            state.is_text_current = false;
            if state.text.is_some()
                || state.names.hides_anything()
                || !state.names.matched.is_empty()
            {
                self.state.write_requests.add();
            }
        }
    }

    /// Stores the loaded offset, or what a reset has kept, again with the present names. That is for a start that is
    /// about to fail, and has stored no offset.
    pub(crate) async fn store_hidden_names(&self) -> Result<(), Failure> {
        let Some(loaded) = self.loaded_unless_table_wait() else {
            return self.keep_present_names().await;
        };
        let changes = Metadata {
            hidden_names: self.state.hidden_names.for_offset(),
            ..Metadata::default()
        };
        let draft = codec::encode_again(loaded, changes);
        self.backend.write(Some(draft)).await
    }

    /// The position and the tables of the loaded offset.
    pub(crate) fn loaded_position(&self) -> Option<StoredOffset> {
        self.loaded()?.position_in(self.state.mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"rules":9,"tables":{"s.a":{"oid":7,"roots":["s.t"],"columns":{"#,
        r#""card":{"is":"unlisted","n":4},"id":{"is":"published","n":1},"#,
        r#""ssn":{"is":"hidden","is_former":true},"zip":{"is":"partial","n":3}},"has_column_list":true,"#,
        r#""row_filter":{"oid":7,"condition":"(id > 1)","identity":"d","was_absent":true}},"s.b":{"oid":8}},"#,
        r#""excluded":[{"oid":5,"name":["s","x"],"is_partition":true,"is_dropped_by_transform":true}],"matched":[3,1]}"#
    );

    fn decode(is_of_this_database: bool) -> HiddenNames {
        HiddenNames::decode(Some(STORED), is_of_this_database)
    }

    #[test]
    fn the_stored_text_is_read_and_written_unchanged() {
        assert_eq!(decode(true).encode().as_deref(), Some(STORED));
    }

    #[test]
    fn the_hashes_of_all_present_entries_and_of_the_newest_former_ones_are_stored() {
        let mut names = HiddenNames::default();
        let many: Vec<u32> = (0..2_000).collect();
        assert!(names.add_matched(&many));
        assert!(!names.add_matched(&[7]));
        assert_eq!(names.matched, many);
        assert!(names.add_matched(&[7, 9_000]));
        let stored = HiddenNames::decode(names.encode().as_deref(), false);
        assert_eq!(stored.matched, [&many[1_500..], &[7, 9_000]].concat());
    }

    #[test]
    fn a_member_of_another_shape_is_unreadable() {
        use serde_json::{Map, json};
        for (member, is_unreadable) in [
            (json!(STORED), false),
            (json!(&STORED[..40]), true),
            (json!(STORED.replace("partial", "unknown")), true),
            (json!(""), true),
            (json!(7), true),
            (json!({"rules": 9}), true),
        ] {
            let members = Map::from_iter([(codec::names::HIDDEN_NAMES.to_owned(), member)]);
            let offset = codec::decode(members);
            assert_eq!(offset.has_unreadable_hidden_names(), is_unreadable);
        }
        assert!(!codec::decode(Map::new()).has_unreadable_hidden_names());
    }

    #[test]
    fn another_database_keeps_the_names_without_their_numbers() {
        let names = decode(false);
        let table = &names.tables["s.a"];
        assert_eq!((table.oid, names.excluded[0].oid), (Oid(0), Oid(0)));
        assert_eq!(table.columns["card"].treatment, Treatment::Unlisted);
        assert!(table.columns.values().all(|it| it.number.is_none()));
    }
}
