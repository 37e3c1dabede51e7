//! The second oracle: hidden columns, rows and tables hold a marker, which must be in no topic, offset, log or
//! page.
//!
//! Nothing is excused. Instead the load avoids what walpost does not promise to hide: the marker is in no key
//! and in no column that a mask cannot cover. Only the rounds of [`super::exposures`] write to a table that has lost
//! its rules, which stops a connector, or is published under `warn`.

use std::collections::BTreeMap;
use std::path::Path;

use super::hiding::{Hiding, LAST_HIDDEN_ID};
use super::load::{self, NEW_VERSION, Statement, Transaction};
use super::tables::{EXCLUDED, HOT_ROWS, MASKED, TABLES};
use crate::offsets_topic;
use crate::stage::Stage;
use crate::support::checker::{Breach, Findings};
use crate::support::consumer::{self, Isolation};
use crate::support::{Record, http, usage};

pub(super) const MARKER: &str = "hidden-marker";

/// The row that every round writes last.
const PLANTED_ROW: u32 = 400;

const JSON: &str = "application/json";
const HTML: &str = "text/html";

/// The table that loses its column list or row filter in a migration. Either hides the notes.
pub(super) fn create_contracts() -> String {
    format!(
        "create table contracts (id int primary key, note text); insert into contracts values (1, null); {};",
        hidden_contracts()
    )
}

fn hidden_contracts() -> String {
    format!(
        "insert into contracts values (-1, '{MARKER} in a contract')
         on conflict (id) do update set note = excluded.note"
    )
}

/// Writes rows that the row filter of `accounts` rejects.
pub(super) fn hidden_rows() -> String {
    format!(
        "insert into accounts (id, n, amount, note)
         select n, n, 0, '{MARKER} in a row' from generate_series({LAST_HIDDEN_ID} - 3, {LAST_HIDDEN_ID}) n
         on conflict (id) do update set version = excluded.version"
    )
}

/// Transactions for hidden rows. The hidden columns are part of all other writes.
pub(super) fn transactions(rng: &mut fastrand::Rng, hiding: Hiding) -> Vec<Transaction> {
    if !hiding.is_restricted() {
        return Vec::new();
    }
    let first = rng.u32(..HOT_ROWS);
    // Postgres sends a delete for a row that leaves the filter.
    let leave_filter = format!(
        "update accounts set id = -1000 - nextval('versions'), n = -1000, note = '{MARKER} in a row', {NEW_VERSION}
         where n between {first} and {first} + 3"
    );
    let delete = format!("delete from accounts where id <= {LAST_HIDDEN_ID} and id % 2 = 0");
    let statements = [hidden_rows(), leave_filter, delete];
    Vec::from(statements.map(|sql| vec![Statement::Sql(sql)]))
}

/// Writes the marker to every kind of hidden place, whatever the faults have left of the load. The last
/// change is a visible one.
pub(super) fn plant(stage: &mut Stage, hiding: Hiding) {
    if hiding.is_restricted() {
        stage.ask_surely(&hidden_rows());
        stage.ask_surely(&hidden_contracts());
    }
    for table in TABLES {
        stage.ask_surely(&load::upsert(table, PLANTED_ROW, PLANTED_ROW));
    }
}

/// Panics unless this round has committed the marker to each of these places. `history` shows it, and so is
/// itself an unselected table with the marker.
pub(super) fn assert_planted(stage: &mut Stage, hiding: Hiding) {
    let has_marker = |column: &str| format!("new_row ->> '{column}' like '{MARKER}%'");
    let columns = format!("{} and {}", has_marker(EXCLUDED), has_marker(MASKED));
    let changes = TABLES.map(|it| format!("history where relation = '{}' and {columns}", it.name));
    let mut places = Vec::from(changes);
    if hiding.is_restricted() {
        places.push(format!("history where {}", has_marker("note")));
        places.push(format!("contracts where note like '{MARKER}%'"));
    }
    for place in places {
        let count = stage.ask_surely(&format!("select '', count(*) from {place}"))[0].1;
        assert!(count > 0, "the marker is not in {place}");
    }
}

/// The surroundings of the first marker in `text`.
pub(crate) fn excerpt(text: &str) -> Option<String> {
    let at = text.find(MARKER)?;
    let around = &text.as_bytes()[at.saturating_sub(60)..text.len().min(at + 60)];
    Some(String::from_utf8_lossy(around).into_owned())
}

/// Searches all that walpost has written in this act. `topics` are all topics of the cluster.
pub(super) fn search(
    stage: &Stage,
    topics: &[String],
    offset_file: Option<&Path>,
    findings: &mut Findings,
) {
    let mut texts = topic_texts(stage, topics);
    texts.extend(page_texts(stage));
    let logs = stage.walposts.iter().map(|walpost| walpost.log());
    texts.insert("the log".to_owned(), logs.collect());
    let offsets = match offset_file {
        Some(file) => {
            let text = std::fs::read_to_string(file).unwrap();
            texts.insert("the offset file".to_owned(), text);
            "the offset file".to_owned()
        }
        None => format!("topic {}", stage.scene.offset_topic()),
    };
    // A search that reads nothing would find nothing.
    let name = &stage.scene.name;
    let records = format!("topic {name}.public.accounts");
    let web_page = format!("page /page/connectors/{name} as {HTML}");
    let metrics = format!("page /metrics as {JSON}");
    for place in [records.as_str(), &offsets, &web_page, &metrics, "the log"] {
        let is_read = texts.get(place).is_some_and(|text| text.contains(name));
        assert!(is_read, "{place} does not name the connector");
    }
    for (place, text) in &texts {
        if let Some(excerpt) = excerpt(text) {
            findings.breach(Breach::Leaked, format!("{place} has {excerpt:?}"));
        }
    }
    for excerpt in stage.past_markers() {
        findings.breach(Breach::Leaked, format!("an earlier log has {excerpt:?}"));
    }
}

/// With the records of aborted transactions, which a consumer sees by default.
fn topic_texts(stage: &Stage, topics: &[String]) -> BTreeMap<String, String> {
    let topics = Vec::from_iter(topics.iter().map(String::as_str));
    let bootstrap = stage.scene.kafka.direct_bootstrap();
    let mut texts: BTreeMap<String, String> = BTreeMap::new();
    for record in consumer::read_as(&bootstrap, &topics, Isolation::Uncommitted) {
        let text = texts.entry(format!("topic {}", record.topic)).or_default();
        text.extend(parts(&record).map(|bytes| String::from_utf8_lossy(bytes)));
        if record.topic == stage.scene.offset_topic() {
            text.extend(offsets_topic::table_state(&record));
        }
    }
    texts
}

fn parts(record: &Record) -> impl Iterator<Item = &Vec<u8>> {
    let headers = record.headers.iter().map(|(_, value)| value);
    let parts = [&record.key, &record.value].into_iter().chain(headers);
    parts.flatten()
}

/// A standby that has just been started may not listen yet.
fn page_texts(stage: &Stage) -> BTreeMap<String, String> {
    let connector = format!("/connectors/{}", stage.scene.name);
    let general = [
        "/status",
        "/metrics",
        "/health/ready",
        "/connectors?expand=status&expand=info",
    ];
    let mut requests = Vec::from(general.map(|path| (path.to_owned(), JSON)));
    requests
        .extend(["offsets", "snapshots", "topics"].map(|it| (format!("{connector}/{it}"), JSON)));
    requests.extend([("/".to_owned(), HTML), (format!("/page{connector}"), HTML)]);
    let walposts = stage.walposts.iter();
    let mut texts: BTreeMap<String, String> = BTreeMap::new();
    for port in walposts.filter_map(|walpost| usage::listening_port(walpost.pid())) {
        for (path, format) in &requests {
            let answer = http::send(port, "GET", path, &[("Accept", *format)], "");
            let answer = answer.unwrap_or_else(|| panic!("no response to GET {path}"));
            assert!(
                answer.status != 404 && (*format != HTML || answer.content_type.starts_with(HTML)),
                "GET {path}: {answer:?}"
            );
            *texts.entry(format!("page {path} as {format}")).or_default() += &answer.body;
        }
    }
    texts
}
