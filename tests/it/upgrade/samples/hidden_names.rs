//! The names that a connector has hidden, a snapshot by a hidden key, and the record that outlasts a reset.

use std::path::Path;

use serde_json::json;

use super::{change_events, start_and_list};
use crate::support::wait;
use crate::upgrade::change_events::wait_stored;
use crate::upgrade::fixtures::Stored;
use crate::upgrade::replay::{self, post};

pub(crate) const FILE: &str = "hidden-names.json";

const TABLES: &str = "
    create table people (id int primary key, secret text, gone text, note text);
    create table vault (id int primary key, secret text);
    create table filtered (id int primary key);
    create table listed (id int primary key, unlisted text);
    create table dropped (id int primary key);
    create table excluded (id int primary key) partition by list (id);
    create table excluded_1 partition of excluded for values in (1);
    create table parts (id int primary key, secret text) partition by list (id);
    create table parts_1 partition of parts for values in (1);
    create table keyed (secret text primary key, id int not null);
    alter table keyed replica identity full;
    insert into keyed select n, n from generate_series(1, 20000) n";

const UNFILTERED: &str = "people, vault, listed (id), dropped, parts, keyed";

const PROPERTIES: [(&str, &str); 13] = [
    ("table.exclude.list", "public.excluded.*,public.vault_old"),
    ("column.exclude.list", "public..*.secret,public.people.gone"),
    ("column.truncate.to.2.chars", "public.people.note"),
    ("column.rule.mismatch.accept.list", "public.people.added"),
    (
        "column.rule.absent.list",
        "public.people.gone,public.vault_old",
    ),
    ("message.key.columns", "public.keyed:id"),
    ("incremental.snapshot.chunk.size", "1"),
    ("transforms", "drop"),
    (
        "transforms.drop.type",
        "org.apache.kafka.connect.transforms.Filter",
    ),
    ("transforms.drop.predicate", "dropped"),
    ("predicates", "dropped"),
    (
        "predicates.dropped.type",
        "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
    ),
    ("predicates.dropped.pattern", ".*dropped"),
];

pub(crate) fn record(release: &Path) {
    let mut source = change_events(replay::begin());
    for (property, value) in PROPERTIES {
        source = source.set(property, value);
    }
    let name = source.scene.name.clone();
    source.scene.sql(TABLES);
    source.scene.sql(&format!(
        "create publication {name} for table {UNFILTERED}, filtered where (id > 0)"
    ));
    let mut walpost = start_and_list(&mut source);
    let keyed = json!({ "tables": ["public.keyed"] });
    post(&source.scene, &mut walpost, "snapshots", &keyed, 202);
    wait_stored(&source.scene, "memory_id");
    post(&source.scene, &mut walpost, "snapshots/stop", &keyed, 200);
    walpost.stop();

    source.scene.sql(&format!(
        "alter table people add added text;
         insert into people values (1);
         alter publication {name} drop table vault;
         alter table vault rename to vault_old;
         create table vault (like vault_old including all);
         alter publication {name} add table vault"
    ));
    start_and_list(&mut source).stop();
    source.scene.sql("alter table people drop gone");
    start_and_list(&mut source).stop();

    source.scene.sql(&format!(
        "alter publication {name} set table {UNFILTERED}, filtered;
         insert into filtered values (-1)"
    ));
    source.spawn().wait_exit(wait::SOON);
    source.run(&["offsets", "reset"]).expect(0);
    Stored::collect(&mut source.scene, &[], false).write(&release.join(FILE));
}
