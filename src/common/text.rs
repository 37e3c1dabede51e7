//! Text for a terminal.

use std::fmt::{Display, Write as _};

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};

/// Times are civil times in UTC, because `jiff::Timestamp` ends a day before the year 9999 does.
pub(crate) const UNIX_EPOCH_UTC: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

/// The number with the words that agree with it: `1 row is`, `2 rows are`.
pub(crate) fn counted(number: impl Display, one: &str, many: &str) -> String {
    let number = number.to_string();
    format!("{number} {}", if number == "1" { one } else { many })
}

/// Formats a number with thousands separators, such as `1,234,567`.
pub(crate) fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Lists up to `limit` of `names`, and counts the rest, such as `a, b and 2 more`.
pub(crate) fn some_of(names: impl IntoIterator<Item = impl Display>, limit: usize) -> String {
    let mut names = names.into_iter().fuse();
    let shown: Vec<String> = names
        .by_ref()
        .take(limit)
        .map(|name| name.to_string())
        .collect();
    shown.join(", ") + &and_more(names.count() as u64)
}

/// The end of a list that omits some names, such as ` and 2 more`. It is empty if none is omitted.
pub(crate) fn and_more(omitted: u64) -> String {
    match omitted {
        0 => String::new(),
        _ => format!(" and {} more", count(omitted)),
    }
}

/// Unix milliseconds as `--since` takes them, rounded down to a second: `2026-01-31T12:00:00Z`.
pub(crate) fn rfc3339(ms: i64) -> String {
    format!("{:.0}Z", utc(ms))
}

/// Unix milliseconds as `2026-01-31T12:00:00.000Z`.
pub(crate) fn rfc3339_millis(ms: i64) -> String {
    format!("{:.3}Z", utc(ms))
}

/// A time outside the years 1970 to 9999 becomes the nearest time within them.
fn utc(ms: i64) -> DateTime {
    const END_OF_9999_MS: i64 = 253_402_300_799_000;
    UNIX_EPOCH_UTC.saturating_add(SignedDuration::from_millis(ms.clamp(0, END_OF_9999_MS)))
}

/// One line of output, with control characters and bidirectional overrides as `\uXXXX`. Compact
/// JSON keeps its meaning.
pub(crate) fn line(text: &str) -> String {
    escape_line(text) + "\n"
}

/// As [`line()`], without the final line break.
pub(crate) fn escape_line(text: &str) -> String {
    escape(text, &[])
}

/// As [`line()`], for output that has its own line breaks and tabs.
pub(crate) fn escape_controls(text: &str) -> String {
    escape(text, &['\n', '\t'])
}

/// Whether `character` can control a terminal, or change the direction of the text around it.
pub(crate) fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len() + 1);
    // Every log line passes here. Without an early exit, the compiler tests many bytes at once.
    let is_plain = text
        .bytes()
        .fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    if is_plain {
        escaped.push_str(text);
        return escaped;
    }
    for character in text.chars() {
        if is_control(character) && !kept.contains(&character) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_down_and_stay_within_four_digit_years() {
        for (ms, seconds, fraction) in [
            (-1, "1970-01-01T00:00:00", "000"),
            (1_769_860_800_050, "2026-01-31T12:00:00", "050"),
            (1_769_860_800_999, "2026-01-31T12:00:00", "999"),
            (i64::MAX, "9999-12-31T23:59:59", "000"),
        ] {
            assert_eq!(rfc3339(ms), format!("{seconds}Z"));
            assert_eq!(rfc3339_millis(ms), format!("{seconds}.{fraction}Z"));
        }
    }
}
