//! `walpost preview`: prints the records that rows would become.

use std::time::Duration;

use serde_json::{Value, json};

use super::display::{self, text};
use super::listing::stored_listing;
use super::rows::Rows;
use super::{Prediction, Router, poison_reason};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::log::{LogCode, note, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::common::text::line;
use crate::config::{Config, SourceConnector};
use crate::records::route_table;
use crate::source::{LastListing, Server, SnapshotReader, TemporaryStream};

const DEFAULT_ROWS: u64 = 10;

/// The options of `walpost preview`.
#[derive(Debug, Clone, Default)]
pub(crate) struct PreviewRequest {
    /// How many rows to print; by default 10, or no limit with `follow`.
    pub(crate) rows: Option<u64>,
    /// Read new events from a temporary slot instead of the table.
    pub(crate) follow: bool,
    /// Print one JSON object per line.
    pub(crate) json: bool,
}

/// Passes each row's record to `output`. May be cancelled at any point.
///
/// # Errors
/// Postgres is unreachable, or the outbox cannot be read.
pub(crate) async fn preview(
    config: &Config,
    request: &PreviewRequest,
    output: impl Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let connector = config.single_source("preview")?;
    let mut router = Router::connect(connector, "preview", std::time::Duration::ZERO).await?;
    let connector = connector.at(router.session.host());
    let default = if request.follow {
        u64::MAX
    } else {
        DEFAULT_ROWS
    };
    let mut printer = Printer {
        remaining: request.rows.unwrap_or(default),
        json: request.json,
        output: &output,
    };
    let listing = stored_listing(&router.session, &config.worker, &connector).await;
    let decisions = listing.decisions(&router.session, &connector, route_table);
    router.decisions = Box::pin(decisions).await?;
    if request.follow {
        follow(&connector, &listing, &mut router, &mut printer).await
    } else {
        read_tables(&connector, &listing, &mut router, &mut printer).await
    }
}

async fn read_tables(
    connector: &SourceConnector,
    listing: &LastListing,
    router: &mut Router,
    printer: &mut Printer<'_>,
) -> Result<(), Failure> {
    // Only a change event shows its row's LSN, and asking for one needs logical replication on Aurora.
    let lsn = match connector.change_events {
        Some(_) => Server::new(&router.session).flushed_position().await.ok(),
        None => None,
    };
    let at = ResumePoint::slot_start(lsn.unwrap_or(Lsn::MIN));
    let mut reader = SnapshotReader::start(&connector.database, connector, None, at).await?;
    if reader.progress().tables_total == 0 {
        return Err(Failure::config(format!(
            "no table of database {:?} matches table.include.list; for logical messages use --follow",
            connector.database.dbname
        ))
        .coded(LogCode::TableMissing));
    }
    let losses = listing.losses(&router.session, connector, route_table);
    let withheld = Vec::from_iter(losses.await?.iter().map(|loss| loss.sender));
    let left_out = reader.leave_out(&withheld);
    for table in &left_out {
        let warning = Diagnostic::new(format!(
            "{table} is left out, because a mask or filter no longer applies to it"
        ))
        .step(Step::walpost("Show the cause and its remedy", &["check"]));
        warn!(LogCode::TableWithheld, message = warning.as_field());
    }
    // Thousands of empty tables may precede the rows. An empty outbox is still checked for its columns.
    reader.omits_empty_tables = connector.change_events.is_some();
    reader.ignores_rewrites = true;
    let mut reader = Rows::new(reader, connector).await?;
    while printer.remaining > 0 && reader.ask().await? {
        match reader.next_event()? {
            Some((event, details)) => printer.print(router.route(event, &details).await?)?,
            None => reader.fill().await?,
        }
    }
    // A table that is left out may well have rows.
    if reader.progress().rows == 0 && left_out.is_empty() {
        note!("there are no rows; if they are deleted at once, use --follow");
    }
    reader.close().await;
    Ok(())
}

async fn follow(
    connector: &SourceConnector,
    listing: &LastListing,
    router: &mut Router,
    printer: &mut Printer<'_>,
) -> Result<(), Failure> {
    let session = &router.session;
    let mut stream =
        TemporaryStream::open(session, connector, route_table, "preview", None, listing).await?;
    while printer.remaining > 0 {
        match stream.next_with_details()? {
            Some((event, details)) => printer.print(router.route(event, &details).await?)?,
            None => stream.fill(Duration::from_millis(500)).await?,
        }
    }
    Ok(())
}

struct Printer<'a> {
    remaining: u64,
    json: bool,
    output: &'a dyn Fn(&str) -> Result<(), Failure>,
}

impl Printer<'_> {
    /// Prints all records of one row.
    fn print(&mut self, predictions: Vec<Prediction>) -> Result<(), Failure> {
        let objects: Vec<Value> = predictions.into_iter().filter_map(object).collect();
        self.remaining -= u64::from(!objects.is_empty());
        objects.iter().try_for_each(|object| {
            (self.output)(&if self.json {
                line(&object.to_string())
            } else {
                paragraph(object)
            })
        })
    }
}

fn object(prediction: Prediction) -> Option<Value> {
    Some(match prediction {
        Prediction::Publish(record, ..) => display::record(&record),
        Prediction::Poison(poison) | Prediction::Rejected(poison) => {
            json!({ "id": poison.event_id, "table": poison.table, "poison": poison_reason(&poison) })
        }
        Prediction::Filtered(id) => {
            json!({ "id": id, "dropped": "by a Filter, a predicate or another of the transforms" })
        }
        Prediction::Unread(_) | Prediction::Omitted(_) | Prediction::Skipped => return None,
    })
}

fn paragraph(object: &Value) -> String {
    let mut paragraph = String::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        let shown = match (name.as_str(), value) {
            ("partition", Value::Null) => continue,
            (_, Value::Array(headers)) => {
                let pair = |header: &Value| {
                    format!("{}={}", text(&header["name"]), text(&header["value"]))
                };
                headers.iter().map(pair).collect::<Vec<_>>().join(", ")
            }
            _ => text(value),
        };
        paragraph += &line(&format!("{name:<11}{shown}"));
    }
    paragraph + "\n"
}
