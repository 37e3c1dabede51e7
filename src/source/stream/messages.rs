//! Postgres 13 accepts `pg_logical_emit_message`, but its `pgoutput` leaves the messages out without an error.
//!
//! On that version, `DecodeLogicalDecodingMessageContent` is therefore a configuration error, and so is
//! `message.prefix.include.list` with change events. For other connectors with change events,
//! `walpost check` warns unless `message.prefix.exclude.list=.*` is set.

use crate::common::error::Failure;
use crate::config::SourceConnector;

/// First version whose `pgoutput` sends logical messages.
pub(in crate::source) const MESSAGES_SINCE: u32 = 14;

/// Fails if the configuration asks for messages that a server with this `server_version_num` does not send.
/// Change events include messages by default, also for the many applications that emit none, so those only get
/// the returned warning.
pub(in crate::source) fn check_messages(
    connector: &SourceConnector,
    version: u32,
) -> Result<Option<String>, Failure> {
    let major = version / 10_000;
    let prefixes = &connector.routing.message_prefixes;
    let excludes_all = prefixes.exclude.iter().any(|it| it.as_str() == ".*");
    if major >= MESSAGES_SINCE || !connector.wants_messages() || excludes_all {
        return Ok(None);
    }
    let cause = format!("Postgres {major} does not send logical messages");
    let setting = if connector.decodes_messages() {
        "the transform DecodeLogicalDecodingMessageContent"
    } else if !prefixes.include.is_empty() {
        "message.prefix.include.list"
    } else {
        return Ok(Some(format!(
            "{cause}, so none are published; upgrade to Postgres {MESSAGES_SINCE}, or accept that with \
             message.prefix.exclude.list=.*"
        )));
    };
    Err(Failure::config(format!(
        "{cause}, which {setting} needs; upgrade to Postgres {MESSAGES_SINCE}, or remove it and write \
         the events to a table"
    )))
}
