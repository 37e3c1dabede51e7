//! Why a link has ended, and the code that librdkafka would report for it.

use std::io;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;

use super::super::wire::Malformed;
use super::LinkSettings;
use crate::common::log::LogCode;
use crate::kafka::{Address, ClientErrors, advertised_hint};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The name does not resolve, or none of its addresses accepts a connection.
    Unreachable,
    /// The setup ended without a verdict on the credentials.
    SetupInterrupted,
    /// Either side rejected the TLS handshake.
    Tls,
    Authentication,
    TokenUnavailable,
    /// The configuration cannot yield a token.
    TokenInvalid,
    /// The broker lacks a version of an API.
    Unsupported,
    BadResponse,
    /// An established connection was closed or reset, or has lost a response.
    Lost,
    TimedOut,
    Idle,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkError {
    pub(crate) cause: Cause,
    pub(crate) message: String,
}

impl LinkError {
    pub(super) fn new(cause: Cause, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { cause, message }
    }

    pub(super) fn timed_out(what: &str, timeout: Duration) -> Self {
        let message = format!("{what} timed out after {} ms", timeout.as_millis());
        Self::new(Cause::TimedOut, message)
    }

    pub(super) fn unexpected_response() -> Self {
        Self::new(Cause::BadResponse, "a response matches no request")
    }

    /// Adds the broker's address to the message.
    pub(super) fn at(mut self, address: &Address, settings: &LinkSettings) -> Self {
        let name = address.to_string();
        self.message = format!("{name}: {}", self.message);
        if self.cause == Cause::Unreachable && !settings.bootstrap.contains(address) {
            self.message = format!("{}; {}", self.message, advertised_hint(&name));
        }
        self
    }

    /// The message for a failure. A connector that falls back to librdkafka needs no remedy.
    pub(crate) fn with_remedy(&self) -> String {
        match self.cause {
            Cause::Unsupported => format!(
                "{}; set producer.override.transport=librdkafka",
                self.message
            ),
            _ => self.message.clone(),
        }
    }

    /// Whether the broker and this transport disagree on the protocol, so that librdkafka may work.
    pub(crate) fn is_incompatibility(&self) -> bool {
        matches!(self.cause, Cause::Unsupported | Cause::BadResponse)
    }

    /// The code that determines the error's class.
    pub(crate) fn code(&self) -> Code {
        match self.cause {
            Cause::Unreachable | Cause::SetupInterrupted | Cause::Lost | Cause::Idle => {
                Code::BrokerTransportFailure
            }
            Cause::Tls => Code::SSL,
            Cause::Authentication | Cause::TokenInvalid => Code::Authentication,
            Cause::TokenUnavailable | Cause::TimedOut => Code::OperationTimedOut,
            // The remedy for `UnsupportedVersion` would name the brokers that librdkafka needs.
            Cause::Unsupported => Code::InvalidConfig,
            Cause::BadResponse => Code::BadMessage,
        }
    }

    /// Stores and logs the error. It is no warning if a new connection usually resolves it.
    pub(crate) fn record(&self, errors: &ClientErrors) {
        match self.cause {
            Cause::Idle => tracing::debug!("kafka: {}", self.message),
            Cause::Lost | Cause::TimedOut => {
                tracing::debug!("kafka: {}", self.message);
                errors.record_disconnect(&self.message);
            }
            Cause::TokenUnavailable | Cause::TokenInvalid => {
                errors.record_as(LogCode::CredentialsUnavailable, self.code(), &self.message);
            }
            _ => errors.record(self.code(), &self.message),
        }
    }
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::new(Cause::Lost, format!("disconnected: {error}"))
    }
}

impl From<Malformed> for LinkError {
    fn from(error: Malformed) -> Self {
        let cause = match error {
            Malformed::Correlation { .. } => Cause::Lost,
            _ => Cause::BadResponse,
        };
        Self::new(cause, error.to_string())
    }
}
