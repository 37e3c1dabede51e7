//! Lists of keys, as people export them: CSV and its relatives, JSON lines, or a JSON array.
//!
//! No message quotes a key.

use std::collections::{BTreeMap, BTreeSet};

use csv::{ReaderBuilder, StringRecord};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::common::decoding::{Decoded, NOT_UTF8};
use crate::common::table::Oid;

/// The keys of a request are stored in each offset until they are read, so these two limit its size.
pub(crate) const MAX_REQUEST_KEYS: usize = 1_000;
pub(crate) const MAX_REQUEST_BYTES: usize = 48 << 10;

/// A dry run stores nothing, so it may have as many keys as safely fit into the body of a request.
pub(crate) const MAX_DRY_RUN_KEYS: usize = 10_000;
pub(crate) const MAX_DRY_RUN_BYTES: usize = 400 << 10;

pub(crate) const DEFAULT_MAX_DELETES: u64 = 100;

const DELIMITERS: [u8; 4] = *b",\t;|";

const MAX_TITLE_LINES: usize = 10;

/// The text of each key column.
type Key = Vec<String>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeyColumn {
    pub(crate) name: String,
    /// Spaces around a value would be part of it.
    pub(crate) is_text: bool,
}

/// The keys that a snapshot reads again, as Postgres spells them.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NamedKeys {
    /// One for a table. For a root whose partitions are published under their own names, one for each
    /// partition with keys. Only a single group can be empty.
    pub(crate) groups: Vec<KeyGroup>,
    pub(crate) terms: KeyTerms,
}

/// The named keys that are read from one table or partition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyGroup {
    pub(crate) oid: Oid,
    pub(crate) keys: BTreeSet<Key>,
}

/// What a snapshot of named keys keeps to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyTerms {
    /// Tells the request from others.
    pub(crate) id: String,
    /// The key columns and their definition when the keys were spelled.
    pub(crate) columns: Vec<String>,
    pub(crate) order: String,
    pub(crate) max_deletes: u64,
    /// The request names a root, and is read from its partitions. `order` then has only the key's types.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_by_partition: bool,
    /// A key without a row in the named partition is deleted, also if it now belongs to a sibling.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignores_siblings: bool,
}

/// A key of a file, and its line.
pub(crate) type ListedKey = (usize, Key);

pub(crate) fn key_bytes(key: &Key) -> usize {
    key.iter().map(|part| part.len() + 4).sum()
}

/// Splits the keys into the largest requests.
pub(crate) fn batches(keys: &[ListedKey]) -> Result<Vec<&[ListedKey]>, String> {
    split(keys, MAX_REQUEST_KEYS, MAX_REQUEST_BYTES)
}

pub(crate) fn split(
    mut keys: &[ListedKey],
    max_keys: usize,
    max_bytes: usize,
) -> Result<Vec<&[ListedKey]>, String> {
    let mut batches = Vec::new();
    while let Some((line, _)) = keys.first() {
        let mut bytes = 0;
        let fits = |(_, key): &&ListedKey| {
            bytes += key_bytes(key);
            bytes <= max_bytes
        };
        let length = keys.iter().take(max_keys).take_while(fits).count();
        if length == 0 {
            return Err(format!("line {line} has a key of more than 48 KiB"));
        }
        let (batch, rest) = keys.split_at(length);
        batches.push(batch);
        keys = rest;
    }
    Ok(batches)
}

/// The distinct keys of a file.
pub(crate) fn parse(bytes: &[u8], columns: &[KeyColumn]) -> Result<Vec<ListedKey>, String> {
    let decoded = Decoded::new(bytes);
    let text = decoded.text.replace("\r\n", "\n").replace('\r', "\n");
    if let Some(index) = text.lines().position(|line| decoded.is_undecodable(line)) {
        return Err(format!("line {} {NOT_UTF8}", index + 1));
    }
    let start = text.trim_start();
    let is_object = |rest: &str| rest.trim_start().starts_with('"');
    // A UUID may be written in braces.
    let mut keys = if start.starts_with('[') || start.strip_prefix('{').is_some_and(is_object) {
        parse_json(&text, columns)?
    } else {
        parse_delimited(&text, columns)?
    };
    let mut seen = BTreeSet::new();
    keys.retain(|(_, key)| seen.insert(key.clone()));
    if keys.is_empty() {
        return Err("it has no key".to_owned());
    }
    Ok(keys)
}

/// Reads a value, an array with one for each column, or an object with the columns' names.
pub(crate) fn key_from_json(json: &RawValue, columns: &[KeyColumn]) -> Result<Key, String> {
    let text = json.get();
    let parts: Vec<&RawValue> = match serde_json::from_str::<BTreeMap<String, &RawValue>>(text) {
        Ok(members) => {
            let names = Vec::from_iter(members.keys().map(String::as_str));
            let values = Vec::from_iter(members.values().copied());
            match positions(&names, columns) {
                Some(positions) => positions.into_iter().map(|at| values[at]).collect(),
                // The key of a record with its schema.
                None if names == ["payload", "schema"] => return key_from_json(values[0], columns),
                None => return Err(format!("lacks a member for {}", key_names(columns))),
            }
        }
        Err(_) => serde_json::from_str(text).unwrap_or_else(|_| vec![json]),
    };
    if parts.len() != columns.len() {
        return Err(other_width(parts.len(), columns));
    }
    let texts = parts.iter().map(|part| match part.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(part.get()).ok(),
        [b'n' | b'[' | b'{', ..] => None,
        // As written, because a number may have more digits than a double.
        _ => Some(part.get().to_owned()),
    });
    let key: Option<Key> = texts.collect();
    key.ok_or_else(|| "has a value that is no string, number or boolean".to_owned())
}

fn parse_json(text: &str, columns: &[KeyColumn]) -> Result<Vec<ListedKey>, String> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let values: Result<Vec<_>, _> = values.collect();
    let mut values = values.map_err(|error| format!("line {} is not valid JSON", error.line()))?;
    // A single array is the list, unless it can only be one key of several columns.
    if let [only] = values[..]
        && let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(only.get())
        && (columns.len() == 1 || elements.iter().all(|it| it.get().starts_with(['[', '{'])))
    {
        values = elements;
    }
    let mut line = 1;
    let mut counted = 0;
    let keys = values.into_iter().map(|value| {
        let start = value.get().as_ptr().addr() - text.as_ptr().addr();
        line += text[counted..start].matches('\n').count();
        counted = start;
        let key = key_from_json(value, columns);
        Ok((line, key.map_err(|cause| format!("line {line} {cause}"))?))
    });
    keys.collect()
}

fn parse_delimited(text: &str, columns: &[KeyColumn]) -> Result<Vec<ListedKey>, String> {
    let first_record = |delimiter: u8| records(text, delimiter).next().map(|(_, record)| record);
    let with_header = DELIMITERS.into_iter().find_map(|delimiter| {
        let header = first_record(delimiter)?;
        let positions = positions(&Vec::from_iter(&header), columns)?;
        Some((delimiter, header.len(), positions))
    });
    let has_header = with_header.is_some();
    if let Some(line) = late_header(text, columns).filter(|_| !has_header) {
        return Err(format!(
            "line {line} is the header; remove the lines above it"
        ));
    }
    let (delimiter, width, positions) = with_header.unwrap_or_else(|| {
        // The widest reading, so that a line with further columns is an error and no key.
        let width = |delimiter: &u8| first_record(*delimiter).map_or(0, |it| it.len());
        let delimiter = DELIMITERS.into_iter().rev().max_by_key(width);
        let all = Vec::from_iter(0..columns.len());
        (delimiter.unwrap_or(b','), columns.len(), all)
    });
    let records = records(text, delimiter).skip(usize::from(has_header));
    let keys = records.map(|(line, record)| {
        let key = || {
            if is_rule(&record) {
                return Err("is the frame of a table; export CSV, as with psql --csv".to_owned());
            } else if record.len() != width && has_header {
                return Err(format!(
                    "has {} fields, and the header {width}",
                    record.len()
                ));
            } else if record.len() != width {
                return Err(other_width(record.len(), columns) + "; name them in a header line");
            }
            let parts = positions.iter().zip(columns);
            parts
                .map(|(at, column)| field(&record[*at], column))
                .collect()
        };
        Ok((
            line,
            key().map_err(|cause: String| format!("line {line} {cause}"))?,
        ))
    });
    keys.collect()
}

/// The line of a header below a title.
fn late_header(text: &str, columns: &[KeyColumn]) -> Option<usize> {
    let is_header = |record: &StringRecord| positions(&Vec::from_iter(record), columns).is_some();
    let first_records = |delimiter| records(text, delimiter).take(MAX_TITLE_LINES);
    let mut candidates = DELIMITERS.into_iter().flat_map(first_records);
    candidates.find_map(|(line, record)| is_header(&record).then_some(line))
}

/// Those that are not blank, each with its line.
fn records(text: &str, delimiter: u8) -> impl Iterator<Item = (usize, StringRecord)> {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true);
    let reader = builder.delimiter(delimiter).from_reader(text.as_bytes());
    // Text in memory with any number of fields has no errors.
    let records = reader.into_records().flatten();
    let records = records.filter(|record| record.iter().any(|it| !it.trim().is_empty()));
    records.map(move |record| {
        // A record's position precedes the empty lines before it.
        let (line, byte) = record
            .position()
            .map_or((1, 0), |it| (it.line(), it.byte()));
        let rest = text.as_bytes().iter().skip(byte as usize);
        let empty_lines = rest.take_while(|it| **it == b'\n').count();
        (line as usize + empty_lines, record)
    })
}

/// Whether it is the line below a header that psql or mysql have aligned.
fn is_rule(record: &StringRecord) -> bool {
    let text = record.as_slice();
    text.len() > 2 && text.bytes().all(|byte| matches!(byte, b'-' | b'+'))
}

fn field(text: &str, column: &KeyColumn) -> Result<String, String> {
    const USE_JSON: &str = "if that belongs to the key, write the keys as JSON";
    let name = &column.name;
    let trimmed = text.trim();
    if trimmed.is_empty() {
        Err(format!("has no value for {name}"))
    } else if trimmed.contains('\n') {
        Err(format!(
            "has an open quote or a line break in {name}; {USE_JSON}"
        ))
    } else if column.is_text && trimmed != text {
        Err(format!("has white space around {name}; {USE_JSON}"))
    } else {
        Ok(trimmed.to_owned())
    }
}

/// Where each column is among the `names`. Warehouses change their case.
fn positions(names: &[&str], columns: &[KeyColumn]) -> Option<Vec<usize>> {
    let position = |column: &KeyColumn| {
        let is_similar = |it: &&str| it.trim().to_lowercase() == column.name.to_lowercase();
        let exact = names.iter().position(|it| *it == column.name);
        exact.or_else(|| names.iter().position(is_similar))
    };
    columns.iter().map(position).collect()
}

fn key_names(columns: &[KeyColumn]) -> String {
    let names = Vec::from_iter(columns.iter().map(|it| it.name.as_str()));
    format!("the key ({})", names.join(", "))
}

fn other_width(width: usize, columns: &[KeyColumn]) -> String {
    format!("has {width} values for {}", key_names(columns))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: impl AsRef<[u8]>, names: &[&str]) -> Result<String, String> {
        let columns = names.iter().map(|name| KeyColumn {
            name: (*name).to_owned(),
            is_text: *name != "id",
        });
        let keys = parse(text.as_ref(), &Vec::from_iter(columns))?;
        let keys = keys
            .iter()
            .map(|(line, it)| format!("{line}:{}", it.join("/")));
        Ok(Vec::from_iter(keys).join(" "))
    }

    #[test]
    fn each_form_of_a_list_gives_its_keys_and_their_lines() {
        let big = "12345678901234567891";
        for (text, expected) in [
            ("7\n8\n7", "1:7 2:8"),
            ("\u{feff}ID\r\n 7 \r\n\r\n\"8\"\r\n", "2:7 4:8"),
            ("note;id\ra,b;7\r;\rc;8", "2:7 4:8"),
            ("{A0EE-BC}\n", "1:{A0EE-BC}"),
            (&format!("[7,\n \"8\", {big}]"), &format!("1:7 2:8 2:{big}")),
            ("{\"ID\": 7, \"x\": null}\n\n{\"id\": 8}", "1:7 3:8"),
            (r#"{"schema": {}, "payload": {"id": 7}}"#, "1:7"),
        ] {
            assert_eq!(read(text, &["id"]).as_deref(), Ok(expected), "{text}");
        }
        for text in [
            "a b\t7",
            "\"a b\",7",
            r#"["a b", 7]"#,
            r#"[["a b", 7]]"#,
            r#"[{"id": 7, "shop": "a b"}]"#,
        ] {
            assert_eq!(
                read(text, &["shop", "id"]).as_deref(),
                Ok("1:a b/7"),
                "{text}"
            );
        }
        assert_eq!(
            read("id|shop\n7|a", &["shop", "id"]).as_deref(),
            Ok("2:a/7")
        );
        assert_eq!(read(b"\xff\xfe7\0\n\0", &["id"]).as_deref(), Ok("1:7"));
    }

    #[test]
    fn a_doubtful_list_is_an_error_that_names_the_line_and_no_key() {
        for (text, expected) in [
            ("", "no key"),
            ("code\n", "no key"),
            ("Export\n\nx;code\n1;secret", "line 3 is the header"),
            ("a\nsecret,b", "line 2 has 2 values for the key (code)"),
            ("secret\tb", "line 1 has 2 values"),
            ("code,x\nsecret", "line 2 has 1 fields, and the header 2"),
            ("code,x\n,secret", "line 2 has no value for code"),
            (" code \n------\n secret", "line 2 is the frame of a table"),
            ("a\nsecret ", "line 2 has white space"),
            ("a\n\"secret\nb", "line 2 has an open quote"),
            ("{\"code\": \"a\"}\n{\"secret", "line 2 is not valid JSON"),
            ("[\"a\",\nnull]", "line 2 has a value that is no string"),
            (
                "{\"x\": \"secret\"}",
                "line 1 lacks a member for the key (code)",
            ),
            ("[[1, 2]]", "line 1 has 2 values"),
        ] {
            let error = read(text, &["code"]).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
        for (bytes, line) in [(&b"a\r\ncaf\xe9"[..], 2), (b"1\x002\x00", 1)] {
            assert_eq!(
                read(bytes, &["code"]).unwrap_err(),
                format!("line {line} is not UTF-8; save the file as UTF-8")
            );
        }
    }
}
