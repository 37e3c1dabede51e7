//! Collects and encodes the body of `/metrics`.

pub(super) mod delays;
pub(super) mod exposition;
pub(super) mod familiar;
pub(super) mod scrape;
pub(super) mod series;
