//! The options of `preview` and `shadow`.

use std::time::Duration;

use crate::dry_run::{PreviewRequest, ShadowRequest};
use clap::{Args, value_parser};

use super::{OneFile, OutputFormat};

pub(super) const SHADOW_CODES: &str = "\
Exit codes:
  0  all events were compared, and the switch would change nothing
  1  internal error: please report it
  2  configuration error, also one that would stop `walpost run`, or a missing permission
  3  an event is different or missing, or the switch would change something else
  5  no event or not every event was compared, or Postgres or Kafka became unreachable";

#[derive(Debug, Args)]
pub(crate) struct Preview {
    #[command(flatten)]
    pub(crate) file: OneFile,
    /// Number of rows [default: 10, or no limit with --follow].
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    rows: Option<u64>,
    /// Print new events from a temporary slot. Needs the publication and the replication privilege.
    #[arg(long)]
    follow: bool,
    /// Output format.
    #[arg(long, default_value = "text")]
    format: OutputFormat,
}

#[derive(Debug, Args)]
pub(crate) struct Shadow {
    #[command(flatten)]
    pub(crate) file: OneFile,
    /// Compare the events committed during this time, such as `10m` [default: until Ctrl-C].
    #[arg(long = "for", value_name = "DURATION", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Compare at most this many events.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    events: Option<u64>,
    /// How long to wait for the live connector afterwards, before events count as missing.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    grace: Duration,
    /// Print both records of one event per cause, including keys and values.
    #[arg(long)]
    show_values: bool,
    /// Output format.
    #[arg(long, default_value = "text")]
    format: OutputFormat,
}

impl Preview {
    pub(crate) fn request(&self) -> PreviewRequest {
        PreviewRequest {
            rows: self.rows,
            follow: self.follow,
            json: self.format == OutputFormat::Json,
        }
    }
}

impl Shadow {
    pub(crate) fn request(&self) -> ShadowRequest {
        ShadowRequest {
            duration: self.duration,
            events: self.events,
            grace: self.grace,
            show_values: self.show_values,
            json: self.format == OutputFormat::Json,
        }
    }
}
