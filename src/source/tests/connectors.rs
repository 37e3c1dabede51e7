//! A connector with defaults.

use crate::config::WorkerPairs;
use crate::config::internal::{Database, SourceConnector, source_from_pairs};

pub(super) fn connector(database: Database, include: &str) -> SourceConnector {
    let pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    let pairs = [
        ("name", "test"),
        ("slot.name", "s"),
        ("publication.name", "p"),
        ("table.include.list", include),
    ];
    let worker = WorkerPairs(vec![pair(("bootstrap.servers", "unused"))]);
    let pairs = pairs.map(pair).to_vec();
    SourceConnector {
        database,
        ..source_from_pairs("test", pairs, &worker).unwrap()
    }
}
