//! The container image, the Helm chart and the packages.

mod connect_image;
mod entrypoint;
pub(crate) mod image;
mod kubernetes;
mod package;
