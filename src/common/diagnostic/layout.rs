//! Arranges a message for a terminal or a pipe. Prose is wrapped, and a step stays whole on a line of its own.
//!
//! Every text is redacted and escaped here, before it is wrapped, because a secret would not be recognized afterwards.

use std::io;
use std::os::fd::AsFd;

use super::{Diagnostic, Step};
use crate::common::redact::redact;
use crate::common::text::escape_line;

/// The longest line of prose, which is also the width of a pipe.
const MAX_WIDTH: usize = 200;
/// Below this width, the indentation would leave too little room for words.
const MIN_WIDTH: usize = 40;
const INDENT: usize = 2;

/// The width to which prose is wrapped. Every method returns whole lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    width: usize,
}

impl Layout {
    pub(crate) const PIPE: Self = Self { width: MAX_WIDTH };

    pub(crate) fn stdout() -> Self {
        Self::of_stream(io::stdout())
    }

    pub(crate) fn stderr() -> Self {
        Self::of_stream(io::stderr())
    }

    fn of_stream(stream: impl AsFd) -> Self {
        // The result of a unit test must not depend on the developer's window.
        if cfg!(test) {
            return Self::PIPE;
        }
        match rustix::termios::tcgetwinsize(stream) {
            // A terminal that does not know its size reports 0.
            Ok(size) if size.ws_col > 0 => Self::with_width(size.ws_col.into()),
            _ => Self::PIPE,
        }
    }

    pub(super) fn with_width(width: usize) -> Self {
        let width = width.clamp(MIN_WIDTH, MAX_WIDTH);
        Self { width }
    }

    /// The summary after `prefix`, such as `error: `, and the other parts indented below it. Spaces at the start of
    /// `prefix` indent the whole message.
    pub(crate) fn diagnostic(self, prefix: &str, diagnostic: &Diagnostic) -> String {
        let heading = prefix.trim_start_matches(' ');
        let indent = prefix.len() - heading.len();
        let mut text = self.item(indent, &format!("{heading}{}", diagnostic.summary));
        for detail in &diagnostic.details {
            text += &self.paragraph(indent + INDENT, detail);
        }
        if let Some(remedy) = diagnostic.remedy() {
            text += &self.paragraph(indent + INDENT, remedy);
        }
        text += &self.steps(indent + INDENT, &diagnostic.steps);
        if !diagnostic.caveats().is_empty() {
            text += &self.paragraph(indent + INDENT, diagnostic.caveats());
        }
        if let Some(page) = &diagnostic.page {
            text += &self.paragraph(indent + INDENT, &format!("See {page}"));
        }
        text
    }

    /// Each instruction at `indent`, and its text further to the right.
    pub(crate) fn steps(self, indent: usize, steps: &[Step]) -> String {
        let mut text = String::new();
        for step in steps {
            if !step.instruction.is_empty() {
                text += &self.paragraph(indent, &format!("{}:", step.instruction));
            }
            text += &" ".repeat(indent + INDENT);
            text += &printable(&step.text);
            text.push('\n');
            if let Some(afterword) = step.afterword(steps) {
                text += &self.paragraph(indent, afterword);
            }
        }
        text
    }

    /// Prose whose lines all begin at `indent`.
    pub(crate) fn paragraph(self, indent: usize, prose: &str) -> String {
        self.wrap(prose, indent, indent)
    }

    /// Prose whose further lines are indented more than its first, as for an entry of a list.
    pub(crate) fn item(self, indent: usize, prose: &str) -> String {
        self.wrap(prose, indent, indent + INDENT)
    }

    fn wrap(self, prose: &str, first_indent: usize, further_indent: usize) -> String {
        let prose = Vec::from_iter(printable(prose).chars());
        let mut rest = prose.as_slice();
        let mut indent = first_indent;
        let mut text = String::new();
        loop {
            let (line, after) = rest.split_at(self.line_length(rest, indent));
            text += &" ".repeat(indent);
            text.extend(line);
            text.push('\n');
            rest = after.strip_prefix(&[' ']).unwrap_or(after);
            if rest.is_empty() {
                return text;
            }
            indent = further_indent;
        }
    }

    /// How many characters of `prose` go on a line that begins at `indent`.
    fn line_length(self, prose: &[char], indent: usize) -> usize {
        let room = self.width.saturating_sub(indent).max(1);
        if prose.len() <= room {
            return prose.len();
        }
        if let Some(space) = prose[1..=room].iter().rposition(|&next| next == ' ') {
            return space + 1;
        }
        // A long name or address stays whole so that it can be copied, unless no line could hold it.
        let word = 1 + prose[1..].iter().take_while(|&&next| next != ' ').count();
        word.min(MAX_WIDTH.saturating_sub(indent).max(1))
    }
}

fn printable(text: &str) -> String {
    escape_line(&redact(text))
}
