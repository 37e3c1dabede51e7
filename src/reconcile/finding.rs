//! What a run found, as it is printed and kept.

use std::fmt;

use serde::Serialize;

use super::verdict::{ComparedSides, FindingClass, KeySides, VersionedState};
use crate::common::text::counted;

/// One key that differs.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct KeyFinding {
    pub(super) class: FindingClass,
    pub(super) key: String,
    #[serde(flatten)]
    pub(super) sides: KeySides,
    #[serde(skip)]
    pub(super) scope: ComparedSides,
    /// Its business row was changed within the window.
    #[serde(skip)]
    pub(super) recent: bool,
    /// A statement of the operator's has put it right.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) repaired: bool,
}

/// What a run counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RunTotals {
    /// The reconciliation.
    pub(crate) name: String,
    /// Keys that any side had within the window.
    pub(crate) keys: u64,
    /// Differences that are left.
    pub(crate) differences: u64,
    /// Keys of which nothing can be said yet.
    pub(crate) in_flight: u64,
    /// Keys without an event that last changed before the outbox cleanup's cutoff.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) unknown: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// One object of JSON.
pub(crate) fn json(of: &impl Serialize) -> String {
    // Numbers, texts and names: nothing that JSON could refuse.
    serde_json::to_string(of).unwrap_or_default()
}

/// A side by its name, and what it has.
pub(super) type Named<'a> = (&'static str, Option<&'a VersionedState>);

impl KeyFinding {
    /// The side that is right, and the one that differs from it.
    pub(super) fn differing_sides(&self) -> (Named<'_>, Named<'_>) {
        let sides = &self.sides;
        if self.class.is_of_source() {
            (
                ("business", sides.business.as_ref()),
                ("log", sides.log.as_ref()),
            )
        } else {
            (sides.right(self.scope), ("read", sides.read.as_ref()))
        }
    }
}

impl fmt::Display for KeyFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (right, wrong) = self.differing_sides();
        write!(
            f,
            "{:<16}{}  {} {}, {} {}{}",
            self.class.label(),
            Line(&self.key),
            right.0,
            Shown(right.1),
            wrong.0,
            Shown(wrong.1),
            if self.repaired { " (repaired)" } else { "" }
        )
    }
}

impl fmt::Display for RunTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = counted(self.keys, "key", "keys");
        let differences = counted(self.differences, "difference", "differences");
        write!(f, "{keys}, {differences}, {} in flight", self.in_flight)?;
        match self.unknown {
            0 => Ok(()),
            unknown => write!(f, ", {unknown} unknown (older than the outbox cleanup)"),
        }
    }
}

struct Shown<'a>(Option<&'a VersionedState>);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(entry) = self.0 else {
            return f.write_str("none");
        };
        if let Some(version) = entry.version {
            write!(f, "v{version} ")?;
        }
        Line(entry.state.as_deref().unwrap_or("gone")).fmt(f)
    }
}

/// Text that stays on its line.
struct Line<'a>(&'a str);

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in self.0.split_inclusive(char::is_control) {
            let text = part.trim_end_matches(char::is_control);
            write!(f, "{text}{}", part[text.len()..].escape_debug())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_2(state: Option<&str>) -> Option<VersionedState> {
        Some(VersionedState {
            version: Some(2),
            state: state.map(str::to_owned),
        })
    }

    fn finding(
        class: FindingClass,
        log: Option<VersionedState>,
        read: Option<VersionedState>,
    ) -> KeyFinding {
        KeyFinding {
            recent: true,
            class,
            key: "L-1\n".to_owned(),
            sides: KeySides {
                business: version_2(Some("RETURNED")),
                log,
                read,
            },
            scope: ComparedSides {
                log: true,
                read: true,
            },
            repaired: false,
        }
    }

    #[test]
    fn a_finding_is_one_line_with_the_two_sides_that_differ() {
        let gone = finding(FindingClass::MismatchWrite, version_2(None), None);
        assert_eq!(
            gone.to_string(),
            "MISMATCH_WRITE  L-1\\n  business v2 RETURNED, log v2 gone"
        );
        let mut lost = finding(FindingClass::MismatchRead, None, None);
        lost.repaired = true;
        assert_eq!(
            lost.to_string(),
            "MISMATCH_READ   L-1\\n  business v2 RETURNED, read none (repaired)"
        );
        assert_eq!(
            json(&lost),
            "{\"class\":\"MISMATCH_READ\",\"key\":\"L-1\\n\",\"business\":{\"version\":2,\"state\":\"RETURNED\"},\
             \"log\":null,\"read\":null,\"repaired\":true}"
        );
    }

    #[test]
    fn one_is_not_many() {
        let totals = RunTotals {
            name: "loans".to_owned(),
            keys: 1,
            differences: 1,
            in_flight: 0,
            unknown: 0,
        };
        assert_eq!(totals.to_string(), "1 key, 1 difference, 0 in flight");
    }
}
