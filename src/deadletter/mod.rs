//! Dead letters: events that could not be published, kept with all that it takes to publish them
//! later.
//!
//! Owns: the form of a dead letter and of an audit record, the account of which letters wait, the
//! two topics. Never: a slot, a position, a routing decision.
//!
//! The dead-letter topic only grows. What became of a letter is said in a topic beside it, the audit
//! topic, by naming the letter; a letter *waits* until it is named there. So the two topics together
//! are the whole state, whatever order they are read in, and a restart rebuilds it from them. A source's
//! readers resume from a checkpoint in the audit topic, which is only a summary of that state.
//!
//! In a source, dead-letter records pass through the producer in place of their events, so acknowledgements and
//! offsets need no special case. Only the running connector releases an aggregate, because only it knows which
//! records are in flight.
//!
//! The pending count comes from the two topics, not from the pipeline, so it is the same in every mode and
//! process. `fleet` runs it on its own thread, also for a stopped connector. It reads only new records, and
//! starts over after a deletion.
//!
//! An event without an aggregate id, or a sink's record without a key, blocks nothing. A source's replay that crashes
//! can publish one chunk of records again. In cluster mode, a stopped connector exports no metrics, and so no pending
//! count; a paused one does.

mod advice;
mod audit;
mod checkpoint;
mod json;
mod ledger;
mod letter;
mod log;
mod pending;
mod waiting;

pub(crate) use advice::{default_order_lacks_acl, loss_warning, replay_step};
pub(crate) use audit::{Action, Audit, DiscardedLetters};
pub(crate) use checkpoint::LetterCheckpoint;
pub(crate) use ledger::{LetterPlaces, LetterSample, LetterTally};
pub(crate) use letter::{Body, Cause, ErrorStage, Letter, LetterId, RowOperation};
pub(crate) use log::{FoundLetter, Log, Tail, Unlike};
pub(crate) use waiting::{Admission, Full, Waiting};
