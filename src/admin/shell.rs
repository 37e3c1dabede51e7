//! Commands that an operator can paste into a shell.

use crate::common::shell::arguments;
pub(crate) use crate::common::shell::program;
use crate::config::internal::{Config, Connector};

/// The command that applies `words` to a connector of `config`, with the files that it was loaded from.
pub(crate) fn command(config: &Config, connector: &Connector, words: &[&str]) -> String {
    let (worker, connector) = config.definition.arguments(connector);
    format!(
        "{} {}",
        program(),
        arguments(words, worker.as_deref(), &connector)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_single_arguments_and_never_become_options() {
        for (worker, connector, expected) in [
            (None, "a.json", "verify --all a.json"),
            (
                Some("w 1"),
                "it's $x",
                r"verify --all -w 'w 1' 'it'\''s $x'",
            ),
            (Some("-w"), "-a", "verify --all -w=-w -- -a"),
        ] {
            assert_eq!(arguments(&["verify", "--all"], worker, connector), expected);
        }
    }
}
