//! Reads the steps of a remedy from `/status`, from a command's output and from a log record.

use serde_json::Value;

use crate::support::command::binary;

/// Where a step's text is pasted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Command,
    Sql,
    Setting,
}

#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) kind: Kind,
    pub(crate) instruction: String,
    pub(crate) text: String,
    /// Only `/status` and JSON results have this flag.
    pub(crate) is_manual: bool,
    pub(crate) needs_stream: bool,
    /// Whether it is a setting that must be changed back.
    pub(crate) is_temporary: bool,
}

impl Step {
    /// The `steps` of a problem in `/status`, or of a command's JSON result.
    pub(crate) fn listed_in(parent: &Value) -> Vec<Self> {
        let mut steps = Vec::new();
        for step in parent["steps"].as_array().into_iter().flatten() {
            steps.push(Self {
                kind: match step["kind"].as_str() {
                    Some("command") => Kind::Command,
                    Some("sql") => Kind::Sql,
                    Some("setting") => Kind::Setting,
                    _ => panic!("a step of an unknown kind: {step}"),
                },
                instruction: step["instruction"].as_str().unwrap().to_owned(),
                text: step["text"].as_str().unwrap().to_owned(),
                is_manual: step["manual"] == true,
                needs_stream: step["needs_stream"] == true,
                is_temporary: step["keep"] == false,
            });
        }
        steps
    }

    /// The steps that a command has printed, each on an indented line below its instruction.
    pub(crate) fn printed_in(output: &str) -> Vec<Self> {
        let mut steps = Vec::new();
        let mut instruction = None;
        let mut lines = output.lines();
        while let Some(line) = lines.next() {
            let after: String = lines.clone().collect();
            if let Some(instruction) = instruction
                && line.starts_with(' ')
                && let Some(step) = Self::from_prose(instruction, line.trim(), &after)
            {
                steps.push(step);
            } else if !line.ends_with(" afterwards.") {
                instruction = line.trim().strip_suffix(':');
            }
        }
        steps
    }

    /// The steps of a message in one line, which has each between backticks.
    pub(crate) fn logged_in(message: &str) -> Vec<Self> {
        let parts = Vec::from_iter(message.split('`'));
        let mut steps = Vec::new();
        for (position, window) in parts.windows(3).enumerate().step_by(2) {
            if let Some(before) = window[0].strip_suffix(": ") {
                let instruction = before.rsplit(". ").next().unwrap();
                let after = parts[position + 2..].concat();
                steps.extend(Self::from_prose(instruction, window[1], &after));
            }
        }
        steps
    }

    fn from_prose(instruction: &str, text: &str, after: &str) -> Option<Self> {
        let first_word = text.split(' ').next()?;
        let kind = if text.ends_with(';') {
            Kind::Sql
        } else if is_walpost(first_word) || first_word.ends_with(".sh") {
            Kind::Command
        } else if first_word.contains('=') {
            Kind::Setting
        } else {
            return None;
        };
        // Successive settings share the sentence after the last of them.
        let afterword = after.split_once(" afterwards.");
        Some(Self {
            kind,
            instruction: instruction.to_owned(),
            text: text.to_owned(),
            is_manual: false,
            needs_stream: instruction.contains("connector streams"),
            is_temporary: kind == Kind::Setting
                && afterword.is_some_and(|(words, _)| words.ends_with(" back")),
        })
    }

    /// Whether it can be pasted as it is, and does more than dismiss a warning.
    pub(crate) fn is_remedy(&self) -> bool {
        let has_placeholder = self
            .text
            .split(' ')
            .any(|word| word.len() > 1 && word.chars().all(|letter| letter.is_ascii_uppercase()));
        self.kind != Kind::Command || !(has_placeholder || self.text.contains(" --dismiss"))
    }

    pub(crate) fn is_restart(&self) -> bool {
        self.is_command("restart")
    }

    pub(super) fn is_command(&self, subcommand: &str) -> bool {
        let mut words = self.text.split(' ');
        words.next().is_some_and(is_walpost) && words.next() == Some(subcommand)
    }

    pub(super) fn is_among(&self, steps: &[Self]) -> bool {
        steps.iter().any(|other| other.text == self.text)
    }

    pub(super) fn needs_stop(&self) -> bool {
        self.instruction
            .to_lowercase()
            .contains("stop the connector")
    }

    /// The text without the paths, names and numbers that differ between runs.
    pub(crate) fn label(&self) -> String {
        let mut words = Vec::new();
        for word in self.text.split(' ') {
            let is_common = match self.kind {
                Kind::Command => {
                    word != "-w"
                        && word.chars().all(|letter| {
                            letter.is_ascii_lowercase() || matches!(letter, '-' | '.')
                        })
                }
                Kind::Sql => word.chars().all(|letter| letter.is_ascii_uppercase()),
                Kind::Setting => !word.contains(|letter: char| letter.is_ascii_digit()),
            };
            if is_common {
                words.push(word);
            }
        }
        if words.is_empty() {
            words.extend(self.text.split('=').next());
        }
        words.join(" ")
    }
}

fn is_walpost(program: &str) -> bool {
    program == "walpost" || Some(program) == binary().to_str()
}
