//! The syntax of `~/.aws/config` and `~/.aws/credentials`: what botocore or the AWS SDK for Java reads.

use std::collections::BTreeMap;

use crate::common::decoding::{Decoded, NOT_UTF8};

/// No `Debug`: values are secrets.
pub(crate) struct Section {
    /// The text between the brackets.
    pub(super) header: String,
    /// By name in lower case. The last of a repeated name applies.
    pub(super) settings: BTreeMap<String, Setting>,
}

pub(super) struct Setting {
    pub(super) line: usize,
    pub(super) value: String,
    /// An earlier line of the section has the same name.
    pub(super) is_repeated: bool,
    /// `value` is not UTF-8. That is an error only if the setting is used.
    pub(super) is_undecodable: bool,
    /// The further indented lines below it. They are sub-properties if `value` is empty.
    pub(super) continuation: Vec<String>,
}

/// The sections in the order of the file. An error names a line and never quotes it.
pub(crate) fn parse(bytes: &[u8]) -> Result<Vec<Section>, String> {
    let decoded = Decoded::new(bytes);
    let text = decoded.text.replace("\r\n", "\n");
    let mut parser = Parser::default();
    for (line, number) in text.split(['\n', '\r']).zip(1..) {
        parser
            .read(&decoded, line, number)
            .map_err(|problem| format!("line {number} {problem}"))?;
    }
    Ok(parser.sections)
}

#[derive(Default)]
struct Parser {
    sections: Vec<Section>,
    /// The name and indentation of the current section's last setting.
    last: Option<(String, usize)>,
}

impl Parser {
    fn read(
        &mut self,
        decoded: &Decoded<'_>,
        line: &str,
        number: usize,
    ) -> Result<(), &'static str> {
        let text = line.trim();
        if text.is_empty() || text.starts_with(['#', ';']) {
            return Ok(());
        }
        if text.contains('\0') {
            return Err(NOT_UTF8);
        }
        let indent = line.chars().take_while(|c| c.is_whitespace()).count();
        if let Some(setting) = self.continued_at(indent) {
            if setting.value.is_empty() && !text.contains('=') {
                return Err("is a sub-property without =");
            }
            setting.continuation.push(without_comment(text).to_owned());
        } else if let Some(rest) = text.strip_prefix('[') {
            self.sections.push(Section {
                header: header(rest).ok_or("is an incomplete section header")?,
                settings: BTreeMap::new(),
            });
            self.last = None;
        } else {
            let (name, value) =
                assignment(text).ok_or("is no section header, setting or comment")?;
            let section = self.sections.last_mut();
            let section = section.ok_or("is a setting above the first section header")?;
            let earlier = section.settings.remove(&name);
            let setting = Setting {
                line: number,
                value: value.to_owned(),
                is_repeated: earlier.is_some(),
                is_undecodable: decoded.is_undecodable(value),
                // Kept, because they may hide credentials.
                continuation: earlier.map(|it| it.continuation).unwrap_or_default(),
            };
            section.settings.insert(name.clone(), setting);
            self.last = Some((name, indent));
        }
        Ok(())
    }

    fn continued_at(&mut self, indent: usize) -> Option<&mut Setting> {
        let (name, _) = self.last.as_ref().filter(|(_, last)| indent > *last)?;
        self.sections.last_mut()?.settings.get_mut(name)
    }
}

/// `rest` follows the opening bracket. A name may contain brackets, and so may a comment after it.
fn header(rest: &str) -> Option<String> {
    let first = rest.find(']')?;
    let tail = rest[first..].split(['#', ';']).next()?;
    let name = rest[..first + tail.rfind(']')?].trim();
    (!name.is_empty()).then(|| name.to_owned())
}

/// The name, in lower case, and the value of `name = value` or `name: value`.
pub(super) fn assignment(text: &str) -> Option<(String, &str)> {
    let (name, value) = without_comment(text).split_once(['=', ':'])?;
    (!name.is_empty()).then(|| (name.trim().to_ascii_lowercase(), value.trim()))
}

/// Within a line, only whitespace followed by `#` or `;` starts a comment.
fn without_comment(text: &str) -> &str {
    let mut starts = text.match_indices(['#', ';']).map(|(at, _)| &text[..at]);
    let before = starts.find(|before| before.ends_with([' ', '\t']));
    before.unwrap_or(text).trim_end()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn outline(text: &str) -> String {
        let mut parts = Vec::new();
        for section in parse(text.as_bytes()).unwrap() {
            parts.push(format!("[{}]", section.header));
            for (name, setting) in section.settings {
                parts.push(format!("{name}={}", setting.value));
                parts.extend(setting.continuation.iter().map(|line| format!(">{line}")));
            }
        }
        parts.join("|")
    }

    #[test]
    fn files_are_read_as_the_sdks_read_them() {
        for (text, expected) in [
            ("\u{feff}[ p ] ; [q]\r\nA : b\rc=d#e # f", "[p]|a=b|c=d#e"),
            (
                "[p]\n  # x\n  a=\n    c=d\n\n    e=f\n  g=h",
                "[p]|a=|>c=d|>e=f|g=h",
            ),
            (
                "[p]\na=sh\n  [ -f x ]\n  z\n[q]",
                "[p]|a=sh|>[ -f x ]|>z|[q]",
            ),
            (
                "[p]\na=C:\\d\\\n[q[1]]\nb=1\nb=2",
                "[p]|a=C:\\d\\|[q[1]]|b=2",
            ),
        ] {
            assert_eq!(outline(text), expected);
        }
    }

    #[test]
    fn only_an_undecodable_value_is_marked() {
        let sections = parse(b"# \xfc\n[p]\na=\xfc\nb=c # \xfc").unwrap();
        assert!(sections[0].settings["a"].is_undecodable);
        assert!(!sections[0].settings["b"].is_undecodable);
        let sections = parse(b"\xff\xfe[\0p\0]\0\n\0a\0=\0\xfc\0").unwrap();
        assert_eq!(sections[0].settings["a"].value, "ü");
    }

    #[test]
    fn a_malformed_line_is_named_and_not_quoted() {
        for (text, expected) in [
            (
                "[p]\r\n  secret",
                "2 is no section header, setting or comment",
            ),
            (
                "[p]\n= secret",
                "2 is no section header, setting or comment",
            ),
            ("[p]\n\n[q # a: b", "3 is an incomplete section header"),
            ("[]", "1 is an incomplete section header"),
            ("a=secret", "1 is a setting above the first section header"),
            ("[p]\ns3=\n secret", "3 is a sub-property without ="),
            ("[\0p\0]\0", "1 is not UTF-8; save the file as UTF-8"),
        ] {
            let error = parse(text.as_bytes()).err().unwrap();
            assert_eq!(error, format!("line {expected}"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn layout_changes_no_setting(
            indent in "[ \t]{0,3}",
            end in "( [#;][ -~]{0,9})?(\n|\r\n|\r)( {0,5}([#;][ -~]{0,9})?\n)?",
            separator in " ?[=:] ?",
            value in "[!-\"$-:<-~][!-~]{0,20}",
        ) {
            let text = format!("{indent}[p]{end}{indent}Key{separator}{value}{end}{indent}[q]{end}");
            prop_assert_eq!(outline(&text), format!("[p]|key={value}|[q]"));
        }

        #[test]
        fn a_header_at_the_margin_is_never_lost(before in "(\\[p\\]\n)?[\\[\\]a=:#; \té\\\\\r\n]{0,24}") {
            if let Ok(sections) = parse(format!("{before}\n[last]").as_bytes()) {
                prop_assert_eq!(&sections.last().unwrap().header, "last");
            }
        }
    }
}
