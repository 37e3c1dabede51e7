//! `walpost recover`, `verify` and `locate`.

mod locate;
mod outage;
mod proof;
mod publication;
mod recover;
mod verify;
