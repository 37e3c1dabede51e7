//! The walpost binary as an operator sees it: its files, commands, processes and HTTP port.

pub(crate) mod codes;
pub(crate) mod command;
pub(crate) mod connector;
pub(crate) mod dry_run;
pub(crate) mod http;
pub(crate) mod pause;
pub(crate) mod process;
pub(crate) mod sentinel;
pub(crate) mod sources;
pub(crate) mod surroundings;
pub(crate) mod terminal;
pub(super) mod transport;
pub(crate) mod verification;
