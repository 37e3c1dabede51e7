//! After a poison event, the operator edits the file.

use super::{edit, initialized, insert, problem, read_file, tail};
use crate::commands::init::{PASSWORD, file};
use crate::source::tenants::expect_keys;
use crate::support::Walpost;

#[test]
fn the_verdict_says_that_an_edited_file_needs_a_new_process() {
    let mut scene = initialized();
    // A second connector keeps the process running.
    scene.sql(
        "create table second (like outbox including all); grant select on second to walpost;
         create publication second for table second",
    );
    let mut second = read_file(&scene);
    second["name"] = "second".into();
    second["config"]["slot.name"] = "second".into();
    second["config"]["publication.name"] = "second".into();
    second["config"]["table.include.list"] = "public.second".into();
    let paths = [file(&scene), file(&scene).with_extension("second.json")];
    std::fs::write(&paths[1], second.to_string()).unwrap();
    scene.sql("alter table outbox drop constraint outbox_aggregatetype_check");
    insert(&mut scene, "outbox", "before");
    let topic = scene.offset_topic();
    let variables = [
        PASSWORD,
        ("CONNECT_LISTENERS", "http://127.0.0.1:0"),
        ("CONNECT_OFFSET_STORAGE_TOPIC", &topic),
        ("CONNECT_OFFSET_STORAGE_PARTITIONS", "1"),
    ];
    let files = paths.iter().map(|it| it.display().to_string()).collect();
    let mut walpost = Walpost::start_files(files, &variables).allowing("not a valid topic name");
    let mut tail = tail(&scene);
    expect_keys(&mut tail, &["before"]);
    walpost.wait_ready();
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type, payload) values ('no topic', 'k', 'T', '1')",
    );
    insert(&mut scene, "outbox", "after");

    let (_, next_step) = problem(&mut walpost, "not a valid topic name");
    let (remedy, last_resort) = next_step
        .split_once("If the cause cannot be fixed")
        .unwrap();
    assert!(
        remedy.starts_with("Fix the setting")
            && remedy.contains(" restart ")
            && remedy.contains(&paths[0].display().to_string())
            && last_resort.contains(".dead-letters`")
            && last_resort.contains("`errors.tolerance=all`"),
        "{next_step}"
    );
    assert!(next_step.contains("restart the process"), "{next_step}");
    edit(&scene, &[("errors.tolerance", "all")]);
    walpost.terminate();
    let mut walpost = walpost.again().allowing("skipping");
    expect_keys(&mut tail, &["before", "after"]);
    walpost.stop();
}
