//! JSON strings as Jackson writes them. Consumers and Connect compare bytes, so its escapes are ours:
//! two `\u` escapes for a character above U+FFFF, upper-case hexadecimal, nothing else escaped that
//! need not be.

use std::fmt::Write as _;

/// Bytes that do not stand for themselves: control characters, quote, backslash, and the first
/// byte of a character above U+FFFF.
const SPECIAL: [bool; 256] = {
    let mut special = [false; 256];
    let mut byte = 0;
    while byte < special.len() {
        special[byte] = byte < 0x20 || byte >= 0xf0;
        byte += 1;
    }
    special[b'"' as usize] = true;
    special[b'\\' as usize] = true;
    special
};

/// Writes `text` quoted, as Jackson does where it makes bytes.
pub(crate) fn write_string(out: &mut String, text: &str) {
    quote(out, text, true);
}

/// Writes `text` quoted, as Jackson does where it makes a Java string: no character is escaped for
/// being above U+FFFF.
pub(crate) fn write_java_string(out: &mut String, text: &str) {
    quote(out, text, false);
}

/// Writes what [`write_java_string`] puts between the quotes.
pub(crate) fn write_java_escaped(out: &mut String, text: &str) {
    write_escaped(out, text, false);
}

/// At least the bytes that [`write_string`] puts between the quotes.
pub(crate) fn escaped_len_max(text: &str) -> usize {
    // A character of four bytes grows the most, to two escapes of six.
    let special = text
        .bytes()
        .filter(|byte| SPECIAL[usize::from(*byte)])
        .count();
    text.len() + 8 * special
}

fn quote(out: &mut String, text: &str, escape_pairs: bool) {
    out.push('"');
    write_escaped(out, text, escape_pairs);
    out.push('"');
}

#[inline]
fn write_escaped(out: &mut String, text: &str, escape_pairs: bool) {
    let mut plain_from = 0;
    let special =
        |(_, byte): &(usize, u8)| SPECIAL[usize::from(*byte)] && (escape_pairs || *byte < 0xf0);
    for (at, byte) in text.bytes().enumerate().filter(special) {
        let short = match byte {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            0x08 => "\\b",
            b'\t' => "\\t",
            b'\n' => "\\n",
            0x0c => "\\f",
            b'\r' => "\\r",
            _ => "",
        };
        out.push_str(&text[plain_from..at]);
        plain_from = at + 1;
        if !short.is_empty() {
            out.push_str(short);
        } else if let Some(character) = text[at..].chars().next() {
            plain_from = at + character.len_utf8();
            for unit in character.encode_utf16(&mut [0; 2]) {
                // Writing to a String cannot fail.
                let _ = write!(out, "\\u{unit:04X}");
            }
        }
    }
    out.push_str(&text[plain_from..]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quoted(text: &str) -> String {
        let mut out = String::new();
        write_string(&mut out, text);
        out
    }

    #[test]
    fn escapes_as_jackson_does() {
        assert_eq!(
            quoted("Zoë \"q\" \\ / \t\n\r\u{1}\u{1f}\u{7f}€😀\u{2028}\u{8}\u{c}"),
            "\"Zoë \\\"q\\\" \\\\ / \\t\\n\\r\\u0001\\u001F\u{7f}€\\uD83D\\uDE00\u{2028}\\b\\f\""
        );
    }

    #[test]
    fn a_text_inside_a_text_keeps_its_pairs() {
        let mut out = String::new();
        write_java_string(&mut out, "😀\"\u{1f}é");
        assert_eq!(out, "\"😀\\\"\\u001Fé\"");
    }
}
