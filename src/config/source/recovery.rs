//! The options of a source that compare its tables with Kafka.

use std::time::Duration;

use super::marking;
use crate::common::hash::fnv1a;
use crate::config::properties::{CONNECTOR, OWN};
use crate::config::settings::Settings;
use crate::config::syntax::statement::Statement;
use crate::config::{ChangeEvents, Host};

const VERIFY_INTERVAL: &str = "verify.interval.ms";
const GAP_STRATEGY: &str = "offset.gap.strategy";

/// When a connector recovers without an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AutomaticRecovery {
    Never,
    /// The default of an outbox. It only replaces the stop at a gap, so it cannot stop a connector that would
    /// stream. If a requirement is unmet, that stop remains.
    InsteadOfStop,
    /// `offset.gap.strategy=recover`. It also replaces a snapshot or a skip, and covers tables that were published
    /// late. An unmet requirement is an error.
    Required,
}

impl AutomaticRecovery {
    pub(in crate::config) fn is_required(settings: &Settings) -> bool {
        settings.is_set(GAP_STRATEGY) && settings.view("", &OWN).choice(GAP_STRATEGY) == "recover"
    }

    fn read(settings: &Settings) -> Self {
        let snapshots_gaps = settings.view("", &CONNECTOR).choice("snapshot.mode") == "when_needed";
        if Self::is_required(settings) {
            Self::Required
        } else if settings.is_set(GAP_STRATEGY)
            || ChangeEvents::is_enabled(settings)
            || snapshots_gaps
        {
            Self::Never
        } else {
            Self::InsteadOfStop
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct RecoveryOptions {
    pub(crate) automatic: AutomaticRecovery,
    pub(crate) verify_interval: Option<Duration>,
    /// The connector is an outbox without `verify.interval.ms`, so an unmet requirement only turns verification off.
    pub(crate) verifies_by_default: bool,
    /// Changes with the properties that decide whether a row has a record, and what identifies that record.
    pub(crate) routing_checksum: u32,
    /// Changes with the properties, other than the include lists, that decide which values are published.
    pub(crate) rules_checksum: u32,
    /// The checksum of the configured hosts and ports.
    pub(crate) host_checksum: u32,
    pub(crate) version_column: Option<String>,
    pub(crate) sequence_column: Option<String>,
    pub(crate) time_column: Option<String>,
    pub(crate) mark_statement: Option<Statement>,
    /// `mark.unsent.condition`, in parentheses.
    pub(crate) unsent_condition: Option<String>,
}

impl RecoveryOptions {
    pub(super) fn read(settings: &Settings, hosts: &[Host]) -> Self {
        let own = settings.view("", &OWN);
        let is_outbox = !ChangeEvents::is_enabled(settings);
        let interval = own.millis(VERIFY_INTERVAL);
        Self {
            automatic: AutomaticRecovery::read(settings),
            verify_interval: (is_outbox && !interval.is_zero()).then_some(interval),
            verifies_by_default: is_outbox && !sets_verify_interval(settings),
            routing_checksum: routing_checksum(settings),
            rules_checksum: rules_checksum(settings),
            host_checksum: host_checksum(hosts),
            version_column: own.trimmed("outbox.version.column"),
            sequence_column: own.trimmed("outbox.sequence.column"),
            time_column: own.trimmed("outbox.time.column"),
            // Both are validated with the other properties of the source.
            mark_statement: marking::statement(&own).unwrap_or_default(),
            unsent_condition: marking::unsent_condition(&own).unwrap_or_default(),
        }
    }

    /// Whether the connector tries a recovery before it stops at a gap.
    pub(crate) fn recovers_gaps(&self) -> bool {
        self.automatic != AutomaticRecovery::Never
    }

    /// Whether `offset.gap.strategy` is set, and asks for recovery.
    pub(crate) fn requires_recovery(&self) -> bool {
        self.automatic == AutomaticRecovery::Required
    }

    /// Whether `mark.sent.statement` deletes the delivered rows.
    pub(crate) fn deletes_sent_rows(&self) -> bool {
        let statement = self.mark_statement.as_ref();
        let verb = statement.and_then(|statement| statement.sql.split_whitespace().next());
        verb.is_some_and(|verb| verb.eq_ignore_ascii_case("delete"))
    }

    /// Whether `verify.interval.ms` is set, and asks for verification.
    pub(crate) fn requires_verification(&self) -> bool {
        self.verify_interval.is_some() && !self.verifies_by_default
    }

    /// Whether `run` must be able to read the connector's topics.
    pub(crate) fn reads_topics(&self) -> bool {
        self.requires_recovery() || self.requires_verification() || self.mark_statement.is_some()
    }
}

pub(in crate::config) fn sets_verify_interval(settings: &Settings) -> bool {
    settings.is_set(VERIFY_INTERVAL)
}

/// The options of converters are left out, since they include secrets.
fn routing_checksum(settings: &Settings) -> u32 {
    const PREFIXES: [&str; 3] = ["transforms", "predicates", "column."];
    const NAMES: [&str; 3] = ["topic.prefix", "skipped.operations", "header.converter"];
    checksum(settings, &NAMES, &PREFIXES)
}

fn rules_checksum(settings: &Settings) -> u32 {
    const PREFIXES: [&str; 4] = [
        "transforms",
        "predicates",
        "column.",
        "snapshot.select.statement.overrides",
    ];
    const NAMES: [&str; 7] = [
        "change.events",
        "topic.prefix",
        "skipped.operations",
        "message.key.columns",
        "include.partitions",
        "schema.exclude.list",
        "table.exclude.list",
    ];
    checksum(settings, &NAMES, &PREFIXES)
}

/// FNV-1a of the sorted, comma-separated `host:port` pairs, in lower case. Offsets store it.
fn host_checksum(hosts: &[Host]) -> u32 {
    let pair = |host: &Host| format!("{}:{}", host.name.to_ascii_lowercase(), host.port);
    let mut pairs = Vec::from_iter(hosts.iter().map(pair));
    pairs.sort();
    fnv1a(pairs.join(",").as_bytes())
}

fn checksum(settings: &Settings, names: &[&str], prefixes: &[&str]) -> u32 {
    let selected = settings.iter().filter(|setting| {
        let name = setting.name.as_str();
        names.contains(&name) || prefixes.iter().any(|prefix| name.starts_with(prefix))
    });
    let bytes = selected.flat_map(|setting| setting.name.bytes().chain(setting.value.bytes()));
    fnv1a(&Vec::from_iter(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Setting;

    #[test]
    fn the_host_checksum_ignores_order_and_case() {
        let hosts = [Host::new("DB2", 5433), Host::new("db1", 5432)];
        assert_eq!(host_checksum(&hosts), fnv1a(b"db1:5432,db2:5433"));
    }

    #[test]
    fn only_an_outbox_verifies_by_default_and_only_a_set_interval_requires_it() {
        for (name, value, seconds, is_required) in [
            ("change.events", "false", Some(60), false),
            ("change.events", "true", None, false),
            (VERIFY_INTERVAL, "60000", Some(60), true),
            (VERIFY_INTERVAL, "0", None, false),
        ] {
            let mut settings = Settings::new("test");
            settings.put(Setting::plain("test", name.to_owned(), value.to_owned()));
            let options = RecoveryOptions::read(&settings, &[]);
            assert_eq!(options.verify_interval, seconds.map(Duration::from_secs));
            assert_eq!(options.reads_topics(), is_required, "{name}={value}");
        }
    }

    #[test]
    fn an_outbox_recovers_by_default_unless_it_asks_for_a_snapshot() {
        use AutomaticRecovery::{InsteadOfStop, Never, Required};
        let when_needed = ("snapshot.mode", "when_needed");
        for (properties, expected) in [
            (&[][..], InsteadOfStop),
            (&[(GAP_STRATEGY, "stop")], Never),
            (&[("change.events", "true")], Never),
            (&[when_needed], Never),
            (&[when_needed, (GAP_STRATEGY, "recover")], Required),
        ] {
            let mut settings = Settings::new("test");
            for &(name, value) in properties {
                settings.put(Setting::plain("test", name.to_owned(), value.to_owned()));
            }
            assert_eq!(AutomaticRecovery::read(&settings), expected);
        }
    }

    #[test]
    fn the_routing_checksum_has_its_released_value() {
        let mut settings = Settings::new("test");
        for name in [
            "transforms",
            "predicates",
            "column.exclude.list",
            "topic.prefix",
            "skipped.operations",
            "header.converter",
            "slot.name",
        ] {
            settings.put(Setting::plain("test", name.to_owned(), "x".to_owned()));
        }
        assert_eq!(routing_checksum(&settings), 0x1055_93ec);
    }
}
