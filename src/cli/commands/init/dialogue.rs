//! Questions on the terminal. They go to standard error: standard output is for the result.

use std::io::{self, IsTerminal as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::common::diagnostic::{Diagnostic, Layout};
use crate::common::error::Failure;

/// Asks whoever sits there, if somebody does.
pub(super) struct Dialogue {
    asks: bool,
    asked: usize,
}

impl Dialogue {
    /// With `yes`, and without a terminal, nothing is asked.
    pub(super) fn new(yes: bool) -> Self {
        let somebody = io::stdin().is_terminal() && io::stderr().is_terminal();
        Self {
            asks: somebody && !yes,
            asked: 0,
        }
    }

    /// Whether anything is asked at all.
    pub(super) fn asks(&self) -> bool {
        self.asks
    }

    /// How many questions were answered.
    pub(super) fn asked(&self) -> usize {
        self.asked
    }

    /// Reports progress in one sentence.
    pub(super) fn tell(&self, prose: impl AsRef<str>) {
        self.write(&Layout::stderr().item(0, prose.as_ref()));
    }

    /// An entry of the list that the previous line introduces.
    pub(super) fn list(&self, entry: &str) {
        self.write(&Layout::stderr().item(2, entry));
    }

    pub(super) fn note(&self, message: impl Into<Diagnostic>) {
        self.report("note: ", &message.into());
    }

    pub(super) fn warn(&self, message: impl Into<Diagnostic>) {
        self.report("warning: ", &message.into());
    }

    /// Something without which the connector cannot start.
    pub(super) fn still_to_do(&self, message: impl Into<Diagnostic>) {
        self.report("still to do: ", &message.into());
    }

    /// Explains why a question is asked again.
    pub(super) fn reject(&self, failure: &Failure) {
        self.report("", &failure.diagnostic());
    }

    fn report(&self, prefix: &str, diagnostic: &Diagnostic) {
        self.write(&Layout::stderr().diagnostic(prefix, diagnostic));
    }

    /// `text` must come from [`Layout`], which escapes control characters.
    pub(super) fn write(&self, text: &str) {
        let mut terminal = io::stderr().lock();
        // When even standard error is closed there is nobody to tell.
        let _ = terminal
            .write_all(text.as_bytes())
            .and_then(|()| terminal.flush());
    }

    /// The answer, which is `default` unless somebody gives another one.
    pub(super) fn ask(&mut self, question: &str, default: &str) -> Result<String, Failure> {
        if !self.asks {
            return Ok(default.to_owned());
        }
        self.prompt(&format!("{question} [{default}]:"));
        let answer = self.line(question)?;
        Ok(match answer.trim() {
            "" => default.to_owned(),
            answer => answer.to_owned(),
        })
    }

    /// For a step that can do harm: every answer but yes means no.
    pub(super) fn agrees(&mut self, question: &str) -> Result<bool, Failure> {
        let answer = self.ask(&format!("{question} Answer yes or no"), "no")?;
        Ok(["y", "yes"].contains(&answer.to_lowercase().as_str()))
    }

    /// An answer that has no default, so an empty line repeats the question.
    pub(super) fn require(&mut self, question: &str) -> Result<String, Failure> {
        loop {
            self.prompt(&format!("{question}:"));
            match self.line(question)?.trim() {
                "" => {}
                answer => return Ok(answer.to_owned()),
            }
        }
    }

    /// A password, which the terminal does not show; `None` for an empty one.
    pub(super) fn password(&mut self, question: &str) -> Result<Option<String>, Failure> {
        if !self.asks {
            return Ok(None);
        }
        let stdin = io::stdin();
        let attempt =
            |error: rustix::io::Errno| Failure::internal("disable terminal echo").caused_by(error);
        let before = tcgetattr(&stdin).map_err(attempt)?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Flush, &silent).map_err(attempt)?;
        self.prompt(&format!("{question} (empty for none):"));
        let answer = self.line(question);
        tcsetattr(&stdin, OptionalActions::Now, &before).map_err(attempt)?;
        self.write("\n");
        Ok(Some(answer?).filter(|password| !password.is_empty()))
    }

    /// Yes or no; nobody to ask means no.
    pub(super) fn confirm(&mut self, question: &str) -> Result<bool, Failure> {
        if !self.asks {
            return Ok(false);
        }
        loop {
            self.prompt(&format!("{question} [Y/n]:"));
            match self.line(question)?.trim().to_lowercase().as_str() {
                "" | "y" | "yes" => return Ok(true),
                "n" | "no" => return Ok(false),
                _ => self.tell("please answer y or n"),
            }
        }
    }

    /// Which of several; `None` when nobody can be asked.
    pub(super) fn choose(
        &mut self,
        question: &str,
        options: &[String],
    ) -> Result<Option<usize>, Failure> {
        if !self.asks {
            return Ok(None);
        }
        for (index, option) in options.iter().enumerate() {
            self.list(&format!("{}  {option}", index + 1));
        }
        loop {
            let answer = self.ask(question, "1")?;
            let named = options.iter().position(|option| *option == answer);
            let numbered = answer.parse::<usize>().ok();
            let numbered = numbered.and_then(|number| number.checked_sub(1));
            match named.or(numbered) {
                Some(index) if index < options.len() => return Ok(Some(index)),
                _ => self.tell(format!("please answer 1 to {}", options.len())),
            }
        }
    }

    fn prompt(&self, text: &str) {
        let lines = Layout::stderr().item(0, text);
        self.write(&format!("{} ", lines.trim_end()));
    }

    fn line(&mut self, question: &str) -> Result<String, Failure> {
        let mut line = String::new();
        match io::stdin().read_line(&mut line) {
            Ok(0) => Err(Failure::config(format!(
                "the question \"{question}\" was left without an answer; nothing was written"
            ))),
            Ok(_) => {
                self.asked += 1;
                Ok(line.trim_end_matches(['\n', '\r']).to_owned())
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Failure::config(
                format!("the answer to \"{question}\" is not UTF-8; set the terminal to UTF-8"),
            )),
            Err(error) => Err(Failure::config("read an answer").caused_by(error)),
        }
    }
}
