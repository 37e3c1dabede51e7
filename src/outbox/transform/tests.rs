//! Chains on change events.
