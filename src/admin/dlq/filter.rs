//! Selects dead-letter records.

use crate::deadletter::FoundLetter;

/// Which letters an action is about: those that every given condition takes.
#[derive(Debug, Clone, Default)]
pub struct LetterFilter {
    /// Event ids, any of them.
    pub events: Vec<String>,
    /// Aggregate ids, any of them.
    pub aggregates: Vec<String>,
    /// Became a letter at this time or later, milliseconds since the Unix epoch.
    pub since_ms: Option<i64>,
    /// Became a letter before this time.
    pub until_ms: Option<i64>,
}

impl LetterFilter {
    /// Whether it takes the letter.
    pub(super) fn takes(&self, found: &FoundLetter) -> bool {
        let letter = &found.letter;
        let time = found.time_ms.unwrap_or_default();
        self.matches(
            letter.event_id.as_deref(),
            letter.aggregate.as_deref(),
            time,
        )
    }

    /// Whether it takes the letter of this event and aggregate that was written at `time`.
    pub(super) fn matches(&self, event: Option<&str>, aggregate: Option<&[u8]>, time: i64) -> bool {
        (self.events.is_empty() || self.events.iter().any(|id| Some(&**id) == event))
            && (self.aggregates.is_empty()
                || self
                    .aggregates
                    .iter()
                    .any(|id| Some(id.as_bytes()) == aggregate))
            && self.since_ms.is_none_or(|since| time >= since)
            && self.until_ms.is_none_or(|until| time < until)
    }
}
