//! `walpost recover`, `verify`, `locate` and `resend`.

mod by_default;
mod causes;
mod continuous;
mod deleted_at_once;
mod deletes;
mod expansion;
mod final_verdicts;
pub(crate) mod known_limits;
pub(crate) mod lasting;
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
mod resend;
mod sequence;
mod verify;
