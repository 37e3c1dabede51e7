//! The command line and `walpost init`.

mod check;
mod check_cleanup;
mod cli;
pub(crate) mod init;
mod init_again;
pub(crate) mod init_cleanup;
mod init_cut_over;
pub(crate) mod init_for;
mod init_for_hidden;
mod init_managed;
mod init_owner;
mod init_pasted;
mod init_polled;
mod init_start_over;
mod init_verification;
mod init_watermill;
mod layout;
mod listener;
mod output;
mod unreachable;
