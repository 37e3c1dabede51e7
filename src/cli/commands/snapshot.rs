//! `walpost snapshot`: starts, stops or lists the incremental snapshots of a running connector.

use serde::Serialize;
use serde_json::json;

use super::connector_api::{ConnectorApi, TableSelection};
use super::process;
use super::snapshot_keys::snapshot_keys;
use super::snapshot_wait::wait_for_all;
use crate::admin::named_keys::OmittedKeys;
use crate::cli::report::Report;
use crate::cli::snapshot::Snapshot;
use crate::common::diagnostic::Layout;
use crate::common::error::Failure;
use crate::observability::{InitialLoad, SnapshotPhase, TableSnapshot};
use crate::worker::http::snapshot_bodies::{Listing, Receipt};

/// The exit code if a table is refused, or its snapshot has not completed.
const INCOMPLETE: u8 = 3;

/// What the command has done or found. Its JSON has the same members for all options.
#[derive(Debug, Default, Serialize)]
pub(super) struct Outcome {
    #[serde(skip)]
    pub(super) text: String,
    #[serde(skip)]
    pub(super) is_incomplete: bool,
    pub(super) message: Option<String>,
    /// The tables whose snapshots were queued or stopped.
    pub(super) tables: Vec<String>,
    pub(super) refused: Vec<String>,
    pub(super) omitted: OmittedKeys,
    pub(super) initial_load: Option<InitialLoad>,
    pub(super) snapshots: Vec<TableSnapshot>,
}

impl Outcome {
    pub(super) fn of_listing(listing: Listing) -> Self {
        let mut text = render_load(listing.initial_load.as_ref());
        if !listing.snapshots.is_empty() || text.is_empty() {
            text += &render(&listing.snapshots);
        }
        Self {
            text,
            initial_load: listing.initial_load,
            snapshots: listing.snapshots,
            ..Self::default()
        }
    }

    /// Ends the text with `message`.
    pub(super) fn with_message(mut self, message: String) -> Self {
        self.text += &Layout::stdout().paragraph(0, &message);
        self.message = Some(message);
        self
    }
}

pub(crate) async fn snapshot(options: &Snapshot) -> Result<Report, Failure> {
    let process = process::for_one_connector(&options.connector, &options.listener).await?;
    let api = process.api(&options.connector)?;
    let outcome = match &options.keys {
        Some(path) => snapshot_keys(&api, options, path).await?,
        None if options.stop || !options.tables.is_empty() => request(&api, options).await?,
        None if options.wait => wait_for_all(async || api.snapshot_listing().await).await?,
        None => Outcome::of_listing(api.snapshot_listing().await?),
    };
    let mut json = json!(outcome);
    json["connector"] = api.connector().into();
    Ok(Report {
        text: outcome.text,
        json,
        code: if outcome.is_incomplete { INCOMPLETE } else { 0 },
    })
}

async fn request(api: &ConnectorApi, options: &Snapshot) -> Result<Outcome, Failure> {
    let selection = TableSelection {
        tables: options.tables.clone(),
        condition: options.condition.clone(),
        ..TableSelection::default()
    };
    let route = if options.stop {
        "snapshots/stop"
    } else {
        "snapshots"
    };
    let receipt: Receipt = api.post(route, &selection).await?.into_body()?;
    let mut outcome = Outcome {
        is_incomplete: !receipt.refused.is_empty(),
        tables: receipt.tables,
        refused: receipt.refused,
        ..Outcome::default()
    }
    .with_message(receipt.message);
    if options.wait {
        outcome.snapshots = api.wait_for_snapshots(&outcome.tables).await?;
        let mut states = outcome.snapshots.iter().map(|it| it.state);
        outcome.is_incomplete |= states.any(|state| state != SnapshotPhase::Completed);
        outcome.text += &render(&outcome.snapshots);
    }
    Ok(outcome)
}

/// Returns a line for an incremental initial snapshot, if there is one.
pub(super) fn render_load(load: Option<&InitialLoad>) -> String {
    let Some(load) = load else {
        return String::new();
    };
    format!(
        "initial snapshot  {}  {} rows  {} of {} tables\n",
        load.state.label(),
        load.rows,
        load.tables_done,
        load.tables
    )
}

pub(super) fn render(snapshots: &[TableSnapshot]) -> String {
    if snapshots.is_empty() {
        return "no incremental snapshots\n".to_owned();
    }
    let lines = snapshots.iter().map(|it| {
        let deletes = match it.deletes {
            0 => String::new(),
            count => format!(", {count} deletes"),
        };
        let state = it.state.label();
        let cause = it.cause.as_deref().unwrap_or_default();
        let text = format!("{}  {state}  {} rows{deletes}  {cause}", it.table, it.rows);
        Layout::PIPE.item(0, text.trim_end())
    });
    lines.collect()
}
