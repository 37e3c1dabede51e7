//! The key by which an incremental snapshot can read a table.

use std::fmt;

use crate::source::catalog::{Key, Publication, Table};

/// Why a table has no usable key. `Display` adds the remedies for a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NoUsableKey {
    pub(crate) reason: String,
    pub(crate) remedy: &'static str,
}

impl fmt::Display for NoUsableKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, remedy } = self;
        write!(
            f,
            "{reason}; {remedy}, or else stop this snapshot and start the connector once with \
             snapshot.mode=always"
        )
    }
}

/// The first unique index that identifies a row both in queries and in the stream.
pub(crate) fn usable_key<'t>(
    table: &'t Table,
    publication: &Publication,
) -> Result<&'t Key, NoUsableKey> {
    let columns = publication.columns(table);
    let leaves = table.published_as(false);
    let flaw = |key: &Key| {
        let column = |name: &String| columns.iter().find(|column| column.name == *name);
        let is_sent = |name: &String| leaves.iter().all(|it| it.is_in_identity(it.identity, name));
        Some(match () {
            () if !key.is_valid => "is invalid",
            () if key.is_partial => "is partial",
            () if !key.is_immediate => "is deferrable",
            () if key.has("") => "has an expression",
            () if !key.key_columns().all(|it| column(it).is_some()) => "has an unpublished column",
            () if !key.key_columns().filter_map(column).all(|it| it.not_null) => "allows NULL",
            () if publication.needs_identity && !key.key_columns().all(is_sent) => {
                "is not part of the replica identity"
            }
            () => return None,
        })
    };
    table
        .keys
        .iter()
        .find(|key| flaw(key).is_none())
        .ok_or_else(|| {
            let flaws = table
                .keys
                .iter()
                .filter_map(|key| Some(format!("{} {}", key.name, flaw(key)?)));
            let cause = match Vec::from_iter(flaws).join(", ") {
                flaws if flaws.is_empty() => "no primary key or unique index".to_owned(),
                flaws => format!("no usable key: index {flaws}"),
            };
            let remedy = match table.identity_key('d') {
                Some(key) if !key.is_immediate => "make its primary key NOT DEFERRABLE",
                _ => "add a primary key",
            };
            NoUsableKey {
                reason: format!("the table has {cause}"),
                remedy,
            }
        })
}
