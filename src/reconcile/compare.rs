//! One pass over all sides in the order of their keys. What it remembers does not grow with them.

use std::cmp::Ordering;

use super::database::{KeyScan, QueryStates};
use super::verdict::{ComparedSides, KeySides, KeyVerdict, judge};
use crate::common::error::Failure;

/// A key that seems to differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suspect {
    pub(super) key: String,
    /// Its business row was changed within the window.
    pub(super) recent: bool,
}

/// The memory for the suspects that are judged together. Each batch waits for the connector, which takes about a
/// second. Without an index on the key, it also scans the tables.
const BATCH_BYTES: usize = 64 << 20;

/// Every batch but the last has at least this many suspects.
const MIN_SUSPECTS: usize = 5_000;

/// Roughly the memory in which a suspect is judged, without its key and its states.
const SUSPECT_BYTES: usize = 600;

/// Suspects that are judged together.
#[derive(Default)]
struct SuspectBatch {
    suspects: Vec<Suspect>,
    /// An estimate of the memory in which they are judged.
    bytes: usize,
}

impl SuspectBatch {
    fn push(&mut self, suspect: Suspect, sides: &KeySides) {
        let state_bytes: usize = [&sides.business, &sides.log, &sides.read]
            .into_iter()
            .flatten()
            .map(|side| side.state.as_ref().map_or(0, String::len))
            .sum();
        // A lookup copies the key into its list, its statement and its results.
        self.bytes += SUSPECT_BYTES + 5 * suspect.key.len() + state_bytes;
        self.suspects.push(suspect);
    }

    fn is_full(&self) -> bool {
        self.suspects.len() >= MIN_SUSPECTS && self.bytes >= BATCH_BYTES
    }
}

/// The pass.
pub(super) struct Comparison {
    scope: ComparedSides,
    source: ScanHead,
    read: Option<ScanHead>,
    /// Keys that were seen.
    pub(super) keys: u64,
}

/// One database's rows, and the key that comes next.
struct ScanHead {
    scan: KeyScan,
    next: Option<(String, QueryStates)>,
}

impl ScanHead {
    async fn begin(mut scan: KeyScan) -> Result<Self, Failure> {
        let next = scan.next().await?;
        Ok(Self { scan, next })
    }

    async fn take(&mut self) -> Result<QueryStates, Failure> {
        let next = self.scan.next().await?;
        let taken = std::mem::replace(&mut self.next, next);
        Ok(taken.map(|(_, states)| states).unwrap_or_default())
    }

    fn key(&self) -> Option<&str> {
        self.next.as_ref().map(|(key, _)| &**key)
    }
}

impl Comparison {
    /// Begins it.
    pub(super) async fn new(
        scope: ComparedSides,
        source: KeyScan,
        read: Option<KeyScan>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            scope,
            source: ScanHead::begin(source).await?,
            read: match read {
                Some(read) => Some(ScanHead::begin(read).await?),
                None => None,
            },
            keys: 0,
        })
    }

    /// Whether all keys have been compared.
    pub(super) fn is_done(&self) -> bool {
        self.source.key().is_none() && self.read.as_ref().and_then(ScanHead::key).is_none()
    }

    /// The next suspects: as many as can be judged in about [`BATCH_BYTES`], but at least [`MIN_SUSPECTS`].
    pub(super) async fn suspects(&mut self) -> Result<Vec<Suspect>, Failure> {
        let mut batch = SuspectBatch::default();
        while !batch.is_full()
            && let Some((key, sides)) = self.next().await?
        {
            self.keys += 1;
            let recent = sides.business.is_some();
            if judge(&sides, self.scope, recent) != KeyVerdict::Agreed {
                batch.push(Suspect { key, recent }, &sides);
            }
        }
        Ok(batch.suspects)
    }

    /// The next key of all, with what every side has of it.
    async fn next(&mut self) -> Result<Option<(String, KeySides)>, Failure> {
        let read_key = self.read.as_ref().and_then(ScanHead::key);
        let (key, order) = match (self.source.key(), read_key) {
            (None, None) => return Ok(None),
            (Some(source), None) => (source, Ordering::Less),
            (None, Some(read)) => (read, Ordering::Greater),
            (Some(source), Some(read)) => (source.min(read), source.cmp(read)),
        };
        let key = key.to_owned();
        let source = if order.is_le() {
            self.source.take().await?
        } else {
            QueryStates::default()
        };
        let [read, _] = match &mut self.read {
            Some(read) if order.is_ge() => read.take().await?,
            _ => QueryStates::default(),
        };
        Ok(Some((key, KeySides::new(source, read))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::verdict::VersionedState;

    fn full_batch(state_bytes: usize) -> usize {
        let sides = KeySides {
            business: Some(VersionedState {
                version: Some(1),
                state: Some("s".repeat(state_bytes)),
            }),
            ..KeySides::default()
        };
        let mut batch = SuspectBatch::default();
        while !batch.is_full() {
            let suspect = Suspect {
                key: "O-1001".to_owned(),
                recent: true,
            };
            batch.push(suspect, &sides);
        }
        batch.suspects.len()
    }

    #[test]
    fn a_batch_has_as_many_suspects_as_its_memory_allows() {
        assert!(full_batch(10) > 100_000);
        assert!(full_batch(4_000) * 4_000 < BATCH_BYTES);
        assert_eq!(full_batch(100_000), MIN_SUSPECTS);
    }
}
