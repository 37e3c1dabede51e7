//! `walpost recover`, `verify` and `locate`.

mod locate;
mod outage;
mod publication;
mod proof;
mod recover;
mod verify;
