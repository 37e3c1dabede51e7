//! The stored form of an [`OutboxLossKind`]. Releases identify it by an English text, so the texts in this module
//! are a format and must never change. Messages for operators are worded elsewhere.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::offset::horizon::OutboxLossKind;

const LOST_LOG_PREFIX: &str = "topic \"";
const LOST_LOG_SUFFIX: &str = "\" has lost records, or was replaced";
const PUBLISHED_LATE_SUFFIX: &str = " entered the publication late";

/// The description of an incident that may have lost events is cut to this length in the offset,
/// which is written many times a second. A text that has lost its suffix is read back as a
/// [`OutboxLossKind::Problem`].
const STORED_CHARS: usize = 300;

impl Serialize for OutboxLossKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&encode_kind(self))
    }
}

impl<'de> Deserialize<'de> for OutboxLossKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| decode_kind(&text))
    }
}

impl OutboxLossKind {
    /// Whether `stored`, which was read from an offset, is this cause or a shortened form of this cause.
    pub(crate) fn is_stored_as(&self, stored: &Self) -> bool {
        encode_kind(self).starts_with(&encode_kind(stored))
    }
}

fn encode_kind(kind: &OutboxLossKind) -> String {
    let text = match kind {
        OutboxLossKind::LostLog { topic } => format!("{LOST_LOG_PREFIX}{topic}{LOST_LOG_SUFFIX}"),
        OutboxLossKind::PublishedLate { tables } => format!("{tables}{PUBLISHED_LATE_SUFFIX}"),
        OutboxLossKind::Problem { message } => message.clone(),
    };
    text.chars().take(STORED_CHARS).collect()
}

fn decode_kind(text: &str) -> OutboxLossKind {
    if let Some(rest) = text.strip_prefix(LOST_LOG_PREFIX)
        && let Some(topic) = rest.strip_suffix(LOST_LOG_SUFFIX)
    {
        OutboxLossKind::LostLog {
            topic: topic.to_owned(),
        }
    } else if let Some(tables) = text.strip_suffix(PUBLISHED_LATE_SUFFIX) {
        OutboxLossKind::PublishedLate {
            tables: tables.to_owned(),
        }
    } else {
        OutboxLossKind::Problem {
            message: text.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_has_its_released_text() {
        let topic = "outbox.event.order".to_owned();
        let tables = "a.outbox, b.outbox".to_owned();
        let message = "it lacks inserts".to_owned();
        for (kind, text) in [
            (
                OutboxLossKind::LostLog { topic },
                r#"topic "outbox.event.order" has lost records, or was replaced"#,
            ),
            (
                OutboxLossKind::PublishedLate { tables },
                "a.outbox, b.outbox entered the publication late",
            ),
            (OutboxLossKind::Problem { message }, "it lacks inserts"),
        ] {
            assert_eq!(encode_kind(&kind), text);
            assert_eq!(decode_kind(text), kind);
        }
    }

    #[test]
    fn a_shortened_cause_is_recognized() {
        let late = |name: &str| OutboxLossKind::PublishedLate {
            tables: name.repeat(400),
        };
        let text = encode_kind(&late("ä"));
        assert_eq!(text, "ä".repeat(300));
        assert!(late("ä").is_stored_as(&decode_kind(&text)));
        assert!(!late("b").is_stored_as(&decode_kind(&text)));
    }
}
