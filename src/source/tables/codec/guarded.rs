//! The member `guarded`: the names of each table that hides a column, as of the offset's position.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::source::tables::restrictions::{GuardedNames, GuardedTables};

#[derive(Serialize, Deserialize)]
pub(super) struct EncodedNames {
    table: (String, String),
    #[serde(default, skip_serializing_if = "Option::is_none")]
    root: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    root_names: Vec<String>,
    columns: Vec<(Option<i16>, String)>,
}

pub(super) fn encode(tables: &GuardedTables) -> BTreeMap<u32, EncodedNames> {
    let encode = |names: &GuardedNames| EncodedNames {
        table: names.table.clone(),
        root: names.root,
        root_names: names.rule_names[1..].to_vec(),
        columns: names.columns.clone(),
    };
    tables
        .iter()
        .map(|(oid, names)| (*oid, encode(names)))
        .collect()
}

pub(super) fn decode(encoded: BTreeMap<u32, EncodedNames>) -> GuardedTables {
    let decode = |names: EncodedNames| {
        let mut rule_names = vec![format!("{}.{}", names.table.0, names.table.1)];
        rule_names.extend(names.root_names);
        Arc::new(GuardedNames {
            table: names.table,
            rule_names,
            root: names.root,
            columns: names.columns,
        })
    };
    encoded
        .into_iter()
        .map(|(oid, names)| (oid, decode(names)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_text_is_read_and_written_unchanged() {
        let text = r#"{"7":{"table":["s","a"],"root":5,"root_names":["s.t"],"columns":[[1,"id"],[null,"ssn"]]}}"#;
        let tables = decode(serde_json::from_str(text).unwrap());
        assert_eq!(tables[&7].rule_names, ["s.a", "s.t"]);
        assert_eq!(serde_json::to_string(&encode(&tables)).unwrap(), text);
    }
}
