//! Finds the name that a mistaken one stands for. No suggestion is better than a misleading one, so each
//! rule needs exactly one match.

use std::collections::BTreeSet;

/// Names from other tools, and the properties that they mean. The first that the file can set applies.
#[rustfmt::skip] // one row per meaning
const SYNONYMS: [(&str, &[&str]); 15] = [
    ("host hostname database.host database.hosts database.hostname database.server database.address \
      database.url connection.url connection.host connection.string jdbc.url", &["database.hostname", "connection.url"]),
    ("port database.port connection.port", &["database.port", "connection.url"]),
    ("database dbname database.name database.db database.database database.dbname", &["database.dbname", "connection.url"]),
    ("user username database.user database.username database.login database.role connection.user \
      connection.username", &["database.user", "connection.username"]),
    ("password database.pass database.pwd database.password connection.pass connection.password", &["database.password", "connection.password"]),
    ("sslmode", &["database.sslmode"]),
    ("brokers broker.list bootstrap kafka.brokers kafka.servers kafka.host kafka.url metadata.broker.list", &["bootstrap.servers"]),
    ("table tables table.name table.list outbox.table database.table", &["table.include.list"]),
    ("slot replication.slot replication.slot.name database.slot", &["slot.name"]),
    ("publication database.publication", &["publication.name"]),
    ("snapshot", &["snapshot.mode"]),
    // Not `topic.prefix`, which does not name an outbox's topics.
    ("topic topic.name kafka.topic kafka.topics", &["topics", "route.topic.replacement"]),
    ("schema.registry.url", &["value.converter.schema.registry.url"]),
    ("route.topic.field", &["route.by.field"]),
    ("connector.name", &["name"]),
];

/// Words that other tools put before the same properties.
const NAMESPACES: [&str; 7] = [
    "config", "connect", "debezium", "kafka", "source", "spring", "walpost",
];

/// The property that `name` stands for. `prefix` is the part of `name` that is known to be right.
/// `known` has each candidate, and whether it has an effect. `is_valid` decides whether the file can set one.
pub(super) fn property(
    name: &str,
    prefix: &str,
    known: &[(String, bool)],
    is_valid: impl Fn(&str) -> bool,
) -> Option<String> {
    let mut typed = words(name);
    if let Some(first) = typed.first_mut()
        && matches!(first.as_str(), "db" | "pg" | "postgres" | "postgresql")
    {
        "database".clone_into(first);
    }
    let rest = typed.get(words(prefix).len()..)?;
    if let Some(meanings) = synonyms(rest) {
        let meanings = meanings.iter().map(|it| format!("{prefix}{it}"));
        let mut valid: Vec<String> = meanings.filter(|it| is_valid(it)).collect();
        // A reconciliation has both `database.*` and `connection.*`.
        valid.sort_by_key(|it| words(it).first() != typed.first());
        if !valid.is_empty() || prefix.is_empty() {
            return valid.into_iter().next();
        }
    }
    let known: Vec<_> = known
        .iter()
        .map(|(name, has_effect)| (name.as_str(), words(name), *has_effect))
        .collect();
    let namespaces = typed
        .iter()
        .take_while(|it| NAMESPACES.contains(&it.as_str()));
    let bare = Some(&typed[namespaces.count()..]).filter(|it| it.len() > 1);
    let ranked = known.iter().filter_map(|(name, known, has_effect)| {
        let spelling = edits(&typed, known).or_else(|| edits(bare?, known));
        let rank = spelling.or_else(|| incomplete(&typed, known).filter(|_| *has_effect))?;
        is_valid(name).then_some((rank, *name))
    });
    only_best(ranked).map(str::to_owned)
}

/// The one of `names` that `name` is a misspelling of.
pub(crate) fn closest_spelling<'a>(
    name: &str,
    names: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let typed = words(name);
    only_best(names.filter_map(|name| Some((edits(&typed, &words(name))?, name))))
}

fn only_best<'a>(ranked: impl Iterator<Item = (usize, &'a str)>) -> Option<&'a str> {
    let mut ranked = ranked.collect::<BTreeSet<_>>().into_iter();
    let (best, name) = ranked.next()?;
    ranked.all(|(rank, _)| rank > best).then_some(name)
}

fn words(name: &str) -> Vec<String> {
    let words = name.split(|c: char| !c.is_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

fn synonyms(typed: &[String]) -> Option<&'static [&'static str]> {
    let typed = typed.concat();
    let is_typed = |name: &str| words(name).concat() == typed;
    let mut rows = SYNONYMS.into_iter();
    Some(rows.find(|(names, _)| names.split(' ').any(is_typed))?.1)
}

/// The number of typos, at most 2, ignoring case and separators. Two edits in a short word make another
/// word, as `host` and `port` or `include` and `exclude` show.
fn edits(typed: &[String], known: &[String]) -> Option<usize> {
    const LONG_WORD: usize = 8;
    let one = typed.concat();
    let other = known.concat();
    if one.len().abs_diff(other.len()) > 2 {
        return None;
    }
    let is_similar = |(typed, known): (&String, &String)| {
        known.len() >= LONG_WORD || strsim::osa_distance(typed, known) <= 1
    };
    match strsim::osa_distance(&one, &other) {
        0 => Some(0),
        1 if other.len() > 2 => Some(1),
        2 if typed.len() == known.len() && typed.iter().zip(known).all(is_similar) => Some(2),
        _ => None,
    }
}

/// A rank below all typos if `typed` has the words of `known` in another order, lacks one of them, or
/// lacks a prefix. A single word says too little, unless it is the first of two.
fn incomplete(typed: &[String], known: &[String]) -> Option<usize> {
    let has_words = typed.iter().all(|word| known.contains(word));
    if !has_words || (typed.len() < 2 && known.first() != typed.first()) {
        return None;
    }
    match known.len().checked_sub(typed.len())? {
        0 => known.iter().all(|word| typed.contains(word)).then_some(3),
        1 => Some(4),
        _ => (typed.len() > 1 && known.ends_with(typed)).then_some(5),
    }
}

#[cfg(test)]
mod tests {
    use super::closest_spelling;

    #[test]
    fn a_column_is_suggested_only_for_a_misspelling() {
        let columns = [
            "id",
            "time",
            "Aggregate_Type",
            "aggregate_id",
            "payloads",
            "payload",
            "key1",
            "key2",
        ];
        for (name, expected) in [
            ("aggregatetype", Some("Aggregate_Type")),
            ("aggregateId", Some("aggregate_id")),
            ("agregateid", Some("aggregate_id")),
            ("paylaod", Some("payload")),
            ("ID", Some("id")),
            ("type", None),
            ("ts", None),
            ("key", None),
        ] {
            assert_eq!(
                closest_spelling(name, columns.into_iter()),
                expected,
                "{name}"
            );
        }
    }
}
