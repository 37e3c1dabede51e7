//! `walpost recover`, `verify` and `locate`.

mod causes;
mod continuous;
mod deletes;
mod final_verdicts;
pub(crate) mod known_limits;
mod locate;
mod lost_logs;
mod order;
mod outage;
mod output;
mod proof;
mod publication;
mod recover;
mod repair;
mod rerouted;
mod sequence;
mod verify;
