//! Probes, the REST API and the web UI.

mod clients;
mod page;
mod peers;
mod probes;
pub(crate) mod rest;
mod transcript;
