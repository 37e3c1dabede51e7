use super::figures::{Figures, Obstacle, own};
use super::notes::Level;
use super::verdict::Verdict;
use super::view::{Row, Seen};
use crate::herder::{Kind, Standing, State, Status};
use crate::observability::{About, Backlog, Direction, Observability, State as Doing};

fn about(name: &str, direction: Direction) -> About {
    About {
        name: name.to_owned(),
        direction,
        slot: (direction != Direction::Sink).then(|| "orders".to_owned()),
        topic_prefix: None,
        database: "shop".to_owned(),
        offsets: "topic connect-offsets".to_owned(),
        dead_letters: None,
    }
}

/// What a connector that works says of itself.
fn working(direction: Direction) -> Figures {
    let observability = Observability::new();
    let telemetry = observability.connector(about("orders", direction));
    telemetry.state(Doing::Streaming);
    telemetry.backlog(Some(Backlog::default()));
    telemetry.reconciled(vec![("LOST", 0)]);
    own(&observability).remove(0)
}

fn seen(name: &str, state: State, figures: Figures) -> Seen {
    let connector = Standing {
        state,
        worker_id: "here:8083".to_owned(),
        version: None,
        trace: None,
    };
    Seen {
        status: Status {
            name: name.to_owned(),
            connector,
            tasks: Vec::new(),
            kind: Kind::Source,
        },
        figures: Ok(figures),
        worker: None,
    }
}

fn level(figures: &Figures) -> Level {
    Row::new(&seen("orders", State::Running, figures.clone())).level
}

#[test]
fn what_status_says_of_each_kind_of_connector_can_be_read() {
    for direction in [
        Direction::Source,
        Direction::Sink,
        Direction::Reconciliation,
    ] {
        let figures = working(direction);
        assert_eq!(figures.direction, direction);
        assert_eq!(level(&figures), Level::Good, "{figures:?}");
    }
}

#[test]
fn a_short_wait_is_a_fact_a_long_one_is_stuck_and_an_error_is_worse() {
    let mut figures = working(Direction::Source);
    let mut after = |seconds| {
        figures.obstacles = vec![Obstacle {
            what: "waiting for kafka".to_owned(),
            seconds: Some(seconds),
            cause: Some("Connection refused".to_owned()),
            remedy: "look at the brokers".to_owned(),
        }];
        figures.clone()
    };
    let (short, long) = (after(4.0), after(31.0));
    assert_eq!(
        (level(&short), level(&long)),
        (Level::Waiting, Level::Stuck)
    );
    let mut failed = long.clone();
    failed.state = "stopped".to_owned();
    assert_eq!(level(&failed), Level::Stopped);

    let mut seen = [
        seen("a", State::Running, working(Direction::Source)),
        seen("b", State::Running, long),
    ];
    seen.reverse();
    let rows: Vec<_> = seen.iter().map(Row::new).collect();
    let verdict = Verdict::new(&rows, &seen);
    assert_eq!(verdict.headline, "b is stalled");
    assert_eq!(verdict.summary, "Waiting for Kafka. Look at the brokers.");
    assert_eq!(
        verdict.tally,
        "2 connectors: 1 stalled, 1 healthy. 0 events/s."
    );
}

#[test]
fn late_events_differences_and_blocked_aggregates_are_worth_a_look() {
    let mut late = working(Direction::Source);
    let lag = late.lag.as_mut().unwrap().get_mut("delivered").unwrap();
    lag.seconds = Some(61.0);
    let mut blocked = working(Direction::Source);
    blocked.dead_letters.blocked_aggregates = Some(1);
    let mut different = working(Direction::Reconciliation);
    let findings = &mut different.reconciliation.as_mut().unwrap().findings;
    findings.insert("IN_FLIGHT".to_owned(), 3);
    assert_eq!(
        level(&different),
        Level::Good,
        "what is on its way is no difference"
    );
    let findings = &mut different.reconciliation.as_mut().unwrap().findings;
    findings.insert("LOST".to_owned(), 1);
    for figures in [late, blocked, different] {
        assert_eq!(level(&figures), Level::Look, "{figures:?}");
    }
}

#[test]
fn what_somebody_paused_is_no_trouble() {
    let mut figures = working(Direction::Source);
    figures.state = "paused".to_owned();
    let seen = [seen("orders", State::Paused, figures)];
    let rows = [Row::new(&seen[0])];
    assert_eq!(rows[0].level, Level::Off);
    assert_eq!(Verdict::new(&rows, &seen).headline, "All is well");
    assert_eq!(rows[0].actions[0].label, "Resume");
}
