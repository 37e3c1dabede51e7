//! Connections to Postgres, failover and managed services.

mod connections;
pub(crate) mod failover;
mod footprint;
mod listings;
pub(crate) mod managed;
mod oldest;
mod timelines;
mod versions;
