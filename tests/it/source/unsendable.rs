//! Rows that the server refuses to send.

use crate::support::command::{run, run_files};
use crate::support::connector::write_files;
use crate::support::scene::OUTBOX;
use crate::support::{Kafka, Postgres, Scene};

/// A database without an encoding takes any byte, and the server refuses to send it as UTF-8. What it
/// says then goes on behind that transaction.
#[test]
fn what_the_server_cannot_send_is_named_with_the_command_that_goes_on() {
    let mut scene = Scene::bare("bytes", Postgres::shared(), Kafka::shared());
    let name = scene.name.clone();
    scene.reconnect_to("postgres");
    scene.sql(&format!("drop database {name}"));
    scene.sql(&format!(
        "create database {name} template template0 encoding 'SQL_ASCII' locale 'C'"
    ));
    scene.reconnect();
    scene.sql(OUTBOX);
    scene.sql("alter table outbox alter payload type text");
    let mut walpost = scene.start();
    for payloads in ["('1')", "('2'), (e'3 \\xff')", "('4')"] {
        scene.sql(&format!(
            "insert into outbox (aggregatetype, aggregateid, payload)
             select 'order', 'k', p from (values {payloads}) v (p)"
        ));
    }
    walpost.expect_exit(2, &["public.outbox", "invalid UTF-8"]);
    run_files(&["check"], &scene.worker(), &[&scene.connector()])
        .expect(2)
        .says(&["events: the connector would stop", "invalid UTF-8"]);
    let complaints = walpost.complaints().join("\n");
    let (_, command) = complaints.split_once("walpost offsets set FILE ").unwrap();
    let files = write_files(&scene.worker(), &[&scene.connector()]);
    let mut arguments = vec!["offsets", "set"];
    arguments.extend(files.iter().map(String::as_str));
    arguments.extend(command.split('\\').next());
    run(&arguments).expect(0);
    let mut walpost = walpost.again();
    let mut tail = scene.tail("order");
    let records = tail.at_least(3).iter();
    let payloads: Vec<&str> = records.map(|record| record.value_text()).collect();
    assert_eq!(payloads, ["1", "2", "4"]);
    walpost.wait_streaming();
    walpost.stop();
}
