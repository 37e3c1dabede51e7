//! The codes of walpost's warnings and errors, and those that an outage can cause.

/// A unit test keeps this list equal to the table in the source.
const KNOWN: &str = include_str!("../log-codes.txt");

/// The given codes, and those that follow from any long wait or interrupted attempt.
macro_rules! outage {
    ($($code:literal,)+) => {
        &[
            $($code,)+
            "transient_error",
            "shutdown_incomplete",
            // The next attempt finds what the last one has left.
            "slot_in_use",
            "slot_timed_out",
            "slot_holder_unknown",
            "standby_unfenced",
            "snapshot_repeated",
            "slot_creation_blocked",
            // Meanwhile WAL accumulates, and Kafka's transactions and group memberships expire.
            "slot_retains_wal",
            "snapshot_committed_in_parts",
            "producer_fenced",
            "delivery_stalled",
            "delivery_unconfirmed",
            "kafka_error",
            "consumer_poll_interval_exceeded",
            "consumer_rebalance_timed_out",
            "consumer_commit_failed",
            // Background work needs the servers too.
            "check_not_run",
            "verification_failed",
            "marking_incomplete",
            "inbox_cleanup_failed",
        ]
    };
}

/// Postgres is down, frozen or restarting, or a connection to it is cut. If that interrupts a change of the
/// publication, `table_not_published` or `publication_mismatch` can follow too.
pub(crate) const POSTGRES_OUTAGE: &[&str] = outage![
    "postgres_unreachable",
    "postgres_error",
    // A pooler reports the outage, the sessions of cut connections linger, or only a standby is left.
    "postgres_connection_rejected",
    "postgres_too_many_connections",
    "postgres_wrong_server",
];

/// Kafka is down, frozen or restarting, or a connection to it is cut.
pub(crate) const KAFKA_OUTAGE: &[&str] = outage![
    "kafka_unreachable",
    "kafka_partition_unavailable",
    "kafka_transaction_open",
    // A starting broker has incomplete metadata, and may have lost a producer's sequence numbers.
    "kafka_too_few_brokers",
    "topic_missing",
    "topic_settings_unknown",
    "records_out_of_order",
    // A connection that ends in a handshake, or repeatedly in a large request, looks like a rejection.
    "kafka_authentication_failed",
    "kafka_tls_failed",
    "kafka_request_too_large",
];

/// The schema registry is down, frozen or restarting, or a connection to it is cut.
pub(crate) const REGISTRY_OUTAGE: &[&str] = outage![
    "registry_unreachable",
    // A proxy responds in its place.
    "registry_error",
];

#[track_caller]
pub(crate) fn assert_known(code: &str) {
    let is_known = KNOWN.lines().any(|known| known == code);
    assert!(is_known, "there is no log code {code:?}");
}

/// Whether the binary is known to log codes. `WALPOST_BIN` and a benchmark's baseline may be older.
pub(super) fn are_logged() -> bool {
    std::env::var_os("WALPOST_BIN").is_none() && env!("CARGO_CRATE_NAME") != "e2e"
}

/// Whether a JSON line of level `WARN` or `ERROR` has no code.
pub(crate) fn is_missing(line: &str) -> bool {
    let parsed: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    matches!(parsed["level"].as_str(), Some("WARN" | "ERROR")) && !parsed["code"].is_string()
}

/// Whether a warning or an error has this code. The lines of a binary without codes match every code.
pub(super) fn matches(line: &str, code: &str) -> bool {
    if line.contains("\"code\":\"") {
        line.contains(&format!("\"code\":\"{code}\""))
    } else {
        !are_logged()
    }
}
