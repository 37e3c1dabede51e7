//! A repair publishes each key under the partition whose record it must replace.

use super::coverage::{PARTS, start};
use super::{Site, counts, every_table, table};
use crate::changes::{scene, tail};
use crate::support::command::{Finished, run};
use crate::support::{Connector, Scene};

/// With `key.enforce.uniqueness`, which is the default.
fn merging(scene: &Scene) -> Connector {
    every_table(scene)
        .set("transforms", "merge")
        .set(
            "transforms.merge.type",
            "io.debezium.transforms.ByLogicalTableRouter",
        )
        .set("transforms.merge.topic.regex", "(.*parts)_[0-9]")
        .set("transforms.merge.topic.replacement", "$1")
}

fn name_keys(site: &mut Site, table: &str, keys: &str) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys).unwrap();
    let path = file.path().to_str().unwrap();
    let url = site.url();
    run(&[
        "snapshot",
        &site.scene.name,
        "--url",
        &url,
        "--table",
        table,
        "--keys",
        path,
    ])
}

#[test]
fn keys_that_name_their_partition_are_repaired_until_a_partition_loses_its_mask() {
    let mut scene = scene("unique_keys");
    scene.sql(PARTS);
    let connector = merging(&scene)
        .set("table.include.list", "public.parts_[0-9]")
        .set("column.mask.with.3.chars", "public.parts_[123].note")
        .set("column.rule.mismatch.strategy", "warn");
    let mut site = start(scene, connector);
    site.hide("delete from parts where id in (10, 31); insert into parts values (21)");
    let result = site.result(&["--repair"], "repaired");
    assert_eq!(
        counts(table(&result, "parts")),
        "2 equal, 1 missing, 2 orphaned"
    );

    let records = tail(&site.scene, "parts").complete().len();
    site.walpost
        .allow_codes(&["table_withheld", "table_renamed"]);
    site.scene.sql("alter table parts_2 rename to parts_7");
    site.verify(&["--repair"])
        .expect(2)
        .says(&["public.parts: a mask or filter no longer applies to it"]);
    name_keys(&mut site, "public.parts", "[10, 20]")
        .expect(2)
        .says(&["a mask or filter no longer applies"]);
    assert_eq!(tail(&site.scene, "parts").complete().len(), records);
}

#[test]
fn a_row_that_has_moved_to_a_sibling_is_deleted_from_its_earlier_topic() {
    let mut scene = scene("moved_row");
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table parts (id int, kind int) partition by list (kind);
         create table parts_1 partition of parts (primary key (id)) for values in (1);
         create table parts_2 partition of parts (primary key (id)) for values in (2);
         insert into parts values (1, 1), (2, 2); create publication {name} for table parts_1, parts_2"
    ));
    let connector = every_table(&scene)
        .set("table.include.list", "public.parts_[12]")
        .set("publication.autocreate.mode", "disabled");
    let mut site = start(scene, connector);
    site.hide("update parts set kind = 2 where id = 1");
    name_keys(&mut site, "public.parts_1", "[1, 2]")
        .expect(0)
        .says(&["skipped 2 keys of other partitions"]);
    let result = site.result(&["--repair"], "repaired");
    assert_eq!(counts(table(&result, "parts_1")), "1 orphaned");
    assert_eq!(counts(table(&result, "parts_2")), "1 equal, 1 missing");
}

#[test]
fn a_dropped_partition_whose_key_schema_has_its_name_gets_no_delete() {
    let mut scene = scene("key_schema");
    scene.sql(PARTS);
    let connector = every_table(&scene)
        .set("key.converter.schemas.enable", "true")
        .set("transforms", "merge")
        .set(
            "transforms.merge.type",
            "org.apache.kafka.connect.transforms.RegexRouter",
        )
        .set("transforms.merge.regex", "(.*parts)_[0-9]")
        .set("transforms.merge.replacement", "$1");
    let mut site = start(scene, connector);
    // The connector must have stored the partition's entry before it is dropped.
    name_keys(&mut site, "public.parts", "10").expect(0);
    site.hide("drop table parts_1; delete from parts where id = 31");
    for named in ["public.parts", "public.parts_2"] {
        name_keys(&mut site, named, "10")
            .expect(3)
            .says(&["skipped 1 key without a partition"]);
    }
    let result = site.result(&["--repair"], "different");
    assert_eq!(result["repair"]["deletes"], 1);
    let causes = result["repair"]["unrepaired"].to_string();
    assert!(causes.contains("encode the key differently"), "{causes}");
    assert!(causes.contains("create the partition again"), "{causes}");
}

#[test]
fn the_last_partition_deletes_for_those_that_shared_its_topic() {
    let mut scene = scene("last_part");
    scene.sql(PARTS);
    // The topic contains the name of the remaining partition.
    let connector = merging(&scene)
        .set("key.converter.schemas.enable", "true")
        .set("transforms.merge.topic.replacement", "$1_1_to_3")
        .set("transforms.merge.key.enforce.uniqueness", "false");
    let mut site = start(scene, connector);
    // The connector must have stored the partitions' entries before they are dropped.
    name_keys(&mut site, "public.parts", "10").expect(0);
    site.scene.sql("drop table parts_2, parts_3");
    name_keys(&mut site, "public.parts", "[10, 20, 30, 31]")
        .expect(0)
        .says(&["1 rows, 3 deletes"]);
    site.result(&[], "verified");
}
