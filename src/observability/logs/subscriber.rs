//! Log lines: to stderr, as text or as one JSON object each.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::thread;

use tracing::field::{Field, Visit};
use tracing::{Level, Metadata};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{EnvFilter, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use super::codes::{self, LibraryCodes};
use super::console::uses_colour;
use super::format::LogFormat;
use super::loggers;
use super::queue::{self, LogWriter};
use crate::common::decoding::check_variables;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::redact::{RedactedLines, redact};
use crate::common::text::escape_line;

/// The environment variable for a log filter in the syntax of `tracing`. It overrides
/// `--log-level`.
pub(super) const FILTER_VARIABLE: &str = "WALPOST_LOG";

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Sends all log lines of the process to stderr, librdkafka's among them at their own levels.
/// `WALPOST_LOG` wins over `level`; without either the level is `info`.
///
/// # Errors
/// `Config`: the level or the filter is not valid. `Internal`: called twice.
pub(crate) fn init_logging(level: Option<&str>, format: LogFormat) -> Result<(), Failure> {
    codes::set_format(format);
    check_variables(FILTER_VARIABLE).map_err(Failure::config)?;
    let variable = std::env::var(FILTER_VARIABLE).ok();
    let filter = filter(level, variable.as_deref())?;
    let initial = filter.clone();
    let (filter, handle) = reload::Layer::new(filter);
    // Also turns on the bridge from the `log` crate, through which librdkafka's lines arrive.
    Registry::default()
        .with(line_layer(format, || RedactedLines(LogWriter)))
        .with(filter)
        .with(filter_fn(may_be_shown))
        .try_init()
        .map_err(|error| Failure::internal("start logging").caused_by(error))?;
    let reload = move |filter| {
        // The log lasts as long as the process.
        let _ = handle.reload(filter);
    };
    loggers::begin(&initial, Box::new(reload));
    Ok(())
}

/// Starts a thread that writes the log from now on, including panics. Call
/// [`flush_log`](crate::observability::flush_log) before exiting.
///
/// # Errors
/// `Internal`: the thread cannot be started.
pub(crate) fn queue_logs() -> Result<(), Failure> {
    queue::start_writer()?;
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Logs a panic through the log queue, because the default panic hook would block on a full stderr.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let backtrace = Backtrace::capture();
    let mut text = format!(
        "thread '{}' {panic}\n",
        thread.name().unwrap_or("<unnamed>")
    );
    if backtrace.status() == BacktraceStatus::Captured {
        text += &backtrace.to_string();
    }
    codes::log_fatal(LogCode::Panic, &redact(&text));
    // The panic may end the process.
    queue::flush_briefly();
}

fn line_layer<W>(format: LogFormat, writer: W) -> Box<dyn Layer<Registry> + Send + Sync>
where
    W: for<'writer> MakeWriter<'writer> + Send + Sync + 'static,
{
    let layer = fmt::layer::<Registry>().with_writer(writer);
    match format {
        LogFormat::Text => Box::new(
            layer
                .fmt_fields(EscapedFields)
                .with_ansi(uses_colour())
                .map_event_format(|inner| LibraryCodes { inner, format }),
        ),
        LogFormat::Json => Box::new(
            layer
                .json()
                .flatten_event(true)
                .map_event_format(|inner| LibraryCodes { inner, format }),
        ),
    }
}

/// Escapes control characters in the message and the fields, so that a name can neither forge a log
/// line nor control a terminal.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        // The message comes first, also if it is given as a field after the others.
        let mut message = String::new();
        let mut others = String::new();
        fields.record(&mut MessageApart {
            message: DefaultVisitor::new(Writer::new(&mut message), true),
            others: DefaultVisitor::new(Writer::new(&mut others), true),
        });
        let separator = if message.is_empty() || others.is_empty() {
            ""
        } else {
            " "
        };
        let text = format!("{message}{separator}{others}");
        // A secret with a line break would not be recognized once it is escaped.
        writer.write_str(&escape_line(&redact(&text)))
    }
}

/// Formats the message of an event apart from its other fields.
struct MessageApart<'a> {
    message: DefaultVisitor<'a>,
    others: DefaultVisitor<'a>,
}

impl<'a> MessageApart<'a> {
    fn visitor_of(&mut self, field: &Field) -> &mut DefaultVisitor<'a> {
        match field.name() {
            "message" => &mut self.message,
            _ => &mut self.others,
        }
    }
}

impl Visit for MessageApart<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.visitor_of(field).record_str(field, value);
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.visitor_of(field).record_error(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.visitor_of(field).record_debug(field, value);
    }
}

/// Builds the log filter from `WALPOST_LOG` (`variable`), or else from `level`. A bare level
/// applies to walpost and librdkafka; other libraries stay at `warn`, because their debug output is
/// too detailed.
fn filter(level: Option<&str>, variable: Option<&str>) -> Result<EnvFilter, Failure> {
    if let Some(text) = variable.filter(|text| !text.trim().is_empty()) {
        // `EnvFilter` does not ignore the spaces around a directive.
        let directives: Vec<&str> = text.split(',').map(str::trim).collect();
        return EnvFilter::builder()
            .parse(directives.join(","))
            .map_err(|error| {
                Failure::config(format!(
                    "read the log filter {FILTER_VARIABLE}={text}: use for example info or \
                 walpost=debug,librdkafka=info"
                ))
                .caused_by(error)
            });
    }
    let level = level.unwrap_or("info").to_ascii_lowercase();
    if !LEVELS.contains(&level.as_str()) {
        return Err(Failure::config(format!(
            "read the log level \"{level}\": use one of {}",
            LEVELS.join(", ")
        )));
    }
    EnvFilter::builder()
        .parse(match level.as_str() {
            "off" | "error" => level,
            _ => format!("warn,walpost={level},librdkafka={level}"),
        })
        .map_err(|error| Failure::internal("build the log filter").caused_by(error))
}

/// Whether a log event may be written, whatever the filter. The Postgres client's lines below
/// `warn` may not, because its statement parameters and server notices can contain row data.
pub(super) fn may_be_shown(metadata: &Metadata<'_>) -> bool {
    // It logs URLs and responses of credential endpoints; its errors reach us as values.
    if metadata.target().starts_with("reqsign") {
        return false;
    }
    !metadata.target().starts_with("tokio_postgres") || *metadata.level() <= Level::WARN
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing::subscriber::with_default;

    use super::*;
    use crate::common::log::warn;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn logged(level: Option<&str>, variable: Option<&str>, write: impl FnOnce()) -> String {
        logged_in(LogFormat::Json, filter(level, variable).unwrap(), write)
    }

    fn logged_in(format: LogFormat, filter: EnvFilter, write: impl FnOnce()) -> String {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = Registry::default()
            .with(line_layer(format, move || writer.clone()))
            .with(filter)
            .with(filter_fn(may_be_shown));
        with_default(subscriber, write);
        let bytes = lines.0.lock().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn a_level_concerns_us_and_librdkafka_but_not_the_libraries_below() {
        let text = logged(Some("debug"), None, || {
            tracing::debug!(target: "walpost::source", "ours");
            tracing::debug!(target: "librdkafka", "kafka's");
            tracing::info!(target: "hyper", "hyper's");
        });
        assert!(text.contains("ours") && text.contains("kafka's"), "{text}");
        assert!(!text.contains("hyper's"), "{text}");
    }

    #[test]
    fn the_variable_wins_over_the_level() {
        let text = logged(Some("trace"), Some("walpost=warn"), || {
            tracing::info!(target: "walpost::source", "quiet");
            tracing::warn!(target: "walpost::source", "loud");
        });
        assert!(text.contains("loud") && !text.contains("quiet"), "{text}");
    }

    #[test]
    fn a_filter_selects_a_module_and_its_children_despite_spaces() {
        for filter in [
            "info,walpost::source=debug",
            " info, walpost::source=debug ",
        ] {
            let text = logged(None, Some(filter), || {
                tracing::debug!(target: "walpost::source::slot", "selected");
                tracing::debug!(target: "walpost::sink", "other");
            });
            assert!(
                text.contains("selected") && !text.contains("other"),
                "{text}"
            );
        }
    }

    #[test]
    fn statement_parameters_and_notices_of_the_postgres_client_never_show() {
        let text = logged(None, Some("trace,tokio_postgres::query=trace"), || {
            tracing::debug!(target: "tokio_postgres::query", "parameters: [secret]");
            tracing::info!(target: "tokio_postgres::connection", "NOTICE: secret");
        });
        assert_eq!(text, "");
    }

    #[test]
    fn a_json_line_is_one_object_with_fields_at_the_top() {
        let text = logged(None, None, || {
            tracing::info!(target: "walpost", slot = "orders", "streaming");
        });
        let line: serde_json::Value = serde_json::from_str(text.trim_end()).unwrap();
        assert_eq!(line["message"], "streaming");
        assert_eq!(line["slot"], "orders");
        assert_eq!(line["level"], "INFO");
    }

    #[test]
    fn our_warnings_and_those_of_libraries_have_one_code_in_both_formats() {
        let write = || {
            warn!(LogCode::SlotMissing, slot = "orders", "ours");
            tracing::error!(target: "opentelemetry", "a library's");
            tracing::info!("streaming");
        };
        let json = logged(None, None, write);
        let lines: Vec<serde_json::Value> = json
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(lines[0]["code"], "slot_missing");
        assert_eq!(lines[0]["target"], module_path!());
        assert_eq!(lines[1]["code"], "library_message");
        assert_eq!(json.matches("code").count(), 2, "{json}");

        let text = logged_in(LogFormat::Text, filter(None, None).unwrap(), write);
        assert!(text.contains("ours code=\"slot_missing\" slot="), "{text}");
        assert!(text.contains("'s code=\"library_message\"\n"), "{text}");
        assert_eq!(text.matches("code").count(), 2, "{text}");
    }

    #[test]
    fn a_wrong_level_or_filter_is_a_configuration_error_that_names_it() {
        let error = filter(Some("loud"), None).unwrap_err();
        assert_eq!(error.class(), crate::common::error::Class::Config);
        assert!(error.to_string().contains("loud"), "{error}");
        let error = filter(None, Some("walpost=loud")).unwrap_err();
        assert_eq!(error.class(), crate::common::error::Class::Config);
        assert!(error.to_string().contains("WALPOST_LOG"), "{error}");
    }
}
