//! `walpost shadow` or `preview --follow` in the background.

use std::fs::{File, read_to_string};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use super::command::{Finished, binary};
use super::connector::write_files;
use crate::support::cleanup::{self, Service};
use crate::support::plain::plain;
use crate::support::{Connector, Worker, logs, wait};

pub(crate) struct DryRun {
    pub(crate) process: Service,
    folder: PathBuf,
}

impl DryRun {
    /// Starts `walpost COMMAND` and waits until it reads its slot.
    pub(crate) fn start(command: &str, worker: &Worker, connector: &Connector) -> Self {
        let folder = cleanup::folder("dry-run");
        let mut walpost = plain(binary());
        walpost
            .args(command.split(' '))
            .args(write_files(worker, &[connector]))
            .stdout(logs::open(&folder.join("stdout")))
            .stderr(logs::open(&folder.join("stderr")));
        let mut run = Self {
            process: Service::start(&mut walpost, "KILL"),
            folder,
        };
        run.wait_log("reading new events");
        run
    }

    fn read(&self, name: &str) -> String {
        read_to_string(self.folder.join(name)).unwrap()
    }

    pub(crate) fn wait_log(&mut self, text: &str) {
        wait::until(text, Duration::from_secs(300), || {
            let ended = self.process.ended().is_some();
            let log = self.read("stderr");
            assert!(!ended || log.contains(text), "{log}");
            log.contains(text)
        });
    }

    pub(crate) fn finish(mut self) -> Finished {
        let status = self.process.wait("the command", Duration::from_secs(600));
        Finished {
            code: status.code(),
            stdout: self.read("stdout"),
            stderr: self.read("stderr"),
        }
    }

    /// The JSON that it printed before it exited with `code`.
    #[track_caller]
    pub(crate) fn report(self, code: i32) -> Value {
        serde_json::from_str(&self.finish().expect(code).stdout).unwrap()
    }
}
