//! Random tables and options, whose records must equal those of real Debezium: in the initial snapshot, in the
//! stream and in an incremental snapshot. `ORACLE_ROUNDS` draws that many sets of them, from a new seed.

mod tables;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{connector, json};
use crate::support::connect::{self, Connect};
use crate::support::registry::{APICURIO_API, Registry, installed};
use crate::support::{Connector, Kafka, Postgres, Record, Scene, Tail, Walpost, random, wait};
use tables::{ROWS, Table, pick};
use types::Type;

const JAVA: Duration = Duration::from_secs(120);

const OPTIONS: [(&str, &[&str]); 9] = [
    ("decimal.handling.mode", &["precise", "double", "string"]),
    (
        "time.precision.mode",
        &[
            "adaptive",
            "adaptive_time_microseconds",
            "connect",
            "isostring",
            "microseconds",
            "nanoseconds",
        ],
    ),
    ("interval.handling.mode", &["numeric", "string"]),
    ("hstore.handling.mode", &["json", "map"]),
    ("binary.handling.mode", &["bytes", "base64", "hex"]),
    ("include.unknown.datatypes", &["false", "true"]),
    ("column.propagate.source.type", &[".*", "public.t[0-2].*"]),
    (
        "value.converter.replace.null.with.default",
        &["true", "false"],
    ),
    ("value.converter.decimal.format", &["BASE64", "NUMERIC"]),
];

/// A server, and the extension that it has.
struct Site {
    postgres: Arc<Postgres>,
    extension: &'static str,
    types: &'static [Type],
}

/// Debezium and walpost on one database. Each writes all records to one topic.
struct Pair {
    scene: Scene,
    name: String,
    walpost: Walpost,
    tails: [Tail; 2],
}

impl Site {
    fn database(&self, tables: &str) -> Scene {
        let mut scene = Scene::bare("oracle", Arc::clone(&self.postgres), Kafka::shared());
        scene.sql(&format!(
            "create extension {}; {}; {tables}; create table signals (id text primary key, type text, data text);
             create publication everything for all tables",
            self.extension,
            types::SETUP
        ));
        scene
    }
}

impl Pair {
    /// Returns once both stream. `configure` keeps the transform `topic`.
    fn start(
        mut scene: Scene,
        java: &mut Connect,
        configure: impl Fn(Connector) -> Connector,
    ) -> Self {
        let [theirs, ours] = ["debezium", "walpost"].map(|writer| {
            let name = format!("{}_{writer}", scene.name);
            scene.kafka.create_topics(&[(name.clone(), 1)], &[]);
            let connector = super::with_placeholder(connector(&scene))
                .without("table.include.list")
                .named(&name)
                .set("plugin.name", "pgoutput")
                .set("slot.name", &name)
                .set("publication.name", "everything")
                .set("publication.autocreate.mode", "disabled")
                .set("signal.data.collection", "public.signals")
                .set("tombstones.on.delete", "false")
                .set("extended.headers.enabled", "false")
                .set("poll.interval.ms", "20")
                .set("include.unknown.datatypes", "false")
                .set("transforms", "topic")
                .set(
                    "transforms.topic.type",
                    "org.apache.kafka.connect.transforms.RegexRouter",
                )
                .set("transforms.topic.regex", ".+")
                .set("transforms.topic.replacement", &name);
            configure(connector)
        });
        java.create(&theirs);
        let walpost = Walpost::start(&scene.worker(), &[&ours]).allowing_codes(&[
            "column_omitted",
            "toast_value_omitted",
            "value_replaced",
        ]);
        let streams =
            "select count(*) from pg_stat_replication join pg_replication_slots on active_pid = pid
                       where database = current_database() and state in ('catchup', 'streaming')";
        wait::until("both connectors stream", JAVA, || {
            java.wait_running(&theirs.name);
            scene.number(streams) == Some(2)
        });
        Self {
            tails: [&theirs, &ours].map(|it| scene.follow(&[&it.name])),
            name: theirs.name,
            scene,
            walpost,
        }
    }

    /// Debezium's and walpost's records, once each has `count` that `is_wanted`.
    fn records(
        &mut self,
        java: &mut Connect,
        count: usize,
        is_wanted: fn(&Record) -> bool,
    ) -> [Vec<Record>; 2] {
        self.tails.each_mut().map(|tail| {
            wait::value("all records have arrived", JAVA, || {
                java.wait_running(&self.name);
                assert!(self.walpost.is_running(), "{}", self.walpost.log());
                let records = Vec::from_iter(tail.now().iter().filter(|it| is_wanted(it)).cloned());
                (records.len() >= count).then_some(records)
            })
        })
    }

    fn stop(mut self, java: &mut Connect) {
        java.put(&self.name, "stop");
        self.walpost.stop();
    }
}

type Members<'t> = BTreeMap<String, &'t RawValue>;

/// The members of a JSON object as they are written; none for `null`.
fn members(text: &str) -> Members<'_> {
    let members: Option<Members<'_>> = serde_json::from_str(text).unwrap();
    members.unwrap_or_default()
}

/// By table, event, row, column and part: the text of each schema and value.
fn cells(records: &[Record]) -> BTreeMap<[String; 5], String> {
    let mut cells = BTreeMap::new();
    for record in records {
        let value = json(&record.value);
        let source = &value["payload"]["source"];
        let event = match (
            value["payload"]["op"].as_str().unwrap(),
            &source["snapshot"],
        ) {
            ("r", kind) if kind == "incremental" => "incremental snapshot",
            ("r", _) => "initial snapshot",
            (op, _) => op,
        };
        let table = source["table"].as_str().unwrap();
        let mut add = |column: &str, part: &str, text: String| {
            let place = [table, event, record.key_text(), column, part].map(str::to_owned);
            cells.insert(place, text);
        };
        for field in value["schema"]["fields"][1]["fields"].as_array().unwrap() {
            add(
                field["field"].as_str().unwrap(),
                "schema",
                field.to_string(),
            );
        }
        let payload = members(members(record.value_text())["payload"].get());
        for image in ["before", "after"] {
            for (column, text) in members(payload[image].get()) {
                add(&column, image, text.get().to_owned());
            }
        }
    }
    cells
}

/// The differences that `tests/golden/README.md` lists.
fn is_listed(sql_type: &str, event: &str, part: &str, debezium: Option<&String>) -> bool {
    let debezium = debezium.map_or("", String::as_str);
    // Debezium 3.8 has a struct for a box, and publishes the array as null.
    if sql_type == "box[]" {
        return true;
    }
    part != "schema"
        && match sql_type {
            "name" => !event.ends_with("snapshot") && ["null", "\"\""].contains(&debezium),
            "sparsevec[]" => debezium == "null",
            _ => false,
        }
}

/// Debezium's cell without what 3.8 has added, and `tests/golden/README.md` lists.
fn without_additions(sql_type: &str, part: &str, text: &str) -> String {
    let is_geometry = sql_type.starts_with("geometry");
    if part != "schema" && is_geometry {
        return text.replace(r#","extensions":null"#, "");
    } else if part != "schema" {
        return text.to_owned();
    }
    let mut schema: Value = serde_json::from_str(text).unwrap();
    if sql_type == "text[]" {
        let members = schema.as_object_mut().unwrap();
        members.retain(|name, _| name != "default");
    }
    let item = if sql_type.ends_with("[]") {
        &mut schema["items"]
    } else {
        &mut schema
    };
    if sql_type == "mood[]" {
        item["optional"] = json!(false);
    } else if is_geometry {
        item["version"] = json!(1);
        let fields = item["fields"].as_array_mut().unwrap();
        fields.retain(|field| field["field"] != "extensions");
    }
    schema.to_string()
}

/// A schema without the parameters of `column.propagate.source.type` that 3.8 has changed for this column.
fn without_changed_parameters(sql_type: &str, definition: &str, text: &str) -> String {
    let is_vector = sql_type.contains("vec") && sql_type != "tsvector";
    let has_other_name = sql_type.ends_with("serial") || definition.starts_with("other.");
    let mut schema: Value = serde_json::from_str(text).unwrap();
    if let Some(Value::Object(parameters)) = schema.get_mut("parameters") {
        parameters.retain(
            |name, _| match name.strip_prefix("__debezium.source.column.") {
                Some("type") => !has_other_name,
                Some("length" | "scale") => !is_vector,
                _ => true,
            },
        );
    }
    schema.to_string()
}

/// Returns the differences, one for each column and part.
fn compare_random_tables(rng: &mut Rng, site: &Site, java: &mut Connect) -> BTreeSet<String> {
    // The extension's types get several columns, to meet more domains, defaults and constraints.
    let types = [types::BUILT_IN, site.types, site.types].into_iter();
    let tables = tables::draw(rng, types.flatten().collect());
    let options = OPTIONS.map(|(name, values)| (name, pick(rng, values)));
    let creation = String::from_iter(tables.iter().map(|table| table.create(rng)));
    let mut pair = Pair::start(site.database(&creation), java, |connector| {
        let connector = connector.set("value.converter.schemas.enable", "true");
        options
            .iter()
            .fold(connector, |it, (name, value)| it.set(name, value))
    });
    for table in &tables {
        pair.scene.sql(&table.change(rng));
    }
    let names = Vec::from_iter(tables.iter().map(|it| format!("public.{}", it.name)));
    let request = json!({ "data-collections": names });
    pair.scene.sql(&format!(
        "insert into signals values ('1', 'execute-snapshot', '{request}')"
    ));
    let per_table = ROWS + (ROWS + 2) + (2 * ROWS - 1);
    let is_data = |it: &Record| !it.value_text().contains(r#""table":"signals""#);
    let [theirs, ours] = pair.records(java, tables.len() * per_table, is_data);
    pair.stop(java);
    assert_eq!(theirs.len(), ours.len());
    let found = differences(&tables, &cells(&theirs), &cells(&ours));
    let with_options = |it: &String| format!("{it}\n  options  {options:?}");
    found.iter().map(with_options).collect()
}

fn differences(
    tables: &[Table],
    theirs: &BTreeMap<[String; 5], String>,
    ours: &BTreeMap<[String; 5], String>,
) -> BTreeSet<String> {
    let mut found = BTreeMap::new();
    for place in theirs.keys().chain(ours.keys()) {
        let [_, event, _, name, part] = place;
        let column = tables
            .iter()
            .flat_map(|it| &it.columns)
            .find(|it| it.name == *name);
        let (sql_type, definition) = column.map_or(("", ""), |it| (it.of.sql, &it.definition));
        let debezium = theirs.get(place);
        let debezium = debezium.map(|text| without_additions(sql_type, part, text));
        let cells = [debezium, ours.get(place).cloned()].map(|cell| match cell {
            Some(text) if part == "schema" => {
                Some(without_changed_parameters(sql_type, definition, &text))
            }
            cell => cell,
        });
        let [debezium, walpost] = cells.each_ref().map(Option::as_ref);
        let is_array_default = sql_type == "text[]"
            && definition.contains(" default ")
            && debezium.is_some_and(|it| it == "[]")
            && walpost.is_some_and(|it| it == "null");
        if debezium != walpost && !is_array_default && !is_listed(sql_type, event, part, debezium) {
            let [debezium, walpost] =
                [debezium, walpost].map(|it| it.map_or("absent", String::as_str));
            found.entry((name, part)).or_insert(format!(
                "{sql_type} ({definition}), {event}, {part}:\n  Debezium {debezium}\n  walpost  {walpost}"
            ));
        }
    }
    found.into_values().collect()
}

/// A record's value, and the schema that its header refers to.
fn with_schema(record: &Record) -> (Option<Vec<u8>>, Option<String>) {
    let mut headers = record.headers.iter();
    let id = headers.find(|it| it.0 == "apicurio.value.globalId");
    let schema = id.map(|(_, id)| {
        let id = u64::from_be_bytes(id.clone().unwrap().try_into().unwrap());
        Registry::shared().call("GET", &format!("{APICURIO_API}/ids/globalIds/{id}"), "")
    });
    (record.value.clone(), schema)
}

/// The extension's types under another converter, with an unchanged TOAST value.
fn compare_converter(site: &Site, java: &mut Connect, converter: impl Fn(Connector) -> Connector) {
    // Debezium 3.8 gives a geometry a further field, and so other bytes.
    let is_comparable = |it: &&Type| it.sql != "sparsevec[]" && !it.sql.starts_with("geometry");
    let types = Vec::from_iter(site.types.iter().filter(is_comparable));
    let columns = types.iter().enumerate();
    let columns = String::from_iter(columns.map(|(at, it)| format!(", c{at} {}", it.sql)));
    let values = String::from_iter(types.iter().map(|it| format!(", {}", it.values[0])));
    let table = format!(
        "create table t (id int primary key, n int{columns}); alter table t alter c0 set storage external;
         insert into t values (1, 0{values})"
    );
    let mut pair = Pair::start(site.database(&table), java, |connector| {
        let unwrap = "io.debezium.transforms.ExtractNewRecordState";
        let connector = connector.set("transforms", "unwrap,topic");
        converter(connector.set("transforms.unwrap.type", unwrap))
    });
    let large = match site.extension {
        "postgis" => "st_makeline(array_agg(st_point(n / 100.0, n / 100.0)))::geography",
        _ => "array_agg(n)::vector",
    };
    pair.scene.sql(&format!(
        "insert into t values (2, 0{values}); insert into t values (3);
         update t set c0 = (select {large} from generate_series(1, 900) n) where id = 2;
         update t set n = 1 where id = 2"
    ));
    let [theirs, ours] = pair.records(java, 5, |_| true);
    pair.stop(java);
    assert_eq!(theirs.len(), ours.len());
    for (theirs, ours) in theirs.iter().zip(&ours) {
        let [theirs, ours] = [theirs, ours].map(with_schema);
        assert_eq!(ours.1, theirs.1);
        let [theirs, ours] = [theirs, ours].map(|it| it.0.unwrap().escape_ascii().to_string());
        assert_eq!(ours, theirs);
    }
}

#[test]
fn random_tables_have_debeziums_records() {
    let (rounds, mut rng) = match std::env::var("ORACLE_ROUNDS") {
        Ok(rounds) => (rounds.parse().unwrap(), random::generator("oracle")),
        Err(_) => (2, Rng::with_seed(1)),
    };
    let home = Scene::bare("oracle_worker", Postgres::shared(), Kafka::shared());
    let worker = connect::worker(&home);
    let converter = installed("apicurio-converter-2.6.13.Final");
    let plugins = format!("{},{}", worker.get("plugin.path"), converter.display());
    let java = &mut Connect::start(&worker.set("plugin.path", &plugins));
    let sites = [
        Site {
            postgres: Postgres::with_extensions(),
            extension: "postgis",
            types: types::POSTGIS,
        },
        Site {
            postgres: Postgres::with_pgvector(),
            extension: "vector",
            types: types::PGVECTOR,
        },
    ];
    let mut found = BTreeSet::new();
    for site in sites.iter().cycle().take(rounds) {
        found.extend(compare_random_tables(&mut rng, site, java));
    }
    assert!(found.is_empty(), "{}", Vec::from_iter(found).join("\n"));

    for site in &sites {
        compare_converter(site, java, |it| it.apicurio_avro(Registry::shared().port));
    }
    // Debezium prints a Java object's address for the bytes of a geometry.
    compare_converter(&sites[1], java, |it| {
        it.without("value.converter.schemas.enable").set(
            "value.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        )
    });
}
