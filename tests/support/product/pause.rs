//! Holds walpost at the named points of `src/common/pause.rs`, so that a test need not guess its phase.
//!
//! A release build has no such points. A test that uses them therefore needs the attribute
//! `#[cfg_attr(not(debug_assertions), ignore = "needs pause points")]`.

use std::fs;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};

use super::command::{Finished, binary, run_with};
use super::connector::write_files;
use crate::support::{Connector, Walpost, Worker, cleanup, random, wait};

/// The pause points of the processes that are started through this value, and of their [`Walpost::again`].
#[derive(Clone)]
pub(crate) struct Pauses {
    directory: PathBuf,
}

impl Pauses {
    pub(crate) fn new() -> Self {
        Self {
            directory: cleanup::folder("pauses"),
        }
    }

    /// Arms a point, before a process starts or while it runs.
    pub(crate) fn at(&self, name: &'static str) -> Pause {
        let directory = self.directory.join(name);
        fs::create_dir(&directory).expect("the point is not armed yet");
        Pause { name, directory }
    }

    /// The environment variable that subjects a process to these points.
    pub(crate) fn variable(&self) -> (&str, &str) {
        ("WALPOST_PAUSE_DIR", self.directory.to_str().unwrap())
    }

    /// As [`Walpost::start`].
    pub(crate) fn start(&self, worker: &Worker, connectors: &[&Connector]) -> Walpost {
        Walpost::start_files(write_files(worker, connectors), &[self.variable()])
    }

    /// As [`super::command::run_files`], on another thread.
    pub(crate) fn run(
        &self,
        words: &[&str],
        worker: &Worker,
        connectors: &[&Connector],
    ) -> JoinHandle<Finished> {
        let mut arguments = Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
        arguments.extend(write_files(worker, connectors));
        let pauses = self.clone();
        thread::spawn(move || {
            let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
            let finished = run_with(&arguments, &[pauses.variable()]);
            // A test that waits in vain for a point never gets this result.
            eprintln!("walpost {arguments:?} has ended: {finished:#?}");
            finished
        })
    }
}

/// An armed point. Dropping it disarms the point, and releases all arrivals.
#[must_use]
pub(crate) struct Pause {
    name: &'static str,
    directory: PathBuf,
}

impl Pause {
    /// Waits for an arrival that has not been released. It still counts after its task or process has ended.
    pub(crate) fn wait(&self) {
        self.arrival();
    }

    /// Whether [`Pause::wait`] would return at once.
    pub(crate) fn is_reached(&self) -> bool {
        fs::read_dir(&self.directory).unwrap().next().is_some()
    }

    /// Waits for an arrival, and releases it. The point stays armed.
    pub(crate) fn step(&self) {
        fs::remove_file(self.arrival()).unwrap();
    }

    /// Waits for an arrival, and disarms the point.
    pub(crate) fn release(self) {
        self.wait();
    }

    fn arrival(&self) -> PathBuf {
        let what = format!(
            "walpost reaches the pause point {:?}; the point must exist in src/, {} must be built with debug \
             assertions, and the process must be started through `Pauses`",
            self.name,
            binary().display()
        );
        wait::value(&what, wait::SOON, || {
            let first = fs::read_dir(&self.directory).unwrap().next()?;
            Some(first.unwrap().path())
        })
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // Removing the directory would race with a new arrival.
        let disarmed = self.directory.with_file_name(random::name("disarmed"));
        let renamed = fs::rename(&self.directory, disarmed);
        assert!(renamed.is_ok() || thread::panicking(), "{renamed:?}");
    }
}
