//! Logs, metrics, readiness and traces.

mod causes;
mod logging;
mod monitoring;
mod operations;
mod readiness;
mod traces;
