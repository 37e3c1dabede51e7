//! `walpost recover`, `verify` and `locate`.

mod locate;
mod outage;
mod output;
mod proof;
mod publication;
mod recover;
mod repair;
mod verify;
