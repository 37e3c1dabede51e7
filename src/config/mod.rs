//! From files and environment to a [`Config`], with every problem reported at once.
//!
//! Owns every property name, default and error text of the configuration. Opens nothing but the
//! files it is given and the ones that placeholders name, and never prints a secret.

mod assemble;
mod check;
mod connection;
mod connector;
mod converters;
mod database;
mod date_pattern;
mod definition;
mod differences;
mod disclosure;
mod driver;
mod environment;
mod errors;
mod exactly_once;
mod files;
mod hosts;
pub(crate) mod jaas;
mod java;
mod kafka;
mod legacy;
mod limits;
mod marking;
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
mod rest;
mod restrictions;
mod rewriter;
mod secret;
mod settings;
mod sink;
mod source;
mod statement;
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
mod written;

use std::sync::Arc;

pub use connection::database_at;
pub(crate) use connection::url_query;
pub(crate) use connector::{POSTGRES_CLASSES, RECONCILIATION_CLASS, SINK_CLASS};
pub use date_pattern::{DatePattern, DatePatternError};
pub(crate) use definition::load_with;
pub use definition::{Config, Definition, LoadRequest, Loaded, load};
pub use java::RegexError;
pub use plugins::{Plugin, plugins};
pub(crate) use problem::printable;
pub use problem::{Notice, Problem};
pub(crate) use recovery::RecoveryOptions;
pub(crate) use rest::Endpoints;
pub use rest::users;
pub use rewriter::TopicRewriter;
pub use secret::Secret;
pub use statement::{Parameter, SqlType, Statement};
pub use validated::*;
pub use validation::{Field, Validation};
pub use written::Properties;

use assemble::Trust;
use problem::Findings;
use settings::{Setting, Settings};

/// Worker properties for [`source_from_pairs`].
#[derive(Clone, Default)]
pub struct WorkerPairs(pub Vec<(String, String)>);

/// A source connector from its properties, without files, environment or placeholders; how to reach
/// Postgres may be missing.
///
/// # Errors
/// Every problem of the connector and of the worker's properties.
pub fn source_from_pairs(
    origin: &str,
    pairs: Vec<(String, String)>,
    worker: &WorkerPairs,
) -> Result<SourceConnector, Vec<Problem>> {
    let settings = |origin: &str, pairs: Vec<(String, String)>| {
        let mut settings = Settings::new(origin);
        for (name, value) in pairs {
            settings.put(Setting::plain(origin, name, value));
        }
        settings
    };
    let worker = settings("worker", worker.0.clone());
    let mut connector = settings(origin, pairs);
    legacy::upgrade(
        &mut connector,
        std::slice::from_ref(&worker),
        false,
        &mut Findings::default(),
    );
    let (_, mut connectors, _) = assemble::assemble(
        &[worker],
        &[connector],
        Trust::default(),
        Findings::default(),
    )?;
    // One set of properties went in, so one connector comes out.
    match connectors.remove(0) {
        Connector::Source(source) => Ok(Arc::unwrap_or_clone(source)),
        other => Err(vec![Problem {
            origin: other.origin().to_owned(),
            property: None,
            text: "describes no source".to_owned(),
        }]),
    }
}

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;
