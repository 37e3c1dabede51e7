//! From routing value to topic name: a Java regular expression and its replacement, run once for
//! each distinct value.

use super::names;
use super::problem::RowProblem;
use crate::common::record::FastMap;
use crate::config::TopicRewriter;

/// Distinct routing values whose topic is remembered. Beyond that many all are forgotten: memory
/// stays bounded, whatever the routing column holds.
const REMEMBERED_MAX: usize = 10_000;
/// Characters of a topic name that an error quotes.
const QUOTED_MAX: usize = 80;

/// TopicCache of routing values seen before.
#[derive(Debug)]
pub(super) struct TopicCache {
    rewriter: TopicRewriter,
    known: FastMap<Box<[u8]>, usize>,
    topics: Vec<Result<Topic, RowProblem>>,
}

#[derive(Debug)]
struct Topic {
    name: Box<str>,
    /// Whether Kafka would take the name; a later transform may still change it.
    legal: Result<(), RowProblem>,
}

impl TopicCache {
    /// For one router.
    pub(super) fn new(rewriter: TopicRewriter) -> Self {
        Self {
            rewriter,
            known: FastMap::default(),
            topics: Vec::new(),
        }
    }

    /// The topic of a routing value, whatever Kafka thinks of it.
    pub(super) fn any(&mut self, value: &[u8]) -> Result<&str, RowProblem> {
        self.topic(value).map(|topic| &*topic.name)
    }

    /// The topic of a routing value, checked against Kafka's rules.
    pub(super) fn legal(&mut self, value: &[u8]) -> Result<&str, RowProblem> {
        let topic = self.topic(value)?;
        topic.legal.clone().map(|()| &*topic.name)
    }

    fn topic(&mut self, value: &[u8]) -> Result<&Topic, RowProblem> {
        let position = match self.known.get(value) {
            Some(&position) => position,
            None => self.remember(value),
        };
        match self.topics.get(position) {
            Some(topic) => topic.as_ref().map_err(RowProblem::clone),
            // `remember` has just put it there.
            None => Err(RowProblem::new(
                "the topic was evicted from the cache during lookup",
            )),
        }
    }

    fn remember(&mut self, value: &[u8]) -> usize {
        if self.topics.len() >= REMEMBERED_MAX {
            self.known.clear();
            self.topics.clear();
        }
        let topic = std::str::from_utf8(value)
            .map_err(|_| RowProblem::new("the routing value is not valid UTF-8"))
            .and_then(|text| {
                let rewritten = rewritten(&self.rewriter, text)?;
                Ok(rewritten.unwrap_or_else(|| text.to_owned()))
            })
            .map(|name| Topic {
                legal: check(&name),
                name: name.into_boxed_str(),
            });
        self.topics.push(topic);
        let position = self.topics.len() - 1;
        self.known.insert(value.into(), position);
        position
    }
}

/// What the rewriter makes of a text, if anything.
pub(super) fn rewritten(
    rewriter: &TopicRewriter,
    text: &str,
) -> Result<Option<String>, RowProblem> {
    rewriter
        .rewrite(text)
        .map_err(|_| RowProblem::new("the topic's regular expression failed on the routing value"))
}

/// Refuses what Kafka would refuse.
pub(super) fn check(topic: &str) -> Result<(), RowProblem> {
    if names::is_topic(topic) {
        return Ok(());
    }
    let shown: String = topic.chars().take(QUOTED_MAX).collect();
    let more = if topic.chars().count() > QUOTED_MAX {
        "..."
    } else {
        ""
    };
    Err(RowProblem::new(format!(
        "{shown:?}{more} is not a valid topic name: Kafka allows 1 to 249 characters of a-z, \
         A-Z, 0-9, dot, underscore and dash"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{TransformKind, WorkerPairs, source_from_pairs};

    /// With the defaults of the Event Router.
    fn topics() -> TopicCache {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let pairs = vec![
            pair("name", "test"),
            pair("table.include.list", "public.outbox"),
        ];
        let worker = WorkerPairs(vec![pair("bootstrap.servers", "localhost")]);
        let connector = source_from_pairs("test", pairs, &worker).unwrap();
        match &connector.routing.transforms[..] {
            [transform] if let TransformKind::EventRouter(options) = &transform.kind => {
                TopicCache::new(options.topic.clone())
            }
            _ => unreachable!(),
        }
    }

    #[test]
    fn the_same_value_has_the_same_topic_after_the_memory_was_emptied() {
        let mut topics = topics();
        for value in 0..REMEMBERED_MAX + 10 {
            let value = value.to_string();
            let expected = format!("outbox.event.{value}");
            assert_eq!(topics.legal(value.as_bytes()), Ok(expected.as_str()));
        }
        assert!(topics.topics.len() <= REMEMBERED_MAX);
        assert_eq!(topics.legal(b"5"), Ok("outbox.event.5"));
    }

    #[test]
    fn an_illegal_topic_is_a_problem() {
        let mut topics = topics();
        assert!(topics.legal(b"a b").is_err());
        assert!(topics.legal(b"a b").is_err());
        assert!(topics.legal(&[0xff]).is_err());
    }
}
