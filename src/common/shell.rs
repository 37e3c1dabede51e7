//! Quoting for commands and options that messages suggest.

/// Quotes what a shell would take apart.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@%+=,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else if word.contains('\'') && !word.contains(['"', '$', '`', '\\', '!']) {
        // Easier to read than an escape for each single quote, as in an SQL condition.
        format!("\"{word}\"")
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn double_quotes_are_used_only_where_the_shell_expands_nothing() {
        for (word, expected) in [
            ("a.json", "a.json"),
            ("a b", "'a b'"),
            ("kind = 'a'", r#""kind = 'a'""#),
            (r#""K" = '"#, r#"'"K" = '\'''"#),
            ("'$x", r"''\''$x'"),
            ("'`x`", r"''\''`x`'"),
            ("'!", r"''\''!'"),
            (r"'\", r"''\''\'"),
        ] {
            assert_eq!(super::quoted(word), expected);
        }
    }
}
