//! `walpost recover`, `verify` and `locate`.

mod locate;
mod recover;
mod verify;
