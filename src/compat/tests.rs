use super::convert::Convert;
use super::types::{Assignment, Connector};
use crate::config::{self, LoadRequest, Requirements, TlsVersion, internal};
use crate::worker::fleet::ConnectorAssignment;

const WORKER: &str = "bootstrap.servers=kafka:9092";

/// Sets every property that the released types have no field for.
const SOURCE: &str = "\
database.hostname=db
database.user=u
database.dbname=shop
database.initial.statements=SET search_path = shop
database.requireAuth=scram-sha-256
table.include.list=public.outbox
transforms=outbox
transforms.outbox.type=io.debezium.transforms.outbox.EventRouter
transforms.outbox.table.fields.additional.placement=type:header
transforms.outbox.table.field.event.headers=headers
transforms.outbox.computed.json.payload=[${id}]
slot.streaming=false
offset.gap.strategy=recover
verify.interval.ms=60000
outbox.version.column=version
outbox.sequence.column=seq
outbox.time.column=created_at
mark.sent.statement=UPDATE outbox SET sent = true WHERE id = ANY (:ids)
mark.unsent.condition=NOT sent";

/// Has transforms that the released enum has no variant for.
const CHANGES: &str = "\
database.hostname=db
database.user=u
database.dbname=shop
change.events=true
transforms=unwrap,mask
transforms.unwrap.type=io.debezium.transforms.ExtractNewRecordState
transforms.mask.type=org.apache.kafka.connect.transforms.MaskField$Value
transforms.mask.fields=email";

const SINK: &str = "\
connector.class=walpost.Sink
topics=orders
connection.url=postgresql://u@db/read?sslmode=require&channel_binding=require&ssl_min_protocol_version=TLSv1.3
apply.id.header=event-id
apply.statement=SELECT :payload, :value";

fn load() -> internal::Config {
    load_with(SOURCE)
}

fn load_with(source: &str) -> internal::Config {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(format!("{name}.properties"));
        std::fs::write(&path, text).unwrap();
        path
    };
    let request = LoadRequest {
        worker_file: Some(write("worker", WORKER)),
        connector_files: vec![write("source", source), write("sink", SINK)],
        environment: Vec::new(),
    };
    internal::load(&request).unwrap().config
}

#[test]
fn a_configuration_survives_the_round_trip() {
    let config = load();
    let [
        internal::Connector::Source(source),
        internal::Connector::Sink(sink),
    ] = &config.connectors[..]
    else {
        panic!("a source and a sink were loaded");
    };
    assert!(!source.streaming && source.recovery.recovers_gaps);
    assert!(!source.database.requirements.allows("md5"));
    assert_eq!(
        source.database.initial_statements,
        ["SET search_path = shop"]
    );
    assert_eq!(
        sink.database.requirements.tls_version,
        Some(TlsVersion::V1_3)
    );
    let expected = format!("{config:?}");
    assert!(expected.contains(r#"headers_column: Some("headers")"#));

    let released = config.clone().convert();
    assert_eq!(format!("{:?}", released.clone().convert()), expected);
    assert_eq!(
        format!("{:?}", Assignment::all(released).convert()),
        format!("{:?}", ConnectorAssignment::all(config))
    );
}

#[test]
fn the_transforms_of_change_events_survive_the_round_trip() {
    let config = load_with(CHANGES);
    let expected = format!("{config:?}");
    assert!(expected.contains("Change(Unwrap(") && expected.contains("Change(Mask("));
    let released = config.clone().convert();
    assert_eq!(format!("{:?}", released.clone().convert()), expected);
    assert_eq!(
        format!("{:?}", Assignment::all(released).convert()),
        format!("{:?}", ConnectorAssignment::all(config))
    );
}

#[test]
fn a_program_can_change_a_released_field_and_keep_the_newer_ones() {
    let mut released = load().convert();
    let Connector::Source(source) = &mut released.connectors[0] else {
        panic!("the source is first");
    };
    std::sync::Arc::make_mut(source).database.user = "other".to_owned();
    let database = source.at(&source.database.hosts[0]).database.convert();
    assert_eq!(database.user, "other");
    assert!(!database.requirements.allows("md5"));

    let internal::Connector::Source(source) = &released.convert().connectors[0] else {
        panic!("the source is first");
    };
    assert_eq!(source.database, database);
    assert!(!source.streaming && source.recovery.mark_statement.is_some());
}

#[test]
fn requirements_travel_as_comments_and_a_damaged_one_allows_nothing() {
    let url = "postgresql://db/shop?require_auth=md5";
    let mut database = internal::database_at(url, "u").unwrap();
    for version in [None, Some(TlsVersion::V1_2), Some(TlsVersion::V1_3)] {
        database.requirements.tls_version = version;
        assert_eq!(database.clone().convert().convert(), database);
    }

    let mut released = config::database_at("postgresql://db/shop", "u").unwrap();
    assert_eq!(
        released.clone().convert().requirements,
        Requirements::default()
    );
    let damaged = "-- walpost requires require_auth=unknown";
    released.initial_statements.push(damaged.to_owned());
    let required = released.convert().requirements;
    assert!(!required.allows("scram-sha-256") && !required.allows("none"));
}

#[test]
fn a_released_notice_marks_a_warning_in_its_text() {
    for (kind, line) in [
        (internal::NoticeKind::Warning, "f: p: warning: ignored"),
        (internal::NoticeKind::Info, "f: p: ignored"),
    ] {
        let notice = internal::Notice {
            kind,
            origin: "f".to_owned(),
            property: Some("p".to_owned()),
            text: "ignored".to_owned(),
        };
        let released = notice.clone().convert();
        assert_eq!(released.to_string(), line);
        assert_eq!(released.convert(), notice);
    }
}
