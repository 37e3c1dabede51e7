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

    /// Up to `limit` suspects; fewer are the last.
    pub(super) async fn suspects(&mut self, limit: usize) -> Result<Vec<Suspect>, Failure> {
        let mut suspects = Vec::new();
        while suspects.len() < limit
            && let Some((key, sides)) = self.next().await?
        {
            self.keys += 1;
            let recent = sides.business.is_some();
            if judge(&sides, self.scope, recent) != KeyVerdict::Agreed {
                suspects.push(Suspect { key, recent });
            }
        }
        Ok(suspects)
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
