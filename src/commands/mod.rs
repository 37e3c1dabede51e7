//! What an operator runs once: the first file, checks, positions, dead letters, comparisons.

mod delivery;
mod dlq;
mod init;
mod locate;
mod offsets;
mod reconcile;
mod shell;
mod verdict;

pub use crate::admin::dlq::{LetterFilter, waiting_letters};
pub use crate::admin::{Finding, check, validate};
#[doc(hidden)] // public for the binary
pub use crate::recovery::Target;
#[doc(hidden)] // public for the binary
pub use delivery::{RecoverRequest, VerifyRequest, recover, verify};
pub use dlq::{
    ListFormat, discard_letters, list_letters, replay_letters, show_letters, user_of_shell,
};
pub use init::{InitRequest, init};
#[doc(hidden)] // public for the binary
pub use init::{RelayOptions, init_with};
#[doc(hidden)] // public for the binary
pub use locate::locate;
#[doc(hidden)] // public for the binary
pub use offsets::{OffsetArgument, adopt_offsets, preview_reset, set_offsets};
pub use offsets::{reset_offset, set_offset, show_offset};
pub use reconcile::reconcile;
