//! Replaces the values of placeholders in messages with the placeholders themselves.
//!
//! Postgres, librdkafka, OpenSSL and HTTP servers quote a setting whole, truncated or word by word, so
//! no type can keep it out of their errors. `config` decides what is secret and registers it here.
//!
//! Ordinary words are replaced only where quoted, and a value that the configuration also shows in
//! clear is left alone, since replacing it would give it away. Log targets and codes, and the names of all
//! connectors and slots of the process, are left alone too.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use aho_corasick::{AhoCorasick, Input, MatchKind};
use parking_lot::RwLock;
use serde_json::{Deserializer, Value};

use crate::common::log::LogCode;

/// Old values stay registered, because a running connector may still use them.
static REGISTERED: RwLock<Redactor> = RwLock::new(Redactor::new());

/// Shorter texts occur in every message.
const MIN_LENGTH: usize = 3;
/// A text of this length is recognized even inside a longer word.
const DISTINCTIVE_LENGTH: usize = 12;
/// The shortest prefix that counts as a truncated value.
const MIN_PREFIX: usize = 16;

// The beginnings of the texts in which nothing is replaced.
const MODULE_PATH: &str = "walpost::";
const CODE_FIELD: &str = "code=\"";
const PLACEHOLDER: &str = "${";

/// Bounds the memory that one value takes.
const MAX_WORDS: usize = 100_000;

/// `text` with every registered secret replaced by its placeholder.
pub(crate) fn redact(text: &str) -> Cow<'_, str> {
    let registered = REGISTERED.read();
    registered.apply(text)
}

/// `text` with `secret` and its words replaced by `${env:X}`.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn redact_one(secret: &str, text: &str) -> String {
    let mut redactor = Redactor::new();
    redactor.hide_with_words(secret, "${env:X}");
    redactor.apply(text).into_owned()
}

/// Holds texts in lower case, since Postgres folds the case of what it quotes.
#[derive(Default)]
pub(crate) struct Redactor {
    secrets: BTreeMap<Vec<u8>, Replacement>,
    /// Never hidden once registered, whichever connector has a secret that contains them.
    names: BTreeSet<Vec<u8>>,
    /// Built for the first message after a secret was added. See [`Redactor::next_candidate`].
    search: OnceLock<Option<AhoCorasick>>,
}

struct Replacement {
    placeholder: Arc<str>,
    /// The text may be an ordinary word, and is replaced only where a message quotes it.
    only_quoted: bool,
}

impl Redactor {
    pub(crate) const fn new() -> Self {
        Self {
            secrets: BTreeMap::new(),
            names: BTreeSet::new(),
            search: OnceLock::new(),
        }
    }

    /// Hides `value` as a whole.
    pub(crate) fn hide(&mut self, value: &str, placeholder: &str) {
        let value = value.trim();
        let placeholder = placeholder.into();
        let escaped = format!("{value:?}");
        for text in [value, &escaped[1..escaped.len() - 1]] {
            self.insert(text, &placeholder, text.len() == MIN_LENGTH);
        }
    }

    /// Hides `value` and each of its words.
    pub(crate) fn hide_with_words(&mut self, value: &str, placeholder: &str) {
        self.hide(value, placeholder);
        let placeholder = placeholder.into();
        for word in words(value).take(MAX_WORDS) {
            self.insert(word, &placeholder, is_ordinary(word));
        }
    }

    /// Stops hiding `value` and its words.
    pub(crate) fn reveal(&mut self, value: &str) {
        for text in words(value).chain([value.trim()]) {
            self.secrets.remove(text.to_ascii_lowercase().as_bytes());
        }
    }

    /// Keeps the name of a connector or slot visible in all messages of the process.
    pub(crate) fn keep_name(&mut self, name: &str) {
        let texts = words(name).chain([name.trim()]);
        self.names
            .extend(texts.map(|it| it.to_ascii_lowercase().into_bytes()));
    }

    /// Hides these secrets in all later errors and log lines of the process.
    pub(crate) fn register(self) {
        let mut registered = REGISTERED.write();
        registered.merge(self);
    }

    fn merge(&mut self, other: Self) {
        for name in other.names {
            self.secrets.remove(&name);
            self.names.insert(name);
        }
        for (text, mut replacement) in other.secrets {
            if !self.names.contains(&text) {
                replacement.only_quoted &= self.secrets.get(&text).is_none_or(|it| it.only_quoted);
                self.secrets.insert(text, replacement);
                self.search.take();
            }
        }
    }

    fn insert(&mut self, text: &str, placeholder: &Arc<str>, only_quoted: bool) {
        if text.len() >= MIN_LENGTH {
            let entry = self.secrets.entry(text.to_ascii_lowercase().into_bytes());
            let replacement = entry.or_insert_with(|| Replacement {
                placeholder: Arc::clone(placeholder),
                only_quoted,
            });
            replacement.only_quoted &= only_quoted;
            self.search.take();
        }
    }

    /// `text` with these secrets replaced by their placeholders.
    pub(crate) fn apply<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.secrets.is_empty() {
            return Cow::Borrowed(text);
        }
        let lower = text.to_ascii_lowercase();
        let mut redacted = String::new();
        let mut copied = 0;
        let mut at = 0;
        while let Some(candidate) = self.next_candidate(&lower, at) {
            at = candidate;
            let rest = &text[at..];
            if let Some(length) = module_path_length(rest).or_else(|| code_field_length(rest)) {
                at += length;
                continue;
            }
            match self.longest_match(lower.as_bytes(), at) {
                Some((length, placeholder)) => {
                    redacted.extend([&text[copied..at], placeholder]);
                    at = text.ceil_char_boundary(at + length);
                    copied = at;
                }
                // A message may pass through here twice.
                None => at = text.ceil_char_boundary(at + placeholder_length(rest).unwrap_or(1)),
            }
        }
        match copied {
            0 => Cow::Borrowed(text),
            _ => Cow::Owned(redacted + &text[copied..]),
        }
    }

    /// The first position at or after `from` where a secret or a kept text may begin. Every skipped or
    /// dead-lettered event is logged, and a lookup at each character would cost far more than publishing it.
    fn next_candidate(&self, lower: &str, from: usize) -> Option<usize> {
        match self.search.get_or_init(|| self.build_search()) {
            Some(search) => {
                let found = search.find(Input::new(lower).range(from..))?;
                Some(found.start())
            }
            // The automaton would be too large. Trying every position is slower, and hides the same.
            None => (from < lower.len()).then_some(from),
        }
    }

    /// The automaton has only the first bytes of each secret, because a message may truncate it. That also keeps
    /// it small and quick to build.
    fn build_search(&self) -> Option<AhoCorasick> {
        let mut beginnings: Vec<&[u8]> = self
            .secrets
            .keys()
            .map(|secret| &secret[..MIN_LENGTH])
            .collect();
        beginnings.dedup();
        beginnings.extend([MODULE_PATH, CODE_FIELD, PLACEHOLDER].map(str::as_bytes));
        AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostFirst)
            .build(beginnings)
            .ok()
    }

    fn longest_match(&self, text: &[u8], at: usize) -> Option<(usize, &str)> {
        let (before, rest) = text.split_at(at);
        let start = rest.get(..MIN_LENGTH)?;
        let starts_word = !before.last().is_some_and(is_word_byte) || before.ends_with(b"\\n");
        let is_quoted = before.last().is_some_and(|byte| b"\"'`:{".contains(byte));
        let candidates = self.secrets.range(start.to_vec()..);
        candidates
            .take_while(|(secret, _)| secret.starts_with(start))
            .filter_map(|(secret, replacement)| {
                let length = secret.iter().zip(rest).take_while(|(a, b)| a == b).count();
                let ends_word = !rest.get(length).is_some_and(is_word_byte);
                let matches = if length < secret.len() {
                    length >= MIN_PREFIX && ends_word
                } else if replacement.only_quoted {
                    // Our own messages put whole commands in backticks.
                    let starts_command = before.ends_with(b"`") && rest.get(length) == Some(&b' ');
                    is_quoted && ends_word && !starts_command
                } else {
                    length >= DISTINCTIVE_LENGTH || (starts_word && ends_word)
                };
                matches.then_some((length, &*replacement.placeholder))
            })
            .max_by_key(|(length, _)| *length)
    }
}

fn is_word_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-".contains(byte)
}

/// The elements of lists and statements, and the words within each.
fn words(value: &str) -> impl Iterator<Item = &str> {
    let elements = value.split(|c: char| c.is_whitespace() || ",;:=&@()\"'".contains(c));
    elements.chain(value.split(|c: char| !c.is_alphanumeric() && c != '_'))
}

/// Whether `word` could be part of any message.
pub(crate) fn is_ordinary(word: &str) -> bool {
    let all = |case: fn(char) -> bool| word.chars().all(|c| case(c) || "_.".contains(c));
    word.len() < 6 || (word.len() <= 12 && (all(char::is_lowercase) || all(char::is_uppercase)))
}

/// The target of a log line, whose parts are common words.
fn module_path_length(text: &str) -> Option<usize> {
    let rest = text.strip_prefix(MODULE_PATH)?;
    let after = rest.trim_start_matches(|c: char| c.is_ascii_lowercase() || "_:".contains(c));
    Some(text.len() - after.len())
}

/// The code of a log line in the text format, on which alerts depend.
fn code_field_length(text: &str) -> Option<usize> {
    let (name, after) = text.strip_prefix(CODE_FIELD)?.split_once('"')?;
    LogCode::NAMES
        .contains(&name)
        .then_some(text.len() - after.len())
}

fn placeholder_length(text: &str) -> Option<usize> {
    let (inner, _) = text.strip_prefix(PLACEHOLDER)?.split_once('}')?;
    (inner.contains(':') && !inner.contains(char::is_whitespace)).then_some(inner.len() + 3)
}

/// Redacts log lines, each of which arrives in one write.
pub(crate) struct RedactedLines<W>(pub(crate) W);

impl<W: Write> Write for RedactedLines<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The lossy conversion is several times slower, also for valid text.
        let line = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::from);
        let redacted = if line.starts_with('{') {
            Cow::Owned(redact_json(&line))
        } else {
            redact(&line)
        };
        self.0.write_all(redacted.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Redacts each string value on its own, so that the line stays valid JSON. A parsed line would lose
/// the connector's `name`, which is repeated as the name of its span.
fn redact_json(line: &str) -> String {
    const FIXED: [&str; 4] = ["\"code\":", "\"timestamp\":", "\"level\":", "\"target\":"];
    let mut redacted = String::new();
    let mut rest = line;
    while let Some(start) = rest.find('"') {
        let mut strings = Deserializer::from_str(&rest[start..]).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else {
            break;
        };
        let (encoded, after) = rest[start..].split_at(strings.byte_offset());
        redacted.push_str(&rest[..start]);
        let is_kept = after.starts_with(':') || FIXED.iter().any(|key| redacted.ends_with(key));
        match redact(&text) {
            Cow::Owned(text) if !is_kept => redacted.push_str(&Value::String(text).to_string()),
            _ => redacted.push_str(encoded),
        }
        rest = after;
    }
    redacted + redact(rest).as_ref()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_value_is_replaced_whole_escaped_truncated_and_by_word() {
        let secret = "select Tok3nTok3n\nfrom the slot";
        for (text, expected) in [
            (format!("a {secret}: b"), "a ${env:X}: b"),
            (format!("{secret:?}"), "\"${env:X}\""),
            (format!("user \"{}\"", &secret[..20]), "user \"${env:X}\""),
            ("column tok3ntok3n".to_owned(), "column ${env:X}"),
            ("near \"from\"".to_owned(), "near \"${env:X}\""),
            ("read from the log".to_owned(), "read from the log"),
            ("run `select 1`".to_owned(), "run `select 1`"),
        ] {
            assert_eq!(redact_one(secret, &text), expected);
        }
    }

    #[test]
    fn other_paths_and_placeholders_are_kept() {
        let text = "/run/secrets/tls/ca.pem ${dir:/run/secrets/tls:key}";
        assert_eq!(redact_one("/run/secrets/tls/key.pem", text), text);
    }

    #[test]
    fn only_a_known_log_code_is_kept() {
        let known = r#"code="kafka_authentication_failed""#;
        assert_eq!(redact_one("authentication", known), known);
        let other = redact_one("authentication", r#"code="authentication""#);
        assert_eq!(other, r#"code="${env:X}""#);
    }

    #[test]
    fn a_json_log_line_stays_valid() {
        let mut redactor = Redactor::new();
        redactor.hide("json\"log\nsecret", "${env:\"X}");
        redactor.register();
        let line = serde_json::json!({"spans": [{"error": "read json\"log\nsecret"}]});
        let mut lines = RedactedLines(Vec::new());
        lines.write_all(line.to_string().as_bytes()).unwrap();
        let written: Value = serde_json::from_slice(&lines.0).unwrap();
        assert_eq!(written["spans"][0]["error"], "read ${env:\"X}");
    }

    #[test]
    fn secrets_are_hidden_without_an_automaton() {
        let mut redactor = Redactor::new();
        redactor.hide("Tok3nTok3n", "${env:X}");
        redactor.search = OnceLock::from(None);
        assert_eq!(
            redactor.apply("Tok3nTok3n é walpost::publish: tok3ntok3n"),
            "${env:X} é walpost::publish: ${env:X}"
        );
    }

    #[test]
    fn only_the_beginning_of_a_secret_or_a_kept_text_is_looked_up() {
        let mut redactor = Redactor::new();
        redactor.hide("Tok3nTok3n", "${env:X}");
        let text = "error walpost::publish: skipping an event of table tokens";
        assert_eq!(redactor.next_candidate(text, 0), text.find("walpost"));
        assert_eq!(redactor.next_candidate(text, 7), text.find("tokens"));
        assert_eq!(redactor.next_candidate(text, text.len() - 5), None);
    }

    /// [`Redactor::apply`] without a search: it tries every position.
    fn reference(redactor: &Redactor, text: &str) -> String {
        let lower = text.to_ascii_lowercase();
        let mut redacted = String::new();
        let mut at = 0;
        while let Some(next) = text[at..].chars().next() {
            let rest = &text[at..];
            let fixed = module_path_length(rest).or_else(|| code_field_length(rest));
            if fixed.is_none()
                && let Some((length, placeholder)) = redactor.longest_match(lower.as_bytes(), at)
            {
                redacted.push_str(placeholder);
                at = text.ceil_char_boundary(at + length);
            } else {
                let kept = fixed.or_else(|| placeholder_length(rest));
                let length = kept.unwrap_or(next.len_utf8());
                redacted.push_str(&rest[..length]);
                at += length;
            }
        }
        redacted
    }

    /// Made of few pieces, so that secrets overlap each other and the texts that are kept.
    fn random_text(random: &mut fastrand::Rng) -> String {
        const PIECES: &str = "walpost::|wal|alp|post|code=\"|code=\"config_invalid\"|config|${|${env:|}|\
                              abc|ABCD|bcd|a|é|ñ|😀| | |\"|`|:|-|\\n|\n|0123456789abcdef";
        let pieces: Vec<&str> = PIECES.split('|').collect();
        (0..random.usize(1..6))
            .map(|_| pieces[random.usize(..pieces.len())])
            .collect()
    }

    /// Has whole and truncated secrets among other text.
    fn random_message(random: &mut fastrand::Rng, secrets: &[String]) -> String {
        let mut message = String::new();
        for _ in 0..random.usize(1..8) {
            let secret = &secrets[random.usize(..secrets.len())];
            let cut = secret.floor_char_boundary(random.usize(..=secret.len()));
            match random.u8(..4) {
                0 => message.push_str(secret),
                1 => message.push_str(&secret.to_ascii_uppercase()),
                2 => message.push_str(&secret[..cut]),
                _ => message.push_str(&random_text(random)),
            }
        }
        message
    }

    #[test]
    fn the_search_hides_the_same_as_a_lookup_at_every_position() {
        let mut changed = 0;
        for seed in 0..100 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut redactor = Redactor::new();
            let mut secrets = Vec::new();
            // Messages come between the changes, so that an outdated search would show.
            for round in 0..5 {
                let secret = random_text(&mut random);
                let placeholder = format!("${{env:S{round}}}");
                secrets.push(secret.clone());
                match random.u8(..7) {
                    0 | 1 => redactor.hide(&secret, &placeholder),
                    2 | 3 => redactor.hide_with_words(&secret, &placeholder),
                    4 | 5 => {
                        let mut other = Redactor::new();
                        other.hide_with_words(&secret, &placeholder);
                        other.keep_name(&random_text(&mut random));
                        redactor.merge(other);
                    }
                    _ => redactor.reveal(&secrets[0]),
                }
                for _ in 0..40 {
                    let message = random_message(&mut random, &secrets);
                    let expected = reference(&redactor, &message);
                    assert_eq!(
                        redactor.apply(&message),
                        expected,
                        "seed {seed}: {message:?}"
                    );
                    changed += usize::from(expected != message);
                }
            }
        }
        assert!(changed > 2000, "only {changed} messages had a secret");
    }

    proptest! {
        #[test]
        fn any_value_is_replaced(secret in "[a-z]\\PC{12,40}[a-z]", cut in 0..40usize) {
            let prefix: String = secret.chars().take(cut).collect();
            let text = redact_one(&secret, &format!("{secret} {prefix}é"));
            prop_assert!(text.starts_with("${env:X}"), "{}", text);
        }
    }
}
