//! The stored form of an [`OutboxLoss`]. Releases identify its kind by an English text, so the texts in this module
//! are a format and must never change. Messages for operators are worded elsewhere.

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::common::xid::XidTime;
use crate::offset::horizon::{OutboxLoss, OutboxLossKind};

const LOST_LOG_PREFIX: &str = "topic \"";
const LOST_LOG_SUFFIX: &str = "\" has lost records, or was replaced";
const PUBLISHED_LATE_SUFFIX: &str = " entered the publication late";

/// The description of an incident that may have lost events is cut to this length in the offset,
/// which is written many times a second. A text that has lost its suffix is read back as a
/// [`OutboxLossKind::Problem`].
const STORED_CHARS: usize = 300;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredLoss {
    text: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tables: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    oids: Vec<Oid>,
    since: XidTime,
}

impl StoredLoss {
    pub(super) fn encode(cause: &OutboxLoss) -> Self {
        Self {
            text: encode_kind(&cause.kind),
            tables: cause.tables.clone(),
            oids: cause.oids.clone(),
            since: cause.since,
        }
    }

    pub(super) fn decode(self) -> OutboxLoss {
        OutboxLoss {
            kind: decode_kind(&self.text),
            tables: self.tables,
            oids: self.oids,
            since: self.since,
        }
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
