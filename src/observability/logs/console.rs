//! What a command prints to stderr unless a log is asked for: warnings, notes and progress, without
//! timestamps and module paths, and the error that ends it.

use std::error::Error;
use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Registry;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use super::codes::{LibraryCodes, log_fatal, log_format};
use super::format::LogFormat;
use super::queue::{LogWriter, write_log};
use super::subscriber::{EscapedFields, FILTER_VARIABLE, may_be_shown};
use crate::common::diagnostic::{Diagnostic, Layout};
use crate::common::error::Failure;
use crate::common::log::{LogCode, NOTE, PROGRESS};
use crate::common::redact::RedactedLines;

/// Whether the environment asks for a log.
pub(crate) fn has_log_filter() -> bool {
    std::env::var(FILTER_VARIABLE).is_ok_and(|text| !text.trim().is_empty())
}

/// Takes the place of [`init_logging`](super::subscriber::init_logging).
///
/// # Errors
/// `Internal`: logging has been started before.
pub(crate) fn init_console(shows_progress: bool) -> Result<(), Failure> {
    let lines = tracing_subscriber::fmt::layer::<Registry>()
        .with_writer(|| RedactedLines(LogWriter))
        .with_ansi(false)
        .fmt_fields(EscapedFields)
        .event_format(LibraryCodes {
            inner: ConsoleFormat,
            format: LogFormat::Text,
        });
    let filter = filter_fn(move |metadata| is_shown(metadata, shows_progress));
    Registry::default()
        .with(lines)
        .with(filter.with_max_level_hint(LevelFilter::INFO))
        .try_init()
        .map_err(|error| Failure::internal("start logging").caused_by(error))
}

fn is_shown(metadata: &Metadata<'_>, shows_progress: bool) -> bool {
    match metadata.name() {
        NOTE => true,
        PROGRESS => shows_progress,
        _ => *metadata.level() <= Level::WARN && may_be_shown(metadata),
    }
}

struct ConsoleFormat;

impl<S, N> FormatEvent<S, N> for ConsoleFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let prefix = match metadata.name() {
            NOTE => "note: ".to_owned(),
            PROGRESS => String::new(),
            _ => format!("{} ", metadata.level()),
        };
        let mut diagnostic = Diagnostic::default();
        if let Some(parts) = fields.diagnostic.filter(Diagnostic::has_parts) {
            diagnostic = parts;
            if let Some(code) = fields.code {
                write!(diagnostic.summary, " code={code:?}")?;
            }
        } else {
            let summary = Writer::new(&mut diagnostic.summary);
            context.field_format().format_fields(summary, event)?;
        }
        writer.write_str(&Layout::stderr().diagnostic(&prefix, &diagnostic))
    }
}

/// The fields of an event that decide its layout.
#[derive(Default)]
struct Fields {
    code: Option<String>,
    diagnostic: Option<Diagnostic>,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "code" {
            self.code = Some(value.to_owned());
        }
    }

    fn record_error(&mut self, _: &Field, value: &(dyn Error + 'static)) {
        self.diagnostic = value.downcast_ref().cloned();
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

/// Whether stderr is a terminal whose user has not turned colours off.
pub(super) fn uses_colour() -> bool {
    let is_turned_off = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    io::stderr().is_terminal() && !is_turned_off && !is_dumb
}

/// Prints the error that ends a command. Only its label has a colour.
pub(crate) fn print_error(code: LogCode, diagnostic: &Diagnostic) {
    let label = format!("error[{}]", code.name());
    let mut text = Layout::stderr().diagnostic(&format!("{label}: "), diagnostic);
    if uses_colour() {
        text = text.replacen(&label, &format!("\x1b[1;31m{label}\x1b[0m"), 1);
    }
    write_log(text.as_bytes());
}

/// Reports the error that ends `run`, as any command does. Only a log in JSON gets a record instead.
pub(crate) fn print_run_error(code: LogCode, diagnostic: &Diagnostic) {
    match log_format() {
        LogFormat::Text => print_error(code, diagnostic),
        LogFormat::Json => log_fatal(code, &format!("error: {diagnostic}")),
    }
}

/// Lays out a logged error again for a person who watches the log on a terminal. Its log record has one line, from
/// which a step is hard to copy.
pub(crate) fn repeat_on_terminal(code: LogCode, diagnostic: &Diagnostic) {
    if diagnostic.has_parts() && io::stderr().is_terminal() && log_format() == LogFormat::Text {
        print_error(code, diagnostic);
    }
}
