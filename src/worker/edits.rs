//! Notices that a file of this process was edited, for the status and the log. Nothing is reloaded.
//!
//! A thread of its own reads the files, so that a hung mount delays neither a connector nor a probe.
//!
//! Reloading would gain little, because a process restarts within a second, and a standby would keep the old file.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tracing::info;

use crate::common::log::{LogCode, warn};
use crate::config::{Definition, EditedFile, FileContent, WatchedFile};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a file must stay the same before its edit is logged. An editor may truncate or remove the file before
/// it writes the new content.
const SETTLING_TIME: Duration = Duration::from_millis(1500);

/// How long a status request waits for the files. Another worker waits one second for the whole status.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

const MAX_WAITING_REQUESTS: usize = 16;

/// The handle of the thread, which ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct EditWatcher {
    requests: SyncSender<oneshot::Sender<()>>,
    edited: watch::Receiver<Vec<EditedFile>>,
}

impl EditWatcher {
    /// Watches the files of `definition`. `worker` is the id of this process in a cluster.
    pub(crate) fn start(definition: Definition, worker: Option<String>) -> Self {
        let (requests, receiver) = mpsc::sync_channel(MAX_WAITING_REQUESTS);
        let (sender, edited) = watch::channel(Vec::new());
        let spawned = thread::Builder::new()
            .name("edited files".to_owned())
            .spawn(move || watch_files(&definition, worker.as_deref(), &receiver, &sender));
        if let Err(error) = spawned {
            warn!(
                LogCode::CheckNotRun,
                "start the thread that notices edited files: {error}"
            );
        }
        Self { requests, edited }
    }

    /// Reads the files now, so that a status right after an edit shows it. If that takes too long, the last result
    /// is returned.
    pub(crate) async fn edited_files(&self) -> Vec<EditedFile> {
        let (done, answer) = oneshot::channel();
        if self.requests.try_send(done).is_ok() {
            let _ = timeout(READ_TIMEOUT, answer).await;
        }
        self.edited.borrow().clone()
    }
}

fn watch_files(
    definition: &Definition,
    worker: Option<&str>,
    requests: &Receiver<oneshot::Sender<()>>,
    edited: &watch::Sender<Vec<EditedFile>>,
) {
    let mut files: Vec<Tracked> = WatchedFile::all(definition)
        .into_iter()
        .map(Tracked::new)
        .collect();
    if files.is_empty() {
        return;
    }
    loop {
        let mut waiting = match requests.recv_timeout(POLL_INTERVAL) {
            Ok(request) => vec![request],
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        waiting.extend(requests.try_iter());
        let mut found = Vec::new();
        for file in &mut files {
            file.refresh(definition);
            found.extend(file.edit.clone().map(|edit| EditedFile {
                worker: worker.map(str::to_owned),
                ..edit
            }));
        }
        edited.send_replace(found);
        for request in waiting {
            // The request may have timed out.
            let _ = request.send(());
        }
    }
}

/// A file, and what the log has said about it.
struct Tracked {
    file: WatchedFile,
    edit: Option<EditedFile>,
    /// When the file last changed, unless it has settled since.
    changed_at: Option<Instant>,
    /// The content when it last settled.
    settled: FileContent,
}

impl Tracked {
    fn new(file: WatchedFile) -> Self {
        Self {
            settled: file.content().clone(),
            file,
            edit: None,
            changed_at: None,
        }
    }

    fn refresh(&mut self, definition: &Definition) {
        if self.file.refresh(definition) {
            self.edit = self.file.edit(definition);
            self.changed_at = Some(Instant::now());
        }
        let has_settled = self
            .changed_at
            .take_if(|time| time.elapsed() >= SETTLING_TIME)
            .is_some();
        if !has_settled || self.settled.is_equivalent(self.file.content()) {
            return;
        }
        self.settled = self.file.content().clone();
        match &self.edit {
            Some(edit) => warn!(LogCode::ConfigEdited, message = edit.message.as_field()),
            None => info!(
                "file {} again has the properties that the process read",
                self.file.name()
            ),
        }
    }
}
