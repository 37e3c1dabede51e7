//! The suggestion that each kind of file gets for a mistaken property.

use crate::config::tests::{load_texts, problems};

const SOURCE: &str = "name=c\ndatabase.hostname=h\ndatabase.user=u\ndatabase.dbname=d\n\
    table.include.list=public.outbox\ntransforms=o\ntransforms.o.type=EventRouter\n";

/// Each case is a mistake, followed by `>` and its suggestion if it has one.
fn assert_suggestions(file: &str, base: &str, cases: &str) {
    let mut wrong = Vec::new();
    for case in cases.split_whitespace() {
        let (name, expected) = case.split_once('>').unwrap_or((case, ""));
        let text = format!("{base}{name}=x\n");
        let mut files = vec![(file, text.as_str())];
        files.extend(
            file.ends_with(".worker")
                .then_some(("c.properties", SOURCE)),
        );
        let problems = problems(load_texts(&files, &[]));
        let start = format!("{name}: no such property");
        let problem = problems.iter().find(|it| it.contains(&start));
        let suggested = problem.map(|it| it.split_once("did you mean ").unwrap_or_default().1);
        if suggested.map(|it| it.trim_end_matches('?')) != Some(expected) {
            wrong.push(format!("{case}: {problems:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn suggestions_for_a_source() {
    let cases = "
        database.host>database.hostname db.host>database.hostname database.url>database.hostname
        database.username>database.user postgres.user>database.user connection.username>database.user
        database.name>database.dbname database.db>database.dbname dbname>database.dbname
        database.pass>database.password database.passwd>database.password password>database.password
        database.hostnmae>database.hostname databse.prot>database.port database.db.name>database.dbname
        DATABASE_HOSTNAME>database.hostname Slot.Name>slot.name slot_name>slot.name slotName>slot.name
        slot>slot.name slot.drop_on_stop>slot.drop.on.stop publication>publication.name
        bootstrap.server>bootstrap.servers kafka.bootstrap.servers>bootstrap.servers
        spring.kafka.bootstrap-servers>bootstrap.servers brokers>bootstrap.servers
        kafka.security.protocol>security.protocol truststore.location>ssl.truststore.location
        table.include>table.include.list tables>table.include.list include.table.list>table.include.list
        table.xclude.list>table.exclude.list snapshot>snapshot.mode heartbeat.interval>heartbeat.interval.ms
        producer.overide.linger.ms>producer.override.linger.ms producer.override.linger>producer.override.linger.ms
        transform.o.type>transforms.o.type route.by.field>transforms.o.route.by.field
        transforms.o.route.topic.field>transforms.o.route.by.field
        transforms.o.topic>transforms.o.route.topic.replacement
        topic topic.name kafka.password kafka.name database.schema database.pool type timeout.ms
        database.history.kafka.servers apply.statment auto.offset.reset color";
    assert_suggestions("c.properties", SOURCE, cases);
}

#[test]
fn suggestions_for_a_file_of_debezium() {
    let base =
        format!("{SOURCE}connector.class=io.debezium.connector.postgresql.PostgresConnector\n");
    let cases =
        "database.host>database.hostname slot.nmae>slot.name transform.o.type>transforms.o.type
        table.whitelsit>table.whitelist database.pool";
    assert_suggestions("c.properties", &base, cases);
}

#[test]
fn suggestions_for_a_sink() {
    let base = "name=s\ntopics=a\nconnection.url=postgresql://h/d\napply.statement=SELECT 1\n";
    let cases = "topic>topics topic.regex>topics.regex database.hostname>connection.url
        connection.user>connection.username database.password>connection.password
        apply.statment>apply.statement auto.offset.reset>consumer.override.auto.offset.reset
        slot slot.nmae table.whitelsit";
    assert_suggestions("s.properties", base, cases);
}

#[test]
fn suggestions_for_a_worker() {
    let cases = "bootstrap.server>bootstrap.servers listener>listeners group_id>group.id
        offset.topic>offset.storage.topic producer.linger>producer.linger.ms
        database.host port offset.storage";
    assert_suggestions("w.worker", "", cases);
}

#[test]
fn suggestions_for_debezium_server() {
    let cases = "debezium.sorce.slot.name>debezium.source.slot.name
        debezium.Source.slot.name>debezium.source.slot.name debezuim.sink.type>debezium.sink.type
        debezium.format.valeu>debezium.format.value";
    assert_suggestions(
        "a.properties",
        "debezium.sink.type=kafka\ndebezium.source.database.user=u\n",
        cases,
    );
}
