//! What a command prints to stderr unless a log is asked for: warnings, notes and progress, without
//! timestamps and module paths.

use std::fmt;

use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Registry;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use super::codes::LibraryCodes;
use super::format::LogFormat;
use super::queue::LogWriter;
use super::subscriber::{EscapedFields, FILTER_VARIABLE, may_be_shown};
use crate::common::error::Failure;
use crate::common::log::{NOTE, PROGRESS};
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
        match metadata.name() {
            NOTE => write!(writer, "note: ")?,
            PROGRESS => {}
            _ => write!(writer, "{} ", metadata.level())?,
        }
        context
            .field_format()
            .format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}
