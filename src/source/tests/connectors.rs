//! A connector with defaults.

use crate::common::table::TableName;
use crate::config::{Database, SourceConnector, TransformKind, WorkerPairs, source_from_pairs};
use crate::source::{TableRouter, TableRouting};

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

/// The routing of a [`connector`], whose only transform is a router.
pub(super) fn route_table<'c>(connector: &'c SourceConnector, _: &TableName) -> TableRouting<'c> {
    let transform = &connector.routing.transforms[0];
    let TransformKind::EventRouter(options) = &transform.kind else {
        panic!("the first transform is not a router");
    };
    let alias = transform.property_alias();
    TableRouting::Routed(TableRouter { alias, options })
}
