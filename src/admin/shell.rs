//! Commands that an operator can paste into a shell.

use crate::common::shell::quoted;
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

/// The same without the program. `connector` is a file or, in cluster mode, a name.
pub(crate) fn arguments(words: &[&str], worker: Option<&str>, connector: &str) -> String {
    let mut words: Vec<String> = words.iter().copied().map(quoted).collect();
    words.extend(worker.map(|file| option("-w", file)));
    words.extend(connector.starts_with('-').then(|| "--".to_owned()));
    words.push(quoted(connector));
    words.join(" ")
}

pub(crate) fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", quoted(value))
}

/// This program, as it was started.
pub(crate) fn program() -> String {
    let program = std::env::args_os().next();
    program.map_or("walpost".to_owned(), |name| quoted(&name.to_string_lossy()))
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
