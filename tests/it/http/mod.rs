//! Probes, the REST API and the web UI.

mod clients;
mod keep_running;
mod missing;
pub(crate) mod page;
mod page_connector;
mod peers;
mod probes;
mod rebinding;
pub(crate) mod rest;
mod restart;
mod salts;
mod search;
mod secrets;
mod shared_cause;
mod transcript;
pub(crate) mod verdict;
