//! A ledger of topics, a composite type, the marks of an unread value and a replaced key, and what is left of them
//! after a move to another database.

use std::path::Path;

use super::{change_events, start_and_list};
use crate::changes::topic;
use crate::upgrade::fixtures::Stored;
use crate::upgrade::replay;

pub(crate) const FILE: &str = "moved.json";

const TABLES: &str = "
    create type pair as (a int, b int);
    create table composite (id int primary key, pair pair);
    create table unexamined (id int primary key);
    create table deleted (id int primary key);
    create table recreated (id int primary key);
    create table rekeyed (id int primary key);
    alter table rekeyed replica identity full;
    create table vanished (id int primary key, n int, note text);
    alter table vanished alter note set storage external;
    create table unread (like vanished including all);
    insert into vanished values (1, 0, repeat('x', 5000));
    insert into unread table vanished";

const ROWS: &str = "
    insert into deleted values (1);
    insert into recreated values (1);
    insert into rekeyed values (1)";

const BACKLOG: [&str; 4] = [
    "update vanished set n = 1; delete from vanished",
    "update unread set n = 1",
    "alter table unread drop note",
    "alter table rekeyed drop constraint rekeyed_pkey, add primary key (id);
     insert into rekeyed values (2);
     insert into recreated values (2)",
];

pub(crate) fn record(release: &Path) {
    let mut source = change_events(replay::begin())
        .set("producer.override.partitioner", "consistent_random")
        .set("skipped.operations", "d,t")
        .set("table.exclude.list", "public.composite")
        .set("include.unknown.datatypes", "false");
    let (name, kafka) = (source.scene.name.clone(), source.scene.kafka.clone());
    let publication = format!("create publication {name} for all tables");
    let [deleted, recreated] = ["deleted", "recreated"].map(|table| topic(&source.scene, table));
    kafka.create_topics(&[(deleted.clone(), 1), (recreated.clone(), 3)], &[]);
    source.scene.sql(TABLES);
    source.scene.sql(&publication);
    let mut walpost = start_and_list(&mut source);
    source.scene.sql(ROWS);
    source.catch_up();
    walpost.stop();

    kafka.delete_topic(&deleted);
    kafka.delete_topic(&recreated);
    kafka.create_topic(&recreated, 2, &[]);
    for sql in BACKLOG {
        source.scene.sql(sql);
    }
    source.connector = source
        .connector
        .without("include.unknown.datatypes")
        .set("table.exclude.list", "public.unexamined");
    start_and_list(&mut source).stop();

    // The marks of the tables that this database lacks are kept by name.
    source.scene.drop_slot();
    let other = format!("{name}_new");
    source.scene.postgres.create_database(&other);
    source.scene.reconnect_to(&other);
    source.scene.sql("create table other (id int primary key)");
    source.scene.sql(&publication);
    source.scene.sql(&format!(
        "select pg_create_logical_replication_slot('{name}', 'pgoutput')"
    ));
    source = source
        .set("database.dbname", &other)
        .set("column.rule.mismatch.accept.list", "public.other");
    source.skip_backlog();
    start_and_list(&mut source).stop();
    Stored::collect(&mut source.scene, &[], false).write(&release.join(FILE));
}
