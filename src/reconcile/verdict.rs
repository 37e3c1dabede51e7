//! What is to be said of one key, from what each side has of it. Pure: no server, no clock.

use std::cmp::Ordering;

use serde::Serialize;

/// What one side has of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct VersionedState {
    /// The aggregate's version, where the side knows versions.
    pub(super) version: Option<i64>,
    /// `None`: the side says that it is gone.
    pub(super) state: Option<String>,
}

impl VersionedState {
    /// A row that says neither version nor state says no more than a missing one.
    fn says_something(&self) -> bool {
        self.version.is_some() || self.state.is_some()
    }
}

/// What all sides have of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct KeySides {
    pub(super) business: Option<VersionedState>,
    pub(super) log: Option<VersionedState>,
    pub(super) read: Option<VersionedState>,
}

/// Which sides are compared with the business rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ComparedSides {
    pub(super) log: bool,
    pub(super) read: bool,
}

/// What a finding says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum FindingClass {
    /// The log has nothing for a business row, or only an earlier version.
    MissingEvent,
    /// The log has an aggregate that the business side lacks.
    OrphanEvent,
    /// Business row and log contradict each other.
    MismatchWrite,
    /// The read model is wrong, and nothing will put it right.
    MismatchRead,
    /// The read model is behind, and what it lacks may still come.
    InFlight,
}

impl FindingClass {
    /// Every class, for metrics that start at 0.
    pub(crate) const ALL: [FindingClass; 5] = [
        FindingClass::MissingEvent,
        FindingClass::OrphanEvent,
        FindingClass::MismatchWrite,
        FindingClass::MismatchRead,
        FindingClass::InFlight,
    ];

    /// As it is printed.
    pub(crate) fn label(self) -> &'static str {
        match self {
            FindingClass::MissingEvent => "MISSING_EVENT",
            FindingClass::OrphanEvent => "ORPHAN_EVENT",
            FindingClass::MismatchWrite => "MISMATCH_WRITE",
            FindingClass::MismatchRead => "MISMATCH_READ",
            FindingClass::InFlight => "IN_FLIGHT",
        }
    }

    /// What it says of a key, for the status.
    pub(crate) fn meaning(self) -> &'static str {
        match self {
            FindingClass::MissingEvent => {
                "The business row has no event, or only one of an earlier version."
            }
            FindingClass::OrphanEvent => {
                "An event has no business row. Find the code that wrote the event or deleted the row."
            }
            FindingClass::MismatchWrite => {
                "The business row and its latest event contradict each other. Fix the code that wrote the wrong one."
            }
            FindingClass::MismatchRead => {
                "The read model is wrong, although its consumer has caught up."
            }
            FindingClass::InFlight => {
                "The event may still reach the read model, so this is no difference."
            }
        }
    }

    /// Whether it is about business rows and events, which one statement reads together.
    pub(super) fn is_of_source(self) -> bool {
        matches!(
            self,
            FindingClass::MissingEvent | FindingClass::OrphanEvent | FindingClass::MismatchWrite
        )
    }
}

/// What is to be said of a key now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyVerdict {
    Agreed,
    /// Certain, whatever is on its way.
    Different(FindingClass),
    /// The read model differs, which time may mend.
    Unsettled(ReadLag),
}

/// How the read model differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadLag {
    /// It lacks something that may be on its way.
    Behind,
    /// It has what the source does not show. A commit that waits for a standby is published before
    /// others can see it.
    Ahead,
    /// One of the two, and without versions nobody can say which.
    Unordered,
}

/// What is known of everything that was committed before a look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The read model has had it.
    Arrived,
    /// It is on its way.
    Pending,
    /// Not all of it may be visible yet: the server waits for a standby.
    Uncommitted,
}

/// Over how many waits in a row a key has not changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct UnchangedRounds {
    pub(super) source: usize,
    pub(super) read: usize,
}

/// How often a key is judged that moves meanwhile.
pub(super) const ROUNDS: usize = 3;

/// The class of a key whose read model still differs after a wait. `None`: look again after another one.
pub(super) fn class_after(
    lag: ReadLag,
    arrival: Arrival,
    unchanged: UnchangedRounds,
) -> Option<FindingClass> {
    let wrong = match lag {
        ReadLag::Behind => unchanged.source > 0,
        // What the read model had before the wait can be seen at the source after it.
        ReadLag::Ahead => unchanged.source > 0 && unchanged.read > 0,
        // Without versions, what goes to and fro looks as if it stood still.
        ReadLag::Unordered => unchanged.source >= ROUNDS && unchanged.read >= ROUNDS,
    };
    match arrival {
        Arrival::Uncommitted => Some(FindingClass::InFlight),
        Arrival::Pending if lag != ReadLag::Ahead => Some(FindingClass::InFlight),
        _ => wrong.then_some(FindingClass::MismatchRead),
    }
}

/// Judges a key. `recent` says that its business row was changed within the window: of others the
/// log need not have anything any more.
pub(super) fn judge(sides: &KeySides, scope: ComparedSides, recent: bool) -> KeyVerdict {
    if scope.log
        && let Some(class) = judge_source(sides.business.as_ref(), sides.told_by_log(), recent)
    {
        return KeyVerdict::Different(class);
    }
    if !scope.read {
        return KeyVerdict::Agreed;
    }
    judge_read(sides.right(scope).1, sides.read.as_ref(), scope.log)
}

impl KeySides {
    /// Of the rows that the sides have.
    pub(super) fn new(
        [business, log]: [Option<VersionedState>; 2],
        read: Option<VersionedState>,
    ) -> Self {
        Self {
            business: business.filter(VersionedState::says_something),
            // Without versions, too, an event that says "gone" is more than no event: it may be on its way.
            log,
            read: read.filter(VersionedState::says_something),
        }
    }

    /// What the read model should have, where business rows and log agree, and who says so.
    pub(super) fn right(&self, scope: ComparedSides) -> (&'static str, Option<&VersionedState>) {
        if scope.log && (self.told_by_log().is_some() || self.business.is_none()) {
            ("log", self.log.as_ref())
        } else {
            ("business", self.business.as_ref())
        }
    }

    /// What can be compared with the business row.
    fn told_by_log(&self) -> Option<&VersionedState> {
        self.log.as_ref().filter(|log| log.says_something())
    }
}

/// Whether there is something, as opposed to what is gone.
fn exists(side: Option<&VersionedState>) -> bool {
    side.is_some_and(|side| side.state.is_some())
}

/// How the second compares with the first by version, where both have one.
fn order(one: &VersionedState, other: &VersionedState) -> Option<Ordering> {
    Some(other.version?.cmp(&one.version?))
}

fn judge_source(
    business: Option<&VersionedState>,
    log: Option<&VersionedState>,
    recent: bool,
) -> Option<FindingClass> {
    if !exists(business) && !exists(log) {
        return None;
    }
    match (business, log) {
        (None, _) => Some(FindingClass::OrphanEvent),
        (Some(_), None) => recent.then_some(FindingClass::MissingEvent),
        (Some(business), Some(log)) => match order(business, log) {
            Some(Ordering::Less) => Some(FindingClass::MissingEvent),
            Some(Ordering::Greater) => Some(FindingClass::MismatchWrite),
            _ => (business.state != log.state).then_some(FindingClass::MismatchWrite),
        },
    }
}

fn judge_read(
    right: Option<&VersionedState>,
    read: Option<&VersionedState>,
    has_log: bool,
) -> KeyVerdict {
    if !exists(right) && !exists(read) {
        return KeyVerdict::Agreed;
    }
    match (right, read) {
        // Its deletion would stand in the log.
        (None, _) if has_log => KeyVerdict::Unsettled(ReadLag::Ahead),
        (None, _) => KeyVerdict::Unsettled(ReadLag::Unordered),
        (Some(_), None) => KeyVerdict::Unsettled(ReadLag::Behind),
        (Some(right), Some(read)) => match order(right, read) {
            Some(Ordering::Less) => KeyVerdict::Unsettled(ReadLag::Behind),
            Some(Ordering::Greater) => KeyVerdict::Unsettled(ReadLag::Ahead),
            _ if right.state == read.state => KeyVerdict::Agreed,
            Some(Ordering::Equal) => KeyVerdict::Different(FindingClass::MismatchRead),
            None => KeyVerdict::Unsettled(ReadLag::Unordered),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `2X` is version 2 in state X, `2.` is version 2 and gone, `X` has no version, `.` is nothing.
    fn entry(text: &str) -> Option<VersionedState> {
        let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap();
        let (version, state) = text.split_at(digits);
        (text != ".").then(|| VersionedState {
            version: version.parse().ok(),
            state: (state != ".").then(|| state.to_owned()),
        })
    }

    fn sides([business, log, read]: [&str; 3]) -> KeySides {
        KeySides {
            business: entry(business),
            log: entry(log),
            read: entry(read),
        }
    }

    fn letter(verdict: KeyVerdict) -> char {
        match verdict {
            KeyVerdict::Agreed => '=',
            KeyVerdict::Different(FindingClass::MissingEvent) => 'M',
            KeyVerdict::Different(FindingClass::OrphanEvent) => 'O',
            KeyVerdict::Different(FindingClass::MismatchWrite) => 'W',
            KeyVerdict::Different(FindingClass::MismatchRead) => 'R',
            KeyVerdict::Different(FindingClass::InFlight) => '!',
            KeyVerdict::Unsettled(ReadLag::Behind) => '<',
            KeyVerdict::Unsettled(ReadLag::Ahead) => '>',
            KeyVerdict::Unsettled(ReadLag::Unordered) => '?',
        }
    }

    const ENTRIES: [&str; 8] = [".", "1X", "2X", "2Y", "2.", "3.", "X", "Y"];

    /// One line for each of [`ENTRIES`] on the first side, one letter for each on the second.
    fn table(verdict: impl Fn(&str, &str) -> KeyVerdict) -> Vec<String> {
        let line = |one| {
            ENTRIES
                .iter()
                .map(|other| letter(verdict(one, other)))
                .collect()
        };
        ENTRIES.iter().map(|one| line(*one)).collect()
    }

    #[test]
    fn business_rows_and_log_in_every_combination() {
        let judged = |recent| {
            table(|business, log| {
                let scope = ComparedSides {
                    log: true,
                    read: false,
                };
                judge(&sides([business, log, "."]), scope, recent)
            })
        };
        //  log: .  1X 2X 2Y 2. 3. X  Y
        let expected = [
            "=OOO==OO", // .
            "M=WWWW=W", // 1X
            "MM=WWW=W", // 2X
            "MMW=WWW=", // 2Y
            "=MWW==WW", // 2.
            "=MMM==WW", // 3.
            "M==WWW=W", // X
            "MWW=WWW=", // Y
        ];
        assert_eq!(judged(true), expected);
        // A log that was cleaned up proves nothing.
        let old = expected.map(|line| match line.strip_prefix('M') {
            Some(rest) => format!("={rest}"),
            None => line.to_owned(),
        });
        assert_eq!(judged(false), old);
    }

    #[test]
    fn source_and_read_model_in_every_combination() {
        //  read: .  1X 2X 2Y 2. 3. X  Y
        let expected = [
            "=???==??", // .
            "<=>>>>=?", // 1X
            "<<=RR>=?", // 2X
            "<<R=R>?=", // 2Y
            "=<RR==??", // 2.
            "=<<<==??", // 3.
            "<==???=?", // X
            "<??=???=", // Y
        ];
        let scope = ComparedSides {
            log: false,
            read: true,
        };
        let judged = table(|business, read| judge(&sides([business, ".", read]), scope, true));
        assert_eq!(judged, expected);
        // With a log, what it lacks is not on its way.
        let judged = table(|right, read| {
            let scope = ComparedSides {
                log: true,
                read: true,
            };
            judge(&sides([right, right, read]), scope, true)
        });
        assert_eq!(judged[0], "=>>>==>>");
        assert_eq!(judged[1..], expected[1..]);
    }

    #[test]
    fn a_read_model_is_wrong_only_after_all_has_arrived_and_nothing_has_changed() {
        use Arrival::{Arrived, Pending, Uncommitted};
        use ReadLag::{Ahead, Behind, Unordered};
        let wrong = Some(FindingClass::MismatchRead);
        let late = Some(FindingClass::InFlight);
        //  waits without a change of source and read model: (3, 3) (1, 1) (1, 0) (0, 1)
        for (arrival, lag, expected) in [
            (Arrived, Behind, [wrong, wrong, wrong, None]),
            (Arrived, Ahead, [wrong, wrong, None, None]),
            (Arrived, Unordered, [wrong, None, None, None]),
            (Pending, Behind, [late; 4]),
            (Pending, Ahead, [wrong, wrong, None, None]),
            (Pending, Unordered, [late; 4]),
            (Uncommitted, Behind, [late; 4]),
            (Uncommitted, Ahead, [late; 4]),
            (Uncommitted, Unordered, [late; 4]),
        ] {
            let unchanged = [(3, 3), (1, 1), (1, 0), (0, 1)];
            let judged = unchanged
                .map(|(source, read)| class_after(lag, arrival, UnchangedRounds { source, read }));
            assert_eq!(judged, expected, "{arrival:?} {lag:?}");
        }
    }

    #[test]
    fn a_deletion_without_a_version_is_on_its_way_like_any_event() {
        let gone = VersionedState {
            version: None,
            state: None,
        };
        let scope = ComparedSides {
            log: true,
            read: true,
        };
        let verdict = |business, read| {
            let sides = KeySides::new([entry(business), Some(gone.clone())], entry(read));
            letter(judge(&sides, scope, business != "X"))
        };
        assert_eq!(verdict(".", "Y"), '?');
        assert_eq!(verdict(".", "."), '=');
        assert_eq!(verdict("Y", "Y"), 'M', "a new one had no event");
        assert_eq!(verdict("X", "X"), '=', "its events are older than the log");
    }

    #[test]
    fn one_finding_a_key_and_the_write_side_first() {
        let scope = ComparedSides {
            log: true,
            read: true,
        };
        let verdict = |three| letter(judge(&sides(three), scope, true));
        assert_eq!(verdict(["2X", "1X", "1Y"]), 'M');
        assert_eq!(verdict([".", "1X", "."]), 'O');
        assert_eq!(verdict(["2X", "2Y", "2X"]), 'W');
        assert_eq!(verdict(["2X", "2X", "2Y"]), 'R');
        // Its events are older than the log: the business row says what is right.
        let old = judge(&sides(["2X", ".", "2Y"]), scope, false);
        assert_eq!(letter(old), 'R');
    }
}
