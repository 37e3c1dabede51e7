//! What shows that a record is this connector's. Only `topic.prefix` tells connectors apart, so the topic's name
//! or the record itself must have it. A schema's name does not count, because routers rewrite it.
//!
//! A record has the prefix in its envelope, in its context headers, in the field of `add.fields=name`, or in
//! the key field of `ByLogicalTableRouter`.
//!
//! Deletes also need `--max-deletes` if several publications have a row filter for the table.

use crate::common::record::Record;

#[derive(Clone)]
pub(super) enum OwnerMark {
    /// The topic has its default name, or each of the connector's keys contains that name.
    TopicOrKey,
    /// These members of the value, as JSON. Older records, and those of other connectors, may lack them.
    Members(Vec<String>),
    /// Only a header can show it.
    None,
}

impl OwnerMark {
    /// `probe` is a record of the table, and `origin` has the names and texts of the members that can name its connector.
    pub(super) fn of(
        probe: &Record<'_>,
        default_topic: &str,
        prefix: &str,
        origin: &[(String, String)],
    ) -> Self {
        let key = String::from_utf8_lossy(probe.key.as_deref().unwrap_or_default());
        if *probe.topic == *default_topic || key.contains(default_topic) {
            return Self::TopicOrKey;
        }
        let members = origin
            .iter()
            .filter(|(_, text)| text.trim_matches('"') == prefix);
        let members = Vec::from_iter(members.map(|(name, text)| format!("\"{name}\":{text}")));
        if members.is_empty() {
            Self::None
        } else {
            Self::Members(members)
        }
    }

    /// Extends the mark to a `partition` in the same topic. Keys show their owner only if those of all partitions do.
    pub(super) fn merge(&mut self, partition: &Self) {
        if matches!(self, Self::TopicOrKey) {
            self.clone_from(partition);
        }
    }

    /// Whether a record with this value, and with a key that the connector would write, is the connector's.
    pub(super) fn is_shown(&self, value: &str) -> bool {
        match self {
            Self::TopicOrKey => true,
            Self::Members(members) => members.iter().all(|member| value.contains(member)),
            Self::None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_partition_without_a_mark_leaves_the_merged_topic_without_one() {
        let mut mark = OwnerMark::TopicOrKey;
        for (partition, expected) in [
            (OwnerMark::TopicOrKey, true),
            (OwnerMark::None, false),
            (OwnerMark::TopicOrKey, false),
        ] {
            mark.merge(&partition);
            assert_eq!(mark.is_shown("{}"), expected);
        }
    }

    #[test]
    fn a_renamed_topic_needs_the_prefix_in_each_record() {
        let named = [("__name".to_owned(), "\"a\"".to_owned())];
        for (topic, key, origin, value, expected) in [
            ("a.public.t", "{}", &named[..0], "{}", true),
            ("t", "{}", &named[..0], "{}", false),
            ("t", r#"{"shard":"a.public.t"}"#, &named[..0], "{}", true),
            ("t", "{}", &named[..], r#"{"__name":"a"}"#, true),
            ("t", "{}", &named[..], r#"{"note":"a"}"#, false),
        ] {
            let probe = Record {
                topic: topic.into(),
                partition: None,
                key: Some(key.as_bytes().into()),
                value: None,
                headers: smallvec::SmallVec::new(),
                timestamp_ms: None,
            };
            let mark = OwnerMark::of(&probe, "a.public.t", "a", origin);
            assert_eq!(mark.is_shown(value), expected, "{topic} {key} {value}");
        }
    }
}
