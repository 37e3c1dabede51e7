//! Connect clusters: their connectors in walpost, and handovers with real Debezium.

mod fleet;
pub(crate) mod handover;
mod old_debezium;
mod readiness;
pub(crate) mod takeover;
