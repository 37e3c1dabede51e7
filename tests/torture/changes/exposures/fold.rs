//! Compares a table with the last record of each key in its topic.

use std::collections::BTreeMap;

use serde_json::Value;

use super::migration;
use crate::support::{Scene, consumer};

/// The last `after` of each id that is not deleted.
pub(super) fn published_rows(scene: &Scene, table: &str) -> BTreeMap<i64, Value> {
    let topic = format!("{}.public.{table}", scene.name);
    let mut rows = BTreeMap::new();
    if !scene.kafka.topics().contains_key(&topic) {
        return rows;
    }
    for record in consumer::read(&scene.kafka.direct_bootstrap(), &[&topic]) {
        let key: Value = serde_json::from_str(record.key_text()).unwrap_or_default();
        let Some(id) = key["id"].as_i64() else {
            continue;
        };
        let after = match record.value {
            Some(_) => record.json()["after"].take(),
            None => Value::Null,
        };
        if after.is_null() {
            rows.remove(&id);
        } else {
            rows.insert(id, after);
        }
    }
    rows
}

/// Describes one difference in the rows or the harmless columns of `table`. An absent field counts as NULL.
pub(super) fn difference(scene: &mut Scene, table: &str) -> Option<String> {
    let mut published = published_rows(scene, table);
    let columns = migration::harmless_columns(scene, table);
    let query = format!("select to_json(t)::text from {table} t");
    for row in scene.client().query(&query, &[]).unwrap() {
        let row: Value = serde_json::from_str(row.get(0)).unwrap();
        let id = row["id"].as_i64().unwrap();
        let Some(after) = published.remove(&id) else {
            return Some(format!("the row {id} of {table} has no record"));
        };
        if let Some(column) = columns.iter().find(|&column| after[column] != row[column]) {
            return Some(format!(
                "the row {id} of {table} has {} in {column}, and its record is {after}",
                row[column]
            ));
        }
    }
    let (id, _) = published.first_key_value()?;
    Some(format!("the key {id} of {table} has no row"))
}
