//! The tables whose rules an operator must confirm, because the offset has lost its tables record.

use std::path::Path;

use serde_json::json;

use super::{change_events, start_and_list};
use crate::support::consumer;
use crate::upgrade::change_events::wait_stored;
use crate::upgrade::fixtures::{Stored, TABLE_STATE};
use crate::upgrade::replay;

pub(crate) const FILE: &str = "lost-tables.json";

/// Enough for a tables record.
const TABLES: usize = 60;

pub(crate) fn record(release: &Path) {
    let mut source = change_events(replay::begin())
        .set("column.exclude.list", "public.table_0.secret")
        .set("column.rule.mismatch.strategy", "warn");
    let name = source.scene.name.clone();
    let mut sql = format!("create publication {name} for all tables;");
    for number in 0..TABLES {
        sql.push_str(&format!(
            "create table table_{number} (id int primary key);"
        ));
    }
    source.scene.sql(&sql);
    source.scene.sql("alter table table_0 add secret text");
    start_and_list(&mut source).stop();
    wait_stored(&source.scene, TABLE_STATE);

    let (bootstrap, topic) = (source.scene.kafka.bootstrap(), source.scene.offset_topic());
    let records = consumer::read(&bootstrap, &[&topic]);
    let offset = records
        .iter()
        .rfind(|record| record.json()[TABLE_STATE].is_null())
        .unwrap();
    source.scene.kafka.delete_topic(&topic);
    let compacted = [("cleanup.policy", "compact")];
    source.scene.kafka.create_topic(&topic, 1, &compacted);
    let key = json!([name, { "server": name }]).to_string();
    consumer::write(&bootstrap, &topic, &key, offset.value_text());

    source.skip_backlog();
    start_and_list(&mut source).stop();
    Stored::collect(&mut source.scene, &[], false).write(&release.join(FILE));
}
