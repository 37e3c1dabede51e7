//! The container image, the Helm chart and the packages.

pub(crate) mod image;
mod kubernetes;
mod package;
