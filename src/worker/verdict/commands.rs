//! Adds a connector's arguments to the `walpost` commands that the status recommends, so that they
//! can be pasted into a shell.

use crate::common::shell;

/// The `walpost` subcommands that the status recommends, and that need only the worker file and the
/// connector as further arguments.
const COMMANDS: [&str; 9] = [
    "check",
    "dlq list",
    "reconcile",
    "recover",
    "verify --all",
    "verify --all --repair",
    "verify --dismiss",
    "verify --dismiss --table '.*'",
    "verify --repair",
];

/// The paths of the worker's and a connector's configuration files, as given on this process's
/// command line.
#[derive(Debug, Default)]
pub(crate) struct ConfigFiles {
    pub(crate) worker: Option<String>,
    /// The path of the connector's configuration file; `None` in cluster mode, where commands take
    /// the connector's name.
    pub(crate) connector: Option<String>,
}

impl ConfigFiles {
    /// Adds the worker file, and the file or `name` of the connector, to the quoted `walpost`
    /// commands in `text`.
    pub(super) fn complete_commands(&self, text: &str, name: &str) -> String {
        let mut text = text.to_owned();
        for command in COMMANDS {
            let arguments = self.arguments(command, name);
            // Advice that is also logged has straight quotes.
            for (open, close) in [('“', '”'), ('"', '"')] {
                text = text.replace(
                    &format!("{open}walpost {command}{close}"),
                    &format!("{open}walpost {arguments}{close}"),
                );
            }
        }
        text
    }

    /// Builds a `walpost` command line from `words`, the worker file, and the file or `name` of the
    /// connector.
    pub(super) fn command(&self, words: &[&str], name: &str) -> String {
        let connector = self.connector.as_deref().unwrap_or(name);
        format!(
            "walpost {}",
            shell::arguments(words, self.worker.as_deref(), connector)
        )
    }

    fn arguments(&self, command: &str, name: &str) -> String {
        let worker = self.worker.as_deref();
        // `check` takes no name, and covers all connectors of a cluster.
        if command == "check" && self.connector.is_none() {
            return match worker {
                Some(file) => format!("check {}", shell::option("-w", file)),
                None => command.to_owned(),
            };
        }
        let words = Vec::from_iter(command.split(' ').map(|word| word.trim_matches('\'')));
        shell::arguments(&words, worker, self.connector.as_deref().unwrap_or(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gets_the_file_of_its_connector_or_in_a_cluster_its_name() {
        let text = "“walpost verify --all --repair”, \"walpost check\"";
        for (worker, connector, verify, check) in [
            (Some("w"), Some("a b"), " -w w 'a b'", " -w w 'a b'"),
            (Some("w"), None, " -w w orders", " -w w"),
            (None, None, " orders", ""),
        ] {
            let files = ConfigFiles {
                worker: worker.map(str::to_owned),
                connector: connector.map(str::to_owned),
            };
            assert_eq!(
                files.complete_commands(text, "orders"),
                format!("“walpost verify --all --repair{verify}”, \"walpost check{check}\"")
            );
        }
    }
}
