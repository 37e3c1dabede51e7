//! Outbox tables apart from the stream: `discovery` finds them, and `rows` reads them for a comparison.

pub(super) mod discovery;
pub(super) mod rows;
