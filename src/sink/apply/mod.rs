//! The Postgres side of a sink: `read_model` applies a batch through the `inbox`, in one transaction.

pub(super) mod bisector;
pub(super) mod foreign_keys;
pub(super) mod inbox;
pub(super) mod inbox_schemas;
pub(super) mod jsonb;
pub(super) mod leftovers;
pub(super) mod read_model;
pub(super) mod retention;
pub(super) mod row_security;
pub(super) mod targets;
pub(super) mod waiting;
