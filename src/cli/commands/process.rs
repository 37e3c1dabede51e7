//! Finds the running process that `status`, `restart` or `snapshot` asks.
//!
//! All take a connector file. In its place, `status` takes a URL, and the others take a connector's name.

use std::path::{Path, PathBuf};

use super::connector_api::{ConnectorApi, with_hint};
use super::worker_url;
use crate::cli::{ListenerOptions, request};
use crate::common::diagnostic::ConnectorFiles;
use crate::common::error::Failure;
use crate::config::ProcessAddress;

const FILE_EXTENSIONS: [&str; 4] = ["json", "properties", "yaml", "yml"];

const LISTENER_HINT: &str = "The address comes from `listeners`. Give the files of one process, \
                             with its worker file after -w, or name the process with --url";
const VARIABLE_HINT: &str = "The address comes from WALPOST_URL, and --url overrides it";

pub(crate) struct Process {
    /// At least one, and more if the files belong to several processes. Each may have a password.
    pub(super) urls: Vec<String>,
    /// The connectors that the command is about; empty for all.
    pub(super) connectors: Vec<String>,
    /// What to check if no process responds at a URL, or if it lacks a connector.
    hint: Option<String>,
    /// The files that the command was given, if they are those of one connector.
    pub(super) files: Option<ConnectorFiles>,
    /// Why the URL, which may be a misspelled file, was not read as one.
    not_a_file: Option<Failure>,
}

impl Process {
    fn at(url: String) -> Self {
        Self {
            urls: vec![url],
            connectors: Vec::new(),
            hint: None,
            files: None,
            not_a_file: None,
        }
    }

    pub(super) fn url(&self) -> &str {
        &self.urls[0]
    }

    /// The process that runs these files.
    fn of(
        address: ProcessAddress,
        files: &[String],
        options: &ListenerOptions,
    ) -> Result<Self, Failure> {
        for warning in &address.warnings {
            warning.log();
        }
        let mut process = match worker_url::named(options.url.as_deref())? {
            Some(url) => Self {
                hint: options.url.is_none().then(|| VARIABLE_HINT.to_owned()),
                ..Self::at(url)
            },
            None => {
                let listeners = address.listeners.map_err(|problem| {
                    Failure::config(format!("{problem}; or name the running walpost with --url"))
                })?;
                let url = worker_url::local_url(&listeners, address.all_accept_writes);
                Self {
                    hint: Some(LISTENER_HINT.to_owned()),
                    ..Self::at(url.ok_or_else(worker_url::no_fixed_port)?)
                }
            }
        };
        process.connectors = address.connectors;
        if let [file] = files {
            process.files = Some(ConnectorFiles {
                worker: options
                    .worker
                    .as_ref()
                    .map(|path| path.display().to_string()),
                connector: file.clone(),
                is_clustered: false,
            });
        }
        Ok(process)
    }

    /// As [`Process::of`], for files that may also run in separate processes.
    fn of_any(files: &[String], options: &ListenerOptions) -> Result<Self, Failure> {
        let mut process = Self::of(read(files, options)?, files, options)?;
        for file in files.chunks(1) {
            let mut address = read(file, options)?;
            address.warnings.clear();
            if let Ok(other) = Self::of(address, file, options)
                && !process.urls.contains(&other.urls[0])
            {
                process.urls.extend(other.urls);
            }
        }
        Ok(process)
    }

    /// The process of the worker file, or else of the URL.
    fn without_connector_file(options: &ListenerOptions) -> Result<Self, Failure> {
        match options.worker {
            Some(_) => Self::of(read(&[], options)?, &[], options),
            None => Ok(Self::at(worker_url::or_default(options.url.as_deref())?)),
        }
    }

    /// The process that runs connector `name`, which may be a misspelled file.
    fn with_connector(
        name: &str,
        not_a_file: &Failure,
        options: &ListenerOptions,
    ) -> Result<Self, Failure> {
        Ok(Self {
            connectors: vec![name.to_owned()],
            hint: Some(format!(
                "The argument was taken for a connector's name ({not_a_file})"
            )),
            ..Self::without_connector_file(options)?
        })
    }

    /// The routes of the one connector that the argument `word` selects.
    pub(super) fn api(&self, word: &str) -> Result<ConnectorApi, Failure> {
        match &self.connectors[..] {
            [name] => Ok(ConnectorApi::new(self.url(), name, self.hint.clone())),
            names => Err(Failure::config(format!(
                "{word} has several connectors; give one of their names instead: {}",
                names.join(", ")
            ))),
        }
    }

    /// Fails unless the connectors that the command is about are among those that are `running`.
    pub(super) fn verify_runs(&self, running: &[&str]) -> Result<(), Failure> {
        let mut names = self.connectors.iter();
        match names.find(|name| !running.contains(&name.as_str())) {
            None => Ok(()),
            Some(name) => Err(with_hint(
                Failure::config(format!(
                    "the walpost at that address does not run connector {name:?}"
                )),
                self.hint.as_deref(),
            )),
        }
    }

    /// Completes the failure to connect to this process.
    pub(super) async fn explain(&self, unreachable: Failure) -> Failure {
        if let Some(not_a_file) = &self.not_a_file {
            let host = self.url().split('/').next().unwrap_or_default();
            if tokio::net::lookup_host((host, 0)).await.is_err() {
                return Failure::retriable(format!("{not_a_file}, and no such host"));
            }
        }
        with_hint(unreachable, self.hint.as_deref())
    }
}

pub(crate) fn for_status(
    arguments: &[String],
    options: &ListenerOptions,
) -> Result<Process, Failure> {
    let (word, not_a_file) = match arguments {
        [] => return Process::without_connector_file(options),
        [word] if !is_spelled_as_file(word) => match read(arguments, options) {
            Ok(address) => return Process::of(address, arguments, options),
            Err(failure) => (word, failure),
        },
        // The error for a missing file would quote the URL's password.
        words
            if words
                .iter()
                .any(|it| is_url(it) && !is_spelled_as_file(it) && !Path::new(it).exists()) =>
        {
            return Err(Failure::config(
                "beside connector files, give the URL with --url",
            ));
        }
        files => return Process::of_any(files, options),
    };
    if is_url(word) {
        if options.url.is_some() {
            return Err(Failure::config("the URL is given twice; keep --url"));
        }
        Ok(Process::at(word.clone()))
    } else if options.url.is_some() || options.worker.is_some() {
        Process::with_connector(word, &not_a_file, options)
    } else {
        Ok(Process {
            not_a_file: Some(not_a_file),
            ..Process::at(word.clone())
        })
    }
}

/// The process that runs the connector whose file or name is `word`.
pub(super) async fn for_one_connector(
    word: &str,
    options: &ListenerOptions,
) -> Result<Process, Failure> {
    let not_a_file = match read(&[word.to_owned()], options) {
        Ok(address) => return Process::of(address, &[word.to_owned()], options),
        Err(failure) => failure,
    };
    let by_name = Process::with_connector(word, &not_a_file, options);
    if !is_spelled_as_file(word) {
        return by_name;
    }
    // A connector's name may end in `.json` too.
    match by_name {
        Ok(process) if !Path::new(word).exists() && process.api(word)?.state().await.is_ok() => {
            Ok(process)
        }
        _ => Err(not_a_file),
    }
}

fn read(files: &[String], options: &ListenerOptions) -> Result<ProcessAddress, Failure> {
    let files = Vec::from_iter(files.iter().map(PathBuf::from));
    let mut paths = options.worker.iter().chain(&files);
    if let Some(missing) = paths.find(|path| matches!(path.try_exists(), Ok(false))) {
        return Err(Failure::config(format!(
            "{}: no such file",
            missing.display()
        )));
    }
    ProcessAddress::read(&request(options.worker.clone(), files))
        .map_err(|problem| Failure::config(problem.to_string()))
}

/// Whether `word` has a scheme, a port or credentials.
fn is_url(word: &str) -> bool {
    word.contains([':', '@'])
}

fn is_spelled_as_file(word: &str) -> bool {
    let path = Path::new(word);
    let extension = path.extension().unwrap_or_default();
    let has_file_extension = FILE_EXTENSIONS
        .iter()
        .any(|it| extension.eq_ignore_ascii_case(it));
    let is_path = word.starts_with(['/', '.', '~']);
    is_path || (!is_url(word) && (has_file_extension || path.parent().is_some_and(Path::is_dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_or_a_url_is_not_spelled_as_a_file() {
        for word in [
            "shop.json",
            "a/b.YAML",
            "/etc/a:b",
            "./shop",
            "src/shop",
            "shop.properties",
        ] {
            assert!(is_spelled_as_file(word), "{word}");
        }
        for word in [
            "db",
            "db.internal",
            "db:9",
            "db/relay",
            "[::1]:9",
            "u:p@db",
            "http://db/a.json",
            "src",
        ] {
            assert!(!is_spelled_as_file(word), "{word}");
        }
    }

    #[test]
    fn a_hint_is_a_sentence_of_its_own() {
        let parts = with_hint(Failure::retriable("refused"), Some(VARIABLE_HINT)).diagnostic();
        assert_eq!(parts.summary, "refused");
        assert_eq!(parts.details, [format!("{VARIABLE_HINT}.")]);
    }

    #[tokio::test]
    async fn a_word_that_is_neither_a_file_nor_a_host_is_reported_as_both() {
        let explain = async |word: &str| {
            let options = ListenerOptions {
                worker: None,
                url: None,
            };
            let process = for_status(&[word.to_owned()], &options).unwrap();
            process
                .explain(Failure::retriable("refused"))
                .await
                .to_string()
        };
        assert_eq!(explain("127.0.0.1").await, "refused");
        // The NUL fails the lookup before it reaches a resolver.
        assert!(explain("shop\0").await.ends_with(", and no such host"));
    }
}
