//! Saves what a release stored in Kafka and Postgres, and restores it unchanged on new servers.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::scenario;
use crate::support::postgres::Shutdown;
use crate::support::{Postgres, Record, Scene, consumer, wait};

pub(super) const STORED: &str = "stored.json";

/// The member that only a tables record has. A clean stop repeats that record after the last offset.
pub(super) const TABLE_STATE: &str = "walpost_tables_zstd";

const TABLES: [&str; 5] = [
    "inbox",
    "inbox_aggregate",
    "inbox_waiting",
    "effect",
    "reconcile_report",
];

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    name: String,
    system_id: i64,
    /// The port of Postgres, which is part of the checksum of the host in an offset.
    #[serde(default)]
    port: Option<u16>,
    tables: BTreeMap<String, Value>,
    topics: BTreeMap<String, Vec<TextRecord>>,
    #[serde(default)]
    sink: Option<SinkCommit>,
}

/// What the sink committed to its consumer group, and the id that its topic had.
#[derive(Serialize, Deserialize)]
struct SinkCommit {
    topic_id: String,
    offset: i64,
    metadata: String,
}

impl Stored {
    pub(super) fn read(file: &Path) -> Self {
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }

    pub(super) fn write(&self, file: &Path) {
        fs::write(file, serde_json::to_string_pretty(self).unwrap() + "\n").unwrap();
    }

    pub(super) fn collect(scene: &mut Scene, tables: &[&str], has_sink_commit: bool) -> Self {
        let mut stored = Self {
            name: scene.name.clone(),
            system_id: scene
                .number("select system_identifier from pg_control_system()")
                .unwrap(),
            port: Some(scene.postgres.port()),
            tables: BTreeMap::new(),
            topics: BTreeMap::new(),
            sink: None,
        };
        if has_sink_commit {
            let commit = scenario::sink_group(scene).committed(&scene.topic("loan"));
            let (offset, metadata) = commit.expect("the sink has committed");
            stored.sink = Some(SinkCommit {
                topic_id: topic_id(scene),
                offset,
                metadata,
            });
        }
        for &table in tables {
            let rows = scene
                .client()
                .query_one(&format!("select json_agg(t)::text from {table} t"), &[]);
            stored.tables.insert(
                table.to_owned(),
                serde_json::from_str(rows.unwrap().get(0)).unwrap(),
            );
        }
        for topic in scene.kafka.topics().into_keys() {
            // The internal topics and the sink's input, not what the sources published.
            if topic.starts_with(&format!("{}-", scene.name)) || topic == scene.topic("loan") {
                let records = consumer::read(&scene.kafka.bootstrap(), &[&topic]);
                stored
                    .topics
                    .insert(topic, records.into_iter().map(TextRecord::from).collect());
            }
        }
        stored
    }

    /// The values in the offsets topic, oldest first, without tables records.
    pub(super) fn offsets(&self) -> Vec<Value> {
        let records = &self.topics[&format!("{}-offsets", self.name)];
        let values = records.iter().filter_map(|record| record.value.as_deref());
        values
            .map(|text| serde_json::from_str::<Value>(text).unwrap())
            .filter(|value| value[TABLE_STATE].is_null())
            .collect()
    }

    /// Restores the offsets once more, into a new topic. They keep the checksum of the recorded host and port.
    pub(super) fn copy_offsets(&self, scene: &Scene, topic: &str) {
        let compacted = [("cleanup.policy", "compact")];
        scene.kafka.create_topic(topic, 1, &compacted);
        produce(scene, topic, &self.topics[&scene.offset_topic()]);
    }

    /// `create` makes the database with the recorded name, and its tables.
    pub(super) fn restore(&self, create: impl FnOnce(Arc<Postgres>, &str) -> Scene) -> Scene {
        // Autovacuum can take the recorded OIDs while the test waits for Kafka to start.
        self.restore_on(Postgres::private(&[("autovacuum", "off")]), create)
    }

    /// As [`Stored::restore`], on this new private server.
    pub(super) fn restore_on(
        &self,
        postgres: Arc<Postgres>,
        create: impl FnOnce(Arc<Postgres>, &str) -> Scene,
    ) -> Scene {
        postgres.stop(Shutdown::Fast);
        set_system_id(postgres.folder(), self.system_id);
        postgres.start();
        let mut scene = create(postgres, &self.name);
        // Transaction ids below those of a recorded horizon would show a restore from a backup.
        scene.sql(
            "do $$ begin for i in 1..200 loop perform txid_current(); commit; end loop; end $$",
        );
        for (table, rows) in &self.tables {
            let insert = format!(
                "insert into {table} select * from json_populate_recordset(null::{table}, $1::text::json)"
            );
            scene
                .client()
                .execute(&insert, &[&rows.to_string()])
                .unwrap();
        }
        for (topic, records) in &self.topics {
            let compacted = ["-offsets", "-configs", "-status"]
                .iter()
                .any(|end| topic.ends_with(end));
            let policy = if compacted { "compact" } else { "delete" };
            scene
                .kafka
                .create_topic(topic, 1, &[("cleanup.policy", policy)]);
            produce(
                &scene,
                topic,
                &self.with_port(records, scene.postgres.port()),
            );
        }
        if let Some(sink) = &self.sink {
            // Kafka cannot be given a topic id, so the checkpoints get that of the restored topic.
            let (old, new) = (&sink.topic_id, topic_id(&scene));
            scene.sql(&format!(
                "update inbox set event_id = replace(event_id, '{old}', '{new}'),
                     digest = convert_to(replace(convert_from(digest, 'UTF8'), '{old}', '{new}'), 'UTF8')
                 where consumer ~ '^__walpost'"
            ));
        }
        scene
    }

    /// The recorded port may be in use, so offsets get the checksum of the restored server's `port`.
    fn with_port(&self, records: &[TextRecord], port: u16) -> Vec<TextRecord> {
        let mut records = records.to_vec();
        if let Some(recorded) = self.port {
            for value in records
                .iter_mut()
                .filter_map(|record| record.value.as_mut())
            {
                *value = value.replace(&host_member(recorded), &host_member(port));
            }
        }
        records
    }
}

/// The member with the FNV-1a checksum of a host and port, as 0.8.0 stores it. It is computed here, so that a
/// build with another checksum fails the tests.
pub(super) fn host_member(port: u16) -> String {
    let checksum = format!("127.0.0.1:{port}")
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
    format!(r#""walpost_host":{checksum}"#)
}

/// The JSON in a string member of an offset; `Null` without that member.
pub(super) fn embedded(offset: &Value, member: &str) -> Value {
    let text = offset[member].as_str();
    text.map_or(Value::Null, |text| serde_json::from_str(text).unwrap())
}

/// The LSN of the last commit before an offset. Releases before 0.7.0 do not store it.
pub(super) fn last_commit(offset: &Value) -> Option<u64> {
    embedded(offset, "walpost_wal")["last"]["lsn"].as_u64()
}

/// Advances each slot just past the commits that its offsets name. The new server lacks those commits, so a start
/// that could still decode their LSNs would report a restore from a backup.
pub(super) fn confirm_commits(scene: &mut Scene, offsets: &[Value]) {
    for offset in offsets.iter().rev() {
        let Some(lsn) = last_commit(offset) else {
            continue;
        };
        // The member's name depends on the connector's mode.
        let mut members = offset.as_object().unwrap().iter();
        let (_, slot) = members.find(|(name, _)| name.ends_with("_slot")).unwrap();
        let slot = slot.as_str().unwrap();
        let after = format!("0/{:X}", lsn + 1);
        scene.sql(&format!(
            "select pg_replication_slot_advance(slot_name, '{after}') from pg_replication_slots
             where slot_name = '{slot}' and confirmed_flush_lsn < '{after}'"
        ));
    }
}

/// The offsets in a release's offsets topic and in its offsets file.
pub(super) fn offsets(release: &Path) -> Vec<Value> {
    let file = fs::read_to_string(release.join("offsets")).unwrap();
    let (_header, body) = file.split_once('\n').unwrap();
    let entries: BTreeMap<String, Value> = serde_json::from_str(body).unwrap();
    let mut offsets = Stored::read(&release.join(STORED)).offsets();
    offsets.extend(entries.into_values());
    offsets
}

/// The id of the sink's topic, in hexadecimal.
fn topic_id(scene: &Scene) -> String {
    let id = scene.kafka.topic_id(&scene.topic("loan"));
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(id).unwrap();
    format!("{:032x}", u128::from_be_bytes(bytes.try_into().unwrap()))
}

#[derive(Clone, Serialize, Deserialize)]
struct TextRecord {
    key: Option<String>,
    value: Option<String>,
    headers: Vec<(String, Option<String>)>,
    /// Part of a sink's record history.
    #[serde(default)]
    timestamp: Option<i64>,
}

impl From<Record> for TextRecord {
    fn from(record: Record) -> Self {
        let text = |bytes: Option<Vec<u8>>| bytes.map(|bytes| String::from_utf8(bytes).unwrap());
        let headers = record.headers.into_iter();
        Self {
            key: text(record.key),
            value: text(record.value),
            headers: headers.map(|(name, value)| (name, text(value))).collect(),
            timestamp: record.timestamp,
        }
    }
}

pub(super) fn save(scene: &mut Scene, release: &Path) {
    let mut tables = Vec::new();
    if scenario::has_sinks(release) {
        tables.extend(TABLES);
    }
    let has_checkpoints = scenario::has_checkpoints(release);
    if has_checkpoints {
        tables.push("walpost_cleanup");
    }
    Stored::collect(scene, &tables, has_checkpoints).write(&release.join(STORED));
}

pub(super) fn restore(release: &Path) -> Scene {
    let stored = Stored::read(&release.join(STORED));
    stored.restore(|postgres, name| scenario::database(postgres, name, release))
}

/// Restores the sink's commit to its consumer group, with the id of the restored topic.
pub(super) fn restore_sink_commit(scene: &Scene, release: &Path) {
    let sink = Stored::read(&release.join(STORED)).sink.unwrap();
    assert!(sink.metadata.contains(&sink.topic_id));
    let metadata = sink.metadata.replace(&sink.topic_id, &topic_id(scene));
    scenario::sink_group(scene).commit(&scene.topic("loan"), sink.offset, &metadata);
}

pub(super) fn cleanup_cutoff(release: &Path) -> String {
    let row = &Stored::read(&release.join(STORED)).tables["walpost_cleanup"][0];
    row["cutoff"].as_str().unwrap().to_owned()
}

/// Appends version 2 of aggregate A to the sink's topic.
pub(super) fn produce_missing_version(scene: &Scene) {
    let headers = [("id", "A2"), ("eventType", "LoanChanged"), ("version", "2")]
        .map(|(name, value)| (name.into(), Some(value.into())));
    let record = TextRecord {
        key: Some("A".into()),
        value: Some("{}".into()),
        headers: headers.into(),
        timestamp: None,
    };
    produce(scene, &scene.topic("loan"), &[record]);
}

fn produce(scene: &Scene, topic: &str, records: &[TextRecord]) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", scene.kafka.bootstrap())
        .set("max.in.flight", "1")
        .create()
        .unwrap();
    for saved in records {
        let headers = saved
            .headers
            .iter()
            .fold(OwnedHeaders::new(), |headers, (key, value)| {
                headers.insert(Header {
                    key,
                    value: value.as_deref(),
                })
            });
        let mut record = BaseRecord::<str, str>::to(topic).headers(headers);
        (record.key, record.payload) = (saved.key.as_deref(), saved.value.as_deref());
        record.timestamp = saved.timestamp;
        producer.send(record).map_err(|(error, _)| error).unwrap();
    }
    producer.flush(wait::SOON).unwrap();
}

/// An offset is valid only on the cluster that it names, and `initdb` cannot be given an identifier. It is
/// stored at the start of `pg_control`, before a CRC-32C, and in the header of each WAL segment.
fn set_system_id(data: &Path, id: i64) {
    let crc = |bytes: &[u8]| {
        let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
        let sum = bytes
            .iter()
            .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
        (!sum).to_ne_bytes()
    };
    let path = data.join("global/pg_control");
    let mut control = fs::read(&path).unwrap();
    // The length depends on the version.
    let end = (8..512)
        .find(|&end| control[end..end + 4] == crc(&control[..end]))
        .unwrap();
    control[..8].copy_from_slice(&id.to_ne_bytes());
    let sum = crc(&control[..end]);
    control[end..end + 4].copy_from_slice(&sum);
    fs::write(path, control).unwrap();
    let entries = fs::read_dir(data.join("pg_wal"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for segment in entries.filter(|path| path.is_file()) {
        let segment = fs::File::options().write(true).open(segment).unwrap();
        segment.write_all_at(&id.to_ne_bytes(), 24).unwrap();
    }
}
