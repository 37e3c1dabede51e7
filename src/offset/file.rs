//! Stores offsets in a file, for one host.
//!
//! The file has a header line with version and checksum, then one JSON line with every connector's
//! offset. A write replaces it atomically: write a temporary file, sync it, rename it, sync the
//! directory. A lock file serializes processes that share the file. A damaged or unrecognized file
//! is an error and never counts as a first start.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::codec;
use super::kept::KeptRecord;
use super::others::{FoundOffset, StoreContents};
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::offset::operator::{REPLACEMENT_LOSSES, replacement_steps};

const FORMAT: &str = "walpost-offsets";
const VERSION: u32 = 1;
/// The magic number of Java serialization, which starts a file of Connect's FileOffsetBackingStore.
const JAVA_MAGIC: [u8; 2] = [0xAC, 0xED];

/// The rate at which an initial load rewrites the file.
const LOAD_BYTES_PER_MILLISECOND: u64 = 200;

/// Well below the time after which an unstored offset fails readiness.
const MAX_LOAD_INTERVAL: Duration = Duration::from_secs(15);

/// Offsets by key, as in the offsets topic.
type Entries = BTreeMap<String, Map<String, Value>>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    format: String,
    version: u32,
    checksum: String,
}

/// Reports whether the offset file exists or would be created. Creates nothing.
pub(super) fn check_location(path: &Path) -> Result<String, Failure> {
    let file = path.display();
    if path.exists() {
        return Ok(format!("file {file} exists"));
    }
    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty());
    if directory.is_none_or(Path::is_dir) {
        return Ok(format!("would create file {file}"));
    }
    Err(Failure::config(format!(
        "offset.storage.file.filename must name a file in an existing directory, not {file}"
    ))
    .coded(LogCode::OffsetStoreFailed))
}

#[derive(Debug, Clone)]
pub(super) struct FileStore {
    path: PathBuf,
    key: String,
    tables_key: String,
    /// The size of the file at this store's last write.
    size: Arc<AtomicU64>,
}

impl FileStore {
    /// Checks that the file is readable and its directory writable.
    pub(super) async fn open(path: &Path, connector: &SourceConnector) -> Result<Self, Failure> {
        let key = codec::key(&connector.name, &connector.topic_prefix);
        let tables_key = codec::tables_key(&connector.name, &connector.topic_prefix);
        let store = Self {
            path: path.to_owned(),
            tables_key: String::from_utf8_lossy(&tables_key).into_owned(),
            key: String::from_utf8_lossy(&key).into_owned(),
            size: Arc::default(),
        };
        store
            .with_lock(|store| store.read_entries(Phase::Startup).map(|_| ()))
            .await?;
        Ok(store)
    }

    pub(super) fn describe(&self) -> String {
        format!("file {}", self.path.display())
    }

    /// The time between two writes of an initial load. Both the file's size and the load's duration grow with the
    /// number of tables, so with a fixed interval the bytes written would grow with its square.
    pub(super) fn load_interval(&self) -> Duration {
        Duration::from_millis(self.size.load(Relaxed) / LOAD_BYTES_PER_MILLISECOND)
            .min(MAX_LOAD_INTERVAL)
    }

    #[cfg(test)]
    async fn read(&self) -> Result<Option<Map<String, Value>>, Failure> {
        Ok(self.read_all().await?.own.map(|own| own.members))
    }

    pub(super) async fn read_all(&self) -> Result<StoreContents, Failure> {
        let mut entries = self
            .with_lock(|store| store.read_entries(Phase::Running))
            .await?;
        let kept = KeptRecord::decode(&entries.remove(&self.tables_key).unwrap_or_default());
        let whole = |(key, members)| (key, FoundOffset::whole(members));
        let mut others: BTreeMap<_, _> = entries.into_iter().map(whole).collect();
        let own = others.remove(&self.key);
        Ok(StoreContents { own, others, kept })
    }

    /// Stores the connector's offset; `None` deletes it.
    pub(super) async fn write(&self, members: Option<Map<String, Value>>) -> Result<(), Failure> {
        self.update(vec![(self.key.clone(), members)]).await
    }

    /// Stores what outlasts a reset. `None` deletes it.
    pub(super) async fn write_kept(
        &self,
        members: Option<Map<String, Value>>,
    ) -> Result<(), Failure> {
        self.update(vec![(self.tables_key.clone(), members)]).await
    }

    /// Deletes the offset, and stores what outlasts a reset, in one write.
    pub(super) async fn delete(&self, kept: Option<Map<String, Value>>) -> Result<(), Failure> {
        let changes = vec![(self.key.clone(), None), (self.tables_key.clone(), kept)];
        self.update(changes).await
    }

    /// Replaces the entries of these keys in one write. `None` deletes an entry.
    async fn update(
        &self,
        changes: Vec<(String, Option<Map<String, Value>>)>,
    ) -> Result<(), Failure> {
        self.with_lock(move |store| {
            let mut entries = store.read_entries(Phase::Running)?;
            for (key, members) in changes {
                match members {
                    Some(members) => entries.insert(key, members),
                    None => entries.remove(&key),
                };
            }
            store.write_entries_atomically(&entries)
        })
        .await
    }

    /// Runs `work` on a blocking thread while holding the file lock.
    async fn with_lock<T, W>(&self, work: W) -> Result<T, Failure>
    where
        T: Send + 'static,
        W: FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    {
        let store = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            let _lock = store.lock()?;
            work(&store)
        });
        done.await.map_err(|error| {
            Failure::internal(format!("use offset {}", self.describe())).caused_by(error)
        })?
    }

    /// Takes the exclusive lock until the result is dropped. The lock is on a separate file,
    /// because every write replaces the offset file.
    fn lock(&self) -> Result<File, Failure> {
        let path = self.path_with_suffix("lock");
        let opened = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .and_then(|file| file.lock().map(|()| file));
        opened.map_err(|error| {
            Failure::config(format!(
                "lock {}; offset.storage.file.filename must name a file in an existing, writable \
                 directory",
                path.display()
            ))
            .coded(LogCode::OffsetStoreFailed)
            // A volume that becomes unavailable at runtime may return.
            .about_access()
            .caused_by(error)
        })
    }

    fn path_with_suffix(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(".");
        name.push(suffix);
        PathBuf::from(name)
    }

    fn read_entries(&self, phase: Phase) -> Result<Entries, Failure> {
        match crate::common::file::read(&self.path) {
            Ok(bytes) => parse(&bytes).map_err(|problem| problem.failure(&self.path)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Entries::new()),
            Err(error) => {
                let text = format!("read offset {}", self.describe());
                Err(phase.failure(text).caused_by(error))
            }
        }
    }

    fn write_entries_atomically(&self, entries: &Entries) -> Result<(), Failure> {
        let temporary = self.path_with_suffix("tmp");
        let bytes = serialize(entries);
        self.size.store(bytes.len() as u64, Relaxed);
        let written = write_synced(&temporary, &bytes)
            .and_then(|()| fs::rename(&temporary, &self.path))
            .and_then(|()| sync_parent_directory(&self.path));
        written.map_err(|error| {
            Failure::retriable(format!("write offset {}", self.describe()))
                .coded(LogCode::OffsetStoreFailed)
                .caused_by(error)
        })
    }
}

/// Decides whether a read error is a configuration error (at startup) or retriable (later).
#[derive(Clone, Copy)]
enum Phase {
    Startup,
    Running,
}

impl Phase {
    fn failure(self, text: String) -> Failure {
        match self {
            Phase::Startup => Failure::config(text).coded(LogCode::OffsetStoreFailed),
            Phase::Running => Failure::retriable(text).coded(LogCode::OffsetStoreFailed),
        }
    }
}

fn write_synced(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn sync_parent_directory(path: &Path) -> std::io::Result<()> {
    let directory = match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        _ => Path::new("."),
    };
    File::open(directory)?.sync_all()
}

/// The file's content: the header line, then the entries as one JSON line.
fn serialize(entries: &Entries) -> Vec<u8> {
    let body: Map<String, Value> = entries
        .iter()
        .map(|(key, members)| (key.clone(), Value::Object(members.clone())))
        .collect();
    let mut body = Value::Object(body).to_string();
    body.push('\n');
    format!("{}\n{body}", header(&body)).into_bytes()
}

/// The header line, with the checksum of `body`.
fn header(body: &str) -> String {
    format!(
        "{{\"format\":\"{FORMAT}\",\"version\":{VERSION},\"checksum\":\"{:016x}\"}}",
        checksum(body.as_bytes())
    )
}

/// 64-bit FNV-1a. Every step is a bijection of the state, so any single changed byte is detected.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[derive(Debug, PartialEq, Eq)]
enum FormatError {
    Damaged(&'static str),
    NewerVersion(u32),
    JavaSerialized,
    UnknownFormat,
}

impl FormatError {
    fn failure(self, path: &Path) -> Failure {
        let path = path.display();
        match self {
            FormatError::Damaged(what) => Failure::gap(format!(
                "offset file {path} is damaged ({what})"))
            .detail("Restore the file from a backup if you can, and take no further step.")
            .detail(REPLACEMENT_LOSSES)
            .step(Step::command("Move the file away", &["mv", "--", &path.to_string(), &format!("{path}.damaged")]))
            .steps(replacement_steps())
            .coded(LogCode::OffsetInvalid),
            FormatError::NewerVersion(version) => Failure::config(format!(
                "offset file {path} has version {version}, this walpost reads {VERSION}; use the \
                 walpost that wrote it"
            ))
            .coded(LogCode::OffsetInvalid),
            FormatError::JavaSerialized => Failure::config(format!(
                "offset file {path} was written by Kafka Connect or Debezium Server"))
            .detail(
                "Stop that process and rename the file, and walpost resumes from the slot without loss. If the \
                 snapshot had finished, set snapshot.existing.slot=stream for that start.",
            )
            .see("docs/debezium-compatibility.md#standalone-offset-files")
            .coded(LogCode::OffsetInvalid),
            FormatError::UnknownFormat => Failure::config(format!(
                "offset file {path} is not in walpost's format; name another one in \
                 offset.storage.file.filename"
            ))
            .coded(LogCode::OffsetInvalid),
        }
    }
}

/// Parses an offset file and verifies its format, version and checksum.
fn parse(bytes: &[u8]) -> Result<Entries, FormatError> {
    if bytes.starts_with(&JAVA_MAGIC) {
        return Err(FormatError::JavaSerialized);
    }
    if bytes.is_empty() {
        return Err(FormatError::Damaged("it is empty"));
    }
    let recognised = bytes
        .windows(FORMAT.len())
        .take(64)
        .any(|window| window == FORMAT.as_bytes());
    let header_error = || {
        if recognised || bytes.iter().all(|byte| *byte == 0) {
            FormatError::Damaged("its header cannot be read")
        } else {
            FormatError::UnknownFormat
        }
    };
    let text = std::str::from_utf8(bytes).map_err(|_| header_error())?;
    let (first, body) = text.split_once('\n').ok_or_else(header_error)?;
    let parsed: Header = serde_json::from_str(first).map_err(|_| header_error())?;
    if parsed.format != FORMAT {
        return Err(FormatError::UnknownFormat);
    }
    if parsed.version != VERSION && parsed.version > VERSION {
        return Err(FormatError::NewerVersion(parsed.version));
    }
    if first != header(body) {
        return Err(FormatError::Damaged("its checksum does not match"));
    }
    serde_json::from_str(body).map_err(|_| FormatError::Damaged("its content cannot be read"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::common::error::Class;

    fn store(path: &Path, name: &str) -> FileStore {
        FileStore {
            tables_key: format!("tables of {name}"),
            size: Arc::default(),
            path: path.to_owned(),
            key: String::from_utf8(codec::key(name, "p")).unwrap(),
        }
    }

    fn members(lsn: u64) -> Map<String, Value> {
        json!({ "lsn": lsn }).as_object().unwrap().clone()
    }

    #[tokio::test]
    async fn connectors_share_a_file_without_losing_each_others_position() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("offsets");
        let tasks: Vec<_> = (0..8)
            .map(|n| {
                let store = store(&path, &format!("c{n}"));
                tokio::spawn(async move {
                    for lsn in 1..=20 {
                        store.write(Some(members(lsn))).await.unwrap();
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        for n in 0..8 {
            let found = store(&path, &format!("c{n}")).read().await.unwrap();
            assert_eq!(found, Some(members(20)));
        }
        let first = store(&path, "c0");
        let kept = Map::from_iter([("walpost_topics".to_owned(), "ledger".into())]);
        first.delete(Some(kept)).await.unwrap();
        let contents = first.read_all().await.unwrap();
        assert!(contents.own.is_none());
        assert_eq!(contents.kept.topics.as_deref(), Some("ledger"));
        assert!(store(&path, "c1").read().await.unwrap().is_some());
    }

    #[tokio::test]
    async fn a_load_writes_a_larger_file_less_often() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory.path().join("offsets"), "c");
        for (bytes, seconds) in [(0, 0), (200_000, 1), (2_000_000, 10), (4_000_000, 15)] {
            let members = Map::from_iter([("tables".to_owned(), "x".repeat(bytes).into())]);
            store.write(Some(members)).await.unwrap();
            assert_eq!(store.load_interval().as_secs(), seconds);
        }
    }

    #[test]
    fn each_changed_byte_is_seen() {
        let entries = Entries::from([("[\"c\",{\"server\":\"p\"}]".to_owned(), members(77))]);
        let good = serialize(&entries);
        assert_eq!(parse(&good).unwrap(), entries);
        for at in 0..good.len() {
            for flip in [0x01, 0x20, 0x80, 0xFF] {
                let mut bad = good.clone();
                bad[at] ^= flip;
                assert!(parse(&bad).is_err(), "byte {at} changed by {flip:#x}");
            }
        }
        for length in 0..good.len() {
            assert!(parse(&good[..length]).is_err(), "cut to {length}");
        }
    }

    #[tokio::test]
    async fn damaged_and_foreign_files_stop_and_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("offsets");
        for (content, class, word) in [
            (&b""[..], Class::Gap, "empty"),
            (&[0; 512], Class::Gap, "damaged"),
            (b"\xAC\xED\x00\x05sr", Class::Config, "Kafka Connect"),
            (b"hello\n", Class::Config, "not in walpost's format"),
            (
                b"{\"format\":\"walpost-offsets\",\"version\":2,\"checksum\":\"x\"}\n{}\n",
                Class::Config,
                "version 2",
            ),
            (
                b"{\"format\":\"walpost-offsets\",\"version\":1,\"chec",
                Class::Gap,
                "damaged",
            ),
        ] {
            fs::write(&path, content).unwrap();
            let failure = store(&path, "c").read().await.unwrap_err();
            let text = failure.to_string();
            assert_eq!(failure.class(), class, "{text}");
            assert!(text.contains(word), "{text}");
            assert!(text.contains(&*path.to_string_lossy()), "{text}");
            assert_eq!(fs::read(&path).unwrap(), content, "it was touched");
        }
    }

    #[tokio::test]
    async fn a_missing_folder_is_a_configuration_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("no/such/offsets");
        let failure = store(&path, "c").read().await.unwrap_err();
        assert_eq!(failure.class(), Class::Config);
        assert!(failure.to_string().contains("offset.storage.file.filename"));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(parse(&bytes).is_err());
        }
    }

    #[test]
    fn the_checksum_has_its_released_value() {
        assert_eq!(checksum(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
