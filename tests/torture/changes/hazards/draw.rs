//! The hazards, and the connector properties that they need.

use super::database::Table;
use crate::changes::JSON_CONVERTER;
use crate::support::Connector;

const KAFKA: &str = "org.apache.kafka.connect.transforms";
const DEBEZIUM: &str = "io.debezium.transforms";

/// What could make a repair harmful, or its verdict false.
#[derive(Debug, Clone, Copy)]
pub(super) enum Hazard {
    /// Retention has removed records of `accounts`.
    AgedTopic,
    /// A column with NULLs gets a default.
    ChangedDefault(Table),
    /// The connector of another database writes to the same topics.
    SecondConnector(Mark),
    /// A rename takes `accounts.ssn` out of the transform that hides it.
    LostTransform(Transform, Rename),
}

/// What names the connector in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    None,
    Header,
    /// The second connector's records lack it.
    HeaderOfFirst,
    Field,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Transform {
    MaskField,
    ReplaceField,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Rename {
    Column,
    Table,
}

impl Hazard {
    /// Four consecutive rounds have each hazard, and four consecutive values of `turn` each of its variants.
    pub(super) fn in_turn(round: u64, turn: u64) -> Self {
        let variant = (turn % 4) as usize;
        match round % 4 {
            0 => Self::AgedTopic,
            1 => Self::ChangedDefault(Table::ALL[variant % 2]),
            2 => Self::SecondConnector(
                [Mark::None, Mark::Header, Mark::HeaderOfFirst, Mark::Field][variant],
            ),
            _ => Self::LostTransform(
                [Transform::MaskField, Transform::ReplaceField][variant / 2],
                [Rename::Column, Rename::Table][variant % 2],
            ),
        }
    }

    /// What precedes a table's name in its topic. `database` is the first one.
    pub(super) fn topic_prefix(self, database: &str) -> String {
        match self {
            Self::SecondConnector(_) => format!("shared.{database}"),
            _ => format!("{database}.public"),
        }
    }

    /// The converters write schemas, and a column's default for NULL, as in Debezium.
    pub(super) fn configure(self, connector: Connector, topic_prefix: &str) -> Connector {
        let connector = connector
            .without("transforms")
            .without("transforms.outbox.type")
            .without("transforms.outbox.route.topic.replacement")
            .set("change.events", "true")
            .set("snapshot.mode", "initial")
            .set("table.include.list", "public.accounts.*,public.logins")
            .set("key.converter", JSON_CONVERTER)
            .set("value.converter", JSON_CONVERTER)
            .set("value.converter.replace.null.with.default", "true");
        match self {
            Self::AgedTopic | Self::ChangedDefault(_) => connector,
            Self::SecondConnector(mark) => with_router(connector, topic_prefix, mark),
            Self::LostTransform(transform, _) => with_hiding(connector, transform),
        }
    }
}

impl Mark {
    pub(super) fn of_second_connector(self) -> Self {
        match self {
            Self::HeaderOfFirst => Self::None,
            mark => mark,
        }
    }
}

fn with_unwrapping(connector: Connector) -> Connector {
    connector
        .set(
            "transforms.unwrap.type",
            &format!("{DEBEZIUM}.ExtractNewRecordState"),
        )
        .set(
            "transforms.unwrap.delete.tombstone.handling.mode",
            "rewrite",
        )
}

fn with_router(connector: Connector, topic_prefix: &str, mark: Mark) -> Connector {
    let connector = with_unwrapping(connector)
        .set("transforms", "route,unwrap")
        .set(
            "transforms.route.type",
            &format!("{DEBEZIUM}.ByLogicalTableRouter"),
        )
        .set("transforms.route.topic.regex", ".*[.](accounts|logins)")
        .set(
            "transforms.route.topic.replacement",
            &format!("{topic_prefix}.$1"),
        )
        .set("transforms.route.key.enforce.uniqueness", "false");
    match mark {
        Mark::None => connector,
        Mark::Header | Mark::HeaderOfFirst => connector.set("extended.headers.enabled", "true"),
        Mark::Field => connector.set("transforms.unwrap.add.fields", "name"),
    }
}

fn with_hiding(connector: Connector, transform: Transform) -> Connector {
    let (class, option) = match transform {
        Transform::MaskField => ("MaskField", "fields"),
        Transform::ReplaceField => ("ReplaceField", "exclude"),
    };
    with_unwrapping(connector)
        // By default the connector would stop, and leave nothing for a repair to expose.
        .set("column.rule.mismatch.strategy", "warn")
        .set("transforms", "unwrap,hide")
        .set("transforms.hide.type", &format!("{KAFKA}.{class}$Value"))
        .set(&format!("transforms.hide.{option}"), "ssn")
        .set("transforms.hide.predicate", "named")
        .set("predicates", "named")
        .set(
            "predicates.named.type",
            &format!("{KAFKA}.predicates.TopicNameMatches"),
        )
        .set("predicates.named.pattern", ".*[.](accounts|logins)")
}
