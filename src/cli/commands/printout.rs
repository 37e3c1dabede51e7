//! A command's advice, as text for a terminal and as the `steps` of its JSON result.

use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::config::Config;

#[derive(Default)]
pub(super) struct Printout {
    pub(super) text: String,
    /// The remedy that `text` advises, in its order.
    pub(super) steps: Vec<Step>,
}

impl Printout {
    pub(super) fn paragraph(&mut self, prose: &str) {
        self.text += &Layout::stdout().paragraph(0, prose);
    }

    pub(super) fn diagnostic(&mut self, diagnostic: Diagnostic) {
        self.text += &Layout::stdout().diagnostic("", &diagnostic);
        self.steps.extend_from_slice(&diagnostic.steps);
    }

    pub(super) fn step(&mut self, step: Step) {
        self.alternative(&step);
        self.steps.push(step);
    }

    /// Adds steps that share the instruction of the first.
    pub(super) fn similar_steps(&mut self, mut steps: Vec<Step>) {
        for step in steps.iter_mut().skip(1) {
            step.instruction.clear();
        }
        self.text += &Layout::stdout().steps(0, &steps);
        self.steps.extend(steps);
    }

    /// Prints a command that a script must not run with the others, because only the operator can choose it.
    pub(super) fn alternative(&mut self, step: &Step) {
        self.text += &Layout::stdout().steps(0, std::slice::from_ref(step));
    }
}

/// A `walpost` command for the configuration's only connector, with `operands` after its file.
pub(super) fn command_with(
    config: &Config,
    purpose: &str,
    words: &[&str],
    operands: &[&str],
) -> Step {
    let mut step = Step::walpost_with_operands(format!("{purpose}, run"), words, operands);
    if let Some(connector) = config.connectors.first() {
        step.complete(&config.definition.files_of(connector));
    }
    step
}

/// A `walpost` command for the configuration's only connector. `purpose` is the start of a sentence.
pub(super) fn command(config: &Config, purpose: &str, words: &[&str]) -> Step {
    command_with(config, purpose, words, &[])
}
