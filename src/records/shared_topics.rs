//! Finds the tables whose change events share a topic by accident. A topic name has `_` for each character
//! that Kafka does not allow, and is cut to Kafka's length, so different tables can get the same one.

use std::collections::HashMap;

use super::{names, publishes_changes, raw_topic, transform};
use crate::common::table::{Oid, TableName};
use crate::config::{SourceConnector, Transform};

/// For each topic name before the transforms, the OID and name of the first table that has it.
#[derive(Default)]
pub(crate) struct TopicOwners(HashMap<String, (Oid, TableName)>);

/// A topic that another table has already.
pub(crate) struct SharedTopic {
    topic: String,
    owner: TableName,
}

impl TopicOwners {
    /// Gives a table its topic, unless another one has it. A renamed or recreated table is not another one.
    pub(crate) fn claim(
        &mut self,
        connector: &SourceConnector,
        oid: Oid,
        name: &TableName,
    ) -> Option<SharedTopic> {
        if !publishes_changes(connector, name) {
            return None;
        }
        let topic = raw_topic(connector, name);
        if let Some((owner_oid, owner)) = self.0.get(&topic)
            && *owner_oid != oid
            && owner != name
            && !is_merged_anyway(connector, &topic)
        {
            let owner = owner.clone();
            return Some(SharedTopic { topic, owner });
        }
        self.0.insert(topic, (oid, name.clone()));
        None
    }
}

impl SharedTopic {
    pub(crate) fn problem(&self, other: &TableName) -> String {
        format!(
            "the tables {} and {other} share the topic {}, so their records would overwrite and delete each \
             other where their keys are equal",
            self.owner, self.topic
        )
    }
}

/// The problems of these tables under a connector that has this `topic.prefix`, and otherwise the defaults.
pub(crate) fn shared_default_topics<'t>(
    prefix: &str,
    tables: impl Iterator<Item = &'t TableName>,
) -> Vec<String> {
    let mut owners = HashMap::new();
    let mut problems = Vec::new();
    for name in tables {
        let topic = names::table_prefix(prefix, ".", name);
        let owner = *owners.entry(topic.clone()).or_insert(name);
        if owner != name {
            let owner = owner.clone();
            problems.push(SharedTopic { topic, owner }.problem(name));
        }
    }
    problems
}

/// Whether a route would send the tables to one topic also if their names differed. `ByLogicalTableRouter`
/// still needs different names if it makes the keys unique with them.
fn is_merged_anyway(connector: &SourceConnector, topic: &str) -> bool {
    let chain = &connector.routing.transforms;
    let needs_names = chain.iter().any(Transform::adds_table_to_key);
    // A later transform may route by time or content.
    !needs_names
        && (1..=chain.len()).any(|end| {
            let routed = transform::final_topic(&chain[..end], topic.to_owned());
            routed.is_some() && routed == transform::final_topic(&chain[..end], format!("{topic}_"))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{WorkerPairs, source_from_pairs};

    fn problems(options: &[(&str, &str)], tables: [&str; 2]) -> Vec<String> {
        let base = [
            ("name", "shop"),
            ("change.events", "true"),
            ("topic.prefix", "p"),
        ];
        let pairs = base.iter().chain(options);
        let pairs = pairs.map(|it| (it.0.to_owned(), it.1.to_owned()));
        let worker = WorkerPairs(vec![("bootstrap.servers".into(), "localhost:9092".into())]);
        let connector = source_from_pairs("test", pairs.collect(), &worker).unwrap();
        let tables = tables.map(|name| {
            let (schema, table) = name.split_once('.').unwrap();
            TableName::new(schema, table)
        });
        let mut owners = TopicOwners::default();
        (1..)
            .map(Oid)
            .zip(&tables)
            .filter_map(|(oid, name)| Some(owners.claim(&connector, oid, name)?.problem(name)))
            .collect()
    }

    #[test]
    fn names_collide_by_replaced_characters_and_by_the_delimiter() {
        let underscore = [("topic.delimiter", "_")];
        for (options, tables, topic) in [
            (&[][..], ["s.订单", "s.客户"], Some("p.s.__")),
            (&[], ["s.a b", "s.a_b"], Some("p.s.a_b")),
            (&[], ["s.订单", "s.客"], None),
            (&[], ["a_b.c", "a.b_c"], None),
            (&underscore, ["a_b.c", "a.b_c"], Some("p_a_b_c")),
        ] {
            let found = problems(options, tables);
            assert_eq!(found.len(), usize::from(topic.is_some()), "{tables:?}");
            if let Some(topic) = topic {
                let text = format!("{} share the topic {topic},", tables.join(" and "));
                assert!(found[0].contains(&text), "{found:?}");
            }
        }
    }

    #[test]
    fn a_route_into_one_topic_is_no_accident() {
        let route = |replacement| {
            [
                ("transforms", "route"),
                ("transforms.route.type", "RegexRouter"),
                ("transforms.route.regex", "p.s.(.*)"),
                ("transforms.route.replacement", replacement),
            ]
        };
        assert!(problems(&route("all"), ["s.a", "s.b"]).is_empty());
        assert!(problems(&route("all"), ["s.订单", "s.客户"]).is_empty());
        assert_eq!(problems(&route("$1"), ["s.订单", "s.客户"]).len(), 1);
        let logical = [
            ("transforms", "route"),
            (
                "transforms.route.type",
                "io.debezium.transforms.ByLogicalTableRouter",
            ),
            ("transforms.route.topic.regex", ".*"),
            ("transforms.route.topic.replacement", "all"),
        ];
        assert_eq!(problems(&logical, ["s.订单", "s.客户"]).len(), 1);
    }
}
