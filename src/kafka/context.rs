//! Client contexts that forward librdkafka's logs and errors to walpost's log.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::producer::{DeliveryResult, ProducerContext};
use rdkafka::{ClientContext, Message as _};
use tokio::sync::oneshot;

use super::credentials::{IAM_INVALID, IAM_UNAVAILABLE};
use super::errors::log_code;
use super::outage::without_suppressed_count;
use super::{Acknowledged, Rebootstrap, RebootstrapContext, UNCONFIRMED, classify, code_of};
use crate::common::error::Class;
use crate::common::log::{CodedMessage, LogCode, warn};
use crate::common::redact::redact;

/// The latest connection error of a client. librdkafka retries these internally and does not return
/// them from requests.
#[derive(Debug, Default)]
pub(crate) struct ClientErrors {
    recent: Mutex<RecentErrors>,
    /// Whether `recent` has any content, so that a delivery report can usually skip the lock.
    has_content: AtomicBool,
}

#[derive(Debug, Default)]
struct RecentErrors {
    error: Option<LatestError>,
    /// The latest disconnect or request timeout. librdkafka only logs these, but they may be the
    /// only explanation for a record's delivery timeout.
    disconnect: Option<String>,
}

#[derive(Debug, Clone)]
struct LatestError {
    code: RDKafkaErrorCode,
    logged_as: LogCode,
    report: ClientReport,
    since: Instant,
}

/// What a client has reported about a connection. `Display` adds the hint about a login.
#[derive(Debug, Clone)]
pub(super) struct ClientReport {
    pub(super) text: String,
    /// A listener that needs SASL closes the connection of a client without a login, which librdkafka cannot tell
    /// from a broker that stops. Only an earlier response tells them apart.
    pub(super) may_lack_login: bool,
}

impl ClientReport {
    fn of_error(rebootstrap: &Rebootstrap, code: RDKafkaErrorCode, text: &str) -> Self {
        let text = without_suppressed_count(&rebootstrap.without_wrong_guess(text));
        let may_be_closed = match code {
            RDKafkaErrorCode::AllBrokersDown => true,
            RDKafkaErrorCode::BrokerTransportFailure => text.contains("in state UP"),
            _ => false,
        };
        Self {
            text,
            may_lack_login: may_be_closed && !rebootstrap.has_protocol_worked(),
        }
    }

    pub(super) fn without_hint(text: String) -> Self {
        Self {
            text,
            may_lack_login: false,
        }
    }
}

impl fmt::Display for ClientReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        if self.may_lack_login {
            write!(f, "; if {LOGIN_HINT}")?;
        }
        Ok(())
    }
}

impl ClientErrors {
    /// Stores a librdkafka log line if it reports a disconnect or request timeout.
    pub(crate) fn record_log_line(&self, level: RDKafkaLogLevel, facility: &str, text: &str) {
        let is_connection_failure =
            matches!(facility, "FAIL" | "REQTMOUT") && !text.contains(NO_TOKEN);
        if is_connection_failure && !matches!(level, RDKafkaLogLevel::Debug) {
            self.record_disconnect(&without_suppressed_count(text));
        }
    }

    /// Stores a failure that a retry usually resolves. It only adds detail to failure messages, and does not
    /// count as an error.
    pub(crate) fn record_disconnect(&self, text: &str) {
        self.recent.lock().disconnect = Some(redact(text).into_owned());
        self.has_content.store(true, Ordering::Release);
    }

    /// Stores an error, and logs a warning unless it has the same code as the previous one.
    pub(crate) fn record(&self, code: RDKafkaErrorCode, text: &str) {
        self.record_as(log_code(code), code, text);
    }

    pub(crate) fn record_as(&self, logged_as: LogCode, code: RDKafkaErrorCode, text: &str) {
        let report = ClientReport::without_hint(text.to_owned());
        self.store(logged_as, code, report);
    }

    fn store(&self, logged_as: LogCode, code: RDKafkaErrorCode, mut report: ClientReport) {
        if code == RDKafkaErrorCode::PartitionEOF {
            // Not an error: consumers that read a topic to its end enable EOF events.
            return;
        }
        report.text = redact(&report.text).into_owned();
        let mut recent = self.recent.lock();
        self.has_content.store(true, Ordering::Release);
        match recent.error.as_mut() {
            Some(latest) if latest.code == code => {
                tracing::debug!("kafka: {report}");
                latest.report = report;
                latest.logged_as = logged_as;
            }
            // A consequence of the stored error, which is more specific.
            Some(_) if code == RDKafkaErrorCode::AllBrokersDown => {}
            _ => {
                warn!(logged_as, "kafka: {report}");
                let known = recent.error.as_ref();
                let since = known.map_or_else(Instant::now, |latest| latest.since);
                recent.error = Some(LatestError {
                    code,
                    logged_as,
                    report,
                    since,
                });
            }
        }
    }

    /// Clears the stored error after a successful delivery or request.
    pub(crate) fn clear(&self) {
        if self.has_content.load(Ordering::Acquire) {
            let mut recent = self.recent.lock();
            self.has_content.store(false, Ordering::Release);
            if std::mem::take(&mut *recent).error.is_some() {
                tracing::info!("kafka: reachable again");
            }
        }
    }

    /// The latest error message, and the time since the first error after the last success.
    pub(crate) fn current(&self) -> Option<(CodedMessage, Duration)> {
        let recent = self.recent.lock();
        let latest = recent.error.as_ref()?;
        let message = CodedMessage::new(latest.logged_as, latest.report.to_string());
        Some((message, latest.since.elapsed()))
    }

    /// The latest error message, or else the latest disconnect or request timeout.
    pub(super) fn latest_report(&self) -> Option<ClientReport> {
        let recent = self.recent.lock();
        match &recent.error {
            Some(latest) => Some(latest.report.clone()),
            None => recent.disconnect.clone().map(ClientReport::without_hint),
        }
    }

    /// The latest error or disconnect in parentheses, to append to a message. Empty if there is
    /// none.
    pub(crate) fn message_suffix(&self) -> String {
        self.latest_report()
            .map_or(String::new(), |report| format!(" ({report})"))
    }

    /// The latest error, if it is a configuration error that retrying cannot fix.
    pub(crate) fn config_error(&self) -> Option<(RDKafkaErrorCode, String)> {
        self.recent
            .lock()
            .error
            .as_ref()
            .filter(|latest| classify(latest.code).0 == Class::Config)
            .map(|latest| (latest.code, latest.report.to_string()))
    }
}

/// A client context that logs and stores errors. The event producer has its own context.
#[derive(Debug, Default)]
pub(crate) struct LoggingContext {
    errors: Arc<ClientErrors>,
    rebootstrap: Rebootstrap,
    /// The latest error event was a refused connection.
    was_refused: AtomicBool,
}

impl LoggingContext {
    /// A context that stores its errors in `errors`, which several clients may share.
    pub(crate) fn with_errors(errors: &Arc<ClientErrors>) -> Self {
        Self {
            errors: Arc::clone(errors),
            ..Self::default()
        }
    }

    /// The code of an error that a consumer's poll has just returned. That error has no text, and so
    /// does not tell a refused connection from wrong credentials.
    pub(crate) fn polled_code(&self, error: &KafkaError) -> RDKafkaErrorCode {
        use RDKafkaErrorCode::{Authentication, BrokerTransportFailure, SSL};
        match code_of(error) {
            Authentication | SSL if self.was_refused.load(Ordering::Relaxed) => {
                BrokerTransportFailure
            }
            code => code,
        }
    }

    /// The client's connection errors.
    pub(crate) fn errors(&self) -> &ClientErrors {
        &self.errors
    }
}

impl ClientContext for LoggingContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        let text = self.rebootstrap.without_wrong_guess(message);
        self.errors.record_log_line(level, facility, &text);
        log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.rebootstrap.on_error(code_of(&error));
        self.was_refused
            .store(is_refusal(reason), Ordering::Relaxed);
        record_client_error(&self.errors, &self.rebootstrap, &error, reason);
    }
}

impl RebootstrapContext for LoggingContext {
    fn rebootstrap(&self) -> &Rebootstrap {
        &self.rebootstrap
    }
}

impl rdkafka::consumer::ConsumerContext for LoggingContext {}

/// Each record carries the channel for its delivery report.
impl ProducerContext for LoggingContext {
    type DeliveryOpaque = Box<oneshot::Sender<Result<Acknowledged, RDKafkaErrorCode>>>;

    fn delivery(&self, result: &DeliveryResult<'_>, sender: Self::DeliveryOpaque) {
        let (record, outcome) = delivery_outcome(result);
        let report = outcome.map(|()| Acknowledged {
            partition: record.partition(),
            offset: record.offset(),
        });
        // The caller may have stopped waiting.
        let _ = sender.send(report);
    }
}

/// The record of a delivery report, and whether it is delivered. Only an offset proves that.
///
/// When a request succeeds, librdkafka also reports the partition's earlier, failed requests as
/// delivered, without offsets. It assumes that the broker checked the sequence numbers, but a broker
/// without state for the producer accepts any number.
pub(crate) fn delivery_outcome<'r, 'a>(
    result: &'r DeliveryResult<'a>,
) -> (&'r BorrowedMessage<'a>, Result<(), RDKafkaErrorCode>) {
    match result {
        #[cfg(feature = "sabotage")]
        Ok(record) if crate::common::sabotage::is("trust-implicit-acks") => (record, Ok(())),
        Ok(record) if record.offset() < 0 => (record, Err(UNCONFIRMED)),
        Ok(record) => (record, Ok(())),
        Err((error, record)) => (record, Err(code_of(error))),
    }
}

/// The start of librdkafka's message for a failed token request. The endpoint's response follows
/// it.
const NO_TOKEN: &str = "Failed to acquire SASL OAUTHBEARER token";

/// Whether an error's text shows a connection that ended before the broker judged the credentials.
/// librdkafka reports these with the codes of wrong credentials or certificates, and reconnects.
pub(crate) fn is_refusal(reason: &str) -> bool {
    const REFUSALS: [&str; 5] = [
        // MSK's limit on new connections.
        "Too many connects",
        // No response to SaslHandshake. A broker that rejects the mechanism does respond.
        "handshake failed: Local: Broker transport failure",
        "handshake failed: Local: Timed out",
        "SSL handshake failed: SSL transport error",
        "Disconnected",
    ];
    !reason.starts_with(NO_TOKEN) && REFUSALS.iter().any(|text| reason.contains(text))
}

/// The advice for a closed connection, after its first word, "if".
pub(super) const LOGIN_HINT: &str = "Kafka is running, check security.protocol, and for SASL set sasl.mechanism and sasl.jaas.config";

/// Adds a hint to an error that may mean a closed connection.
pub(crate) fn explain_disconnect(
    rebootstrap: &Rebootstrap,
    code: RDKafkaErrorCode,
    text: &str,
) -> String {
    ClientReport::of_error(rebootstrap, code, text).to_string()
}

/// Stores an error from a client's error callback in `errors`. Ignores group coordinator errors,
/// and omits a token endpoint's response.
pub(crate) fn record_client_error(
    errors: &ClientErrors,
    rebootstrap: &Rebootstrap,
    error: &KafkaError,
    reason: &str,
) {
    super::unreachable::record_error(reason);
    // A consumer must name a group, but these never join it, so the coordinator may be unavailable.
    if reason.starts_with("GroupCoordinator") || reason.starts_with("FindCoordinator") {
        tracing::debug!(target: "librdkafka", "{reason}");
        return;
    }
    if let Some(cause) = reason.strip_prefix(NO_TOKEN) {
        let retriable = RDKafkaErrorCode::OperationTimedOut;
        let logged_as = LogCode::CredentialsUnavailable;
        match cause.trim_start_matches(": ") {
            ours if ours.starts_with(IAM_INVALID) => {
                errors.record_as(logged_as, RDKafkaErrorCode::Authentication, ours)
            }
            ours if ours.starts_with(IAM_UNAVAILABLE) => {
                errors.record_as(logged_as, retriable, ours)
            }
            // The endpoint's response may contain anything.
            _ => errors.record_as(
                logged_as,
                retriable,
                "no token from sasl.oauthbearer.token.endpoint.url, retrying",
            ),
        }
        return;
    }
    let code = if is_refusal(reason) {
        RDKafkaErrorCode::BrokerTransportFailure
    } else {
        code_of(error)
    };
    let report = ClientReport::of_error(rebootstrap, code, &rebootstrap.explain(reason));
    errors.store(log_code(code), code, report);
}

/// Forwards a librdkafka log line at debug or trace level. Important problems also reach the error
/// callback, and the log lines repeat them for every attempt.
pub(crate) fn log(level: RDKafkaLogLevel, facility: &str, message: &str) {
    match level {
        RDKafkaLogLevel::Debug => tracing::trace!(target: "librdkafka", "{facility}: {message}"),
        _ => tracing::debug!(target: "librdkafka", "{facility}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_endpoint_s_answer_is_neither_repeated_nor_final() {
        let errors = ClientErrors::default();
        let error = KafkaError::Global(RDKafkaErrorCode::Authentication);
        record_client_error(
            &errors,
            &Rebootstrap::default(),
            &error,
            &format!("{NO_TOKEN}: {{\"echo\": \"secret\"}}"),
        );
        let (message, _) = errors.current().unwrap();
        let (code, text) = (message.code, message.text());
        assert_eq!(code, LogCode::CredentialsUnavailable);
        assert!(!text.contains("secret"), "{text}");
        assert!(errors.config_error().is_none(), "it is asked again");
    }

    #[test]
    fn only_a_broker_s_verdict_is_a_configuration_error() {
        use RDKafkaErrorCode::{Authentication, SSL};
        let handshake = |cause| {
            format!(
                "SASL PLAIN mechanism handshake failed: {cause}: broker's supported mechanisms: (n/a)"
            )
        };
        let exchange = |cause| format!("SASL authentication error: [1]: {cause}");
        let tls = |cause| format!("SSL handshake failed: {cause}");
        for (code, reason, is_final) in [
            (Authentication, exchange("Too many connects"), false),
            (Authentication, exchange("Access denied"), true),
            (
                Authentication,
                handshake("Local: Broker transport failure"),
                false,
            ),
            (Authentication, handshake("Local: Timed out"), false),
            (
                Authentication,
                handshake("Broker: Unsupported SASL mechanism"),
                true,
            ),
            (
                Authentication,
                "Disconnected: hung up from peer in state AUTH_LEGACY".to_owned(),
                false,
            ),
            (SSL, tls("SSL transport error: Broken pipe"), false),
            (SSL, tls("certificate verify failed"), true),
        ] {
            for connection in ["b1:9092/1", "GroupCoordinator: b1:9092"] {
                let context = LoggingContext::default();
                context.error(KafkaError::Global(code), &format!("{connection}: {reason}"));
                let polled = context.polled_code(&KafkaError::MessageConsumption(code));
                assert_eq!(classify(polled).0 == Class::Config, is_final, "{reason}");
                let is_stored = context.errors().config_error().is_some();
                assert_eq!(
                    is_stored,
                    is_final && connection.starts_with('b'),
                    "{reason}"
                );
            }
        }
    }

    #[test]
    fn a_protocol_that_has_worked_gets_no_advice() {
        let client = |protocol| {
            let context = LoggingContext::default();
            context.rebootstrap.set_servers("worked:1", protocol);
            context
        };
        client("PLAINTEXT").rebootstrap.record_response();
        for (code, reason, expected) in [
            (
                RDKafkaErrorCode::AllBrokersDown,
                "1/1 brokers are down",
                "1/1 brokers are down",
            ),
            (
                RDKafkaErrorCode::BrokerTransportFailure,
                "Disconnected: verify that security.protocol is correctly configured, broker might require \
                 SASL authentication (after 9ms in state UP)",
                "Disconnected (after 9ms in state UP)",
            ),
            (
                RDKafkaErrorCode::BrokerTransportFailure,
                "Disconnected: requesting ApiVersion: might be caused by incorrect security.protocol \
                 configuration (connecting to a SSL listener?) (after 1ms in state APIVERSION_QUERY)",
                "Disconnected: requesting ApiVersion (after 1ms in state APIVERSION_QUERY)",
            ),
        ] {
            let [worked, untried] = ["PLAINTEXT", "SSL"].map(|protocol| {
                let context = client(protocol);
                context.error(KafkaError::Global(code), reason);
                context.errors().latest_report().unwrap().to_string()
            });
            assert_eq!(worked, expected);
            assert!(untried.contains("security.protocol"), "{untried}");
        }
    }

    #[test]
    fn the_telling_error_is_kept_until_something_is_delivered() {
        let errors = ClientErrors::default();
        assert_eq!(errors.current(), None);
        errors.record(RDKafkaErrorCode::Authentication, "bad password");
        errors.record(RDKafkaErrorCode::AllBrokersDown, "all brokers are down");
        assert_eq!(errors.current().unwrap().0.text(), "bad password");
        assert!(errors.config_error().is_some());
        errors.record(RDKafkaErrorCode::BrokerTransportFailure, "refused");
        assert_eq!(errors.current().unwrap().0.text(), "refused");
        assert!(errors.config_error().is_none(), "it passes by itself");
        errors.clear();
        assert_eq!(errors.current(), None);
    }

    #[test]
    fn a_silent_line_is_named_where_no_error_was_heard() {
        let errors = ClientErrors::default();
        errors.record_log_line(RDKafkaLogLevel::Info, "GETPID", "acquired");
        errors.record_log_line(RDKafkaLogLevel::Debug, "FAIL", "whatever");
        assert!(errors.latest_report().is_none());
        errors.record_log_line(RDKafkaLogLevel::Warning, "REQTMOUT", "timed out");
        errors.record_log_line(RDKafkaLogLevel::Info, "FAIL", "disconnected");
        assert_eq!(errors.latest_report().unwrap().to_string(), "disconnected");
        assert_eq!(errors.current(), None, "it is no error of its own");
        errors.record(RDKafkaErrorCode::Authentication, "bad password");
        assert_eq!(errors.latest_report().unwrap().to_string(), "bad password");
        errors.clear();
        assert!(errors.latest_report().is_none());
    }
}
