//! Compares the files of a running process with the properties that it has read from them.
//!
//! A file is read again by the path on the command line, so a replaced symbolic link counts as an edit. No
//! placeholder's value takes part, and no result has a value.
//!
//! The properties of a Debezium Server file are reported under the names into which they are translated.
//!
//! An edit goes unnoticed if it changes only a secret, or replaces a file that is mounted into a container by itself,
//! because the container keeps seeing the old file. An edit changes no level, readiness, metric or exit code.

mod comparable;
mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::{fs, mem};

use super::definition::Definition;
use crate::common::shell;
use crate::config::check::belongs_to_worker;
use crate::config::files::{self, Pairs};
use crate::config::problem::Findings;
use comparable::{Comparable, comparable};
pub(crate) use report::EditedFile;
use report::{Difference, Edit};

/// A file as it was read at startup, before anything was derived from it.
pub(super) struct FileAsRead {
    pub(super) path: PathBuf,
    pub(super) is_worker: bool,
    /// The worker's properties, or those of each connector that runs.
    pub(super) sections: Vec<Pairs>,
}

/// The bytes of a file, or why there are none.
type Reading = Result<Vec<u8>, ErrorKind>;

/// What a file has now, as far as it matters to a process.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum FileContent {
    Sections(Vec<Comparable>),
    Unreadable(ErrorKind),
    Invalid,
}

impl FileContent {
    /// Whether the two differ at most in the order of their connectors.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Sections(own), Self::Sections(other)) => differences(own, other).is_empty(),
            _ => self == other,
        }
    }
}

/// One file of a running process.
pub(crate) struct WatchedFile {
    path: PathBuf,
    is_worker: bool,
    at_startup: Vec<Comparable>,
    /// Saves parsing an untouched file.
    last_reading: Option<Reading>,
    content: FileContent,
}

impl WatchedFile {
    /// The files of `definition`, except pipes and devices, which cannot be read twice.
    pub(crate) fn all(definition: &Definition) -> Vec<Self> {
        definition
            .files_as_read
            .iter()
            .filter(|file| {
                fs::metadata(&file.path)
                    .ok()
                    .is_none_or(|metadata| metadata.is_file())
            })
            .map(|file| {
                let at_startup: Vec<Comparable> = file.sections.iter().map(comparable).collect();
                Self {
                    path: file.path.clone(),
                    is_worker: file.is_worker,
                    content: FileContent::Sections(at_startup.clone()),
                    at_startup,
                    last_reading: None,
                }
            })
            .collect()
    }

    /// Reads the file again, and returns whether it has changed since the last call.
    pub(crate) fn refresh(&mut self, definition: &Definition) -> bool {
        let reading = self.read();
        if self.last_reading.as_ref() == Some(&reading) {
            return false;
        }
        let content = match &reading {
            Ok(bytes) => self.parse(bytes, definition),
            Err(kind) => FileContent::Unreadable(*kind),
        };
        self.last_reading = Some(reading);
        let before = mem::replace(&mut self.content, content);
        !before.is_equivalent(&self.content)
    }

    pub(crate) fn content(&self) -> &FileContent {
        &self.content
    }

    /// How the file differed from what the process has read, at the last [`WatchedFile::refresh`].
    pub(crate) fn edit(&self, definition: &Definition) -> Option<EditedFile> {
        let edit = match &self.content {
            FileContent::Sections(now) => {
                let differences = differences(&self.at_startup, now);
                if differences.is_empty() {
                    return None;
                }
                Edit::Changed(differences)
            }
            FileContent::Unreadable(kind) => Edit::Unreadable(*kind),
            FileContent::Invalid => Edit::Invalid,
        };
        let check = check_command(definition);
        let mut report = EditedFile::new(self.name(), self.is_worker, &edit, check);
        // A worker property in one connector's file applies to the other connectors too.
        report.affects_all_connectors |=
            report.properties.iter().any(|name| belongs_to_worker(name));
        Some(report)
    }

    /// The path as it was given.
    pub(crate) fn name(&self) -> String {
        self.path.display().to_string()
    }

    fn read(&self) -> Reading {
        // Opening a pipe that has taken the file's place would block.
        match fs::metadata(&self.path) {
            Ok(metadata) if metadata.is_file() => {
                crate::common::file::read(&self.path).map_err(|error| error.kind())
            }
            Ok(metadata) if metadata.is_dir() => Err(ErrorKind::IsADirectory),
            Ok(_) => Err(ErrorKind::Unsupported),
            Err(error) => Err(error.kind()),
        }
    }

    fn parse(&self, bytes: &[u8], definition: &Definition) -> FileContent {
        let mut findings = Findings::default();
        let origin = self.name();
        let sections = if self.is_worker {
            files::parse_worker(&origin, bytes, &mut findings).map(|pairs| vec![pairs])
        } else {
            let connectors = definition.parse_connectors(&origin, bytes, &mut findings);
            connectors.map(|all| all.into_iter().map(|(_, pairs)| pairs).collect())
        };
        match sections {
            Ok(sections) if findings.problems.is_empty() => {
                FileContent::Sections(sections.iter().map(comparable).collect())
            }
            _ => FileContent::Invalid,
        }
    }
}

/// Names all files of the process, because a worker property in one of them applies to the others too.
fn check_command(definition: &Definition) -> String {
    let mut words = vec![shell::program(), "check".to_owned()];
    words.extend(
        definition
            .worker_path()
            .map(|file| shell::option("-w", &file)),
    );
    let files: Vec<String> = definition
        .files_as_read
        .iter()
        .filter(|file| !file.is_worker)
        .map(|file| file.path.display().to_string())
        .collect();
    if files.iter().any(|file| file.starts_with('-')) {
        words.push("--".to_owned());
    }
    words.extend(files.iter().map(|file| shell::quoted(file)));
    words.join(" ")
}

/// Several connectors are matched by their names, so that their order does not matter.
fn differences(before: &[Comparable], now: &[Comparable]) -> Vec<Difference> {
    if let ([before], [now]) = (before, now) {
        return property_differences(before, now, None);
    }
    let mut found = Vec::new();
    let mut unmatched = Vec::from_iter(now);
    for old in before {
        let name = connector_name(old);
        match unmatched.iter().position(|new| connector_name(new) == name) {
            Some(index) => found.extend(property_differences(
                old,
                unmatched.remove(index),
                Some(name),
            )),
            None => found.push(Difference::RemovedConnector(name.to_owned())),
        }
    }
    for new in unmatched {
        found.push(Difference::AddedConnector(connector_name(new).to_owned()));
    }
    found
}

fn connector_name(properties: &Comparable) -> &str {
    let name = properties.get("name").and_then(|parts| parts.first());
    name.map_or("", String::as_str)
}

fn property_differences(
    before: &Comparable,
    now: &Comparable,
    connector: Option<&str>,
) -> Vec<Difference> {
    let mut found = Vec::new();
    for name in BTreeSet::from_iter(before.keys().chain(now.keys())) {
        let verb = match (before.get(name), now.get(name)) {
            (old, new) if old == new => continue,
            (None, _) => "added",
            (_, None) => "removed",
            _ => "changed",
        };
        found.push(Difference::Property {
            name: name.clone(),
            verb,
            connector: connector.map(str::to_owned),
        });
    }
    found
}
