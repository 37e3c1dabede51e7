//! The result of a shadow run.
//!
//! An event counts as `not_compared` if it was read at the memory limit while the live connector was stalled,
//! or if walpost would not publish it and either the event or the live records have no id. So does a live
//! record that may belong to an omitted table.
//!
//! `--show-values` prints one event per cause, and only if its record is at most 1 MiB.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};

use super::causes::Cause;
use super::fingerprint::Fingerprint;
use crate::common::diagnostic::{Diagnostic, Layout};
use crate::common::error::Class;
use crate::common::text::{line, some_of};

const SAMPLES: usize = 5;

/// Causes name topics and headers, which come from data.
const GROUPS_MAX: usize = 100;

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) identical: u64,
    pub(super) different: u64,
    pub(super) missing: u64,
    pub(super) duplicates: u64,
    /// Read while the memory limit was reached, unpublished and without an id, or possibly of an omitted table.
    pub(super) not_compared: u64,
    /// The live connector had not reached them when the run ended.
    pub(super) pending: u64,
    /// Filtered, or poison under `errors.tolerance=all`.
    pub(super) not_published: u64,
    /// What differs by nature.
    pub(super) ignored: BTreeSet<&'static str>,
    /// Checks that could not be applied.
    pub(super) unchecked: Vec<String>,
    /// They can affect events that the window lacks, so they are no findings of the comparison.
    #[serde(skip)]
    pub(super) changed_defaults: Vec<Diagnostic>,
    #[serde(skip)]
    groups: BTreeMap<Cause, Group>,
}

#[derive(Debug, Default)]
struct Group {
    events: u64,
    ids: Vec<String>,
    /// Our record and the live one.
    example: Option<[Value; 2]>,
}

/// The first few names, and how many more there are.
pub(super) fn sample(names: &BTreeSet<String>) -> String {
    some_of(names, SAMPLES)
}

impl Report {
    /// Adds `events` to the group of `cause`, with one sample.
    fn group(&mut self, mut cause: Cause, id: &str, events: u64) -> &mut Group {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&cause) {
            cause = Cause::new("further causes", "fix the others and run again");
        }
        let group = self.groups.entry(cause).or_default();
        group.events += events;
        if group.ids.len() < SAMPLES {
            group.ids.push(id.to_owned());
        }
        group
    }

    /// Adds events of which only their place is known.
    pub(super) fn explain_many(&mut self, cause: Cause, place: &str, events: u64) {
        self.group(cause, place, events);
    }

    /// Adds an event to the group of `cause`; `pair` is our record and the live one.
    pub(super) fn explain(&mut self, cause: Cause, id: &str, pair: Option<[&Fingerprint; 2]>) {
        let group = self.group(cause, id, 1);
        if group.example.is_none()
            && let Some([Some(ours), Some(live)]) =
                pair.map(|pair| pair.map(|one| one.content.as_deref()))
        {
            group.example =
                Some([ours, live].map(|json| serde_json::from_str(json).unwrap_or_default()));
        }
    }

    /// Adds a difference that concerns no single event.
    pub(super) fn note(&mut self, cause: Cause) {
        self.groups.entry(cause).or_default();
    }

    pub(super) fn has_findings(&self) -> bool {
        !self.groups.is_empty()
    }

    fn is_incomplete(&self) -> bool {
        self.not_compared + self.pending > 0
    }

    pub(super) fn exit_code(&self) -> u8 {
        match (self.has_findings(), self.identical) {
            (true, _) => Class::Gap.exit_code(),
            (false, 0) => Class::Retriable.exit_code(),
            (false, _) if self.is_incomplete() => Class::Retriable.exit_code(),
            (false, _) => 0,
        }
    }

    pub(super) fn json(&self) -> String {
        let groups = self.groups.iter().map(|(cause, group)| {
            let mut object = json!(cause);
            object["events"] = json!(group.events);
            object["sample_ids"] = json!(group.ids);
            if let Some([ours, live]) = &group.example {
                object["example"] = json!({ "walpost": ours, "live": live });
            }
            object
        });
        let mut report = json!(self);
        report["differences"] = groups.collect();
        let notices = self.changed_defaults.iter();
        report["changed_defaults"] = notices.map(Diagnostic::to_string).collect();
        line(&report.to_string())
    }

    pub(super) fn text(&self) -> String {
        let layout = Layout::stdout();
        let mut text = String::new();
        for (name, count, note) in [
            ("identical", self.identical, ""),
            ("different", self.different, ""),
            ("missing", self.missing, ""),
            ("duplicates", self.duplicates, ""),
            (
                "not compared",
                self.not_compared,
                "  (the live connector lags too far, the event has no id, or its table is uncertain)",
            ),
            (
                "pending",
                self.pending,
                "  (the live connector had not reached them)",
            ),
            (
                "not published",
                self.not_published,
                "  (filtered, or tolerated poison)",
            ),
        ] {
            if count > 0 || note.is_empty() {
                text += &line(&format!("{name:<14}{count:>9}{note}"));
            }
        }
        for (cause, group) in &self.groups {
            text.push('\n');
            text += &layout.item(0, &cause.cause);
            if group.events > 0 {
                let ids = group.ids.join(", ");
                text += &layout.item(2, &format!("events   {}, such as {ids}", group.events));
            }
            text += &layout.item(2, &format!("remedy   {}", cause.remedy));
            text += &layout.steps(2, &cause.steps);
            if let Some([ours, live]) = &group.example {
                text += &line(&format!("  live     {live}"));
                text += &line(&format!("  walpost  {ours}"));
            }
        }
        text.push('\n');
        for notice in &self.changed_defaults {
            text += &layout.diagnostic("changed default: ", notice);
        }
        for what in &self.ignored {
            text += &layout.item(0, &format!("ignored: {what}"));
        }
        for what in &self.unchecked {
            text += &layout.item(0, &format!("not checked: {what}"));
        }
        if !self.has_findings() && self.is_incomplete() {
            text += &layout.item(
                0,
                "not every event was compared; see what was not checked, or run again with --for and a longer --grace",
            );
        } else if !self.has_findings() && self.identical == 0 {
            text += &layout.item(
                0,
                "nothing was compared; run again while the application writes events",
            );
        }
        text
    }
}
