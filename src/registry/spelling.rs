//! Keeps the spelling that a subject already has for scrubbed names.
//!
//! Confluent's converter scrubs `$id` to `_24id` since 7.6. Before that, it and walpost wrote
//! `x_24id`. A consumer that knows one name would read null from a schema with the other.
//!
//! The older spelling is written if a version of the subject has it, or if walpost may not read the subject.

use std::collections::HashSet;

use super::Location;
use super::client::Client;
use super::transport::Forbidden;
use crate::avro::Subject;
use crate::common::error::Failure;
use crate::config::SchemaSelection::{Lookup, Register};

/// How many of a subject's versions are searched for a name, newest first.
const MAX_VERSIONS: usize = 1000;

/// The subject and the schema, with an `x` in front of those `names` that the registry has so.
pub(super) async fn as_registered(
    client: &mut Client,
    subject: &Subject,
    schema: &str,
    names: &[String],
) -> Result<(Subject, String), Failure> {
    // An expanded payload can have any number of names.
    let all: HashSet<&str> = names.iter().map(String::as_str).collect();
    let older_subject = Subject {
        name: with_prefix(&subject.name, &all),
        group: None,
    };
    let search = async {
        let latest = Location::Version(older_subject.clone(), None);
        let exists = older_subject != *subject && client.fetch(&latest).await?.is_some();
        let subject = if exists { &older_subject } else { subject };
        let older = match client.options.selection {
            Register | Lookup => older_names(client, subject, all.clone()).await?,
            // The encoder accepts either spelling in a fetched schema.
            _ => HashSet::new(),
        };
        Ok::<_, Failure>((subject.clone(), with_prefix(schema, &older)))
    };
    match search.await {
        // A client that may only register keeps what earlier releases wrote.
        Err(failure) if failure.is_caused_by::<Forbidden>() => {
            Ok((older_subject, with_prefix(schema, &all)))
        }
        outcome => outcome,
    }
}

/// Those of `undecided` that have the prefix in the newest version that has them at all.
async fn older_names<'n>(
    client: &mut Client,
    subject: &Subject,
    mut undecided: HashSet<&'n str>,
) -> Result<HashSet<&'n str>, Failure> {
    let mut older = HashSet::new();
    for version in client
        .versions(subject)
        .await?
        .iter()
        .rev()
        .take(MAX_VERSIONS)
    {
        let location = Location::Version(subject.clone(), Some(version.to_string()));
        let Some(document) = client.fetch(&location).await? else {
            continue;
        };
        decide_names(&document.text, &mut undecided, &mut older);
        if undecided.is_empty() {
            break;
        }
    }
    Ok(older)
}

/// Removes the names that `schema` has from `undecided`. Those that first occur with the prefix go to `older`.
fn decide_names<'n>(schema: &str, undecided: &mut HashSet<&'n str>, older: &mut HashSet<&'n str>) {
    for word in schema.split(is_separator) {
        if let Some(name) = word.strip_prefix('x') {
            older.extend(undecided.take(name));
        }
        undecided.remove(word);
    }
}

fn with_prefix(text: &str, names: &HashSet<&str>) -> String {
    let mut out = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        if names.contains(part.trim_end_matches(is_separator)) {
            out.push('x');
        }
        out.push_str(part);
    }
    out
}

fn is_separator(character: char) -> bool {
    matches!(character, '"' | '.' | '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_spelling_of_a_name_counts() {
        let mut undecided = HashSet::from(["_24a", "_24b", "_24c"]);
        let mut older = HashSet::new();
        let schema = r#""n.x_24a" "_24a" "_24b" "x_24b" "x_24cc""#;
        decide_names(schema, &mut undecided, &mut older);
        assert_eq!(older, HashSet::from(["_24a"]));
        assert_eq!(undecided, HashSet::from(["_24c"]));
    }

    #[test]
    fn a_wide_schema_keeps_the_spelling_of_each_name() {
        let names: Vec<String> = (0..100_000).map(|number| format!("_24k{number}")).collect();
        let mut derived = String::new();
        let mut registered = String::new();
        for (name, prefix) in names.iter().zip(["x", ""].into_iter().cycle()) {
            derived.extend([r#"{"name":""#, name.as_str(), r#""},"#]);
            registered.extend([r#"{"name":""#, prefix, name.as_str(), r#""},"#]);
        }
        let mut undecided: HashSet<&str> = names.iter().map(String::as_str).collect();
        let mut older = HashSet::new();
        decide_names(&registered, &mut undecided, &mut older);
        assert_eq!((older.len(), undecided.len()), (50_000, 0));
        let is_same = with_prefix(&derived, &older) == registered;
        assert!(is_same);
    }
}
