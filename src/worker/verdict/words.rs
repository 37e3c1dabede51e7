//! Formats numbers, times and log messages for the status and the web UI.

use crate::common::text::{count, rfc3339};

/// Formats a duration with a single unit, such as `0.2 s`, `42 s`, `90 min`, `20 h` or `5 d`.
pub(crate) fn duration(seconds: f64) -> String {
    let whole = whole(seconds);
    match whole {
        _ if seconds < 0.05 => "0 s".to_owned(),
        _ if seconds < 9.95 => format!("{seconds:.1} s"),
        0..60 => format!("{whole} s"),
        60..7_200 => format!("{} min", whole / 60),
        7_200..172_800 => format!("{} h", whole / 3600),
        _ => format!("{} d", whole / 86_400),
    }
}

/// Formats an ongoing duration without fractions of a second, because the web UI refreshes only
/// every two seconds.
pub(crate) fn lasting(seconds: f64) -> String {
    duration(seconds.max(0.0).floor()).replace(".0 s", " s")
}

/// Formats a size, such as `12 kB` or `1.2 GB`. As in the settings of Postgres, the factor between units is 1024.
#[allow(clippy::cast_precision_loss, reason = "two digits are shown")]
pub(crate) fn bytes(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut units = ["kB", "MB", "GB", "TB", "PB"].into_iter();
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut unit = "B";
    while value >= 1023.5 {
        let Some(next) = units.next() else { break };
        value /= 1024.0;
        unit = next;
    }
    if value < 9.95 {
        format!("{value:.1} {unit}")
    } else {
        format!("{value:.0} {unit}")
    }
}

/// Formats a number with the singular or plural of the noun `one`, such as `1 event` or `2 events`.
pub(crate) fn many(number: u64, one: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {one}{plural}", count(number))
}

/// Formats a Unix time, such as `2026-01-31 12:00:00 UTC`.
pub(crate) fn timestamp(seconds: f64) -> String {
    let text = rfc3339((seconds as i64).saturating_mul(1_000));
    text.replace('T', " ").replace('Z', " UTC")
}

/// Formats a rate, with a decimal only below 10, such as `0`, `0.4` or `1,204`.
pub(crate) fn rate(per_second: f64) -> String {
    match per_second {
        rate if rate < 0.05 => "0".to_owned(),
        rate if rate < 9.95 => format!("{rate:.1}"),
        rate => count(whole(rate.round())),
    }
}

/// Turns a lower-case log message into a sentence, with capital letters and a final period.
pub(crate) fn sentence(words: &str) -> String {
    // Whole words only, since a name may contain one of them.
    let proper = |word: &str| match word.trim_end_matches([',', ';', ':']) {
        "kafka" => word.replace("kafka", "Kafka"),
        "postgres" => word.replace("postgres", "Postgres"),
        "wal" => word.replace("wal", "WAL"),
        _ => word.to_owned(),
    };
    let words = Vec::from_iter(words.split(' ').map(proper)).join(" ");
    let mut letters = words.chars();
    let first = letters.next().map(char::to_uppercase);
    let text: String = first.into_iter().flatten().chain(letters).collect();
    if text.ends_with(['.', '?', '!']) || text.is_empty() {
        text
    } else {
        text + "."
    }
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast of a float saturates"
)]
fn whole(value: f64) -> u64 {
    value as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_say_their_unit() {
        let durations = [0.04, 9.96, 61.0, 3600.0, 12_000.0, 180_000.0].map(duration);
        assert_eq!(durations, ["0 s", "9 s", "1 min", "60 min", "3 h", "2 d"]);
        assert_eq!([4.9, 42.2].map(lasting), ["4 s", "42 s"]);
        let sizes = [1023, 1024, 12_345, 1_048_500, 1000 << 20, 50 << 30].map(bytes);
        let expected = ["1023 B", "1.0 kB", "12 kB", "1.0 MB", "1000 MB", "50 GB"];
        assert_eq!(sizes, expected);
        assert_eq!(
            [0, 999, 1_000, 1_234_567].map(count),
            ["0", "999", "1,000", "1,234,567"]
        );
        assert_eq!([0.01, 0.42, 1203.7].map(rate), ["0", "0.4", "1,204"]);
        assert_eq!(
            many(1, "event") + &many(1000, " event"),
            "1 event1,000  events"
        );
    }

    #[test]
    fn a_sentence_begins_and_ends_like_one() {
        assert_eq!(sentence("waiting for kafka"), "Waiting for Kafka.");
        assert_eq!(
            sentence("run walpost on my.kafka"),
            "Run walpost on my.kafka."
        );
        assert_eq!(sentence(""), "");
    }
}
