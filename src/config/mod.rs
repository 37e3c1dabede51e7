//! From files and environment to a [`Config`], with every problem reported at once.
//!
//! Owns every property name, default and error text of the configuration. Opens nothing but the
//! files it is given and the ones that placeholders name, and never prints a secret.
//!
//! The unresolved `Definition` is kept, so that `credentials` can fetch remote values again.
//!
//! `files` reads each format, `placeholder` resolves what it refers to, and `loading` combines the files. `check`
//! judges each property by the table in `properties`. `worker`, `source`, `sink` and `reconcile` then build the
//! types of `validated`.

mod address;
mod check;
pub(crate) mod computed;
mod connector;
mod converters;
mod database;
mod errors;
mod files;
mod kafka;
mod loading;
pub(crate) mod placeholder;
mod plugins;
mod problem;
pub(crate) mod properties;
mod reconcile;
mod rest;
mod secret;
mod settings;
mod sink;
mod source;
pub(crate) mod syntax;
mod transforms;
mod validated;
mod validation;
mod value;
mod worker;

pub(crate) use address::ProcessAddress;
pub(crate) use check::suggestion::closest_spelling;
pub(crate) use computed::{ComputedColumn, ComputedKind};
pub(crate) use connector::{POSTGRES_CLASSES, RECONCILIATION_CLASS, SINK_CLASS};
pub(crate) use database::connection::{database_at, url_query};
pub(crate) use loading::assemble::source_from_pairs;
pub(crate) use loading::definition::{
    Config, Definition, LoadRequest, Loaded, load, load_unwritten, load_with,
};
pub(crate) use loading::edits::{EditedFile, FileContent, WatchedFile};
pub(crate) use loading::effective::EffectiveConfig;
pub(crate) use loading::implied::add_implied_properties;
pub(crate) use loading::written::{Properties, mask_java_trace};
pub(crate) use placeholder::replace_placeholders;
pub(crate) use plugins::{Plugin, plugins};
pub(crate) use problem::{Notice, NoticeKind, Problem, printable};
pub(crate) use properties::naming::Object as NamedObject;
pub(crate) use properties::record_effects::{Effect, Hashing};
pub(crate) use rest::Endpoints;
pub(crate) use rest::UsersFile;
pub(crate) use secret::Secret;
pub(crate) use source::change_events::{ChangeEvents, MigrationStrategy, SnapshotMethod};
pub(crate) use source::column_mismatch::ColumnMismatch;
pub(crate) use source::destination::DestinationSettings;
pub(crate) use source::named::{Matching, NamedEntries, NamedEntry, with_plain_dots};
pub(crate) use source::recovery::{AutomaticRecovery, RecoveryOptions};
pub(crate) use source::replica_identity::ReplicaIdentity;
pub(crate) use source::signals::{SnapshotRequest, table_expression};
pub(crate) use syntax::date_pattern::DatePattern;
pub(crate) use syntax::java::RegexError;
pub(crate) use syntax::rewriter::TopicRewriter;
pub(crate) use syntax::statement::mentions;
pub(crate) use syntax::statement::{Parameter, SqlType, Statement};
pub(crate) use validated::poison_advice;
pub(crate) use validated::*;
pub(crate) use validation::{Field, Validation};

/// Worker properties for [`source_from_pairs`].
#[derive(Clone, Default)]
pub(crate) struct WorkerPairs(pub(crate) Vec<(String, String)>);

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;
