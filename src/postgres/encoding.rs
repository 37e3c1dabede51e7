//! Converts text that the server passes on in its own encoding, as it does for logical messages.
//!
//! A logical message that is not UTF-8 is converted from the database's encoding if that has one byte per
//! character, and is poison otherwise.

use encoding_rs::Encoding;

/// `bytes` as UTF-8. `None` if they are not valid in `server_encoding`, or if that is a multibyte
/// encoding, whose tables differ between Postgres and `encoding_rs`.
pub(crate) fn to_utf8(server_encoding: &str, bytes: &[u8]) -> Option<String> {
    let name = match server_encoding {
        // The label would select Windows-1252.
        "LATIN1" => return Some(encoding_rs::mem::decode_latin1(bytes).into_owned()),
        // Its label selects Windows-1254, which differs only in this range.
        "LATIN5" if bytes.iter().any(|byte| (0x80..0xa0).contains(byte)) => return None,
        "LATIN7" => "iso-8859-13".to_owned(),
        "LATIN8" => "iso-8859-14".to_owned(),
        "LATIN9" => "iso-8859-15".to_owned(),
        "LATIN10" => "iso-8859-16".to_owned(),
        "KOI8R" => "koi8-r".to_owned(),
        "KOI8U" => "koi8-u".to_owned(),
        "WIN866" => "ibm866".to_owned(),
        other => other.replace("WIN", "windows-").replace('_', "-"),
    };
    let encoding = Encoding::for_label(name.as_bytes()).filter(|it| it.is_single_byte())?;
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes)?;
    Some(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::to_utf8;

    #[test]
    fn only_single_byte_encodings_are_converted() {
        for (encoding, bytes, expected) in [
            ("LATIN1", &b"\xfc\xa4\x80"[..], Some("ü¤\u{80}")),
            ("LATIN2", b"\xb3", Some("ł")),
            ("LATIN5", b"\xf0", Some("ğ")),
            ("LATIN5", b"\x80", None),
            ("LATIN9", b"\xa4", Some("€")),
            ("WIN1252", b"\x80", Some("€")),
            ("ISO_8859_5", b"\xd0", Some("а")),
            ("KOI8R", b"\xc1", Some("а")),
            ("EUC_JP", b"\xa4\xa2", None),
            ("SQL_ASCII", b"\xfc", None),
            ("UTF8", b"\xfc", None),
        ] {
            assert_eq!(to_utf8(encoding, bytes).as_deref(), expected, "{encoding}");
        }
    }
}
