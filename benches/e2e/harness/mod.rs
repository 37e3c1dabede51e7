//! What the benchmarks share: their options, workload and contenders, and how a result is checked and printed.

pub(crate) mod audit;
pub(crate) mod backlog;
pub(crate) mod bare;
pub(crate) mod ceiling;
pub(crate) mod contender;
pub(crate) mod init;
pub(crate) mod options;
pub(crate) mod report;
pub(crate) mod workload;
