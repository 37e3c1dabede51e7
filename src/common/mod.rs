//! Types and helpers that know no connector and no configuration: errors, LSNs, records, key stores
//! and TLS.

pub(crate) mod background;
pub(crate) mod calendar;
pub(crate) mod check_result;
pub(crate) mod control;
pub(crate) mod decoding;
pub(crate) mod diagnostic;
pub(crate) mod error;
pub(crate) mod event_id;
pub(crate) mod file;
pub(crate) mod foreign;
pub(crate) mod hash;
pub(crate) mod json_string;
pub(crate) mod keystore;
pub(crate) mod lasting_losses;
pub(crate) mod log;
pub(crate) mod losses;
pub(crate) mod lsn;
#[cfg(debug_assertions)]
pub(crate) mod pause;
pub(crate) mod record;
#[cfg(test)]
pub(crate) mod recorded;
pub(crate) mod redact;
#[cfg(feature = "sabotage")]
pub(crate) mod sabotage;
pub(crate) mod shell;
pub(crate) mod state;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod tls;
pub(crate) mod url;
pub(crate) mod varint;
pub(crate) mod xid;
