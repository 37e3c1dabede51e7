//! The member `published`: the present and former names of the tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::common::table::{Oid, TableName};
use crate::source::tables::known::published::{Parent, PublishedTable, PublishedTables};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::source::tables) struct Published {
    present: Vec<Run>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    former: Vec<Run>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dismissed: Vec<Run>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forgotten: Vec<EncodedParent>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unnamed: BTreeMap<Oid, EncodedParent>,
}

/// Successive tables of one parent and schema: `[parent, schema, [[oid, table], …]]`.
type Run = (EncodedParent, String, Vec<(Oid, String)>);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum EncodedParent {
    None,
    Root(Oid, String),
    Unknown,
}

impl From<&PublishedTables> for Published {
    fn from(tables: &PublishedTables) -> Self {
        let unnamed = tables.unnamed.iter();
        Self {
            present: to_runs(&tables.present),
            former: to_runs(&tables.former),
            dismissed: to_runs(&tables.dismissed),
            forgotten: tables.forgotten.iter().map(encode_parent).collect(),
            unnamed: unnamed.map(|(oid, it)| (*oid, encode_parent(it))).collect(),
        }
    }
}

impl From<Published> for PublishedTables {
    fn from(encoded: Published) -> Self {
        let mut tables = Self::new(
            from_runs(encoded.present),
            from_runs(encoded.former),
            from_runs(encoded.dismissed),
        );
        tables.forgotten = encoded.forgotten.iter().map(decode_parent).collect();
        for (oid, parent) in &encoded.unnamed {
            tables.add_unnamed(*oid, decode_parent(parent));
        }
        tables
    }
}

fn to_runs(tables: &[PublishedTable]) -> Vec<Run> {
    let runs = tables.chunk_by(|a, b| a.parent == b.parent && a.name.schema == b.name.schema);
    let runs = runs.map(|run| {
        let members = run
            .iter()
            .map(|it| (it.oid, it.name.table.clone()))
            .collect();
        (
            encode_parent(&run[0].parent),
            run[0].name.schema.clone(),
            members,
        )
    });
    runs.collect()
}

fn from_runs(runs: Vec<Run>) -> Vec<PublishedTable> {
    let mut tables = Vec::new();
    for (parent, schema, members) in runs {
        tables.extend(members.into_iter().map(|(oid, table)| PublishedTable {
            parent: decode_parent(&parent),
            name: TableName::new(&schema, table),
            oid,
        }));
    }
    tables
}

fn encode_parent(parent: &Parent) -> EncodedParent {
    match parent {
        Parent::None => EncodedParent::None,
        Parent::Root(oid, label) => EncodedParent::Root(*oid, label.clone()),
        Parent::Unknown => EncodedParent::Unknown,
    }
}

fn decode_parent(parent: &EncodedParent) -> Parent {
    match parent {
        EncodedParent::None => Parent::None,
        EncodedParent::Root(oid, label) => Parent::Root(*oid, label.clone()),
        EncodedParent::Unknown => Parent::Unknown,
    }
}
