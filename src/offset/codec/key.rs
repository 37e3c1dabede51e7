//! The keys of a connector's records in Connect's offsets topic.

use serde::Deserialize;
use serde_json::Value;

use crate::common::json_string::write_string;

/// The text between the connector's name and `topic.prefix` in the key of an offset record.
const OFFSET_PARTITION: &str = r#",{"server":"#;
/// The further member in the key of a tables record. Connect may serialize a key that it deletes from a
/// Java `HashMap`, which also puts this name after `server`.
const TABLES_PARTITION: &str = r#","walpost_tables_of":"#;

/// The connector's record key. It must match Connect's byte for byte, because the bytes decide the
/// partition and Connect compares them directly.
pub(crate) fn key(connector: &str, topic_prefix: &str) -> Vec<u8> {
    encode_key(connector, &[OFFSET_PARTITION], topic_prefix)
}

/// The key of the connector's [tables record](crate::offset::split).
pub(crate) fn tables_key(connector: &str, topic_prefix: &str) -> Vec<u8> {
    encode_key(
        connector,
        &[OFFSET_PARTITION, TABLES_PARTITION],
        topic_prefix,
    )
}

/// The connector's name and `topic.prefix` in the key of an offset record.
pub(crate) fn decode_key(key: &[u8]) -> Option<(String, String)> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct SourcePartition {
        server: String,
    }
    let (connector, partition): (String, SourcePartition) = serde_json::from_slice(key).ok()?;
    Some((connector, partition.server))
}

pub(crate) fn may_be_key_of_walpost(key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key);
    key.contains(OFFSET_PARTITION)
}

fn encode_key(connector: &str, partition: &[&str], topic_prefix: &str) -> Vec<u8> {
    let mut text = String::from("[");
    write_string(&mut text, connector);
    for member in partition {
        text.push_str(member);
        write_string(&mut text, topic_prefix);
    }
    text.push_str("}]");
    text.into_bytes()
}

/// How a key in the offsets topic relates to a connector.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyMatch {
    Ours,
    /// The same connector with another `topic.prefix`, or one of its tables records.
    OtherPrefix,
    Other,
    /// Not a key that Connect could have written.
    Malformed,
}

/// Classifies a key of the offsets topic relative to this connector and prefix.
pub(crate) fn match_key(bytes: Option<&[u8]>, connector: &str, topic_prefix: &str) -> KeyMatch {
    let parsed = bytes.and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok());
    let Some(Value::Array(parts)) = parsed else {
        return KeyMatch::Malformed;
    };
    match parts.as_slice() {
        [Value::String(name), Value::Object(partition)] => {
            let server = partition.get("server").and_then(Value::as_str);
            if name != connector {
                KeyMatch::Other
            } else if partition.len() == 1 && server == Some(topic_prefix) {
                KeyMatch::Ours
            } else {
                KeyMatch::OtherPrefix
            }
        }
        // Connect's REST API accepts an offset without a source partition.
        [Value::String(_), Value::Null] => KeyMatch::Other,
        _ => KeyMatch::Malformed,
    }
}
