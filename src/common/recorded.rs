//! What releases have stored, from `tests/releases`, for the unit tests of the decoders.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Map, Value};

/// Every release since 0.10.0 has this fixture. What earlier ones have stored is converted when it is read.
const SINCE_0_10: &str = "hidden-names.json";

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

fn releases_with(file: &str) -> Vec<PathBuf> {
    let mut releases = entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases"));
    releases.retain(|release| release.join(file).exists());
    assert!(!releases.is_empty(), "no release has {file}");
    releases
}

fn read(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

/// The deployment in this file, of each release that has it.
pub(crate) fn deployments(file: &str) -> Vec<Value> {
    releases_with(file)
        .iter()
        .map(|release| read(&release.join(file)))
        .collect()
}

/// The records of the topic whose name is the deployment's, followed by `suffix`.
pub(crate) fn records<'d>(deployment: &'d Value, suffix: &str) -> &'d [Value] {
    let topic = format!("{}{suffix}", deployment["name"].as_str().unwrap());
    deployment["topics"][topic]
        .as_array()
        .map_or(&[], Vec::as_slice)
}

/// The key and the value of each offset row of a sink.
pub(crate) fn sink_rows(deployment: &Value, sink: &str) -> Vec<(String, String)> {
    let consumer = format!("__walpost.offsets:{sink}");
    let mut rows = Vec::new();
    for row in deployment["tables"]["inbox"].as_array().unwrap() {
        if row["consumer"] == consumer {
            let hex = row["digest"].as_str().unwrap().trim_start_matches("\\x");
            let value = faster_hex::hex_decode_vec(hex.as_bytes()).unwrap();
            let key = row["event_id"].as_str().unwrap().to_owned();
            rows.push((key, String::from_utf8(value).unwrap()));
        }
    }
    rows
}

/// The members of a record of the offsets topic, including the compressed ones of a tables record.
fn members(value: &str) -> Map<String, Value> {
    let mut members: Map<String, Value> = serde_json::from_str(value).unwrap();
    if let Some(Value::String(compressed)) = members.get("walpost_tables_zstd") {
        let frame = BASE64_STANDARD.decode(compressed).unwrap();
        let mut json = vec![0_u8; 1 << 20];
        let length = zstd_safe::decompress(json.as_mut_slice(), &frame).unwrap();
        members.extend(serde_json::from_slice::<Map<String, Value>>(&json[..length]).unwrap());
    }
    members
}

/// Each text that an offset of 0.10.0 or later has in this member.
pub(crate) fn offset_texts(member: &str) -> BTreeSet<String> {
    let mut texts = BTreeSet::new();
    for release in releases_with(SINCE_0_10) {
        let mut files = entries(&release);
        files.retain(|file| file.extension().is_some_and(|end| end == "json"));
        for file in files {
            for record in records(&read(&file), "-offsets") {
                if let Some(value) = record["value"].as_str()
                    && let Some(Value::String(text)) = members(value).get(member)
                {
                    texts.insert(text.clone());
                }
            }
        }
    }
    texts
}

/// Asserts that `rewrite`, which decodes and encodes a member of the offset, loses nothing of any recorded text.
/// Each of the `facts` must be part of such a text.
#[track_caller]
pub(crate) fn assert_read_whole(member: &str, facts: &[&str], rewrite: impl Fn(&str) -> String) {
    let texts = offset_texts(member);
    for fact in facts {
        let is_recorded = texts.iter().any(|text| text.contains(fact));
        assert!(is_recorded, "no recorded {member} has {fact}");
    }
    for text in texts {
        assert_has_all(&rewrite(&text), &text);
    }
}

/// Asserts that two JSON texts are equal, apart from members that only `rewritten` has.
#[track_caller]
pub(crate) fn assert_has_all(rewritten: &str, recorded: &str) {
    let [whole, part] = [rewritten, recorded].map(|text| serde_json::from_str(text).unwrap());
    assert!(has_all(&whole, &part), "{recorded}\nbecame\n{rewritten}");
}

fn has_all(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => part
            .iter()
            .all(|(name, member)| whole.get(name).is_some_and(|own| has_all(own, member))),
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len()
                && whole.iter().zip(part).all(|(own, item)| has_all(own, item))
        }
        _ => whole == part,
    }
}
