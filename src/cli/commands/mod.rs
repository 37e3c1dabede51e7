//! What an operator runs once: the first file, checks, positions, dead letters, comparisons.

pub(crate) mod checks;
mod connector_api;
pub(crate) mod delivery;
pub(crate) mod dlq;
pub(crate) mod init;
pub(crate) mod locate;
pub(crate) mod offsets;
mod printout;
pub(crate) mod process;
pub(crate) mod reconcile;
pub(crate) mod resend;
pub(crate) mod restart;
pub(crate) mod snapshot;
mod snapshot_keys;
mod snapshot_wait;
pub(crate) mod sql;
pub(crate) mod status;
pub(crate) mod validate;
pub(crate) mod verify_changes;
pub(crate) mod warning;
mod worker_url;

pub(crate) use crate::admin::dlq::LetterFilter;
pub(crate) use offsets::OffsetArgument;
