//! Turns librdkafka's texts about failed connections into words for an operator.

use super::advertised;

/// Removes librdkafka's count of the identical errors that it did not report.
pub(super) fn without_suppressed_count(text: &str) -> String {
    let Some((before, after)) = text.split_once(" identical error(s) suppressed") else {
        return text.to_owned();
    };
    let before = before.trim_end_matches(|digit: char| digit.is_ascii_digit());
    format!("{}{after}", before.trim_end_matches(", "))
}

/// The text without librdkafka's guess that a disconnect is due to `security.protocol` or to the broker's version.
/// `None` if it has no such guess.
pub(super) fn without_protocol_guess(text: &str) -> Option<String> {
    let (before, guess) = text
        .split_once(": might be caused by ")
        .or_else(|| text.split_once(": verify that security.protocol "))?;
    let state = guess.find(" (after ").map_or("", |start| &guess[start..]);
    Some(format!("{before}{state}"))
}

/// Keeps the address and the reason of a failed connection, and drops the client's internal state.
pub(crate) fn plain_error(text: &str) -> String {
    let mut text = without_suppressed_count(text);
    if let Some((before, rest)) = text.split_once(" (after ")
        && let Some((state, after)) = rest.split_once(')')
        && state.contains("ms in state ")
    {
        text = format!("{before}{after}");
    }
    if let Some((before, rest)) = text.split_once(": Connect to ipv")
        && let Some((_, reason)) = rest.split_once(" failed: ")
    {
        // The broker's id follows its address.
        let address = before
            .rsplit_once('/')
            .map_or(before, |(address, _)| address);
        text = format!("{address}: {reason}");
    }
    text
}

/// Says that none of the brokers in `servers` answers, with the client's latest `error`.
pub(crate) fn no_broker_answers(servers: &str, error: Option<&str>) -> String {
    let servers = Vec::from_iter(servers.split(',').map(str::trim)).join(", ");
    let Some(error) = error.map(plain_error) else {
        return format!("no broker at {servers} answers");
    };
    // A bootstrap server may have answered, with addresses that this host cannot reach.
    if error.contains(advertised::SETTING) {
        return format!(
            "no broker at the addresses that {servers} has advertised answers: {error}"
        );
    }
    if let Some((_, hint)) = error.split_once(" brokers are down") {
        return format!("no broker at {servers} answers{hint}");
    }
    let reason = error.strip_prefix(&format!("{servers}: "));
    format!(
        "no broker at {servers} answers: {}",
        reason.unwrap_or(&error)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_names_the_addresses_without_the_state_of_the_client() {
        let refused = "a:1/1: Connect to ipv4#10.0.0.1:1 failed: Connection refused \
                       (after 0ms in state CONNECT, 12 identical error(s) suppressed)";
        let advertised = format!("{refused}; see advertised.listeners");
        for (servers, error, expected) in [
            ("a:1", None, "a:1 answers"),
            ("a:1", Some(refused), "a:1 answers: Connection refused"),
            (
                "a:1,b:2",
                Some(refused),
                "a:1, b:2 answers: a:1: Connection refused",
            ),
            (
                "a:1",
                Some("1/1 brokers are down; a hint"),
                "a:1 answers; a hint",
            ),
            (
                "a:1",
                Some("timed out (after a retry)"),
                "a:1 answers: timed out (after a retry)",
            ),
            (
                "b:2",
                Some(&advertised),
                "the addresses that b:2 has advertised answers: a:1: Connection refused; see advertised.listeners",
            ),
        ] {
            let expected = format!("no broker at {expected}");
            assert_eq!(no_broker_answers(servers, error), expected);
        }
        assert!(without_suppressed_count(refused).ends_with("(after 0ms in state CONNECT)"));
    }
}
