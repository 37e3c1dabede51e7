//! Describes the entries that hide nothing, with the lines that correct them or declare them absent.

use super::hiding::is_field;
use super::unmatched::{Matcher, is_plain};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::{ColumnMismatch, NamedEntry, Pattern, SourceConnector, with_plain_dots};

/// How many entries get a sentence. The lines cover all of them.
const DESCRIBED: usize = 20;

const FIELD_HINT: &str = "A transform finds a field only in the part of the record that its class names, $Key or \
    $Value. Check that it follows the unwrapping, and that its predicate matches the whole name of the table's topic.";

pub(super) struct UnmatchedEntry<'e> {
    /// The same as `written`, or one name of its group.
    entry: NamedEntry,
    written: &'e NamedEntry,
    /// The names that are equally near, and that no other entry of the property has.
    nearest: Vec<String>,
    sentence: String,
}

impl<'e> UnmatchedEntry<'e> {
    pub(super) fn new(
        entry: NamedEntry,
        written: &'e NamedEntry,
        entries: &[NamedEntry],
        names: &mut Matcher<'_>,
    ) -> Self {
        let mut nearest = names.nearest(&entry);
        nearest.retain(|name| {
            !entries.iter().any(|other| {
                other.property == entry.property
                    && other.text != entry.text
                    && Pattern::new(&other.text).is_ok_and(|pattern| pattern.matches(name))
            })
        });
        let sentence = if is_field(&entry) && names.has_match(&entry) {
            format!(
                "\"{}\" in {} matches no field of the records at that transform",
                entry.text, entry.property
            )
        } else {
            names.sentence(&entry, nearest.first())
        };
        Self {
            entry,
            written,
            nearest,
            sentence,
        }
    }

    /// Returns what replaces `text`. A wildcard or a group stays, so that the entry still hides all that it did.
    fn correct(&self, text: &str) -> Vec<String> {
        let Some(nearest) = self.nearest.first() else {
            return vec![text.to_owned()];
        };
        if is_plain(text) && !is_field(&self.entry) {
            let names = self.nearest.iter();
            return names.map(|name| ColumnMismatch::expression(name)).collect();
        }
        let typed = with_plain_dots(&self.entry.text);
        let words: Vec<(&str, &str)> = typed
            .rsplit('.')
            .zip(nearest.rsplit('.'))
            .take_while(|(word, _)| !word.is_empty() && !word.contains(is_separator))
            .collect();
        let mut corrected = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let found = words.iter().find(|(typed, _)| *typed == word);
            corrected.push_str(found.map_or(word, |(_, right)| *right));
            corrected.push_str(&piece[word.len()..]);
        }
        vec![corrected]
    }
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && character != '_'
}

/// `None` if no entry is `unmatched`. An entry that is near a name is probably a typo, so the line that declares it
/// absent comes last.
pub(super) fn describe(
    connector: &SourceConnector,
    entries: &[NamedEntry],
    unmatched: &[UnmatchedEntry<'_>],
) -> Option<Diagnostic> {
    let (first, others) = unmatched.split_first()?;
    let mut problem = Diagnostic::new(&first.sentence);
    for other in others.iter().take(DESCRIBED) {
        problem = problem.detail(format!("{}.", other.sentence));
    }
    if unmatched.iter().any(|found| is_field(&found.entry)) {
        problem = problem.detail(FIELD_HINT);
    }
    let mut properties: Vec<&str> = unmatched
        .iter()
        .map(|found| found.entry.property.as_str())
        .collect();
    properties.dedup();
    for property in properties {
        problem = problem.steps(correction(property, entries, unmatched));
    }
    let has_correction = !problem.steps.is_empty();
    let mismatch = &connector.routing.columns.mismatch;
    let (far, near): (Vec<_>, Vec<_>) =
        unmatched.iter().partition(|found| found.nearest.is_empty());
    if !far.is_empty() {
        let list = mismatch.absent_list(far.iter().map(|found| found.entry.text.as_str()));
        let instruction = "Correct the entries. Only if you mean a former or a future name, set";
        problem =
            problem.step(Step::setting(instruction, ColumnMismatch::ABSENT_LIST, &list).manual());
    }
    if !near.is_empty() {
        let list = mismatch.absent_list(unmatched.iter().map(|found| found.entry.text.as_str()));
        problem = if has_correction {
            let instruction = "Or, only if you mean a former or a future name, set this instead";
            problem.step(Step::setting(instruction, ColumnMismatch::ABSENT_LIST, &list).manual())
        } else {
            problem.caveat(format!(
                "If you mean a former or a future name, set {}={list} instead.",
                ColumnMismatch::ABSENT_LIST
            ))
        };
    }
    Some(problem.see("docs/hide-columns.md#a-rule-matches-no-column"))
}

/// The line that gives the entries of `property` their nearest names, if that changes it.
fn correction(
    property: &str,
    entries: &[NamedEntry],
    unmatched: &[UnmatchedEntry<'_>],
) -> Option<Step> {
    let own: Vec<&NamedEntry> = entries
        .iter()
        .filter(|entry| entry.property == property)
        .collect();
    let mut corrected = Vec::new();
    for written in &own {
        let mut texts = vec![written.text.clone()];
        for found in unmatched {
            if found.written.property == property && found.written.text == written.text {
                texts = texts.iter().flat_map(|text| found.correct(text)).collect();
            }
        }
        corrected.extend(texts);
    }
    if corrected.iter().eq(own.iter().map(|entry| &entry.text)) {
        return None;
    }
    let value = ColumnMismatch::list(corrected.iter().map(String::as_str));
    let instruction = "If you mean the nearest name, correct the entry";
    Some(Step::setting(instruction, property, &value))
}
