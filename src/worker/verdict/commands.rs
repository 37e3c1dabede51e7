//! Adds a connector's arguments to the commands that the verdict advises, so that they can be pasted. Pure.

use crate::common::shell;

/// The advised commands that lack nothing but the worker file and the connector.
const COMMANDS: [&str; 8] = [
    "check",
    "dlq list",
    "reconcile",
    "recover",
    "verify --all",
    "verify --all --repair",
    "verify --dismiss",
    "verify --repair",
];

/// The files of a connector, as the command line of this process names them.
#[derive(Debug, Default)]
pub(crate) struct ConfigFiles {
    pub(crate) worker: Option<String>,
    /// `None` in cluster mode, where commands take the connector's name.
    pub(crate) connector: Option<String>,
}

impl ConfigFiles {
    /// Completes the quoted commands in `text` for the connector `name`.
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

    /// The whole command with these `words` for the connector `name`.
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
        let words = Vec::from_iter(command.split(' '));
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
