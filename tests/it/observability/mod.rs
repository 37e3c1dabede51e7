//! Logs, metrics, readiness and traces.

mod logging;
mod monitoring;
mod operations;
mod readiness;
mod traces;
