//! A delete that is not published, or that has another key than its row, outdates the topic until the steps are taken.

use serde_json::Value;

use super::marks::marks;
use super::{Site, counts};
use crate::changes::incremental::assert_fold_is_table;
use crate::changes::{connector, scene, scene_on, summary, topic};
use crate::support::advice::{Follower, Step, paste};
use crate::support::connector::write_files;
use crate::support::table_oracle::problems;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

const ROWS: &str = "insert into orders values (1, 'a'), (2, 'b'), (3, 'c')";
const UNPUBLISHED: [&str; 1] = ["orders changes_unpublished"];

fn start(mut scene: Scene, configure: impl FnOnce(Connector) -> Connector) -> Site {
    scene.sql(ROWS);
    let connector = configure(connector(&scene));
    let worker = scene.worker();
    Site::start(scene, worker, connector)
}

fn publish(site: &mut Site, operations: &str) {
    let name = site.scene.name.clone();
    site.scene.sql(&format!(
        "alter publication {name} set (publish = '{operations}')"
    ));
}

/// Replaces the stopped process with one whose file the returned operator can edit.
fn start_with_operator(site: &mut Site) -> Follower {
    let files = write_files(&site.worker, &[&site.connector]);
    let follower = Follower::new(files.last().unwrap());
    site.walpost = Walpost::start_files(files, &[]).allowing_any_warning();
    follower
}

#[track_caller]
fn follow_until_well(site: &mut Site, follower: &mut Follower) {
    let followed = follower.follow(&mut site.walpost, site.scene.client());
    let status = followed.unwrap_or_else(|error| panic!("{error}\n{}", follower.transcript));
    assert!(
        problems(&status).is_empty(),
        "{}\n{}",
        status["verdict"],
        follower.transcript
    );
}

/// The steps of the problem that concerns the replica identity.
fn identity_steps(site: &mut Site) -> Vec<Step> {
    wait::value("the status names the replica identity", wait::SOON, || {
        let status: Value = site.walpost.get("/status").json();
        problems(&status)
            .iter()
            .find(|problem| problem.to_string().contains("First put the key's columns"))
            .map(Step::listed_in)
    })
}

#[test]
fn a_delete_that_the_publication_lacked_during_a_stop_outdates_the_topic() {
    let skipping = |file: Connector| file.set("skipped.operations", "d,t");
    let mut site = start(scene("lacked"), skipping);
    assert!(marks(&mut site).is_empty());
    site.connector = site.connector.without("skipped.operations");
    // The first publication never had deletes, and the second loses them.
    for (id, operations) in [(2, None), (3, Some("insert, update, truncate"))] {
        site.walpost.stop();
        if let Some(operations) = operations {
            publish(&mut site, operations);
        }
        site.scene
            .sql(&format!("delete from orders where id = {id}"));
        let mut follower = start_with_operator(&mut site);
        follower
            .resume(&mut site.walpost, site.scene.client())
            .unwrap();
        assert!(follower.taken[0].text.starts_with("ALTER PUBLICATION"));
        assert_eq!(marks(&mut site), UNPUBLISHED);

        site.walpost.stop();
        let mut follower = start_with_operator(&mut site);
        site.walpost.wait_streaming();
        assert_eq!(marks(&mut site), UNPUBLISHED);
        follow_until_well(&mut site, &mut follower);
        assert_fold_is_table(&mut site.scene, "orders");
    }
}

#[test]
fn a_delete_that_only_the_connector_has_skipped_outdates_the_topic_once_deletes_are_wanted() {
    let mut site = start(scene("unskipped"), |file| file);
    site.connector = site.connector.set("skipped.operations", "d,t");
    site.restart();
    assert_skipped_delete_is_repaired(site);

    // As after `walpost init`, the publication has every operation before the first start.
    let mut scene = scene("skipped_first");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table orders"));
    let site = start(scene, |file| file.set("skipped.operations", "d,t"));
    assert_skipped_delete_is_repaired(site);
}

fn assert_skipped_delete_is_repaired(mut site: Site) {
    site.deliver("delete from orders where id = 2");
    assert!(marks(&mut site).is_empty());

    site.walpost.stop();
    site.connector = site.connector.without("skipped.operations");
    let mut follower = start_with_operator(&mut site);
    site.walpost.wait_streaming();
    assert_eq!(marks(&mut site), UNPUBLISHED);
    follow_until_well(&mut site, &mut follower);
    assert_fold_is_table(&mut site.scene, "orders");
}

#[test]
fn an_operation_that_leaves_a_running_publication_outdates_the_topic_unless_that_is_accepted() {
    let mut site = start(scene("narrowed"), |file| file);
    site.walpost.stop();
    let mut follower = start_with_operator(&mut site);
    site.walpost.wait_streaming();
    assert!(marks(&mut site).is_empty());
    publish(&mut site, "insert, truncate");
    site.scene
        .sql("delete from orders where id = 2; update orders set note = 'new'");
    site.walpost.check_catalog();
    site.walpost.wait_code("table_not_published");
    assert_eq!(marks(&mut site), UNPUBLISHED);
    follow_until_well(&mut site, &mut follower);
    assert_fold_is_table(&mut site.scene, "orders");

    // No listing sees the publication without its deletes.
    site.hide("delete from orders where id = 3");
    assert_eq!(marks(&mut site), UNPUBLISHED);
    site.result(&["--repair"], "repaired");

    site.connector = site.connector.set("publication.mismatch.strategy", "warn");
    site.restart();
    publish(&mut site, "insert");
    assert!(marks(&mut site).is_empty());
    publish(&mut site, "insert, update, delete");
    assert!(marks(&mut site).is_empty());
}

#[test]
fn an_insert_that_the_publication_lacked_is_published_although_records_have_expired() {
    let mut site = start(scene("lacked_insert"), |file| file);
    site.walpost.stop();
    let mut follower = start_with_operator(&mut site);
    site.walpost.wait_streaming();
    site.scene.kafka.delete_records(&site.topic("orders"), 0, 1);
    site.hide("insert into orders values (4, 'd')");
    assert_eq!(marks(&mut site), UNPUBLISHED);
    site.result(&[], "partly_verified");
    assert_eq!(marks(&mut site), ["orders rows_unsent"]);

    follow_until_well(&mut site, &mut follower);
    assert_eq!(counts(&site.result(&[], "partly_verified")), "4 equal");
}

#[test]
fn a_comparison_gives_the_steps_that_add_an_operation_to_the_publication() {
    // The steps of `check` include ALTER SYSTEM, which would affect the other tests on a shared server.
    let mut site = start(scene_on("widened", Postgres::private(&[])), |file| file);
    site.walpost.stop();
    let mut follower = start_with_operator(&mut site);
    site.walpost.wait_streaming();
    let files = write_files(&site.worker, &[&site.connector]).join(" ");
    // Without updates and deletes, only `check` can tell whether every table has a replica identity.
    for (id, operations, first) in [
        (2, "insert, update", "ALTER PUBLICATION"),
        (3, "insert", " check "),
    ] {
        publish(&mut site, operations);
        site.scene
            .sql(&format!("delete from orders where id = {id}"));
        assert_eq!(marks(&mut site), UNPUBLISHED);
        let said = paste(&format!("walpost verify {files}"), site.walpost.port()).expect(2);
        let steps = Step::printed_in(&said.stdout);
        assert!(steps[0].text.contains(first), "{said:?}");
        assert!(steps[1].text.contains(" --repair "), "{said:?}");
        follower
            .follow_output(&said.stdout, &mut site.walpost, site.scene.client())
            .unwrap_or_else(|error| panic!("{error}\n{}", follower.transcript));
        assert_fold_is_table(&mut site.scene, "orders");
        follow_until_well(&mut site, &mut follower);
    }
}

#[test]
fn a_delete_with_an_invented_key_outdates_the_topic() {
    let keyed = |file: Connector| file.set("message.key.columns", "public.orders:note,id");
    let mut site = start(scene("invented"), keyed);
    site.walpost.wait_code("key_unreliable");
    site.deliver("insert into orders values (4, 'd'); update orders set note = note");
    assert!(marks(&mut site).is_empty());

    site.deliver("delete from orders where id = 2");
    assert_eq!(marks(&mut site), ["orders key_invented"]);
    site.walpost.stop();
    let mut follower = start_with_operator(&mut site);
    site.walpost.wait_streaming();
    let steps = identity_steps(&mut site);
    assert_eq!(
        steps[0].text,
        r#"ALTER TABLE ONLY "public"."orders" REPLICA IDENTITY FULL;"#
    );
    let new_topic = format!("{}.v2", site.topic("orders"));
    site.scene.kafka.create_topic(&new_topic, 1, &[]);
    follow_until_well(&mut site, &mut follower);
    site.deliver("delete from orders where id = 3");
    assert!(marks(&mut site).is_empty());
    let mut tail = site.scene.follow(&[&new_topic]);
    let records = tail.complete();
    assert_eq!(summary(records), "r1 r3 r4 d3 -3");
    assert_eq!(records[1].key, records[4].key);
}

#[test]
fn a_primary_key_outside_the_identity_is_repaired_by_the_steps() {
    let mut scene = scene("other_identity");
    scene.sql(
        "alter table orders alter note set not null; create unique index notes on orders (note);
         alter table orders replica identity using index notes",
    );
    let mut site = start(scene, |file| file);
    site.walpost.stop();
    let mut follower = start_with_operator(&mut site);
    site.walpost.wait_streaming();
    site.deliver("update orders set note = 'z', id = 9 where id = 2");
    assert_eq!(marks(&mut site), ["orders key_invented"]);
    follow_until_well(&mut site, &mut follower);
    assert_fold_is_table(&mut site.scene, "orders");
}

#[test]
fn beside_a_column_list_the_steps_keep_the_applications_updates_working() {
    let mut scene = Scene::bare("listed_key", Postgres::at_least(15, &[]), Kafka::shared());
    scene.sql(
        "create table orders (id int primary key, note text not null, secret text);
         create table unlisted (id int primary key, note text not null); insert into unlisted values (1, 'a');
         create publication others for table orders (id, note), unlisted (id)",
    );
    for table in ["orders", "unlisted"] {
        scene.kafka.create_topic(&topic(&scene, table), 1, &[]);
    }
    let mut site = start(scene, |file| {
        file.set("table.include.list", "public.(orders|unlisted)")
            .set("message.key.columns", "public.(orders|unlisted):note,id")
    });
    site.deliver("delete from orders where id = 2; delete from unlisted");
    assert_eq!(
        marks(&mut site),
        ["orders key_invented", "unlisted key_invented"]
    );
    let mut steps = identity_steps(&mut site);
    assert!(steps.pop().unwrap().text.contains("verify --repair"));
    assert_eq!(steps.len(), 2, "{steps:?}");
    for step in steps {
        assert!(
            step.text.contains(r#""orders""#) && !step.text.contains("FULL"),
            "{step:?}"
        );
        site.scene.sql(&step.text);
    }
    site.verify(&["--dismiss"]).expect(0);
    site.deliver("update orders set note = 'new' where id = 1; delete from orders where id = 3");
    assert!(marks(&mut site).is_empty());
}
