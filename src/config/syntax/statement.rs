//! SQL statements of the operator's that name their parameters: `:key` where the server's protocol has
//! `$1`.

/// What a parameter's text is read as by the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SqlType {
    /// `text`
    Text,
    /// `bigint`
    Bigint,
    /// `jsonb`
    Jsonb,
    /// `bytea`
    Bytea,
    /// `timestamptz`
    Timestamptz,
    /// `text[]`
    Texts,
    /// `uuid[]`
    Uuids,
    /// `bigint[]`
    Bigints,
}

/// A value that a statement may ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Parameter {
    /// Its name, without the colon.
    pub(crate) name: &'static str,
    /// The type that it is declared with, so that `:payload->>'status'` needs no cast.
    pub(crate) sql_type: SqlType,
}

impl Parameter {
    /// The parameter `:name`.
    pub(crate) const fn new(name: &'static str, sql_type: SqlType) -> Self {
        Self { name, sql_type }
    }
}

/// A statement as the server takes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Statement {
    /// `$1` stands in place of the first parameter. Every character has the position that it has in the
    /// operator's text, so that positions in errors mean the same in both.
    pub(crate) sql: String,
    /// The parameters that it asks for, in the order of their numbers.
    pub(crate) parameters: Vec<Parameter>,
}

impl Statement {
    /// Reads `text`, which may name what is `offered`. Strings, quoted names, comments, casts and array
    /// slices (`list[1:n]`) stay as they are.
    ///
    /// # Errors
    /// What is wrong, for the property that has the text.
    pub(crate) fn new(text: &str, offered: &[Parameter]) -> Result<Self, String> {
        let mut sql = String::with_capacity(text.len());
        let mut parameters: Vec<Parameter> = Vec::new();
        let mut at = 0;
        let mut brackets = 0_usize;
        while let Some(first) = text[at..].chars().next() {
            let rest = &text[at..];
            let name = match first {
                ':' if !(brackets > 0 && ends_value(&sql)) => &rest[1..1 + word(&rest[1..])],
                _ => "",
            };
            if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
                match first {
                    '[' => brackets += 1,
                    ']' => brackets = brackets.saturating_sub(1),
                    '$' if rest[1..].starts_with(|c: char| c.is_ascii_digit()) => {
                        return Err(format!(
                            "parameters have names, not numbers: {}",
                            names(offered)
                        ));
                    }
                    _ => {}
                }
                let length = passed_over(rest);
                sql.push_str(&rest[..length]);
                at += length;
                continue;
            }
            let Some(parameter) = offered.iter().find(|offered| offered.name == name) else {
                return Err(format!(
                    "there is no parameter :{name}; there are {}",
                    names(offered)
                ));
            };
            let known = parameters.iter().position(|known| known == parameter);
            let number = known.unwrap_or(parameters.len()) + 1;
            if known.is_none() {
                parameters.push(*parameter);
            }
            let width = 1 + name.len();
            at += width;
            sql.push_str(&format!("{:width$}", format!("${number}")));
        }
        Ok(Self { sql, parameters })
    }

    /// Its words, strings and other characters, and then the names of its parameters, separated by spaces. White space,
    /// comments, semicolons and the case of unquoted words do not affect it. Sinks store its hash, so it must not change.
    pub(crate) fn canonical(&self) -> String {
        let mut tokens = Vec::new();
        let mut rest = self.sql.as_str();
        while !rest.is_empty() {
            let (token, after) = rest.split_at(passed_over(rest));
            rest = after;
            let is_comment = token.starts_with("--") || token.starts_with("/*");
            if is_comment || token == ";" || token.trim().is_empty() {
                continue;
            }
            if token.chars().all(is_of_word) {
                tokens.push(token.to_ascii_lowercase());
            } else {
                tokens.push(token.to_owned());
            }
        }
        for parameter in &self.parameters {
            tokens.push(format!(":{}", parameter.name));
        }
        tokens.join(" ")
    }
}

/// Whether `sql` has the name of `column` as a word or in quotes.
pub(crate) fn mentions(sql: &str, column: &str) -> bool {
    let mut words = sql.split(|c: char| !is_of_word(c));
    let quoted = postgres_protocol::escape::escape_identifier(column);
    words.any(|word| word.eq_ignore_ascii_case(column)) || sql.contains(&quoted)
}

fn names(offered: &[Parameter]) -> String {
    let names = offered
        .iter()
        .map(|parameter| format!(":{}", parameter.name));
    names.collect::<Vec<_>>().join(", ")
}

/// Whether a colon right behind this divides the bounds of a slice.
fn ends_value(sql: &str) -> bool {
    sql.ends_with(|c: char| is_of_word(c) || matches!(c, ')' | ']' | '"' | '\''))
}

fn is_of_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// How long the name, keyword or number is with which `text` begins.
fn word(text: &str) -> usize {
    text.find(|c| !is_of_word(c)).unwrap_or(text.len())
}

/// How much of `text` is to be copied before a parameter can come again: at least a character.
fn passed_over(text: &str) -> usize {
    let to = |end: &str, from: usize| match text[from..].find(end) {
        Some(found) => from + found + end.len(),
        // The server says what is missing.
        None => text.len(),
    };
    let word = text
        .find(|c| !is_of_word(c) && c != '$')
        .unwrap_or(text.len());
    match text.as_bytes() {
        [b'e' | b'E', b'\'', ..] => escaped(text),
        [b'\'', ..] => to("'", 1),
        [b'"', ..] => to("\"", 1),
        [b'-', b'-', ..] => to("\n", 2),
        [b'/', b'*', ..] => comment(text),
        [b':', b':', ..] => 2,
        [b'$', ..] => {
            let tag = 1 + self::word(&text[1..]);
            if text[tag..].starts_with('$') {
                to(&text[..=tag], tag + 1)
            } else {
                1
            }
        }
        _ if word > 0 => word,
        _ => text.chars().next().map_or(0, char::len_utf8),
    }
}

/// `E'…'`, in which a backslash takes the next character's meaning.
fn escaped(text: &str) -> usize {
    let mut skip = false;
    let end = text.bytes().skip(2).position(|byte| {
        let ends = byte == b'\'' && !skip;
        skip = byte == b'\\' && !skip;
        ends
    });
    end.map_or(text.len(), |end| end + 3)
}

/// `/* … */`, which may have others inside.
fn comment(text: &str) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(pair) = text.as_bytes().get(at..at + 2) {
        match pair {
            b"/*" => depth += 1,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 2;
        if depth == 0 {
            return at;
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFFERED: [Parameter; 3] = [
        Parameter {
            name: "key",
            sql_type: SqlType::Text,
        },
        Parameter {
            name: "payload",
            sql_type: SqlType::Jsonb,
        },
        Parameter {
            name: "n",
            sql_type: SqlType::Bigint,
        },
    ];

    fn read(text: &str) -> (String, Vec<&'static str>) {
        let statement = Statement::new(text, &OFFERED).unwrap();
        let names = statement.parameters.iter().map(|parameter| parameter.name);
        (statement.sql, names.collect())
    }

    #[test]
    fn names_become_numbers_and_nothing_moves() {
        let text = "INSERT INTO t VALUES (:key, :payload->>'a', :key::uuid, ARRAY[:n, CASE WHEN :n>0 THEN :n END])";
        let sql = "INSERT INTO t VALUES ($1  , $2      ->>'a', $1  ::uuid, ARRAY[$3, CASE WHEN $3>0 THEN $3 END])";
        assert_eq!(read(text), (sql.to_owned(), vec!["key", "payload", "n"]));
    }

    #[test]
    fn formatting_does_not_change_the_canonical_text() {
        let canonical = |text: &str| Statement::new(text, &OFFERED).unwrap().canonical();
        let original = canonical("INSERT INTO t VALUES (:key, 'a b')");
        for (text, is_same) in [
            ("insert into T\n\tvalues( :key,'a b' );", true),
            ("INSERT /* new */ INTO t VALUES (:key, 'a b') -- name", true),
            ("INSERT INTO t VALUES (:key, 'a  b')", false),
            ("INSERT INTO t VALUES (:key, 'A b')", false),
            ("INSERT INTO \"T\" VALUES (:key, 'a b')", false),
            ("INSERT INTO t VALUES (:n, 'a b')", false),
            ("INSERT INTO u VALUES (:key, 'a b')", false),
        ] {
            assert_eq!(canonical(text) == original, is_same, "{text}");
        }
    }

    #[test]
    fn what_only_looks_like_a_parameter_stays() {
        for text in [
            "select ':key', 'it''s :key', 'C:\\', 1",
            r"select E'\' :key', e'\\'",
            "select \":key\", \"a\"\":key\"",
            "select $$ :key $$, $a$ $$ :key $a$, a$b, b$c",
            "select 1 -- :key, isn't it\n",
            "select /* :key /* ' */ :key */ 1",
            "select a::key, a :: key, list[1:n], list[f(x):n], list[a.\"b\":n], f(key := 1)",
            "select '12:34'::time, 'ä:key'",
            "select ':key",
            "select /* :key",
        ] {
            assert_eq!(read(text), (text.to_owned(), vec![]), "{text}");
        }
        let (sql, _) = read(r"select 'C:\', :key, E'\\', :key, $$'$$, :key, type'a', :key");
        assert_eq!(sql.matches("$1").count(), 4, "{sql}");
    }

    #[test]
    fn an_unknown_name_is_answered_with_the_known_ones() {
        let refusal = Statement::new("select :kye", &OFFERED).unwrap_err();
        assert_eq!(
            refusal,
            "there is no parameter :kye; there are :key, :payload, :n"
        );
        assert!(Statement::new("select $1", &OFFERED).is_err());
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text: String, sql in "[a-e1$:'\"\\[\\]/*\\\\ \n-]*") {
            for text in [text, sql] {
                if let Ok(statement) = Statement::new(&text, &OFFERED) {
                    proptest::prop_assert_eq!(statement.sql.chars().count(), text.chars().count());
                }
            }
        }
    }
}
