//! A setting that changes a key, a partition or a topic, or that has dropped changes, outdates that topic, and the given
//! steps correct it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::marks::marks;
use super::{Site, every_table};
use crate::changes::{json, scene};
use crate::support::advice::{Follower, Step, paste};
use crate::support::connector::write_files;
use crate::support::registry::{CONFLUENT_API, Registry};
use crate::support::table_oracle::problems;
use crate::support::{Connector, consumer};

const KAFKA: &str = "org.apache.kafka.connect.transforms";

/// A connector that has published the rows 1 to 9 of `item` to a topic with three partitions.
pub(super) fn site(stem: &str, configure: impl FnOnce(Connector) -> Connector) -> Site {
    let mut scene = scene(stem);
    scene.sql(
        "create table item (id int primary key, tenant int not null, v text);
         alter table item replica identity full;
         insert into item select n, n, 'old' from generate_series(1, 9) n",
    );
    let connector = configure(every_table(&scene).set("table.include.list", "public.item"));
    let worker = scene.worker();
    Site::start(scene, worker, connector)
}

fn restart_with(site: &mut Site, change: impl FnOnce(Connector) -> Connector) {
    site.connector = change(site.connector.clone());
    site.restart();
}

pub(super) fn write(site: &mut Site) {
    site.deliver("delete from item where id <= 3; update item set v = 'new' where id <= 6");
}

fn extracting_key(connector: Connector) -> Connector {
    connector
        .set("transforms", "key")
        .set("transforms.key.type", &format!("{KAFKA}.ExtractField$Key"))
        .set("transforms.key.field", "id")
}

fn with_suffix(connector: Connector) -> Connector {
    connector
        .set("transforms", "route")
        .set("transforms.route.type", &format!("{KAFKA}.RegexRouter"))
        .set("transforms.route.regex", "(.+)")
        .set("transforms.route.replacement", "$1.other")
}

/// Takes the steps in the `output` of a command, and then those of the status. Afterwards the status must be well,
/// and the table's topic with this `suffix` must equal the table.
#[track_caller]
fn assert_steps_correct(site: &mut Site, output: &str, suffix: &str) -> Follower {
    site.walpost.stop();
    let files = write_files(&site.worker, &[&site.connector]);
    let mut follower = Follower::new(files.last().unwrap());
    site.walpost = site.walpost.again_with(files);
    site.walpost.wait_streaming();
    let client = site.scene.client();
    let status = follower
        .follow_output(output, &mut site.walpost, client)
        .and_then(|()| follower.follow(&mut site.walpost, client))
        .unwrap_or_else(|failure| panic!("{failure}\n{}", follower.transcript));
    assert!(
        problems(&status).is_empty(),
        "{status}\n{}",
        follower.transcript
    );
    let rows = client.query("select id, v from item order by id", &[]);
    let rows = Vec::from_iter(rows.unwrap().iter().map(|row| (row.get(0), row.get(1))));
    assert_eq!(live_rows(site, suffix), rows, "{}", follower.transcript);
    follower
}

/// The rows in the records that compaction would keep.
pub(super) fn live_rows(site: &Site, suffix: &str) -> Vec<(i32, String)> {
    let topic = site.topic("item") + suffix;
    let mut last = BTreeMap::new();
    for record in consumer::read(&site.scene.kafka.bootstrap(), &[&topic]) {
        let value = json(&record.value);
        // An unwrapped value is the row itself.
        let row = value.get("after").unwrap_or(&value).clone();
        last.insert((record.partition, record.key.clone()), row);
    }
    let mut rows = Vec::from_iter(last.values().filter(|row| !row.is_null()).map(|row| {
        let id = i32::try_from(row["id"].as_i64().unwrap()).unwrap();
        (id, row["v"].as_str().unwrap().to_owned())
    }));
    rows.sort();
    rows
}

#[test]
fn the_old_keys_of_a_changed_setting_are_deleted_from_their_topic() {
    let changes: [fn(Connector) -> Connector; 2] = [extracting_key, |file| {
        file.set("key.converter.schemas.enable", "true")
    }];
    for change in changes {
        let mut site = site("set_key", |file| file).allowing_codes(&["key_changed"]);
        restart_with(&mut site, change);
        write(&mut site);
        assert_eq!(marks(&mut site), ["item key_changed"]);
        assert_steps_correct(&mut site, "", "");
    }
}

#[test]
fn a_setting_that_is_changed_back_leaves_its_keys_outdated() {
    let mut site = site("set_back", |file| file).allowing_codes(&["key_changed"]);
    let original = site.connector.clone();
    restart_with(&mut site, extracting_key);
    write(&mut site);
    assert_eq!(marks(&mut site), ["item key_changed"]);
    restart_with(&mut site, |_| original);
    assert_eq!(marks(&mut site), ["item key_changed"]);
    assert_steps_correct(&mut site, "", "");
}

#[test]
fn changes_that_a_transform_has_dropped_outdate_the_topic_once_it_keeps_them() {
    const MODE: &str = "transforms.unwrap.delete.tombstone.handling.mode";
    const PATTERN: &str = "predicates.table.pattern";
    for (property, dropping, keeping) in
        [(MODE, "drop", "tombstone"), (PATTERN, ".*item", ".*other")]
    {
        let mut site = site("set_drop", |file| {
            file.set("transforms", "filter,unwrap")
                .set("transforms.filter.type", &format!("{KAFKA}.Filter"))
                .set("transforms.filter.predicate", "table")
                .set(
                    "transforms.unwrap.type",
                    "io.debezium.transforms.ExtractNewRecordState",
                )
                .set("predicates", "table")
                .set(
                    "predicates.table.type",
                    &format!("{KAFKA}.predicates.TopicNameMatches"),
                )
                .set(PATTERN, ".*other")
        })
        .allowing_codes(&["rows_changed_without_events"]);
        restart_with(&mut site, |file| file.set(property, dropping));
        write(&mut site);
        site.deliver("insert into item values (10, 10, 'new')");
        assert!(marks(&mut site).is_empty(), "{property}");

        restart_with(&mut site, |file| file.set(property, keeping));
        assert_eq!(marks(&mut site), ["item changes_unpublished"], "{property}");
        let follower = assert_steps_correct(&mut site, "", "");
        assert!(
            follower.transcript.contains("--repair"),
            "{}",
            follower.transcript
        );
    }
}

#[test]
fn a_comparison_with_the_earlier_file_clears_no_changed_key() {
    let mut site = site("set_stale", |file| file).allowing_codes(&["key_changed"]);
    let original = site.connector.clone();
    restart_with(&mut site, extracting_key);
    assert_eq!(marks(&mut site), ["item key_changed"]);
    site.connector = original;
    site.verify(&[]).expect(0);
    assert_eq!(marks(&mut site), ["item key_changed"]);
}

#[test]
fn old_keys_that_cannot_be_deleted_lead_to_a_new_topic() {
    let changes: [fn(Connector) -> Connector; 2] = [
        |file| file.set("message.key.columns", "public.item:tenant,id"),
        |file| {
            let url = format!("http://127.0.0.1:{}", Registry::shared().port);
            file.without("key.converter.schemas.enable")
                .set("key.converter", "io.confluent.connect.avro.AvroConverter")
                .set(
                    "key.converter.schema.registry.url",
                    &format!("{url}{CONFLUENT_API}"),
                )
                .set("schema.name.adjustment.mode", "avro")
        },
    ];
    for change in changes {
        let mut site = site("set_columns", |file| file)
            .allowing_codes(&["key_changed", "rows_changed_without_events"]);
        restart_with(&mut site, change);
        write(&mut site);
        assert_eq!(marks(&mut site), ["item key_changed"]);
        let follower = assert_steps_correct(&mut site, "", ".v2");
        assert!(follower.transcript.contains("cannot delete the records"));
    }
}

#[test]
fn a_new_topic_gets_the_rows_of_all_tables_that_shared_the_earlier_one() {
    let mut site = site("set_shared", |file| file.set("snapshot.mode", "no_data"));
    site.walpost.stop();
    site.scene.sql(&format!(
        "create table other (id int primary key, v text); create table keyless (id int, v text);
         alter table keyless replica identity full; alter publication {} add table other, keyless",
        site.scene.name
    ));
    let connector = site
        .connector
        .set("table.include.list", "public.(item|other|keyless)")
        .set("transforms", "route")
        .set("transforms.route.type", &format!("{KAFKA}.RegexRouter"))
        .set("transforms.route.regex", "(.+)[.](other|keyless)")
        .set("transforms.route.replacement", "$1.item");
    let mut site = Site::start(site.scene, site.worker, connector).allowing_codes(&[
        "key_changed",
        "rows_changed_without_events",
        "table_published_late",
    ]);
    site.deliver("update item set v = 'new'; insert into other values (10, 'other')");
    restart_with(&mut site, |file| {
        file.set("message.key.columns", "public.item:tenant,id")
    });
    assert!(marks(&mut site).contains(&"item key_changed".to_owned()));

    site.walpost.stop();
    let files = write_files(&site.worker, &[&site.connector]);
    let mut follower = Follower::new(files.last().unwrap());
    let command = format!("walpost verify --table public.item {}", files.join(" "));
    site.walpost = site.walpost.again_with(files);
    site.walpost.wait_streaming();
    let said = paste(&command, site.walpost.port())
        .expect(2)
        .says(&["public.keyless: its records move to the new topic too"]);
    let client = site.scene.client();
    follower
        .follow_output(&said.stdout, &mut site.walpost, client)
        .and_then(|()| follower.follow(&mut site.walpost, client))
        .unwrap_or_else(|failure| panic!("{failure}\n{}", follower.transcript));
    let ids = Vec::from_iter(live_rows(&site, ".v2").into_iter().map(|(id, _)| id));
    assert_eq!(ids, Vec::from_iter(1..=10), "{}", follower.transcript);
}

#[test]
fn a_topic_whose_keys_were_moved_is_replaced_by_a_new_one() {
    let mut site = site("set_grown", |file| file).allowing_codes(&["rows_changed_without_events"]);
    site.scene.kafka.grow_topic(&site.topic("item"), 5);
    let confirmed = format!("{}:5", site.topic("item"));
    restart_with(&mut site, |file| {
        file.set("partitioning.confirmed", &confirmed)
    });
    write(&mut site);
    let result = site.result(&[], "partly_verified");
    assert_eq!(result["steps"][0]["manual"], true, "{result:#}");
    // With --url, the steps would name a port that the restart changes.
    let files = write_files(&site.worker, &[&site.connector]).join(" ");
    let said = paste(
        &format!("walpost verify --repair {files}"),
        site.walpost.port(),
    )
    .expect(0)
    .says(&["may keep a deleted row"]);
    assert_steps_correct(&mut site, &said.stdout, ".v2");
}

#[test]
fn a_new_topic_lacks_the_rows_and_an_earlier_one_keeps_the_deleted_rows() {
    let mut site = site("set_topic", |file| file).allowing_codes(&["rows_changed_without_events"]);
    let original = site.connector.clone();
    restart_with(&mut site, with_suffix);
    write(&mut site);
    assert_eq!(marks(&mut site), ["item rows_unsent"]);
    assert_steps_correct(&mut site, "", ".other");

    restart_with(&mut site, |_| original);
    assert_eq!(marks(&mut site), ["item returned,rows_unsent"]);
    assert_steps_correct(&mut site, "", "");
}

#[test]
fn an_upgrade_a_format_of_values_or_an_unwanted_snapshot_outdates_no_topic() {
    const KNOWN: &str = "walpost_snapshot_tables";
    let mut site = site("set_nothing", |file| file.set("snapshot.mode", "no_data"));
    write(&mut site);
    restart_with(&mut site, |file| {
        file.set("value.converter.schemas.enable", "true")
    });
    assert!(marks(&mut site).is_empty());
    restart_with(&mut site, with_suffix);
    assert!(marks(&mut site).is_empty());

    site.walpost.stop();
    let bootstrap = site.scene.kafka.bootstrap();
    let topic = site.scene.offset_topic();
    let last = consumer::read(&bootstrap, &[&topic]).pop().unwrap();
    let mut offset = last.json();
    let mut known: Value = serde_json::from_str(offset[KNOWN].as_str().unwrap()).unwrap();
    let migrations = known["migrations"].as_object_mut().unwrap();
    migrations.remove("destinations").unwrap();
    offset[KNOWN] = known.to_string().into();
    consumer::write(&bootstrap, &topic, last.key_text(), &*offset.to_string());
    let mut site = Site::start(site.scene, site.worker, site.connector);
    assert!(marks(&mut site).is_empty());
}

#[test]
fn a_comparison_that_lacks_usage_on_the_schema_of_a_type_prints_the_grant() {
    let create = "create schema extensions; create extension citext schema extensions;
                  create schema pairs; create type pairs.pair as (x int, y int);
                  create schema moods; create type moods.mood as enum ('sad', 'glad');
                  create table named (id extensions.citext primary key); insert into named values ('a');
                  create table paired (id pairs.pair primary key); insert into paired values ('(1,2)');
                  create table felt (id moods.mood primary key); insert into felt values ('sad'), ('glad')";
    let mut site = Site::new("usage", create, |file| {
        file.set("include.unknown.datatypes", "true")
    })
    .allowing_codes(&["rows_changed_without_events"]);
    let role = format!("{}_verifier", site.scene.name);
    site.scene.sql(&format!(
        "create role {role} login replication password 'secret';
         grant select on all tables in schema public to {role}"
    ));
    site.hide("delete from felt where id = 'sad'");
    site.connector = site
        .connector
        .set("database.user", &role)
        .set("database.password", "secret");
    let result = site.result(&[], "different");
    assert!(!result.to_string().contains(".v2"), "{result:#}");
    let mut steps = Step::listed_in(&result);
    steps.retain(|step| step.text.starts_with("GRANT USAGE"));
    assert_eq!(steps.len(), 3, "{result:#}");
    for step in steps {
        site.scene.sql(&step.text);
    }
    let said = site.verify(&["--repair"]).expect(0).says(&["and 1 delete"]);
    assert!(!said.stdout.contains("USAGE"), "{said:?}");
}
