//! Slots, publications, tables and the replication stream.

mod application;
mod decoding;
mod inheritance;
mod limits;
mod messages;
mod ownership;
mod setup;
mod split;
mod streaming;
mod table_wait;
mod tables;
pub(crate) mod tenants;
mod unpublishable;
pub(crate) mod unpublished;
mod unsendable;
mod updates;
