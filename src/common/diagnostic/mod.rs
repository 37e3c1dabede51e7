//! A message in parts, which are always shown in this order: what happened, the steps to take, and their caveats.
//!
//! Errors, coded warnings and the findings of `check` share this type. [`Layout`] arranges the parts for a terminal,
//! and `Display` composes the one line that logs and the JSON members have.

mod files;
mod layout;
mod step;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::common::redact::redact;
pub(crate) use files::ConnectorFiles;
pub(crate) use layout::Layout;
pub(crate) use step::{Step, StepKind};

/// What a user is told about one problem. Other workers read it from `/status`, so every member has a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Diagnostic {
    /// What happened, as a phrase that can be searched for: in lower case, and without a final period.
    pub(crate) summary: String,
    /// The facts and the consequence, in whole sentences. They contain no command or statement.
    pub(crate) details: Vec<String>,
    /// One remedy, whose steps are all taken in this order.
    pub(crate) steps: Vec<Step>,
    /// The page of the manual that has other remedies, such as `docs/recovery.md`.
    pub(crate) page: Option<String>,
    /// In a box, because few messages have it, and results have room for a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) choices: Option<Box<Choices>>,
}

/// The sentences around the steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Choices {
    before_steps: Option<String>,
    after_steps: Option<String>,
}

impl Diagnostic {
    pub(crate) fn new(summary: impl Into<String>) -> Self {
        Self {
            summary: summary.into(),
            ..Self::default()
        }
    }

    /// Adds one or more whole sentences.
    #[must_use]
    pub(crate) fn detail(mut self, sentences: impl Into<String>) -> Self {
        self.details.push(sentences.into());
        self
    }

    #[must_use]
    pub(crate) fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    #[must_use]
    pub(crate) fn steps(mut self, steps: impl IntoIterator<Item = Step>) -> Self {
        self.steps.extend(steps);
        self
    }

    #[must_use]
    pub(crate) fn see(mut self, page: impl Into<String>) -> Self {
        self.page = Some(page.into());
        self
    }

    /// Adds a sentence with a remedy that has nothing to paste. It precedes the steps, which are then the last resort.
    #[must_use]
    pub(crate) fn with_remedy(mut self, sentence: impl Into<String>) -> Self {
        self.choices.get_or_insert_default().before_steps = Some(sentence.into());
        self
    }

    /// Adds cautions or alternatives in whole sentences, unless the message has them already. They follow the steps.
    #[must_use]
    pub(crate) fn caveat(mut self, sentences: impl AsRef<str>) -> Self {
        let sentences = sentences.as_ref();
        if !self.caveats().contains(sentences) {
            let all = join_sentences(&[self.caveats(), sentences]);
            self.choices.get_or_insert_default().after_steps = Some(all);
        }
        self
    }

    pub(crate) fn remedy(&self) -> Option<&str> {
        self.choices.as_ref()?.before_steps.as_deref()
    }

    /// The sentences after the steps, which may be none.
    pub(crate) fn caveats(&self) -> &str {
        let choices = self.choices.as_ref();
        let caveats = choices.and_then(|choices| choices.after_steps.as_deref());
        caveats.unwrap_or_default()
    }

    /// Puts the operation or object in which the problem arose in front of the summary.
    #[must_use]
    pub(crate) fn within(mut self, place: &str) -> Self {
        self.summary = format!("{place}: {}", self.summary);
        self
    }

    /// Appends the summary of `cause` to this summary, and takes over its other parts. The steps of the cause come
    /// first, because a step such as a restart only helps once the cause is removed.
    #[must_use]
    pub(crate) fn caused_by(self, cause: Diagnostic) -> Self {
        let mut merged = cause.within(&self.summary).caveat(self.caveats());
        if let Some(remedy) = self.remedy() {
            merged = merged.with_remedy(remedy);
        }
        merged
            .details
            .retain(|detail| !self.details.contains(detail));
        merged.details.extend(self.details);
        merged.steps.retain(|step| !self.steps.contains(step));
        merged.steps.extend(self.steps);
        merged.page = self.page.or(merged.page);
        merged
    }

    /// Completes the `walpost` commands that were written without knowing their connector.
    #[must_use]
    pub(crate) fn for_connector(mut self, files: &ConnectorFiles) -> Self {
        for step in &mut self.steps {
            step.complete(files);
        }
        self
    }

    /// Replaces secrets with their placeholders in every part.
    #[must_use]
    pub(crate) fn redacted(mut self) -> Self {
        self.rewrite(|text| redact(text).into_owned());
        self
    }

    /// Replaces the text of every part with the result of `rewrite`.
    pub(crate) fn rewrite(&mut self, rewrite: impl Fn(&str) -> String) {
        let mut texts = vec![&mut self.summary];
        texts.extend(&mut self.details);
        if let Some(choices) = self.choices.as_deref_mut() {
            texts.extend(&mut choices.before_steps);
            texts.extend(&mut choices.after_steps);
        }
        for step in &mut self.steps {
            texts.extend([&mut step.instruction, &mut step.text]);
            if let Some(setting) = &mut step.setting {
                texts.extend([&mut setting.property, &mut setting.value]);
            }
        }
        for text in texts {
            *text = rewrite(text);
        }
    }

    /// What happened, in one line and without the remedy. This is for a text that is kept, because a step names this
    /// machine's files and addresses, and may be wrong by the time that it is read.
    pub(crate) fn without_remedy(&self) -> String {
        let facts = Self {
            details: self.details.clone(),
            ..Self::new(&self.summary)
        };
        facts.to_string()
    }

    /// Whether there is more to it than the summary.
    pub(crate) fn has_parts(&self) -> bool {
        !self.details.is_empty()
            || !self.steps.is_empty()
            || self.page.is_some()
            || self.choices.is_some()
    }

    /// This value for the `message` field of `warn!`, `error!` or `note!`. A log gets one line from it, and a command
    /// lays out its parts.
    pub(crate) fn as_field(&self) -> &(dyn Error + 'static) {
        self
    }
}

/// Joins the `texts` that are not empty.
pub(crate) fn join_sentences(texts: &[&str]) -> String {
    let mut texts = texts.to_vec();
    texts.retain(|text| !text.is_empty());
    texts.join(" ")
}

impl From<String> for Diagnostic {
    fn from(summary: String) -> Self {
        Self::new(summary)
    }
}

impl From<&String> for Diagnostic {
    fn from(summary: &String) -> Self {
        Self::new(summary)
    }
}

impl From<&str> for Diagnostic {
    fn from(summary: &str) -> Self {
        Self::new(summary)
    }
}

/// All parts in one line.
impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        if self.has_parts() && !self.summary.ends_with('.') {
            f.write_str(".")?;
        }
        for detail in &self.details {
            write!(f, " {detail}")?;
        }
        if let Some(remedy) = self.remedy() {
            write!(f, " {remedy}")?;
        }
        if !self.steps.is_empty() {
            write!(f, " {}", Step::in_one_line(&self.steps))?;
        }
        if !self.caveats().is_empty() {
            write!(f, " {}", self.caveats())?;
        }
        if let Some(page) = &self.page {
            write!(f, " See {page}")?;
        }
        Ok(())
    }
}

impl Error for Diagnostic {}
