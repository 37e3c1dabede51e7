//! What can go wrong in a run, and when it does.

use fastrand::Rng;

use super::broker::Mode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    ConnectFails,
    /// Loses the requests and responses in flight.
    Disconnect,
    /// A request arrives after its connection was closed.
    LateRequest,
    SlowBroker,
    Throttle,
    /// A broker stays down until another one stops, also after the faults have ended.
    BrokerStops,
    LeaderMoves,
    CoordinatorMoves,
    /// Metadata has an earlier leader, no leader, or no such topic.
    StaleMetadata,
    /// A retriable error, for a request that had no effect.
    ErrorBeforeAppend,
    /// A retriable error, for a request that took effect.
    ErrorAfterAppend,
    ProducerExpires,
    InvalidRecord,
    Unauthorized,
    /// A batch is not stored, and the response has no entry for it.
    MissingEntry,
    /// A batch is not stored, and gets `DUPLICATE_SEQUENCE_NUMBER`.
    DuplicateSequence,
    /// Another process takes the transactional id.
    Fencing,
    Purge,
    /// The application aborts without waiting for its acknowledgements.
    EarlyAbort,
    Crash,
}

/// Each fault, with its chance in percent at each opportunity.
const CHANCES: &[(Fault, u8)] = &[
    (Fault::ConnectFails, 25),
    (Fault::Disconnect, 8),
    (Fault::LateRequest, 80),
    (Fault::SlowBroker, 15),
    (Fault::Throttle, 10),
    (Fault::BrokerStops, 2),
    (Fault::LeaderMoves, 8),
    (Fault::CoordinatorMoves, 10),
    (Fault::StaleMetadata, 15),
    (Fault::ErrorBeforeAppend, 15),
    (Fault::ErrorAfterAppend, 10),
    (Fault::ProducerExpires, 80),
    (Fault::InvalidRecord, 1),
    (Fault::Unauthorized, 1),
    (Fault::MissingEntry, 1),
    (Fault::DuplicateSequence, 1),
    (Fault::Fencing, 2),
    (Fault::Purge, 1),
    (Fault::EarlyAbort, 50),
    (Fault::Crash, 1),
];

impl Fault {
    /// Whether a correct producer may fail because of it.
    fn may_be_fatal(self, mode: Mode) -> bool {
        match self {
            Self::ConnectFails
            | Self::Disconnect
            | Self::SlowBroker
            | Self::Throttle
            | Self::BrokerStops
            | Self::LeaderMoves
            | Self::CoordinatorMoves
            | Self::StaleMetadata
            | Self::ErrorBeforeAppend
            | Self::ErrorAfterAppend => false,
            // A late InitProducerId fences the producer.
            Self::LateRequest => mode == Mode::Transactional,
            Self::ProducerExpires
            | Self::InvalidRecord
            | Self::Unauthorized
            | Self::MissingEntry
            | Self::DuplicateSequence
            | Self::Fencing
            | Self::Purge
            | Self::EarlyAbort
            | Self::Crash => true,
        }
    }
}

#[derive(Debug)]
pub(super) struct Faults {
    rng: Rng,
    enabled: Vec<(Fault, u8)>,
    /// The faults since the current producer started.
    recent: Vec<Fault>,
}

impl Faults {
    /// Enables only some faults, because with all of them no producer would live long.
    pub(super) fn draw(mut rng: Rng) -> Self {
        let mut enabled = CHANCES.to_vec();
        enabled.retain(|&(fault, _)| {
            let is_rare = fault.may_be_fatal(Mode::Idempotent) && fault != Fault::ProducerExpires;
            rng.u8(..100) < if is_rare { 15 } else { 55 }
        });
        Self {
            rng,
            enabled,
            recent: Vec::new(),
        }
    }

    /// Decides whether the fault happens at this opportunity.
    pub(super) fn occurs(&mut self, fault: Fault) -> bool {
        let occurs = self
            .enabled
            .iter()
            .any(|&(enabled, percent)| enabled == fault && self.rng.u8(..100) < percent);
        if occurs {
            self.recent.push(fault);
        }
        occurs
    }

    pub(super) fn stop(&mut self) {
        self.enabled.clear();
    }

    pub(super) fn on_new_producer(&mut self) {
        self.recent.clear();
    }

    pub(super) fn any_occurred(&self) -> bool {
        !self.recent.is_empty()
    }

    pub(super) fn explain_failure(&self, mode: Mode) -> bool {
        self.recent.iter().any(|fault| fault.may_be_fatal(mode))
    }
}
