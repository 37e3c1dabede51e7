//! Finds the text of a key column that has two readings. Postgres would choose one, and the delete could be for
//! another key than the user means.
//!
//! The text that Postgres itself writes for a value has one reading. Any other text has a second one if its
//! value depends on the session or the clock, if Postgres ignores its time zone, or if it can also be the
//! encoding of a value in a record.

use crate::common::error::Failure;
use crate::postgres::{Connection, Doing, array, literal};

const ATTEMPT: &str = "check the spelling of the keys";

const DATE: &str = "date";
const TIME: &str = "time without time zone";
const TIMESTAMP: &str = "timestamp without time zone";
const TIMESTAMPTZ: &str = "timestamp with time zone";
const BYTEA: &str = "bytea";

/// The settings that input functions read. The two time zones never have the same date.
const SETTINGS: [(&str, &str); 8] = [
    ("DateStyle", "ISO, MDY"),
    ("DateStyle", "ISO, DMY"),
    ("DateStyle", "ISO, YMD"),
    ("TimeZone", "-12"),
    ("TimeZone", "14"),
    ("timezone_abbreviations", "Default"),
    ("timezone_abbreviations", "Australia"),
    ("timezone_abbreviations", "India"),
];

/// A record has a date or a time as a number. Eight digits are too many for days since 1970, so they are a date.
const IS_NUMBER: &str = r"given ~ '^\s*(?!\d{8}\s*$)\d+\s*$'";

/// Base64, whose form includes hexadecimal digits; or Postgres's own form as `COPY` escapes it.
const IS_ENCODED: &str = r"translate(given, E'\r\n', '') ~ '^([\w+/-]{4})*([\w+/-]{2}(==)?|[\w+/-]{3}=?)?$' OR given ~ '^\\\\x'";

/// Postgres reads `UTC+2` as POSIX does, west of Greenwich.
const HAS_POSIX_OFFSET: &str = "given ~* '(utc|gmt)[+-][0:]*[1-9]'";

/// A named zone repeats local times when daylight saving time ends. Postgres chooses the later one.
const IS_REPEATED_TIME: &str = r"EXISTS (SELECT FROM substring(given, '[A-Za-z]+/[A-Za-z][\w/+-]*') region,
    unnest('{30min,1h,2h}'::interval[]) shift WHERE timezone(region, chosen - shift) = timezone(region, chosen))";

/// The type of a key column, below any domains.
pub(super) struct KeyType {
    /// With the column's modifier.
    pub(super) exact: String,
    pub(super) base: String,
    /// Its input function is not immutable.
    pub(super) depends_on_session: bool,
}

/// One way in which a text can have another value.
struct Test {
    /// Statements that precede it.
    setup: String,
    /// An SQL condition on the text `given` and the value `chosen`.
    condition: &'static str,
}

impl KeyType {
    /// An accepted spelling, for a type that has ambiguous ones.
    pub(super) fn example(&self) -> Option<&'static str> {
        match self.base.as_str() {
            DATE => Some("YYYY-MM-DD, such as 1999-12-31"),
            TIME => Some("HH:MM:SS without an offset, such as 23:59:59"),
            TIMESTAMP => Some("YYYY-MM-DD HH:MM:SS without an offset, such as 1999-12-31 23:59:59"),
            TIMESTAMPTZ => {
                Some("YYYY-MM-DD HH:MM:SS with an offset, such as 1999-12-31 23:59:59+00")
            }
            BYTEA => Some(r"\x and hexadecimal digits, such as \x0a1b"),
            _ => None,
        }
    }

    fn tests(&self) -> Vec<Test> {
        let conditions: &[&str] = match self.base.as_str() {
            DATE | TIMESTAMP => &[IS_NUMBER, "given::timestamptz::$type <> chosen"],
            TIME => &[IS_NUMBER, "extract(timezone FROM given::timetz) <> 0"],
            TIMESTAMPTZ => &[HAS_POSIX_OFFSET, IS_REPEATED_TIME],
            BYTEA => &[IS_ENCODED],
            _ => &[],
        };
        let mut tests = Vec::from_iter(conditions.iter().map(|&condition| Test {
            setup: String::new(),
            condition,
        }));
        if self.depends_on_session {
            tests.extend(SETTINGS.map(|(name, value)| Test {
                setup: format!("SET LOCAL {name} = '{value}';"),
                condition: "given::$type <> chosen",
            }));
        }
        tests
    }

    /// The index of the first of these valid `texts` that has two readings.
    pub(super) async fn first_ambiguous(
        &self,
        connection: &mut Connection,
        texts: &[&str],
    ) -> Result<Option<usize>, Failure> {
        let tests = self.tests();
        if tests.is_empty() {
            return Ok(None);
        }
        let given = literal(&array(texts.iter().copied()));
        // In a transaction of its own, so that the tests see a later clock.
        let sql = format!("SELECT unnest({given}::text[])::{}", self.base);
        let result = connection.query(ATTEMPT, Doing::Anything, &sql).await?;
        let spelled: Vec<String> = result.rows()?;
        if spelled == texts {
            return Ok(None);
        }
        let spelled = literal(&array(spelled.iter().map(String::as_str)));
        let mut ambiguous: Vec<usize> = Vec::new();
        for test in &tests {
            let sql = self.statement(test, &given, &spelled);
            let result = connection.query(ATTEMPT, Doing::Anything, &sql).await?;
            ambiguous.extend(result.row::<Option<usize>>()?);
        }
        Ok(ambiguous.into_iter().min())
    }

    /// Returns the first index that meets the test, or NULL. A reading that fails is no second reading, and
    /// only PL/pgSQL can continue after such an error.
    fn statement(&self, test: &Test, given: &str, spelled: &str) -> String {
        let base = &self.base;
        let setup = &test.setup;
        let condition = test.condition.replace("$type", base);
        let block = format!(
            "DECLARE given text; chosen {base}; place bigint; BEGIN {setup} \
             FOR given, chosen, place IN SELECT g, s::{base}, n - 1 \
             FROM unnest({given}::text[], {spelled}::text[]) WITH ORDINALITY texts (g, s, n) WHERE g <> s LOOP \
             BEGIN IF {condition} THEN PERFORM set_config('walpost.ambiguous', place::text, true); RETURN; END IF; \
             EXCEPTION WHEN data_exception THEN NULL; END; END LOOP; END"
        );
        format!(
            "DO {}; SELECT nullif(current_setting('walpost.ambiguous', true), '')",
            literal(&block)
        )
    }
}
