//! What the loader has to say: problems, which refuse the configuration, and notices, which do not.
//!
//! Neither ever carries a secret: `disclosure` replaces the values of placeholders in both.

use std::fmt;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, note, warn};

/// One reason to refuse the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// File, or `environment`.
    pub(crate) origin: String,
    /// The property, where one is to blame.
    pub(crate) property: Option<String>,
    /// What is wrong and what to do. It contains no command.
    pub(crate) text: String,
    pub(crate) steps: Vec<Step>,
}

/// Something accepted that the operator should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) kind: NoticeKind,
    /// File, or `environment`.
    pub(crate) origin: String,
    pub(crate) property: Option<String>,
    pub(crate) text: String,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoticeKind {
    Info,
    /// A probable mistake that does not prevent a start.
    Warning,
    /// The property's value is unknown offline.
    Deferred,
}

impl Problem {
    /// A problem without steps.
    pub(super) fn new(origin: &str, property: Option<&str>, text: impl Into<String>) -> Self {
        Self {
            origin: origin.to_owned(),
            property: property.map(str::to_owned),
            text: text.into(),
            steps: Vec::new(),
        }
    }

    /// A problem for which no single property is to blame.
    pub(crate) fn of_failure(origin: &str, failure: &Failure) -> Self {
        let mut diagnostic = failure.diagnostic();
        let steps = std::mem::take(&mut diagnostic.steps);
        Self {
            origin: origin.to_owned(),
            property: None,
            text: diagnostic.to_string(),
            steps,
        }
    }

    /// The text and the steps, without the origin and the property.
    pub(crate) fn message(&self) -> Diagnostic {
        Diagnostic::new(&self.text).steps(self.steps.clone())
    }

    pub(crate) fn diagnostic(&self) -> Diagnostic {
        located(self.message(), &self.origin, self.property.as_deref())
    }
}

fn located(message: Diagnostic, origin: &str, property: Option<&str>) -> Diagnostic {
    match property {
        Some(property) => message.within(&printable(property)).within(origin),
        None => message.within(origin),
    }
}

impl Notice {
    /// The text and the steps, without the origin and the property.
    pub(crate) fn message(&self) -> Diagnostic {
        Diagnostic::new(&self.text).steps(self.steps.clone())
    }

    pub(crate) fn diagnostic(&self) -> Diagnostic {
        located(self.message(), &self.origin, self.property.as_deref())
    }

    /// The property, if this notice reports that its value is unknown offline.
    pub(crate) fn deferred_property(&self) -> Option<&str> {
        self.property
            .as_deref()
            .filter(|_| self.kind == NoticeKind::Deferred)
    }

    pub(crate) fn log(&self) {
        match self.kind {
            NoticeKind::Warning => warn!(
                LogCode::ConfigWarning,
                message = self.diagnostic().as_field()
            ),
            NoticeKind::Info | NoticeKind::Deferred => tracing::info!("{self}"),
        }
    }

    /// As [`Notice::log`], for a command whose subject is the configuration: it prints every notice.
    pub(crate) fn log_as_note(&self) {
        match self.kind {
            NoticeKind::Warning => self.log(),
            NoticeKind::Info | NoticeKind::Deferred => note!("{self}"),
        }
    }
}

/// Where the salt of Debezium's `column.mask.hash.<algorithm>.with.salt.<salt>` begins in `text`. That also covers
/// the spelling of an environment variable, and a name with a typo in either half.
pub(super) fn salt_start(text: &str) -> Option<usize> {
    let mut dotted = text.to_ascii_lowercase();
    if !dotted.contains('.') {
        dotted = dotted.replace('_', ".");
    }
    [".with.salt.", "column.mask.hash."]
        .into_iter()
        .find_map(|before| Some(dotted.find(before)? + before.len()))
}

/// A property name without the salt that Debezium puts there.
pub(super) fn without_salt(name: &str) -> String {
    match salt_start(name) {
        Some(start) => format!("{}***", &name[..start]),
        None => name.to_owned(),
    }
}

/// A property name with invisible characters escaped, and without its salt.
pub(crate) fn printable(name: &str) -> String {
    // Unicode counts the Hangul fillers as letters.
    const FILLERS: [char; 4] = ['\u{115f}', '\u{1160}', '\u{3164}', '\u{ffa0}'];
    let name = without_salt(name);
    let mut printed = String::new();
    for (at, c) in name.char_indices() {
        let is_inner_space = c == ' ' && at > 0 && at + 1 < name.len();
        if c.is_ascii_graphic() || is_inner_space || (c.is_alphanumeric() && !FILLERS.contains(&c))
        {
            printed.push(c);
        } else {
            printed.extend(c.escape_unicode());
        }
    }
    printed
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.diagnostic())
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.diagnostic())
    }
}

/// Collects problems and notices while a configuration is read, so that all are told at once.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Vec<Notice>,
    /// Origin and name of the properties whose values are unknown.
    deferred: Vec<(String, String)>,
    /// Origin and name of the properties that only other connectors read.
    leftovers: Vec<(String, String)>,
}

impl Findings {
    /// Marks the value of `property` as a stand-in, whose problems mean nothing.
    pub(super) fn defer(&mut self, origin: &str, property: &str) {
        let text = "not validated: its config provider is not contacted offline";
        self.add(NoticeKind::Deferred, origin, property, text, Vec::new());
        self.skip_value(origin, property);
    }

    /// Suppresses further problems with the value of `property`.
    pub(super) fn skip_value(&mut self, origin: &str, property: &str) {
        self.deferred.push((origin.to_owned(), property.to_owned()));
    }

    pub(super) fn is_deferred(&self, origin: &str, property: &str) -> bool {
        self.deferred
            .iter()
            .any(|(file, name)| file == origin && name == property)
    }

    /// Records a problem of `property`.
    pub(super) fn problem(&mut self, origin: &str, property: &str, text: impl Into<String>) {
        if !self.is_deferred(origin, property) {
            self.problem_of_name(origin, property, text);
        }
    }

    /// Records a problem that `property` has with any value.
    pub(super) fn problem_of_name(
        &mut self,
        origin: &str,
        property: &str,
        text: impl Into<String>,
    ) {
        self.add_problem(origin, property, text.into(), Vec::new());
    }

    /// As [`Findings::problem_of_name`], with the steps of a remedy.
    pub(super) fn add_problem(
        &mut self,
        origin: &str,
        property: &str,
        text: String,
        steps: Vec<Step>,
    ) {
        let problem = Problem {
            origin: origin.to_owned(),
            property: Some(property.to_owned()),
            text,
            steps,
        };
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    /// Records a problem of a whole file.
    pub(super) fn problem_of_file(&mut self, origin: &str, text: impl Into<String>) {
        self.problems.push(Problem::new(origin, None, text));
    }

    /// Records a probable mistake in `property` that does not prevent a start.
    pub(super) fn warn(&mut self, origin: &str, property: &str, text: impl fmt::Display) {
        self.add(
            NoticeKind::Warning,
            origin,
            property,
            text.to_string(),
            Vec::new(),
        );
    }

    /// Records a probable mistake in a whole file that does not prevent a start.
    pub(super) fn warn_of_file(&mut self, origin: &str, text: &str) {
        self.notices.push(Notice {
            kind: NoticeKind::Warning,
            origin: origin.to_owned(),
            property: None,
            text: text.to_owned(),
            steps: Vec::new(),
        });
    }

    /// Records a property that only other connectors read. Those of a file share one warning.
    pub(super) fn leftover(&mut self, origin: &str, property: &str) {
        const NAMED: usize = 3;
        let entry = (origin.to_owned(), property.to_owned());
        if self.leftovers.contains(&entry) {
            return;
        }
        self.leftovers.push(entry);
        let of_file = self.leftovers.iter().filter(|it| it.0 == origin);
        let mut names = Vec::from_iter(of_file.map(|it| it.1.clone()));
        let first = names.remove(0);
        let mut others = Vec::from_iter(names.iter().take(NAMED).map(|name| printable(name)));
        others.extend((names.len() > NAMED).then(|| format!("{} more", names.len() - NAMED)));
        let text = match others.join(", ") {
            others if others.is_empty() => "ignored: only other connectors read it".to_owned(),
            others => format!("ignored, as are {others}: only other connectors read them"),
        };
        self.notices
            .retain(|it| it.origin != origin || it.property.as_ref() != Some(&first));
        self.warn(origin, &first, text);
    }

    /// The problems. A warning about the same property is appended, since it usually names the cause.
    pub(super) fn into_problems(mut self) -> Vec<Problem> {
        for problem in &mut self.problems {
            for notice in &self.notices {
                if (&notice.property, &notice.origin) == (&problem.property, &problem.origin)
                    && notice.kind == NoticeKind::Warning
                {
                    problem.text = format!("{} ({})", problem.text, notice.text);
                    problem.steps.retain(|step| !notice.steps.contains(step));
                    problem.steps.extend_from_slice(&notice.steps);
                }
            }
        }
        self.problems
    }

    /// Records a notice about `property`.
    pub(super) fn notice(&mut self, origin: &str, property: &str, text: impl Into<String>) {
        self.add(NoticeKind::Info, origin, property, text, Vec::new());
    }

    /// Records a notice of any kind, with the steps of a remedy.
    pub(super) fn add(
        &mut self,
        kind: NoticeKind,
        origin: &str,
        property: &str,
        text: impl Into<String>,
        steps: Vec<Step>,
    ) {
        let notice = Notice {
            kind,
            origin: origin.to_owned(),
            property: Some(property.to_owned()),
            text: text.into(),
            steps,
        };
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }
}
