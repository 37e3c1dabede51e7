//! `walpost preview` and `walpost shadow`.

mod preview;
pub(crate) mod shadow;
mod shadow_debezium;
mod shadow_startup;
pub(crate) mod shadow_switch;
mod shadow_tables;
