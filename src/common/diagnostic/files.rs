//! The arguments that point a `walpost` command at a connector.
//!
//! Most messages arise far from the configuration. Each connector has its own threads, and so has a command, so the
//! thread remembers which connector it works for.

use std::cell::RefCell;

use crate::common::shell;

thread_local! {
    static OF_THREAD: RefCell<Option<ConnectorFiles>> = const { RefCell::new(None) };
}

/// A connector's files, with the paths that this process was given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ConnectorFiles {
    pub(crate) worker: Option<String>,
    /// The connector's file, or its name in cluster mode.
    pub(crate) connector: String,
    pub(crate) is_clustered: bool,
}

impl ConnectorFiles {
    /// The connector that the calling thread works for, if there is exactly one.
    pub(crate) fn of_thread() -> Option<Self> {
        OF_THREAD.with_borrow(Clone::clone)
    }

    /// From now on, the steps that the calling thread writes name this connector.
    pub(crate) fn assign_to_thread(self) {
        OF_THREAD.set(Some(self));
    }

    /// The arguments that apply the subcommand in `words` to this connector.
    pub(super) fn arguments(&self, words: &[&str]) -> String {
        // Here the file is the value of an option.
        if let [command @ .., "--for"] = words {
            let mut arguments = vec![shell::join(command)];
            arguments.extend(self.worker.iter().map(|file| shell::option("-w", file)));
            arguments.push(shell::option("--for", &self.connector));
            return arguments.join(" ");
        }
        // These commands take no connector's name, and cover all connectors of a cluster.
        let covers_cluster = matches!(words, ["check" | "run" | "validate", ..]);
        if !(self.is_clustered && covers_cluster) {
            return shell::arguments(words, self.worker.as_deref(), &self.connector);
        }
        let mut arguments = shell::join(words);
        if let Some(worker) = &self.worker {
            arguments = format!("{arguments} {}", shell::option("-w", worker));
        }
        arguments
    }
}
