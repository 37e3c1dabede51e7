//! What the status, the web UI and the log say about an edited file.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;

use serde::{Deserialize, Serialize};

use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::problem::printable;

const PAGE: &str = "docs/routine-changes.md#change-a-setting";

/// The most differences that a message lists.
const MAX_LISTED: usize = 30;

/// Why a file no longer has the properties that the process has read.
pub(super) enum Edit {
    Changed(Vec<Difference>),
    Unreadable(ErrorKind),
    Invalid,
}

pub(super) enum Difference {
    Property {
        name: String,
        verb: &'static str,
        /// Set if the file has several connectors.
        connector: Option<String>,
    },
    AddedConnector(String),
    RemovedConnector(String),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Property {
                name,
                verb,
                connector,
            } => {
                write!(f, "{} was {verb}", printable(name))?;
                match connector {
                    Some(connector) => write!(f, " in connector {connector:?}"),
                    None => Ok(()),
                }
            }
            Self::AddedConnector(name) => write!(f, "connector {name:?} was added"),
            Self::RemovedConnector(name) => {
                write!(f, "connector {name:?} was removed or no longer runs")
            }
        }
    }
}

/// An entry of `edited_files` in `/status`. Other workers and `walpost status` read it, so every member has a
/// default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EditedFile {
    /// The path with which the process was started.
    pub(crate) file: String,
    /// `changed`, `missing`, `unreadable` or `invalid`.
    pub(crate) state: String,
    /// The names of the properties that were added, removed or changed.
    pub(crate) properties: Vec<String>,
    /// Otherwise only the file's own connectors are affected.
    pub(crate) affects_all_connectors: bool,
    /// In cluster mode, the id of the worker that has read the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<String>,
    pub(crate) message: Diagnostic,
}

impl EditedFile {
    /// `check` is the command that checks the files of the process.
    pub(super) fn new(file: String, is_worker: bool, edit: &Edit, check: String) -> Self {
        let mut properties = BTreeSet::new();
        let (state, message) = match edit {
            Edit::Changed(differences) => {
                for difference in differences {
                    if let Difference::Property { name, .. } = difference {
                        properties.insert(printable(name));
                    }
                }
                let step =
                    Step::shell_line("Check that the process can start with the edit", check);
                ("changed", changed(&file, differences).step(step))
            }
            Edit::Unreadable(ErrorKind::NotFound) => (
                "missing",
                unusable(format!("file {file} no longer exists"), "Restore the file"),
            ),
            Edit::Unreadable(kind) => {
                let summary = format!("file {file} can no longer be read: {kind}");
                ("unreadable", unusable(summary, "Make the file readable"))
            }
            Edit::Invalid => {
                let summary = format!("file {file} was edited, and is now invalid");
                let step = Step::shell_line("Show what is wrong", check);
                ("invalid", unusable(summary, "Correct the file").step(step))
            }
        };
        Self {
            file,
            state: state.to_owned(),
            properties: properties.into_iter().collect(),
            affects_all_connectors: is_worker,
            worker: None,
            message: message.see(PAGE).redacted(),
        }
    }

    /// The summary as a heading, with the worker that it is about.
    pub(crate) fn title(&self) -> String {
        let mut title = self.message.summary.clone();
        if let Some(initial) = title.get_mut(..1) {
            initial.make_ascii_uppercase();
        }
        match &self.worker {
            Some(worker) => format!("{title} (on worker {worker})"),
            None => title,
        }
    }
}

fn changed(file: &str, differences: &[Difference]) -> Diagnostic {
    let mut listed: Vec<String> = differences
        .iter()
        .take(MAX_LISTED)
        .map(ToString::to_string)
        .collect();
    if differences.len() > MAX_LISTED {
        listed.push(format!(
            "and there are {} more differences",
            differences.len() - MAX_LISTED
        ));
    }
    Diagnostic::new(format!("file {file} was edited, and the edit is not in effect"))
        .detail(format!("Since the process read the file, {}.", listed.join(", ")))
        .detail(
            "To apply the edit, check it, and then restart the process and any standby. A restart of the connector \
             keeps the old settings.",
        )
}

fn unusable(summary: String, remedy: &str) -> Diagnostic {
    Diagnostic::new(summary)
        .detail("The process keeps the settings that it read at its start, but would not start again with this file.")
        .detail(format!("{remedy} before you restart the process."))
}
