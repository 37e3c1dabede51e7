//! From files and environment to a [`Config`], with every problem reported at once.
//!
//! Owns every property name, default and error text of the configuration. Opens nothing but the
//! files it is given and the ones that placeholders name, and never prints a secret.
//!
//! The unresolved `Definition` is kept, so that `credentials` can fetch remote values again.

mod address;
mod assemble;
mod change_events;
mod check;
mod column_mismatch;
pub(crate) mod computed;
mod connection;
mod connector;
mod converters;
mod database;
mod date_pattern;
mod definition;
mod differences;
mod disclosure;
mod driver;
mod effective;
mod environment;
mod errors;
mod exactly_once;
mod files;
mod hosts;
pub(crate) mod jaas;
mod java;
mod kafka;
pub(crate) mod key_list;
mod legacy;
mod limits;
mod marking;
mod named;
mod outbox_only;
mod overrides;
mod pitfalls;
mod placeholder;
mod plugins;
mod precedence;
mod problem;
pub mod properties;
mod provider_limits;
mod providers;
mod reconcile;
mod recovery;
mod regex_size;
pub(crate) mod remote;
mod replica_identity;
mod rest;
mod restrictions;
mod rewriter;
mod secret;
mod settings;
mod signals;
mod sink;
mod source;
mod statement;
mod suggestion;
mod topics;
mod transforms;
mod unenforceable;
mod unknown;
mod unused;
mod validated;
mod validation;
mod value;
mod values;
mod worker;
mod worker_switch;
mod written;

/// What the crate itself works with. The public items of the same names are frozen copies in `compat`.
pub(crate) mod internal {
    pub(crate) use super::assemble::source_from_pairs;
    pub(crate) use super::connection::database_at;
    pub(crate) use super::definition::{Config, Definition, Loaded, load};
    pub(crate) use super::problem::{Notice, NoticeKind};
    pub(crate) use super::validated::{
        Connector, Database, EventHeaders, ReadModel, Reconciliation, Router, Routing,
        SinkConnector, SourceConnector, Transform, TransformKind,
    };
}

pub use crate::compat::functions::{database_at, load, source_from_pairs};
pub use crate::compat::types::{
    Config, Connector, Database, Definition, Loaded, Notice, ReadModel, Reconciliation, Router,
    Routing, SinkConnector, SourceConnector, Transform, TransformKind,
};
pub(crate) use address::ProcessAddress;
pub(crate) use change_events::{ChangeEvents, MigrationStrategy, SnapshotMethod};
pub(crate) use column_mismatch::ColumnMismatch;
pub(crate) use computed::{ComputedColumn, ComputedKind};
pub(crate) use connection::url_query;
pub(crate) use connector::{POSTGRES_CLASSES, RECONCILIATION_CLASS, SINK_CLASS};
pub use date_pattern::{DatePattern, DatePatternError};
pub use definition::LoadRequest;
pub(crate) use definition::{load_unwritten, load_with};
pub(crate) use effective::EffectiveConfig;
pub use java::RegexError;
pub(crate) use named::{Matching, NamedEntries, NamedEntry};
pub(crate) use placeholder::replace_placeholders;
pub use plugins::{Plugin, plugins};
pub use problem::Problem;
pub(crate) use problem::{printable, write_line};
pub(crate) use properties::naming::Object as NamedObject;
pub(crate) use recovery::RecoveryOptions;
pub(crate) use replica_identity::ReplicaIdentity;
pub(crate) use rest::Endpoints;
pub use rest::users;
pub use rewriter::TopicRewriter;
pub use secret::Secret;
pub(crate) use signals::{SnapshotRequest, table_expression};
pub(crate) use statement::mentions;
pub use statement::{Parameter, SqlType, Statement};
pub(crate) use suggestion::closest_spelling;
pub use validated::*;
pub use validation::{Field, Validation};
pub use written::Properties;

/// Worker properties for [`source_from_pairs`].
#[derive(Clone, Default)]
pub struct WorkerPairs(pub Vec<(String, String)>);

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod suggestion_tests;
#[cfg(test)]
mod tests;
