//! Consumer settings in Java's names.

use super::{Family, Kind, no_effect, refused, works};

const OURS: &str = "offsets are committed after the database transaction";

/// What Java's consumers have beside the settings of all clients.
#[rustfmt::skip] // one row per property
pub(in super::super) static CONSUMER: Family = Family {
    title: "Kafka consumers",
    intro: "Java consumer settings for sinks, prefixed with `consumer.override.` (connector) or \
            `consumer.` (worker). The connection and security settings of the next section also \
            apply.",
    prefix: "consumer.override.",
    properties: &[
        works("group.id", Kind::Text, "", "Consumer group; `connect-<name>` when absent."),
        works("group.instance.id", Kind::Text, "", "Static member ID, which avoids a rebalance on restart. With several tasks, each appends its number."),
        works("auto.offset.reset", Kind::Choice(&["earliest", "latest", "none"]), "earliest", "Where to begin without a stored offset."),
        works("isolation.level", Kind::Choice(&["read_committed", "read_uncommitted"]), "read_committed", "Whether events of aborted transactions are seen. Connect's default is `read_uncommitted`."),
        works("session.timeout.ms", Kind::Millis(1), "45000", "Consumer group session timeout."),
        works("heartbeat.interval.ms", Kind::Millis(1), "3000", "Consumer group heartbeat interval."),
        works("max.poll.interval.ms", Kind::Millis(1), "300000", "Maximum time per batch before partitions are reassigned."),
        no_effect("max.poll.records", Kind::Number(1, i32::MAX as i64), "500", "Records per poll.", "use `batch.size`"),
        works("fetch.min.bytes", Kind::Number(1, 100_000_000), "1", "Minimum fetch size."),
        works("fetch.max.wait.ms", Kind::Millis(0), "500", "Maximum wait for `fetch.min.bytes`."),
        works("fetch.max.bytes", Kind::Number(0, 2_147_483_135), "2097152", "Maximum fetch size per broker. A larger record batch is still fetched."),
        works("max.partition.fetch.bytes", Kind::Number(1, 1_000_000_000), "1048576", "Maximum fetch size per partition."),
        works("partition.assignment.strategy", Kind::List, "", "How partitions are shared: Java's `RangeAssignor`, `RoundRobinAssignor` or `CooperativeStickyAssignor`."),
        refused("group.protocol", Kind::Choice(&["classic", "consumer"]), "classic", "Consumer group protocol.", "only the classic protocol is supported"),
        works("client.rack", Kind::Text, "", "Rack of the client, to read from the closest replica."),
        works("check.crcs", Kind::Flag, "true", "Check the records' checksums."),
        no_effect("enable.auto.commit", Kind::Flag, "false", "Store offsets in the background.", OURS),
        no_effect("auto.commit.interval.ms", Kind::Millis(0), "5000", "Auto-commit interval.", OURS),
        no_effect("exclude.internal.topics", Kind::Flag, "true", "Exclude internal topics.", "topics.regex alone selects the topics"),
        no_effect("default.api.timeout.ms", Kind::Millis(0), "60000", "Client API timeout.", "transient errors are retried"),
    ],
};
