//! `walpost recover`, `verify` and `locate`.

mod locate;
mod outage;
mod publication;
mod recover;
mod verify;
