//! Combines the files and the environment into the properties of a worker and its connectors.

pub(super) mod assemble;
pub(super) mod definition;
pub(super) mod edits;
pub(super) mod effective;
pub(super) mod environment;
pub(super) mod implied;
pub(super) mod legacy;
mod precedence;
mod worker_switch;
pub(super) mod written;

#[cfg(test)]
mod tests;
