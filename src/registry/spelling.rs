//! Keeps the spelling that a subject already has for scrubbed names.
//!
//! Confluent's converter scrubs `$id` to `_24id` since 7.6. Before that, it and walpost wrote
//! `x_24id`. A consumer that knows one name would read null from a schema with the other.
//!
//! The older spelling is written if a version of the subject has it, or if walpost may not read the subject.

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
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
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
            _ => Vec::new(),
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
    mut undecided: Vec<&'n str>,
) -> Result<Vec<&'n str>, Failure> {
    let mut older = Vec::new();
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
        for word in document.text.split(is_separator) {
            older.extend(undecided.extract_if(.., |name| word.strip_prefix('x') == Some(name)));
            undecided.retain(|name| *name != word);
        }
        if undecided.is_empty() {
            break;
        }
    }
    Ok(older)
}

fn with_prefix(text: &str, names: &[&str]) -> String {
    let mut out = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        if names.contains(&part.trim_end_matches(is_separator)) {
            out.push('x');
        }
        out.push_str(part);
    }
    out
}

fn is_separator(character: char) -> bool {
    matches!(character, '"' | '.' | '-')
}
