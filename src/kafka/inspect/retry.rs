//! The rule by which every question to Kafka is retried on the same client.

use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;

use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::kafka::context::{ClientReport, LOGIN_HINT};
use crate::kafka::errors::failure_for_code;
use crate::kafka::{
    ClientErrors, advertised, classify, failed_with, plain_error, read_failure, unreachable,
};

/// How long a connector waits for a broker before its attempt fails.
pub(super) const BROKER_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one try. Rejected credentials are reported after it.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);
const NO_BROKER: &str = "no broker of bootstrap.servers is reachable";

/// Why a request has failed.
#[derive(Debug)]
pub(crate) struct RequestError {
    pub(crate) code: Code,
    /// What the broker or the client has reported, to append to the attempt.
    pub(crate) detail: String,
    /// Replaces the detail and the code in a failure, if no broker is reachable.
    outage: Option<Box<Diagnostic>>,
}

impl From<Code> for RequestError {
    fn from(code: Code) -> Self {
        Self::new(code, String::new())
    }
}

impl RequestError {
    pub(super) fn new(code: Code, detail: String) -> Self {
        Self {
            code,
            detail,
            outage: None,
        }
    }

    fn no_broker(report: Option<ClientReport>) -> Self {
        let mut detail = format!(": {NO_BROKER}");
        let mut outage = Diagnostic::new(NO_BROKER);
        if let Some(report) = report {
            detail = format!("{detail} ({report})");
            outage.summary = format!("{NO_BROKER} ({})", plain_error(&report.text));
            if report.may_lack_login {
                outage = outage.detail(format!("If {LOGIN_HINT}."));
            }
        }
        Self {
            code: Code::BrokerTransportFailure,
            detail,
            outage: Some(Box::new(outage)),
        }
    }

    pub(crate) fn failure(&self, attempt: &str) -> Failure {
        self.outage(attempt)
            .unwrap_or_else(|| failed_with(&format!("{attempt}{}", self.detail), self.code))
    }

    /// The failure, with the remedies for a client that reads.
    pub(crate) fn read_failure(&self, attempt: &str) -> Failure {
        self.outage(attempt)
            .unwrap_or_else(|| read_failure(&format!("{attempt}{}", self.detail), self.code))
    }

    /// The failure if no broker is reachable. It omits the error code, which would only repeat that.
    fn outage(&self, attempt: &str) -> Option<Failure> {
        let message = self.outage.as_deref()?.clone().within(attempt);
        Some(failure_for_code(self.code, Class::Retriable, message))
    }
}

/// The tries of one question.
pub(super) struct Retry<'a> {
    errors: &'a ClientErrors,
    /// The client's `bootstrap.servers`.
    servers: &'a str,
    began: Instant,
    timeout: Duration,
}

impl<'a> Retry<'a> {
    pub(super) fn new(errors: &'a ClientErrors, servers: &'a str, timeout: Duration) -> Self {
        Self {
            errors,
            servers,
            began: Instant::now(),
            timeout,
        }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(self.began.elapsed())
    }

    /// How long to wait before the next try. Everything is retried until the timeout, except what a
    /// broker has rejected: the credentials or the request.
    pub(super) fn pause_after(&self, code: Code) -> Result<Duration, RequestError> {
        if let Some((code, text)) = self.errors.config_error() {
            return Err(RequestError::new(code, format!(": {text}")));
        }
        let code = match code {
            // A queued request fails with the code of its connection. Only the client's error, above,
            // has the text that tells wrong credentials from a refused connection.
            Code::Authentication | Code::SSL => Code::BrokerTransportFailure,
            Code::TopicAuthorizationFailed | Code::InvalidReplicationFactor => {
                return Err(code.into());
            }
            _ if classify(code).0 != Class::Retriable => return Err(code.into()),
            _ => code,
        };
        if let Some(causes) = unreachable::causes(self.servers) {
            let report = ClientReport::without_hint(causes);
            return Err(RequestError::no_broker(Some(report)));
        }
        if !self.remaining().is_zero() {
            return Ok((self.began.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE));
        }
        let mut detail = self.errors.message_suffix();
        let is_silence = matches!(code, Code::BrokerTransportFailure | Code::OperationTimedOut);
        if is_silence && !detail.contains(advertised::SETTING) {
            match advertised::timeout_hint(self.servers) {
                Some(hint) => detail = format!("{detail} ({hint})"),
                None if code == Code::BrokerTransportFailure => {
                    return Err(RequestError::no_broker(self.errors.latest_report()));
                }
                None => {}
            }
        }
        Err(RequestError::new(code, detail))
    }
}

/// Retries a blocking request of a producer. Dropping the future releases the producer after the
/// current try.
pub(super) async fn ask_producer<T: Send + 'static>(
    errors: &ClientErrors,
    servers: &str,
    request: impl FnOnce() -> Result<T, Code> + Clone + Send + 'static,
) -> Result<T, RequestError> {
    let retry = Retry::new(errors, servers, BROKER_TIMEOUT);
    loop {
        let response = tokio::task::spawn_blocking(request.clone()).await;
        match response.map_err(|_| Code::Fail)? {
            Ok(response) => return Ok(response),
            Err(code) => tokio::time::sleep(retry.pause_after(code)?).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::error::KafkaError;

    use super::*;
    use crate::kafka::{Rebootstrap, record_client_error};

    #[test]
    fn an_outage_has_neither_the_error_code_nor_the_state_of_the_client() {
        let code = Code::BrokerTransportFailure;
        let refused = "a:1/bootstrap: Connect to ipv4#10.0.0.1:1 failed: Connection refused (after 0ms in state CONNECT)";
        let closed = "a:1/bootstrap: Disconnected (after 1ms in state UP)";
        for (reason, expected) in [
            (refused, "(a:1: Connection refused)".to_owned()),
            (
                closed,
                format!("(a:1/bootstrap: Disconnected). If {LOGIN_HINT}."),
            ),
        ] {
            let errors = ClientErrors::default();
            record_client_error(
                &errors,
                &Rebootstrap::default(),
                &KafkaError::Global(code),
                reason,
            );
            let error = RequestError::no_broker(errors.latest_report());
            for failure in [error.failure("ask"), error.read_failure("ask")] {
                assert_eq!(failure.to_string(), format!("ask: {NO_BROKER} {expected}"));
                assert_eq!(failure.class(), Class::Retriable);
                assert_eq!(failure.code().name(), "kafka_unreachable");
            }
        }
    }

    #[test]
    fn only_a_rejection_ends_a_question_before_its_timeout() {
        use Class::{Config, Retriable};
        // The client's error, the request's code, whether it is retried, and the final class.
        for (reason, code, is_retried, class) in [
            ("", Code::OperationTimedOut, true, Retriable),
            ("", Code::NotLeaderForPartition, true, Retriable),
            ("", Code::Authentication, true, Retriable),
            ("Too many connects", Code::Authentication, true, Retriable),
            ("Access denied", Code::OperationTimedOut, false, Config),
            ("", Code::TopicAuthorizationFailed, false, Retriable),
            ("", Code::GroupAuthorizationFailed, false, Config),
        ] {
            let errors = ClientErrors::default();
            if !reason.is_empty() {
                record_client_error(
                    &errors,
                    &Rebootstrap::default(),
                    &KafkaError::Global(Code::Authentication),
                    reason,
                );
            }
            let pause = |timeout| Retry::new(&errors, "", timeout).pause_after(code);
            assert_eq!(pause(BROKER_TIMEOUT).is_ok(), is_retried, "{reason} {code}");
            let failure = pause(Duration::ZERO).unwrap_err().failure("ask");
            assert_eq!(failure.class(), class, "{failure}");
            assert!(failure.to_string().contains(reason), "{failure}");
        }
    }
}
