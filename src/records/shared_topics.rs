//! Finds the tables whose change events share a topic by accident. A topic name has `_` for each character
//! that Kafka does not allow, and is cut to Kafka's length, so different tables can get the same one.

use std::collections::BTreeMap;

use super::{names, raw_topic, route_table, transform};
use crate::config::{ChangeTransform, SourceConnector, TransformKind};
use crate::source::TableRouting;
use crate::source::catalog::TableName;

/// A warning for each topic name that several of these tables have.
pub(crate) fn shared_topics<'t>(
    connector: &SourceConnector,
    tables: impl Iterator<Item = &'t TableName>,
) -> Vec<String> {
    let mut shared = group(tables, |(schema, table)| {
        raw_topic(connector, schema, table)
    });
    shared.retain(|topic, tables| {
        let (schema, table) = tables[0];
        let routing = route_table(connector, schema, table);
        matches!(routing, TableRouting::ChangeEvents(_)) && !is_merged_anyway(connector, topic)
    });
    shared.iter().map(warning).collect()
}

/// The same for a connector that has this `topic.prefix`, and otherwise the defaults.
pub(crate) fn shared_default_topics<'t>(
    prefix: &str,
    tables: impl Iterator<Item = &'t TableName>,
) -> Vec<String> {
    let shared = group(tables, |(schema, table)| {
        names::table_prefix(prefix, ".", schema, table)
    });
    shared.iter().map(warning).collect()
}

fn group<'t>(
    tables: impl Iterator<Item = &'t TableName>,
    topic: impl Fn(&TableName) -> String,
) -> BTreeMap<String, Vec<&'t TableName>> {
    let mut topics = BTreeMap::<String, Vec<&TableName>>::new();
    for table in tables {
        topics.entry(topic(table)).or_default().push(table);
    }
    topics.retain(|_, tables| tables.len() > 1);
    topics
}

/// Whether a route would send the tables to one topic also if their names differed. `ByLogicalTableRouter`
/// still needs different names, with which it makes the keys unique.
fn is_merged_anyway(connector: &SourceConnector, topic: &str) -> bool {
    let chain = &connector.routing.transforms;
    let needs_names = chain.iter().any(|it| {
        matches!(
            it.kind,
            TransformKind::Change(ChangeTransform::LogicalTable(_))
        )
    });
    let routed = transform::final_topic(chain, topic.to_owned());
    let renamed = transform::final_topic(chain, format!("{topic}_"));
    !needs_names && routed.is_some() && routed == renamed
}

fn warning((topic, tables): (&String, &Vec<&TableName>)) -> String {
    let labels = tables.iter().map(|it| format!("{}.{}", it.0, it.1));
    format!(
        "the tables {} share the topic {topic}, so their records overwrite and delete each other where \
         their keys are equal; give them names that differ in ASCII letters or digits, or publish each with \
         another connector and topic.prefix",
        Vec::from_iter(labels).join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{WorkerPairs, source_from_pairs};

    fn warnings(options: &[(&str, &str)], tables: [&str; 2]) -> Vec<String> {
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
            (schema.to_owned(), table.to_owned())
        });
        shared_topics(&connector, tables.iter())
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
            let found = warnings(options, tables);
            assert_eq!(found.len(), usize::from(topic.is_some()), "{tables:?}");
            if let Some(topic) = topic {
                let text = format!("{} share the topic {topic},", tables.join(", "));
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
        assert!(warnings(&route("all"), ["s.a", "s.b"]).is_empty());
        assert!(warnings(&route("all"), ["s.订单", "s.客户"]).is_empty());
        assert_eq!(warnings(&route("$1"), ["s.订单", "s.客户"]).len(), 1);
        let logical = [
            ("transforms", "route"),
            (
                "transforms.route.type",
                "io.debezium.transforms.ByLogicalTableRouter",
            ),
            ("transforms.route.topic.regex", ".*"),
            ("transforms.route.topic.replacement", "all"),
        ];
        assert_eq!(warnings(&logical, ["s.订单", "s.客户"]).len(), 1);
    }
}
