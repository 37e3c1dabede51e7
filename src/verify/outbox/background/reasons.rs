//! Why rows are not verified, besides the reasons of `walpost verify`. The labels are stored in the offset.

pub(super) use crate::offset::ROWS_DELETED;
use crate::offset::VerifiedPosition;
use crate::verify::outbox::AbsenceReason;

pub(super) const NOT_FOUND_AGAIN: &str = "not_found_again";
pub(super) const LOGICAL_MESSAGES: &str = "logical_messages";
pub(super) const TOPIC_UNREADABLE: &str = "topic_unreadable";
pub(crate) const LOG_LOST: &str = "log_lost";

/// Explains to an operator why rows could not be verified. `label` names the reason, and is a key
/// of [`VerifiedPosition::unverified`].
pub(crate) fn explain_unverified(label: &str, position: &VerifiedPosition) -> String {
    let text = match label {
        ROWS_DELETED => "rows may have been deleted before they were compared",
        NOT_FOUND_AGAIN => "the rows of missing events were deleted or changed before a repair",
        LOGICAL_MESSAGES => "logical messages have no row to compare",
        TOPIC_UNREADABLE if position.unreadable_topics.is_empty() => {
            "the connector lacked the Read ACL on a topic; a comparison of all rows covers those rows"
        }
        TOPIC_UNREADABLE => "the connector lacks the Read ACL on a topic",
        LOG_LOST => "a topic has lost records, and their rows are deleted or may have expired",
        _ => match AbsenceReason::ALL
            .iter()
            .find(|reason| reason.label() == label)
        {
            Some(reason) => return format!("Kafka lacks rows that {}", reason.explanation()),
            None => "another release of walpost could not verify rows",
        },
    };
    text.to_owned()
}
