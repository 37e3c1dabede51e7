//! Recognizes the placeholder that a change event has instead of an unchanged TOAST value.
//!
//! A sink does not know its source's `unavailable.value.placeholder`, so only the default is recognized.

use std::sync::LazyLock;

use fancy_regex::Regex;

pub(super) const TEXT: &str = "__debezium_unavailable_value";

/// The placeholder of a `bytea`. Avro's bytes are decoded to base64 too.
const BASE64: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";

/// The placeholder of a `uuid[]`.
const UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";

/// The placeholder of an array of integers or dates, without its brackets.
fn numbers() -> String {
    Vec::from_iter(TEXT.bytes().map(|byte| byte.to_string())).join(",")
}

/// Whether a value in `json` is the placeholder, at any depth. A longer text that only quotes it is not.
pub(super) fn is_in_json(json: &str) -> bool {
    // One search for all forms, because this runs for every event.
    static FORMS: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let forms = [
            format!(r#""{TEXT}""#),
            format!(r#""{BASE64}""#),
            format!(r#""{UUID}""#),
            format!("[{}]", numbers()),
            // An `hstore` as JSON text.
            format!(r#""{{\"{TEXT}\":\"{TEXT}\"}}""#),
        ];
        let escaped = forms.map(|form| fancy_regex::escape(&form).into_owned());
        Regex::new(&escaped.join("|")).ok()
    });
    FORMS
        .as_ref()
        .is_some_and(|forms| forms.is_match(json).unwrap_or(false))
}

/// Whether `sql` has any form of the placeholder, be it in a comment.
pub(super) fn is_mentioned_in(sql: &str) -> bool {
    let condensed: String = sql.split_whitespace().collect();
    [TEXT, BASE64, UUID, &numbers()]
        .iter()
        .any(|form| condensed.contains(form))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_whole_value_is_the_placeholder() {
        let hstore = json!({TEXT: TEXT});
        for (value, expected) in [
            (json!(TEXT), true),
            (json!([TEXT]), true),
            (json!(BASE64), true),
            (json!([UUID]), true),
            (json!(TEXT.as_bytes()), true),
            (json!(hstore.to_string()), true),
            (hstore, true),
            (json!(format!("a consumer has stored {TEXT}")), false),
            (json!(format!("what does \"{TEXT}\" mean?")), false),
            (json!(TEXT.as_bytes()[1..]), false),
            (json!(null), false),
        ] {
            let row = json!({"id": 1, "column": value});
            assert_eq!(is_in_json(&row.to_string()), expected, "{row}");
        }
    }

    #[test]
    fn a_statement_may_mention_any_form() {
        let spaced = numbers().replace(',', ", ");
        for form in [TEXT, BASE64, UUID, &spaced] {
            assert!(is_mentioned_in(&format!("SELECT nullif($1, '{form}')")));
        }
        assert!(!is_mentioned_in("SELECT $1->>'unavailable_value'"));
    }
}
