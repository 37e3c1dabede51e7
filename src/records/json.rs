//! JSON text as Jackson reads it.

use std::borrow::Cow;
use std::collections::HashMap;

/// Jackson's limit on nested arrays and objects.
const DEPTH_MAX: usize = 1000;
/// Members of an object that are searched without an index.
const UNINDEXED_MAX: usize = 16;
/// Jackson's limit on the digits of a number.
const NUMBER_LENGTH_MAX: usize = 1000;
/// In a longer text, arrays and objects release their spare capacity. That takes time, but a vector
/// has room for at least four entries, which can be most of a document's memory.
const SPARE_CAPACITY_TEXT_MAX: usize = 1 << 20;
/// A longer array looks ahead before it grows, because each growth leaves a copy that the allocator keeps for a while.
const UNCOUNTED_ITEMS_MAX: usize = 4096;

/// Sets a member. Few members are searched one by one; of many an index is kept.
fn put<'t>(
    members: &mut Members<'t>,
    index: &mut HashMap<Cow<'t, str>, usize>,
    name: Cow<'t, str>,
    value: Node<'t>,
) {
    let known = if members.len() <= UNINDEXED_MAX {
        members.iter().position(|(known, _)| *known == name)
    } else {
        if index.is_empty() {
            index.extend(members.iter().map(|(name, _)| name.clone()).zip(0..));
        }
        index.get(&name).copied()
    };
    match known.and_then(|at| members.get_mut(at)) {
        Some(member) => member.1 = value,
        None => {
            if !index.is_empty() {
                index.insert(name.clone(), members.len());
            }
            members.push((name, value));
        }
    }
}

/// A parsed document. Text without escapes is borrowed.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node<'t> {
    Null,
    Boolean(bool),
    /// Fits 32 bits.
    Int(i32),
    /// Fits 64 bits, not 32.
    Long(i64),
    /// Longer than 64 bits; Connect has no type for it.
    BigInteger(Cow<'t, str>),
    /// Has a fraction or an exponent.
    Double(Cow<'t, str>),
    String(Cow<'t, str>),
    Array(Vec<Node<'t>>),
    /// Members in the order of first appearance; of a repeated name the last value.
    Object(Members<'t>),
}

impl Node<'_> {
    /// Cut loose from the text.
    pub(super) fn into_owned(self) -> Node<'static> {
        let owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        match self {
            Node::Null => Node::Null,
            Node::Boolean(value) => Node::Boolean(value),
            Node::Int(number) => Node::Int(number),
            Node::Long(number) => Node::Long(number),
            Node::BigInteger(text) => Node::BigInteger(owned(text)),
            Node::Double(text) => Node::Double(owned(text)),
            Node::String(text) => Node::String(owned(text)),
            Node::Array(items) => Node::Array(items.into_iter().map(Node::into_owned).collect()),
            Node::Object(members) => {
                let member = |(name, node): (_, Node<'_>)| (owned(name), node.into_owned());
                Node::Object(members.into_iter().map(member).collect())
            }
        }
    }
}

/// The members of an object.
pub(super) type Members<'t> = Vec<(Cow<'t, str>, Node<'t>)>;

/// The text does not begin with a JSON value that Jackson would take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InvalidJson;

/// Reads the first value of `text`. Also says what of the text that value lacks, if anything.
pub(super) fn parse_checked(text: &str) -> Result<(Node<'_>, Option<&'static str>), InvalidJson> {
    parse_within(text, NUMBER_LENGTH_MAX)
}

/// [`parse_checked`], without a limit on the digits of a number.
pub(super) fn parse_with_long_numbers(
    text: &str,
) -> Result<(Node<'_>, Option<&'static str>), InvalidJson> {
    parse_within(text, usize::MAX)
}

fn parse_within(
    text: &str,
    number_length_max: usize,
) -> Result<(Node<'_>, Option<&'static str>), InvalidJson> {
    let mut parser = Parser {
        bytes: text.as_bytes(),
        text,
        at: 0,
        number_length_max,
        replaced_surrogate: false,
    };
    let node = parser.value(0)?;
    parser.blanks();
    let loss = if parser.replaced_surrogate {
        Some("a string in the payload has an unpaired surrogate, which UTF-8 cannot represent")
    } else {
        parser
            .peek()
            .map(|_| "the payload has text after its JSON value")
    };
    Ok((node, loss))
}

struct Parser<'t> {
    text: &'t str,
    bytes: &'t [u8],
    at: usize,
    number_length_max: usize,
    replaced_surrogate: bool,
}

impl<'t> Parser<'t> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn next(&mut self) -> Result<u8, InvalidJson> {
        let byte = self.peek().ok_or(InvalidJson)?;
        self.at += 1;
        Ok(byte)
    }

    fn blanks(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.at += 1;
        }
    }

    fn value(&mut self, depth: usize) -> Result<Node<'t>, InvalidJson> {
        if depth > DEPTH_MAX {
            return Err(InvalidJson);
        }
        self.blanks();
        match self.peek().ok_or(InvalidJson)? {
            b'{' => self.object(depth),
            b'[' => self.array(depth),
            b'"' => Ok(Node::String(self.string()?)),
            b't' => self.word("true", Node::Boolean(true)),
            b'f' => self.word("false", Node::Boolean(false)),
            b'n' => self.word("null", Node::Null),
            b'-' | b'0'..=b'9' => self.number(),
            _ => Err(InvalidJson),
        }
    }

    fn word(&mut self, word: &str, node: Node<'t>) -> Result<Node<'t>, InvalidJson> {
        let end = self.at + word.len();
        if self.bytes.get(self.at..end) != Some(word.as_bytes()) {
            return Err(InvalidJson);
        }
        self.at = end;
        // `truex` is one wrong word, not a right one with something behind it.
        match self.peek() {
            Some(byte) if byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80 => {
                Err(InvalidJson)
            }
            _ => Ok(node),
        }
    }

    fn object(&mut self, depth: usize) -> Result<Node<'t>, InvalidJson> {
        self.at += 1;
        let mut members = Members::new();
        self.blanks();
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(Node::Object(members));
        }
        let mut index = HashMap::new();
        loop {
            self.blanks();
            if self.peek() != Some(b'"') {
                return Err(InvalidJson);
            }
            let name = self.string()?;
            self.blanks();
            if self.next()? != b':' {
                return Err(InvalidJson);
            }
            let value = self.value(depth + 1)?;
            put(&mut members, &mut index, name, value);
            self.blanks();
            match self.next()? {
                b',' => {}
                b'}' => return Ok(Node::Object(self.compact(members))),
                _ => return Err(InvalidJson),
            }
        }
    }

    fn array(&mut self, depth: usize) -> Result<Node<'t>, InvalidJson> {
        self.at += 1;
        let mut items = Vec::new();
        self.blanks();
        if self.peek() == Some(b']') {
            self.at += 1;
            return Ok(Node::Array(items));
        }
        loop {
            if items.len() > UNCOUNTED_ITEMS_MAX && items.len() == items.capacity() {
                items.reserve(self.plain_items_ahead());
            }
            items.push(self.value(depth + 1)?);
            self.blanks();
            match self.next()? {
                b',' => {}
                b']' => return Ok(Node::Array(self.compact(items))),
                _ => return Err(InvalidJson),
            }
        }
    }

    /// About how many items follow before a string, an object or an array. They have the most nodes per byte.
    fn plain_items_ahead(&self) -> usize {
        let rest = self.bytes[self.at..].iter();
        let plain = rest.take_while(|byte| !matches!(byte, b'"' | b'{' | b'[' | b']'));
        1 + plain.filter(|byte| **byte == b',').count()
    }

    fn compact<T>(&self, mut entries: Vec<T>) -> Vec<T> {
        if self.text.len() > SPARE_CAPACITY_TEXT_MAX {
            entries.shrink_to_fit();
        }
        entries
    }

    fn string(&mut self) -> Result<Cow<'t, str>, InvalidJson> {
        self.at += 1;
        let mut unescaped = String::new();
        let mut plain_from = self.at;
        loop {
            match self.next()? {
                b'"' => {
                    let plain = &self.text[plain_from..self.at - 1];
                    if unescaped.is_empty() {
                        return Ok(Cow::Borrowed(plain));
                    }
                    unescaped.push_str(plain);
                    return Ok(Cow::Owned(unescaped));
                }
                b'\\' => {
                    unescaped.push_str(&self.text[plain_from..self.at - 1]);
                    self.escape(&mut unescaped)?;
                    plain_from = self.at;
                }
                0..=0x1f => return Err(InvalidJson),
                _ => {}
            }
        }
    }

    fn escape(&mut self, out: &mut String) -> Result<(), InvalidJson> {
        out.push(match self.next()? {
            b'"' => '"',
            b'\\' => '\\',
            b'/' => '/',
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => return self.unicode(out),
            _ => return Err(InvalidJson),
        });
        Ok(())
    }

    /// Half a surrogate pair has no UTF-8 form; Java's encoder writes `?` for it.
    fn unicode(&mut self, out: &mut String) -> Result<(), InvalidJson> {
        let first = self.hex()?;
        let pair_follows = (0xD800..0xDC00).contains(&first)
            && self.bytes.get(self.at..self.at + 2) == Some(b"\\u");
        if !pair_follows {
            let character = char::from_u32(u32::from(first));
            self.replaced_surrogate |= character.is_none();
            out.push(character.unwrap_or('?'));
            return Ok(());
        }
        let rewind = self.at;
        self.at += 2;
        let second = self.hex()?;
        match char::decode_utf16([first, second]).next() {
            Some(Ok(character)) => out.push(character),
            _ => {
                out.push('?');
                self.replaced_surrogate = true;
                self.at = rewind;
            }
        }
        Ok(())
    }

    fn hex(&mut self) -> Result<u16, InvalidJson> {
        let digits = self.bytes.get(self.at..self.at + 4).ok_or(InvalidJson)?;
        if !digits.iter().all(u8::is_ascii_hexdigit) {
            return Err(InvalidJson);
        }
        self.at += 4;
        u16::from_str_radix(&self.text[self.at - 4..self.at], 16).map_err(|_| InvalidJson)
    }

    fn digits(&mut self) -> Result<usize, InvalidJson> {
        let from = self.at;
        while let Some(b'0'..=b'9') = self.peek() {
            self.at += 1;
        }
        match self.at - from {
            0 => Err(InvalidJson),
            count => Ok(count),
        }
    }

    fn number(&mut self) -> Result<Node<'t>, InvalidJson> {
        let from = self.at;
        if self.peek() == Some(b'-') {
            self.at += 1;
        }
        let leading_zero = self.peek() == Some(b'0');
        if self.digits()? > 1 && leading_zero {
            return Err(InvalidJson);
        }
        let mut integer = true;
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits()?;
            integer = false;
        }
        if let Some(b'e' | b'E') = self.peek() {
            self.at += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.at += 1;
            }
            self.digits()?;
            integer = false;
        }
        let text = &self.text[from..self.at];
        if text.len() > self.number_length_max {
            return Err(InvalidJson);
        }
        if !integer {
            return Ok(Node::Double(text.into()));
        }
        Ok(match text.parse::<i64>() {
            Ok(value) => i32::try_from(value).map_or(Node::Long(value), Node::Int),
            Err(_) => Node::BigInteger(text.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Node<'_>, InvalidJson> {
        parse_checked(text).map(|(node, _)| node)
    }

    #[test]
    fn reads_the_first_value_and_no_further() {
        assert_eq!(
            parse("{\"a\": 1} trailing"),
            Ok(Node::Object(vec![("a".into(), Node::Int(1))]))
        );
    }

    #[test]
    fn of_a_repeated_name_the_last_value_stands_at_the_first_place() {
        assert_eq!(
            parse("{\"a\":1,\"b\":2,\"a\":3}"),
            Ok(Node::Object(vec![
                ("a".into(), Node::Int(3)),
                ("b".into(), Node::Int(2)),
            ]))
        );
    }

    #[test]
    fn large_objects_keep_order_and_last_values() {
        let members: Vec<String> = (0..100).map(|n| format!("\"k{}\":{n}", n % 50)).collect();
        let text = format!("{{{}}}", members.join(","));
        let Ok(Node::Object(read)) = parse(&text) else {
            panic!("an object was expected")
        };
        let expected: Members<'_> = (0..50)
            .map(|n| (format!("k{n}").into(), Node::Int(n + 50)))
            .collect();
        assert_eq!(read, expected);
    }

    #[test]
    fn sorts_numbers_into_javas_types() {
        let Ok(Node::Array(items)) =
            parse("[2147483647, 2147483648, -0, -0.0, 1e400, 9223372036854775808, 1E2]")
        else {
            panic!("an array was expected")
        };
        assert_eq!(
            items,
            [
                Node::Int(i32::MAX),
                Node::Long(2_147_483_648),
                Node::Int(0),
                Node::Double("-0.0".into()),
                Node::Double("1e400".into()),
                Node::BigInteger("9223372036854775808".into()),
                Node::Double("1E2".into()),
            ]
        );
    }

    #[test]
    fn refuses_what_jackson_refuses() {
        for text in [
            "",
            "{",
            "[",
            "{bad",
            "{\"a\": 1,}",
            "{'a': 1}",
            "[NaN]",
            "[01]",
            "[1.]",
            "[.5]",
            "[+1]",
            "[\"\t\"]",
            "[\"\\x\"]",
            "[\"\\u12\"]",
            "[truex]",
            "[1 2]",
            "{\"a\" 1}",
        ] {
            assert_eq!(parse(text), Err(InvalidJson), "{text:?} was accepted");
        }
        assert!(parse(&"[".repeat(100_000)).is_err());
    }

    #[test]
    fn reads_surrogate_pairs() {
        assert_eq!(
            parse("[\"\\ud83d\\ude00\\u00e9\"]"),
            Ok(Node::Array(vec![Node::String("😀é".into())]))
        );
    }

    proptest::proptest! {
        #[test]
        fn never_panics(text in "\\PC{0,60}") {
            let _ = parse(&text);
        }

        #[test]
        fn every_string_reads_back(text in ".*") {
            let mut quoted = String::new();
            crate::common::json_string::write_string(&mut quoted, &text);
            proptest::prop_assert_eq!(parse(&quoted), Ok(Node::String(text.as_str().into())));
        }
    }
}
