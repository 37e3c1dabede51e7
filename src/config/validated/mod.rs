//! The configuration as the rest of walpost sees it: typed, complete, consistent.
//!
//! Built only by [`load`](fn@crate::config::load). Nothing stringly typed is left, except the Kafka client
//! properties, which keep their Java names until `kafka` translates them.

mod avro;
mod change_transforms;
mod database;
mod delivery;
mod effects;
mod hosts;
pub(crate) mod poison_advice;
mod reconcile;
mod requirements;
mod sink;
mod source;
mod tables;
mod transforms;
mod values;
mod worker;

pub(crate) use avro::*;
pub(crate) use change_transforms::*;
pub(crate) use database::*;
pub(crate) use delivery::*;
pub(crate) use effects::{EnvelopeEffect, IdentityEffect};
pub(crate) use hosts::*;
pub(crate) use reconcile::*;
pub(crate) use requirements::{Requirements, TlsVersion};
pub(crate) use sink::*;
pub(crate) use source::*;
pub(crate) use tables::*;
pub(crate) use transforms::*;
pub(crate) use values::*;
pub(crate) use worker::*;

use std::sync::Arc;

/// What one file describes.
#[derive(Debug, Clone)]
pub(crate) enum Connector {
    /// From a slot to Kafka.
    Source(Arc<SourceConnector>),
    /// From Kafka to a read model.
    Sink(Arc<SinkConnector>),
    /// Whether the two ends agree.
    Reconciliation(Arc<Reconciliation>),
}

impl Connector {
    /// `name`.
    pub(crate) fn name(&self) -> &str {
        match self {
            Connector::Source(source) => &source.name,
            Connector::Sink(sink) => &sink.name,
            Connector::Reconciliation(reconciliation) => &reconciliation.name,
        }
    }

    pub(crate) fn converters(&self) -> Option<&Converters> {
        match self {
            Connector::Source(source) => Some(&source.routing.converters),
            Connector::Sink(sink) => Some(&sink.converters),
            Connector::Reconciliation(_) => None,
        }
    }

    /// The file it came from, for messages.
    pub(crate) fn origin(&self) -> &str {
        match self {
            Connector::Source(source) => &source.origin,
            Connector::Sink(sink) => &sink.origin,
            Connector::Reconciliation(reconciliation) => &reconciliation.origin,
        }
    }
}
