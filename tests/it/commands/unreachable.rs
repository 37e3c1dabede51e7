//! One-shot commands report a refused connection without waiting for a timeout.

use std::fs;

use crate::support::command::{Finished, run};
use crate::support::{Kafka, cleanup};

/// Nothing listens on the ports 1 to 4.
const SOURCE: &str = "database.hostname=127.0.0.1\ndatabase.port=3\ndatabase.user=u\n\
    database.dbname=d\ntable.include.list=public.outbox\n\
    value.converter=io.confluent.connect.avro.AvroConverter\n\
    value.converter.schema.registry.url=http://127.0.0.1:4";
const SINK: &str = "topics=t\nconnection.url=postgresql://127.0.0.1:3/d\nconnection.username=u\n\
    apply.statement=SELECT :key";

fn command(words: &[&str], connector: &str, servers: &str) -> Finished {
    let file = cleanup::folder("unreachable").join("c.properties");
    let text = format!("name=c\nbootstrap.servers={servers}\n{connector}\n");
    fs::write(&file, text).unwrap();
    run(&[words, &[file.to_str().unwrap()]].concat())
}

#[test]
fn a_refused_connection_is_reported_with_its_address_and_property() {
    const SERVERS: &str = "127.0.0.1:1,localhost:2";
    // A request that has waited for its timeout names only the latest error.
    const KAFKA: &str = "bootstrap.servers is reachable \
        (127.0.0.1:1: Connection refused, localhost:2: Connection refused)";
    command(&["check"], SOURCE, SERVERS).expect(5).says(&[
        KAFKA,
        "127.0.0.1:3 (database.hostname and database.port): Connection refused",
        "value.converter.schema.registry.url): GET 127.0.0.1:4",
    ]);
    command(&["check"], SINK, SERVERS)
        .expect(5)
        .says(&[KAFKA, "127.0.0.1:3 (connection.url): Connection refused"]);
    command(&["offsets", "show"], SOURCE, SERVERS)
        .expect(5)
        .says(&[KAFKA]);
}

#[test]
fn a_dead_bootstrap_server_beside_a_live_one_is_no_failure() {
    let kafka = Kafka::shared();
    let servers = format!("127.0.0.1:1,{}", kafka.bootstrap());
    command(&["check"], SOURCE, &servers)
        .expect(5)
        .says(&["ok   c: kafka"]);
}
