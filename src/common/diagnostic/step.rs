//! One step of a remedy: a whole command or statement, or a setting with its value.

use serde::{Deserialize, Serialize};

use super::ConnectorFiles;
use crate::common::shell;

/// Where the text of a step is pasted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StepKind {
    /// Into a shell.
    Command,
    /// Into a session on the connector's database.
    Sql,
    /// Into the connector's configuration.
    Setting,
    /// A kind that only a later release knows.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A step, as `/status` and `--format json` have it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Step {
    pub(crate) kind: StepKind,
    /// An imperative sentence without its final punctuation, such as "Raise the topic's limit". It is empty if the
    /// instruction of the previous step covers this one too.
    pub(crate) instruction: String,
    /// The line to paste. For a setting, it is `property=value`.
    pub(crate) text: String,
    /// Present if `kind` is a setting. Its members stand beside the others in JSON.
    #[serde(flatten)]
    pub(crate) setting: Option<Setting>,
    /// Whether a person must decide on it or complete it; see [`Step::manual`].
    #[serde(rename = "manual", skip_serializing_if = "std::ops::Not::not")]
    is_manual: bool,
    /// Whether it works only while the connector streams, so that a restart must precede it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_stream: bool,
    /// The command whose `text` still has a placeholder for the connector's file.
    #[serde(skip)]
    incomplete: Option<ConnectorCommand>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) property: String,
    pub(crate) value: String,
    /// Whether the setting stays once the problem is solved.
    pub(crate) keep: bool,
}

/// The words of a `walpost` command, before and after the arguments that select its connector.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ConnectorCommand {
    before: Vec<String>,
    after: Vec<String>,
}

impl ConnectorCommand {
    fn text(&self, files: &ConnectorFiles) -> String {
        let before = Vec::from_iter(self.before.iter().map(String::as_str));
        let mut words = vec![shell::program(), files.arguments(&before)];
        words.extend(self.after.iter().map(|word| shell::quoted(word)));
        words.join(" ")
    }
}

impl Step {
    fn new(kind: StepKind, instruction: impl Into<String>, text: String) -> Self {
        Self {
            kind,
            instruction: instruction.into(),
            text,
            ..Self::default()
        }
    }

    /// A `walpost` command for the connector. Its file and worker file follow the unquoted `words`.
    pub(crate) fn walpost(instruction: impl Into<String>, words: &[&str]) -> Self {
        Self::walpost_with_operands(instruction, words, &[])
    }

    /// As [`Step::walpost`], for a command that takes `operands` after the connector's file.
    pub(crate) fn walpost_with_operands(
        instruction: impl Into<String>,
        words: &[&str],
        operands: &[&str],
    ) -> Self {
        let command = ConnectorCommand {
            before: words.iter().map(ToString::to_string).collect(),
            after: operands.iter().map(ToString::to_string).collect(),
        };
        let placeholder = ConnectorFiles {
            connector: "FILE".to_owned(),
            ..ConnectorFiles::default()
        };
        let mut step = Self::new(StepKind::Command, instruction, command.text(&placeholder));
        step.incomplete = Some(command);
        if let Some(files) = ConnectorFiles::of_thread() {
            step.complete(&files);
        }
        step
    }

    /// A `walpost` command that takes no connector, or whose unquoted `words` name one already.
    pub(crate) fn walpost_exactly(instruction: impl Into<String>, words: &[&str]) -> Self {
        let line = format!("{} {}", shell::program(), shell::join(words));
        Self::shell_line(instruction, line)
    }

    /// A command of another program, from its unquoted `words`.
    pub(crate) fn command(instruction: impl Into<String>, words: &[&str]) -> Self {
        Self::shell_line(instruction, shell::join(words))
    }

    /// A command that uses the shell's syntax, such as a pipe. The caller quotes its words.
    pub(crate) fn shell_line(instruction: impl Into<String>, line: String) -> Self {
        Self::new(StepKind::Command, instruction, line)
    }

    /// One statement on one line, whose names and values the caller has quoted. It gets its semicolon here.
    pub(crate) fn sql(instruction: impl Into<String>, statement: impl AsRef<str>) -> Self {
        let statement = statement.as_ref().trim_end_matches(';');
        Self::new(StepKind::Sql, instruction, format!("{statement};"))
    }

    /// A step for each of several statements that share an instruction.
    pub(crate) fn statements(
        instruction: impl Into<String>,
        statements: impl IntoIterator<Item = String>,
    ) -> Vec<Self> {
        let mut instruction = instruction.into();
        let statements = statements.into_iter();
        statements
            .map(|statement| Self::sql(std::mem::take(&mut instruction), statement))
            .collect()
    }

    /// A property that keeps its new value.
    pub(crate) fn setting(instruction: impl Into<String>, property: &str, value: &str) -> Self {
        Self::of_setting(instruction.into(), property, value, true)
    }

    /// A property that must be changed back once the problem is solved.
    pub(crate) fn temporary_setting(
        instruction: impl Into<String>,
        property: &str,
        value: &str,
    ) -> Self {
        Self::of_setting(instruction.into(), property, value, false)
    }

    fn of_setting(instruction: String, property: &str, value: &str, keep: bool) -> Self {
        let text = format!("{property}={value}");
        let mut step = Self::new(StepKind::Setting, instruction, text);
        step.setting = Some(Setting {
            property: property.to_owned(),
            value: value.to_owned(),
            keep,
        });
        step
    }

    /// Marks a step that works only while the connector streams.
    #[must_use]
    pub(crate) fn once_streaming(mut self) -> Self {
        self.needs_stream = true;
        self
    }

    /// Marks a step at which a script must stop: it loses events, dismisses a warning, is right only under a condition
    /// that walpost cannot check, or has a placeholder.
    #[must_use]
    pub(crate) fn manual(mut self) -> Self {
        self.is_manual = true;
        self
    }

    pub(crate) fn is_manual(&self) -> bool {
        self.is_manual
    }

    /// Fills in the connector's files, unless the command has its files already.
    pub(crate) fn complete(&mut self, files: &ConnectorFiles) {
        if let Some(command) = self.incomplete.take() {
            self.text = command.text(files);
        }
    }

    fn keeps_setting(&self) -> Option<bool> {
        self.setting.as_ref().map(|setting| setting.keep)
    }

    /// The sentence that follows this setting, which is an element of `steps`. Successive settings that are all kept,
    /// or all changed back, share one sentence after the last of them. That a setting stays goes without saying, unless
    /// the sentence about a later, temporary one would seem to cover it.
    pub(crate) fn afterword(&self, steps: &[Step]) -> Option<&'static str> {
        let keep = self.keeps_setting()?;
        let position = steps.iter().position(|step| std::ptr::eq(step, self))?;
        let previous = steps[..position].iter().rev().find_map(Self::keeps_setting);
        let next = steps[position + 1..].iter().find_map(Self::keeps_setting);
        if next == Some(keep) || (keep && next.is_none()) {
            return None;
        }
        Some(match (keep, previous == Some(keep)) {
            (true, false) => "Keep this setting afterwards.",
            (true, true) => "Keep the new settings afterwards.",
            (false, false) => "Change this setting back afterwards.",
            (false, true) => "Change these settings back afterwards.",
        })
    }

    /// The `steps` as sentences in one line, with each text between backticks.
    pub(crate) fn in_one_line(steps: &[Step]) -> String {
        let mut sentences = Vec::new();
        for step in steps {
            let instruction = match step.instruction.as_str() {
                "" => "Then",
                instruction => instruction,
            };
            sentences.push(format!("{instruction}: `{}`.", step.text));
            sentences.extend(step.afterword(steps).map(str::to_owned));
        }
        sentences.join(" ")
    }
}
