//! A delete that is not published outdates the topic until the steps are taken.

use super::marks::marks;
use super::{Site, counts};
use crate::changes::incremental::assert_fold_is_table;
use crate::changes::{connector, scene, scene_on};
use crate::support::advice::{Follower, Step, paste};
use crate::support::connector::write_files;
use crate::support::scene::REPORT_STATISTICS;
use crate::support::table_oracle::problems;
use crate::support::{Connector, Postgres, Scene};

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
    site.walpost = site.walpost.again_with(files);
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

#[test]
fn a_delete_that_the_publication_lacked_during_a_stop_outdates_the_topic() {
    let skipping = |file: Connector| file.set("skipped.operations", "d,t");
    let mut site = start(scene("lacked"), skipping)
        .allowing_codes(&["rows_changed_without_events", "table_not_published"]);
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
        site.scene.sql(REPORT_STATISTICS);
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
    let mut site =
        start(scene("unskipped"), |file| file).allowing_codes(&["rows_changed_without_events"]);
    site.connector = site.connector.set("skipped.operations", "d,t");
    site.restart();
    assert_skipped_delete_is_repaired(site);

    // As after `walpost init`, the publication has every operation before the first start.
    let mut scene = scene("skipped_first");
    let name = scene.name.clone();
    scene.sql(&format!("create publication {name} for table orders"));
    let site = start(scene, |file| file.set("skipped.operations", "d,t"))
        .allowing_codes(&["rows_changed_without_events"]);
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
    let mut site = start(scene("narrowed"), |file| file).allowing_codes(&[
        "publication_mismatch",
        "rows_changed_without_events",
        "table_not_published",
    ]);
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
    let mut site =
        start(scene("lacked_insert"), |file| file).allowing_codes(&["rows_changed_without_events"]);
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
    let mut site = start(scene_on("widened", Postgres::private(&[])), |file| file)
        .allowing_codes(&["rows_changed_without_events", "table_not_published"]);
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
