//! Collects the samples and witnesses of a connector's [`Horizon`](crate::offset::Horizon) while it
//! streams.

mod reading;
mod sampler;
mod witnesses;

pub(crate) use reading::Reading;
pub(crate) use sampler::{LateTables, Sampler, SamplerTask, postpone_recovery};
pub(crate) use witnesses::Witnesses;
