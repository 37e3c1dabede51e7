//! Metric samples and their encoding. `scrape` collects them.

pub(super) mod delays;
pub(super) mod exposition;
pub(super) mod series;
