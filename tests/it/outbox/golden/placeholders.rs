//! The placeholders of a case for values that differ from run to run, as `tests/golden/README.md`
//! defines them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use postgres::Client;

/// The clock, WAL position and next transaction id at one end of a run.
pub(super) struct Progress {
    time_ns: u64,
    lsn: u64,
    xid: u64,
}

impl Progress {
    pub(super) fn now(client: &mut Client) -> Self {
        let sql = "select (pg_current_wal_insert_lsn() - '0/0')::int8, txid_current()";
        let row = client.query_one(sql, &[]).unwrap();
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        Self {
            time_ns: time.as_nanos().try_into().unwrap(),
            lsn: row.get::<_, i64>(0).try_into().unwrap(),
            xid: row.get::<_, i64>(1).try_into().unwrap(),
        }
    }
}

/// What the placeholders of one run may stand for, and the ranked values that they have stood for.
pub(super) struct Placeholders {
    database: String,
    start: Progress,
    end: Progress,
    /// The kind, the value and its expected rank.
    ranked: BTreeSet<(String, u64, usize)>,
}

impl Placeholders {
    pub(super) fn new(database: String, start: Progress, end: Progress) -> Self {
        Self {
            database,
            start,
            end,
            ranked: BTreeSet::new(),
        }
    }

    /// `found` with the placeholders of `expected` in place of valid values, up to the first
    /// difference.
    pub(super) fn mask(&mut self, expected: &str, found: &str) -> String {
        let (mut wanted, mut rest) = (expected, found);
        while let Some(next) = wanted.chars().next() {
            let name = wanted.strip_prefix('<').and_then(|it| it.split_once('>'));
            let taken = name.and_then(|(name, after)| Some((after, self.take(name, after, rest)?)));
            (wanted, rest) = match (taken, rest.strip_prefix(next)) {
                (Some(both), _) => both,
                (None, Some(rest)) => (&wanted[next.len_utf8()..], rest),
                (None, None) => break,
            };
        }
        format!("{}{rest}", &expected[..expected.len() - wanted.len()])
    }

    /// What follows the value of the placeholder `name` at the start of `text`.
    fn take<'t>(&mut self, name: &str, after: &str, text: &'t str) -> Option<&'t str> {
        let (kind, rank) = name.split_once('#').unwrap_or((name, ""));
        let time = |unit: u64| self.start.time_ns / unit..=self.end.time_ns / unit;
        let positions = self.start.lsn..=self.end.lsn;
        let range = match kind {
            "db" => return text.strip_prefix(&self.database),
            "version" | "run-id" => {
                let end = after.chars().next().and_then(|next| text.find(next));
                let end = end.unwrap_or(text.len());
                return (end > 0).then(|| &text[end..]);
            }
            "last" => {
                let quoted = |quote| {
                    let (_, rest) = number(text.strip_prefix(quote)?, &positions)?;
                    rest.strip_prefix(quote)
                };
                let null = text.strip_prefix("null");
                return null.or_else(|| quoted("\"")).or_else(|| quoted("\\\""));
            }
            "ms" => time(1_000_000),
            "us" => time(1_000),
            "ns" => time(1),
            "lsn" => positions,
            "txid" => self.start.xid..=self.end.xid,
            _ => return None,
        };
        let (value, rest) = number(text, &range)?;
        if let Ok(rank) = rank.parse() {
            self.ranked.insert((kind.to_owned(), value, rank));
        }
        Some(rest)
    }

    /// Checks that each ranked value has its place among the distinct values of its kind.
    pub(super) fn check_ranks(&self) -> Result<(), String> {
        for (kind, value, rank) in &self.ranked {
            let lower = self
                .ranked
                .iter()
                .filter(|it| it.0 == *kind && it.1 <= *value);
            let found = lower.map(|it| it.1).collect::<BTreeSet<_>>().len();
            if found != *rank {
                return Err(format!(
                    "<{kind}#{rank}> has rank {found}: {:?}",
                    self.ranked
                ));
            }
        }
        Ok(())
    }
}

/// The number at the start of `text` if it is in `range`, and the rest.
fn number<'t>(text: &'t str, range: &RangeInclusive<u64>) -> Option<(u64, &'t str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let value = text[..text.len() - rest.len()].parse().ok()?;
    range.contains(&value).then_some((value, rest))
}

#[test]
fn a_value_out_of_range_or_out_of_order_is_a_difference() {
    let progress = |at| Progress {
        time_ns: at * 1_000_000,
        lsn: at,
        xid: at,
    };
    let mut run = Placeholders::new("shop".to_owned(), progress(10), progress(20));
    let expected = r#"<a> <db> <ms> [<last>,"<lsn#1>"] <lsn#2>"#;
    assert_eq!(
        run.mask(expected, r#"<a> shop 10 ["11","12"] 20"#),
        expected
    );
    assert_eq!(run.check_ranks(), Ok(()));
    assert_eq!(run.mask("<ms>,<us>", "20,20"), "<ms>,20");
    assert_eq!(run.mask("<txid>", "null"), "null");
    assert_eq!(run.mask("<lsn#1>", "13"), "<lsn#1>");
    assert!(run.check_ranks().is_err());
}
