//! Which valid JSON the type `jsonb` is certain to accept.
//!
//! The result decides how an event is digested, so these limits must never change.

use crate::common::event_id::parse_json_string;

const MAX_DEPTH: usize = 500;
const MAX_DIGITS: usize = 10_000;
const MAX_EXPONENT_DIGITS: usize = 3;

/// `json` must be valid. Postgres rejects NUL, unpaired surrogates, huge numbers and deep nesting.
pub(in crate::sink) fn accepts(json: &str) -> bool {
    let bytes = json.as_bytes();
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let start = at;
        at += 1;
        let is_accepted = match byte {
            b'"' => {
                while let Some(byte) = bytes.get(at).filter(|byte| **byte != b'"') {
                    at += if *byte == b'\\' { 2 } else { 1 };
                }
                at += 1;
                let string = json.get(start..at).unwrap_or_default();
                parse_json_string(string).is_ok_and(|text| !text.contains('\0'))
            }
            b'0'..=b'9' => {
                let rest = bytes[at..].iter();
                at += rest
                    .take_while(|byte| b"0123456789.eE+-".contains(byte))
                    .count();
                accepts_number(&json[start..at])
            }
            b'[' | b'{' => {
                depth += 1;
                depth <= MAX_DEPTH
            }
            b']' | b'}' => {
                depth = depth.saturating_sub(1);
                true
            }
            _ => true,
        };
        if !is_accepted {
            return false;
        }
    }
    true
}

fn accepts_number(number: &str) -> bool {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, ""));
    digits.len() <= MAX_DIGITS
        && exponent.trim_start_matches(['+', '-']).len() <= MAX_EXPONENT_DIGITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_within_the_limits_is_accepted() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        for (json, expected) in [
            (r#"{"ä": [-1.5e-999, true, "\"1e99999", "\\u0000"]}"#, true),
            (r#""\ud83d\ude00""#, true),
            (r#"{"\u0000": 1}"#, false),
            (r#"["\ud83d"]"#, false),
            (r#"["\ude00"]"#, false),
            ("1E-99999", false),
            (&"1".repeat(10_001), false),
            (&nested(500), true),
            (&nested(501), false),
        ] {
            assert_eq!(accepts(json), expected, "{json}");
        }
    }
}
