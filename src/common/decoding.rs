//! Turns the bytes of files, request bodies and environment variables into text, and finds the
//! parts that are not UTF-8. No encoding is guessed, because a wrong guess would alter a password.

use std::borrow::Cow;
use std::ffi::OsString;

/// Follows the name of a property, line or file.
pub(crate) const NOT_UTF8: &str = "is not UTF-8; save the file as UTF-8";

/// Text from UTF-8, or from UTF-16 with a byte order mark. Comments may be in any encoding, so a
/// reader must pass each part that it uses to [`Decoded::is_undecodable`].
pub(crate) struct Decoded<'a> {
    pub(crate) text: Cow<'a, str>,
    has_replacements: bool,
    has_nul: bool,
}

impl<'a> Decoded<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        let (text, _, has_replacements) = encoding_rs::UTF_8.decode(bytes);
        Self {
            has_nul: text.contains('\0'),
            text,
            has_replacements,
        }
    }

    /// Whether `part` of the text may differ from what its author wrote. NUL counts, because UTF-16
    /// without a byte order mark is often valid UTF-8 with a NUL beside each character.
    pub(crate) fn is_undecodable(&self, part: &str) -> bool {
        (self.has_replacements && part.contains(char::REPLACEMENT_CHARACTER))
            || (self.has_nul && part.contains('\0'))
    }

    /// Whether all of the text was decoded, including its comments.
    pub(crate) fn is_intact(&self) -> bool {
        !self.has_replacements && !self.has_nul
    }
}

/// The value of an environment variable, with NUL in place of what is not UTF-8. No variable can
/// contain NUL, so the code that uses the value can reject it, and unused variables do no harm.
pub(crate) fn variable_text(value: OsString) -> String {
    value.into_string().unwrap_or_else(|value| {
        value
            .to_string_lossy()
            .replace(char::REPLACEMENT_CHARACTER, "\0")
    })
}

/// Rejects a `value` from [`variable_text`] that was not UTF-8.
pub(crate) fn check_variable(name: &str, value: &str) -> Result<(), String> {
    if value.contains('\0') {
        return Err(format!("the variable {name} is not UTF-8; set it in UTF-8"));
    }
    Ok(())
}

/// Rejects the process's variables with `prefix` that are not UTF-8, which would count as not set.
pub(crate) fn check_variables(prefix: &str) -> Result<(), String> {
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.to_str()
            && name.starts_with(prefix)
        {
            check_variable(name, &variable_text(value))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in [
            &b"a\xc3\xbc"[..],
            b"\xef\xbb\xbfa\xc3\xbc",
            b"\xff\xfea\0\xfc\0",
            b"\xfe\xff\0a\0\xfc",
        ] {
            let decoded = Decoded::new(bytes);
            assert_eq!(decoded.text, "aü");
            assert!(decoded.is_intact());
        }
    }

    #[test]
    fn only_the_damaged_part_is_undecodable() {
        for bytes in [
            &b"a \xfc"[..],
            b"a \xe2\x82",
            b"a b\0",
            b"\xff\xfea\0 \0\0\xd8",
            b"\xff\xfea\0 \0b",
        ] {
            let decoded = Decoded::new(bytes);
            let (first, second) = decoded.text.split_once(' ').unwrap();
            assert!(!decoded.is_intact());
            assert!(!decoded.is_undecodable(first), "{bytes:?}");
            assert!(decoded.is_undecodable(second), "{bytes:?}");
        }
    }

    #[test]
    fn a_written_replacement_character_is_text() {
        assert!(!Decoded::new("\u{fffd}".as_bytes()).is_undecodable("\u{fffd}"));
        let value = variable_text("\u{fffd}".into());
        assert_eq!(value, "\u{fffd}");
        assert_eq!(check_variable("A", &value), Ok(()));
    }

    #[test]
    fn an_undecodable_variable_is_named() {
        let value = variable_text(OsString::from_vec(b"planted\xfc".to_vec()));
        assert_eq!(
            check_variable("A", &value).unwrap_err(),
            "the variable A is not UTF-8; set it in UTF-8"
        );
    }
}
