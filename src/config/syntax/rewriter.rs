//! How a topic is made of another text: Java's `replaceFirst`, as the Event Router and RegexRouter
//! use it.

use std::iter::Peekable;
use std::str::Chars;

use fancy_regex::Regex;

use super::java::{RegexError, refuse};

/// An expression and its replacement. The expression must match the whole text; what is then
/// replaced is the first thing that it finds there, which need not be the whole: of `order`,
/// `(.*?)(-v1)?` replaces nothing at all.
#[derive(Debug, Clone)]
pub(crate) struct TopicRewriter {
    whole: Regex,
    first: Regex,
    replacement: Vec<Piece>,
}

/// A piece of a replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Literal(String),
    Group(usize),
    Named(String),
}

impl TopicRewriter {
    /// From an expression, as it matches a whole text and as it is found in one, and a replacement in
    /// Java's syntax: `$1`, `${name}`, `\` before a character taken literally.
    ///
    /// # Errors
    /// The replacement is invalid, or names a group that the expression does not have.
    pub(in crate::config) fn new(
        whole: Regex,
        first: Regex,
        replacement: &str,
    ) -> Result<Self, RegexError> {
        let replacement = parse(replacement, &first)?;
        Ok(Self {
            whole,
            first,
            replacement,
        })
    }

    /// The rewritten text, or `None` when the expression does not match the whole of it.
    ///
    /// # Errors
    /// The expression backtracked too often.
    pub(crate) fn rewrite(&self, text: &str) -> fancy_regex::Result<Option<String>> {
        if !self.whole.is_match(text)? {
            return Ok(None);
        }
        let Some(captures) = self.first.captures(text)? else {
            return Ok(Some(text.to_owned()));
        };
        let place = captures.get(0).map_or(0..0, |all| all.range());
        let mut out = text[..place.start].to_owned();
        for part in &self.replacement {
            let group = match part {
                Piece::Literal(literal) => {
                    out.push_str(literal);
                    continue;
                }
                Piece::Group(number) => captures.get(*number),
                Piece::Named(name) => captures.name(name),
            };
            out.push_str(group.map_or("", |group| group.as_str()));
        }
        out.push_str(&text[place.end..]);
        Ok(Some(out))
    }

    /// The fixed parts of the replacement, which every rewritten text contains in this order.
    pub(crate) fn literals(&self) -> impl Iterator<Item = &str> {
        self.replacement.iter().filter_map(|piece| match piece {
            Piece::Literal(literal) => Some(literal.as_str()),
            Piece::Group(_) | Piece::Named(_) => None,
        })
    }
}

fn parse(replacement: &str, regex: &Regex) -> Result<Vec<Piece>, RegexError> {
    let mut parts = Vec::new();
    let mut literal = String::new();
    let mut rest = replacement.chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '\\' => match rest.next() {
                Some(escaped) => literal.push(escaped),
                None => return refuse("ends in a lone backslash; write \\\\ for a backslash"),
            },
            '$' => {
                parts.push(Piece::Literal(std::mem::take(&mut literal)));
                parts.push(group(&mut rest, regex)?);
            }
            _ => literal.push(character),
        }
    }
    parts.push(Piece::Literal(literal));
    Ok(parts)
}

fn group(rest: &mut Peekable<Chars<'_>>, regex: &Regex) -> Result<Piece, RegexError> {
    let groups = regex.captures_len().saturating_sub(1);
    let digit = |character: char| character.to_digit(10).map(|digit| digit as usize);
    match rest.next() {
        Some('{') => {
            let name: String = rest.by_ref().take_while(|&next| next != '}').collect();
            if !regex.capture_names().flatten().any(|known| known == name) {
                return refuse(format!("the expression has no group named {name:?}"));
            }
            Ok(Piece::Named(name))
        }
        Some(first) if let Some(mut number) = digit(first) => {
            if number > groups {
                return refuse(format!("the expression has no group {number}"));
            }
            // As many digits as there are groups for; what follows is text.
            while let Some(next) = rest.peek().copied().and_then(digit) {
                match number.checked_mul(10).map(|tens| tens + next) {
                    Some(longer) if longer <= groups => number = longer,
                    _ => break,
                }
                rest.next();
            }
            Ok(Piece::Group(number))
        }
        _ => refuse("has a $ without a group; write \\$ for a dollar sign"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::syntax::java;

    fn rewriter(regex: &str, replacement: &str) -> Result<TopicRewriter, RegexError> {
        let whole = java::whole(regex)?;
        let first = java::anywhere(regex)?;
        TopicRewriter::new(whole, first, replacement)
    }

    fn rewrite(regex: &str, replacement: &str, text: &str) -> Option<String> {
        let rewriter = rewriter(regex, replacement).unwrap();
        rewriter.rewrite(text).unwrap()
    }

    #[test]
    fn groups_escapes_and_digits() {
        for (regex, replacement, text, expected) in [
            ("(.*)-(.*)", "$2.$1", "order-x-paid", "paid.order-x"),
            (
                "(?<ctx>[a-z]+)\\.(?<agg>\\w+)",
                "${agg}_${ctx}",
                "sales.Order",
                "Order_sales",
            ),
            ("(.*)", "$10", "Order", "Order0"),
            ("(.*)", "a\\$1\\.x", "Order", "a$1.x"),
            ("(Order|Item)(-\\d+)?", "$1$2", "Order", "Order"),
            // What matches as a whole need not be what is found first.
            ("(.*?)(-v1)?", "x.$1", "order-v1", "x.order-v1"),
            ("ord|order", "x", "order", "xer"),
        ] {
            assert_eq!(rewrite(regex, replacement, text).unwrap(), expected);
        }
        assert_eq!(rewrite("X(.*)", "$1", "Order"), None);
        assert_eq!(rewrite("(.*)", "$1", "a\nb"), None);
    }

    #[test]
    fn a_wrong_replacement_is_refused() {
        for replacement in ["x$", "x\\", "${nope}", "$9", "$x", "${"] {
            assert!(rewriter("a(.*)", replacement).is_err(), "{replacement:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_replacement_panics(text in "[a$\\\\{}0-9]{0,8}") {
            let _ = rewriter("(a)", &text);
        }
    }
}
