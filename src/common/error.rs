//! The one error type that leaves a module, and its class.
//!
//! The module where an error arises sets its class, and the supervisor acts on the class. Only
//! [`Failure::once_worked`] changes it. Its message says what happened, in lower case and without a
//! final period. Further sentences and the steps of a remedy are separate parts. No part contains a
//! payload, a key or a secret.

use std::error::Error as StdError;
use std::fmt;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::LogCode;
use crate::common::record::Origin;

/// What an error means for the connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Class {
    /// Passes by itself: rebuild source and producer from the stored offset, with backoff.
    Retriable,
    /// Only an operator can fix it: a property, a right, a missing object.
    Config,
    /// One event cannot become a record.
    Poison,
    /// Rows may already be missing; going on would hide it.
    Gap,
    /// A broken invariant of ours.
    Internal,
}

impl Class {
    /// Every class, for metrics that start at 0.
    pub(crate) const ALL: [Class; 5] = [
        Class::Retriable,
        Class::Config,
        Class::Poison,
        Class::Gap,
        Class::Internal,
    ];

    /// The label used in logs and metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Class::Retriable => "retriable",
            Class::Config => "config",
            Class::Poison => "poison",
            Class::Gap => "gap",
            Class::Internal => "internal",
        }
    }

    /// The code of an error whose cause has none.
    pub(crate) fn code(self) -> LogCode {
        match self {
            Class::Retriable => LogCode::TransientError,
            Class::Config => LogCode::ConfigInvalid,
            Class::Poison => LogCode::PoisonEvent,
            Class::Gap => LogCode::GapDetected,
            Class::Internal => LogCode::InternalError,
        }
    }

    /// The process exit code when a connector stops on this class. `Retriable` is only reached
    /// when retries were told to end.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Class::Retriable => 5,
            Class::Config => 2,
            Class::Poison => 4,
            Class::Gap => 3,
            Class::Internal => 1,
        }
    }
}

/// An error with its class, what was attempted, and what caused it.
#[derive(Debug)]
pub(crate) struct Failure {
    class: Class,
    code: Option<LogCode>,
    access: bool,
    server_stopping: bool,
    denied: bool,
    kafka_authentication: bool,
    producer_id_denied: bool,
    missing_key: bool,
    restart: Option<Restart>,
    message: Box<Diagnostic>,
    source: Option<Box<dyn StdError + Send + Sync>>,
    /// In a box, since every result has room for a failure.
    origin: Option<Box<Origin>>,
    event: Option<String>,
    topic: Option<String>,
}

impl Failure {
    /// A failure of `class`; `message` says what was attempted on what, or what happened.
    pub(crate) fn new(class: Class, message: impl Into<String>) -> Self {
        Self {
            class,
            code: None,
            access: false,
            server_stopping: false,
            denied: false,
            kafka_authentication: false,
            producer_id_denied: false,
            missing_key: false,
            restart: None,
            message: Box::new(Diagnostic::new(message)),
            source: None,
            origin: None,
            event: None,
            topic: None,
        }
    }

    /// Shorthand for [`Class::Retriable`].
    pub(crate) fn retriable(message: impl Into<String>) -> Self {
        Self::new(Class::Retriable, message)
    }

    /// Shorthand for [`Class::Config`].
    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::new(Class::Config, message)
    }

    /// Shorthand for [`Class::Poison`].
    pub(crate) fn poison(message: impl Into<String>) -> Self {
        Self::new(Class::Poison, message)
    }

    /// Shorthand for [`Class::Gap`].
    pub(crate) fn gap(message: impl Into<String>) -> Self {
        Self::new(Class::Gap, message)
    }

    /// Shorthand for [`Class::Internal`].
    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(Class::Internal, message)
    }

    /// A failure of `class` whose message has its parts already.
    pub(crate) fn of(class: Class, diagnostic: impl Into<Diagnostic>) -> Self {
        let mut failure = Self::new(class, "");
        *failure.message = diagnostic.into();
        failure
    }

    /// Adds one or more whole sentences, with the facts or the consequence.
    #[must_use]
    pub(crate) fn detail(mut self, sentences: impl Into<String>) -> Self {
        self.message.details.push(sentences.into());
        self
    }

    /// Adds cautions or alternatives, which follow the steps.
    #[must_use]
    pub(crate) fn caveat(mut self, sentences: impl AsRef<str>) -> Self {
        *self.message = self.message.caveat(sentences);
        self
    }

    /// Adds a step of the remedy.
    #[must_use]
    pub(crate) fn step(self, step: Step) -> Self {
        self.steps([step])
    }

    #[must_use]
    pub(crate) fn steps(mut self, steps: impl IntoIterator<Item = Step>) -> Self {
        self.message.steps.extend(steps);
        self
    }

    /// Names the page of the manual that has other remedies.
    #[must_use]
    pub(crate) fn see(mut self, page: impl Into<String>) -> Self {
        self.message.page = Some(page.into());
        self
    }

    /// The parts of this failure and of its causes, with placeholders in place of their values.
    pub(crate) fn diagnostic(&self) -> Diagnostic {
        let mut diagnostic = Diagnostic::clone(&self.message);
        let mut next: Option<&(dyn StdError + 'static)> =
            self.source.as_deref().map(|boxed| boxed as _);
        while let Some(cause) = next {
            let parts = if let Some(failure) = cause.downcast_ref::<Failure>() {
                failure.diagnostic()
            } else if let Some(parts) = cause.downcast_ref::<Diagnostic>() {
                parts.clone()
            } else {
                Diagnostic::new(cause.to_string())
            };
            diagnostic = diagnostic.caused_by(parts);
            next = cause.source();
        }
        diagnostic.redacted()
    }

    /// Keeps the cause. It is printed after the message, so the message must not repeat it.
    #[must_use]
    pub(crate) fn caused_by(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Names the cause for the log.
    #[must_use]
    pub(crate) fn coded(mut self, code: LogCode) -> Self {
        self.code = Some(code);
        self
    }

    /// Names the cause, unless it has a name already.
    #[must_use]
    pub(crate) fn or_coded(self, code: LogCode) -> Self {
        let code = self.code_of_cause().unwrap_or(code);
        self.coded(code)
    }

    /// Keeps the cause of `original`, which this failure restates.
    #[must_use]
    pub(crate) fn coded_like(mut self, original: &Failure) -> Self {
        self.code = original.code_of_cause();
        self
    }

    /// Its own code, or else that of the failure which caused it, or else that of its class.
    pub(crate) fn code(&self) -> LogCode {
        self.code_of_cause().unwrap_or(self.class.code())
    }

    fn code_of_cause(&self) -> Option<LogCode> {
        self.code
            .or_else(|| self.cause_of_type::<Failure>()?.code_of_cause())
    }

    /// Whether an `E` is the cause.
    pub(crate) fn is_caused_by<E: StdError + 'static>(&self) -> bool {
        let cause = self.source.as_deref();
        cause.is_some_and(<dyn StdError + Send + Sync>::is::<E>)
    }

    /// The cause, if it is an `E`.
    pub(crate) fn cause_of_type<E: StdError + 'static>(&self) -> Option<&E> {
        self.source.as_deref()?.downcast_ref()
    }

    /// Whether a configuration error is the cause, whatever the failure's own class.
    pub(crate) fn is_caused_by_config(&self) -> bool {
        self.cause_of_type::<Failure>()
            .is_some_and(|cause| cause.class == Class::Config)
    }

    /// Names the row it is about, for whoever knows the tables by name.
    #[must_use]
    pub(crate) fn at(mut self, origin: Origin) -> Self {
        self.origin = Some(Box::new(origin));
        self
    }

    /// Names the event it is about by its id. Several rows can share one LSN, so the origin alone
    /// does not tell them apart.
    #[must_use]
    pub(crate) fn of_event(mut self, id: Option<String>) -> Self {
        self.event = id;
        self
    }

    /// Names the topic that refused the event.
    #[must_use]
    pub(crate) fn on_topic(mut self, topic: &str) -> Self {
        self.topic = Some(topic.to_owned());
        self
    }

    /// Says in what the failure arose; it is printed in front of the message.
    #[must_use]
    pub(crate) fn within(mut self, place: &str) -> Self {
        *self.message = self.message.within(place);
        self
    }

    /// Calls things by other names, each given behind the one that the text has.
    #[must_use]
    pub(crate) fn in_words(mut self, words: &[(&str, &str)]) -> Self {
        for (name, other) in words {
            self.message.rewrite(|text| text.replace(name, other));
        }
        self
    }

    /// Marks the want of a right on the Kafka cluster, for whoever knows the user's name.
    #[must_use]
    pub(crate) fn about_rights(mut self) -> Self {
        self.denied = true;
        self
    }

    /// Whether a right on the Kafka cluster is missing.
    pub(crate) fn is_about_rights(&self) -> bool {
        self.denied
    }

    /// Marks a failed SASL or TLS handshake with Kafka, which is also about access.
    #[must_use]
    pub(crate) fn about_kafka_authentication(mut self) -> Self {
        self.kafka_authentication = true;
        self.about_access()
    }

    pub(crate) fn is_about_kafka_authentication(&self) -> bool {
        self.kafka_authentication
    }

    /// Marks that Kafka denies a producer id, because the principal may write to no topic.
    #[must_use]
    pub(crate) fn about_denied_producer_id(mut self) -> Self {
        self.producer_id_denied = true;
        self.about_access()
    }

    pub(crate) fn is_about_denied_producer_id(&self) -> bool {
        self.producer_id_denied
    }

    /// Marks that a record lacks the key that a compacted topic needs, or that Kafka may have rejected it for that.
    #[must_use]
    pub(crate) fn about_missing_key(mut self) -> Self {
        self.missing_key = true;
        self
    }

    pub(crate) fn is_about_missing_key(&self) -> bool {
        self.missing_key
            || self
                .cause_of_type::<Failure>()
                .is_some_and(Failure::is_about_missing_key)
    }

    /// Marks a refusal of access: password, database, right, certificate, folder. Wrong from the start it
    /// is configuration; once the same access has worked it is a rotation or a fail-over.
    #[must_use]
    pub(crate) fn about_access(mut self) -> Self {
        self.access = true;
        self
    }

    /// The same failure seen by someone whose access has worked before: a refusal of access passes
    /// by itself, everything else keeps its class.
    #[must_use]
    pub(crate) fn once_worked(mut self) -> Self {
        if self.access {
            self.class = Class::Retriable;
        }
        self
    }

    /// Marks that the server has ended or refused a session as it does in a shutdown.
    #[must_use]
    pub(crate) fn about_server_stopping(mut self) -> Self {
        self.server_stopping = true;
        self
    }

    /// Whether the server may be shutting down. `pg_terminate_backend` looks the same.
    pub(crate) fn is_server_stopping(&self) -> bool {
        self.server_stopping
    }

    /// Marks that another process streams from the slot.
    #[must_use]
    pub(crate) fn about_held_slot(self) -> Self {
        self.restarting(Restart::SlotTaken)
    }

    /// A retriable failure that reading again from the stored offset avoids.
    pub(crate) fn reread(message: impl Into<String>, cause: &'static str) -> Self {
        Self::retriable(message)
            .caused_by(cause)
            .restarting(Restart::Reread)
    }

    #[must_use]
    pub(crate) fn restarting(mut self, restart: Restart) -> Self {
        self.restart = Some(restart);
        self
    }

    pub(crate) fn restart(&self) -> Option<Restart> {
        self.restart
    }

    /// The first of an attempt's failures is reported. If a `later` one needs smaller batches, the
    /// events before the first are still undelivered, so the attempt is repeated in any case.
    #[must_use]
    pub(crate) fn followed_by(self, later: Failure) -> Self {
        match later.restart {
            Some(Restart::SmallerBatches) => self.restarting(Restart::SmallerBatches),
            _ => self,
        }
    }

    /// Whether it is a refusal of access.
    pub(crate) fn is_about_access(&self) -> bool {
        self.access
    }

    /// The row it is about, where one row is to blame.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin.as_deref().copied()
    }

    /// The id of the event it is about, where it has one.
    pub(crate) fn event(&self) -> Option<&str> {
        self.event.as_deref()
    }

    /// The topic that refused the event.
    pub(crate) fn topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    /// The class set where the error arose.
    pub(crate) fn class(&self) -> Class {
        self.class
    }
}

/// Why the next attempt avoids a failure. That attempt starts without a backoff, and does not count as a
/// retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restart {
    /// Another process took the slot between our check and the start of our stream.
    SlotTaken,
    /// The next producer sends smaller batches.
    SmallerBatches,
    /// Reading again from the stored offset is enough.
    Reread,
    /// An automatic recovery would skip events that only the slot has, so the next attempt streams instead.
    WithoutRecovery,
}

/// The message followed by each cause, joined by `: `, and then the other parts, all in one line.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.diagnostic().to_string())
    }
}

impl From<&Failure> for Diagnostic {
    fn from(failure: &Failure) -> Self {
        failure.diagnostic()
    }
}

impl StdError for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_the_whole_chain_once() {
        let inner = Failure::retriable("connect to db:5432").caused_by("connection refused");
        let outer = Failure::config("open the slot \"orders\"").caused_by(inner);
        assert_eq!(
            outer.to_string(),
            "open the slot \"orders\": connect to db:5432: connection refused"
        );
        assert_eq!(outer.class(), Class::Config);
    }

    #[test]
    fn only_refused_access_becomes_retriable_once_it_has_worked() {
        let refused = Failure::config("log in").about_access().once_worked();
        assert_eq!(refused.class(), Class::Retriable);
        assert_eq!(
            Failure::config("no table").once_worked().class(),
            Class::Config
        );
    }

    #[test]
    fn the_code_of_a_cause_survives_wrapping_and_reclassification() {
        let code = LogCode::KafkaAclMissing;
        let denied = || Failure::config("write").coded(code).about_access();
        for failure in [
            denied().within("start").once_worked(),
            denied().or_coded(LogCode::KafkaError),
            Failure::gap("compare").caused_by(denied()),
            Failure::retriable("write").coded_like(&denied()),
        ] {
            assert_eq!(failure.code(), code, "{failure}");
        }
        let outer = Failure::gap("start").coded(LogCode::SlotInvalidated);
        assert_eq!(outer.caused_by(denied()).code(), LogCode::SlotInvalidated);
        let unnamed = Failure::poison("route").caused_by(Failure::config("convert"));
        assert_eq!(unnamed.code(), LogCode::PoisonEvent);
    }

    #[test]
    fn exit_codes_are_the_published_ones() {
        let codes: Vec<u8> = Class::ALL.iter().map(|class| class.exit_code()).collect();
        assert_eq!(codes, [5, 2, 4, 3, 1]);
    }
}
