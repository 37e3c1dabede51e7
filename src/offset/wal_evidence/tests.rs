use fastrand::Rng;
use serde_json::json;

use super::log::MAX_POINTS;
use super::*;
use crate::offset::codec;

fn lsn(raw: u64) -> Lsn {
    Lsn::new(raw).unwrap()
}

fn options(publication: u8) -> DecodingOptions {
    DecodingOptions {
        publication: publication.to_string(),
        ..DecodingOptions::default()
    }
}

fn stored(log: &EvidenceLog, at: u64, partial_xid: Option<u32>) -> Option<WalEvidence> {
    let evidence = log.advance_to(lsn(at), partial_xid)?;
    loaded(at, &serde_json::to_string(&evidence).unwrap())
}

fn loaded(at: u64, member: &str) -> Option<WalEvidence> {
    let offset = json!({ "lsn": at, "walpost_wal": member });
    codec::decode(serde_json::from_value(offset).unwrap()).wal_evidence()
}

/// One commit for each LSN, which is also its transaction id: its publication and its time.
struct Wal(Vec<(u8, i64)>);

impl Wal {
    /// Keeps the commits before `fork`. No stream reads publication 2.
    fn forked(&self, fork: u64, rng: &mut Rng) -> Self {
        let mut commits = self.0[..fork as usize].to_vec();
        commits.resize_with(300, || (rng.u8(..3), rng.i64(..)));
        Self(commits)
    }

    fn sent(&self, range: Range<u64>, read_with: &DecodingOptions) -> Vec<CommitStamp> {
        let commit = |lsn: u64| {
            let (publication, stamp) = self.0[lsn as usize];
            (options(publication) == *read_with).then_some(CommitStamp { lsn, stamp })
        };
        range.filter_map(commit).collect()
    }

    fn raises_alarm(&self, evidence: &WalEvidence, confirmed: u64) -> bool {
        let range = evidence.range(lsn(confirmed));
        let partial = self.sent(evidence.at..range.end, &evidence.options).pop();
        evidence.is_contradicted_by(&SeenCommits {
            since: range.start,
            last: self.sent(range.start..evidence.at, &evidence.options).pop(),
            partial: partial.map(|commit| (commit.lsn as u32, commit)),
        })
    }
}

/// Reads some batches from `from`, and crashes after storing one of them, perhaps with a part of the
/// next transaction. Returns the evidence, and the end of what was delivered.
fn stream(
    wal: &Wal,
    log: &EvidenceLog,
    (from, options): (u64, &DecodingOptions),
    rng: &mut Rng,
) -> (WalEvidence, u64) {
    let mut seen = log.begin_stream(lsn(from), options.clone());
    let mut offsets = vec![(from, None)];
    let mut at = from;
    for _ in 0..rng.u8(..5) {
        let end = at + rng.u64(..4);
        seen.last = wal.sent(at..end, options).pop().or(seen.last);
        at = end;
        log.add(lsn(at), seen);
        offsets.push((at, None));
        if let Some(open) = wal.sent(at..at + 1, options).pop() {
            log.set_open_transaction(at as u32, open);
            offsets.push((at, Some(at as u32)));
        }
    }
    let (at, partial) = rng.choice(offsets).unwrap();
    let evidence = stored(log, at, partial).unwrap();
    (evidence, at + u64::from(partial.is_some()))
}

#[test]
fn an_alarm_is_raised_exactly_if_the_slot_has_other_commits_than_were_streamed() {
    let mut alarms = 0;
    for seed in 0..300 {
        let rng = &mut Rng::with_seed(seed);
        let wal = Wal(Vec::new()).forked(0, rng);
        let mut at = 1;
        let mut unbroken_since = 1;
        let mut publication = 0;
        let mut loaded = None;
        for _ in 0..15 {
            let step = rng.u8(..9);
            match step {
                // A recovery, a snapshot or a trusted slot.
                0 => at += rng.u64(1..5),
                // An operator, Debezium or an earlier release has stored the offset.
                1 => (at, loaded) = (rng.u64(1..at + 4), None),
                2 => publication = 1 - publication,
                _ => {}
            }
            if step <= 2 {
                unbroken_since = at;
            }
            let log = EvidenceLog::default();
            log.reset(loaded);
            let options = options(publication);
            let (evidence, delivered) = stream(&wal, &log, (at, &options), rng);
            at = evidence.at;

            let confirmed = rng.u64(1..=at);
            assert!(!wal.raises_alarm(&evidence, confirmed), "seed {seed}");
            let restored = wal.forked(rng.u64(confirmed..=delivered), rng);
            let range = confirmed.max(unbroken_since)..delivered;
            let differs = restored.sent(range.clone(), &options) != wal.sent(range, &options);
            let is_raised = restored.raises_alarm(&evidence, confirmed);
            assert_eq!(is_raised, differs, "seed {seed}");
            alarms += u32::from(is_raised);
            loaded = Some(evidence);
        }
    }
    assert!(alarms > 500, "{alarms}");
}

#[test]
fn the_member_has_its_released_value() {
    let text = r#"{"at":30,"since":10,"last":{"lsn":19,"stamp":3808858755},"partial":[7,{"lsn":40,"stamp":5}],"publication":"p","messages":true,"params":[["origin","none"]]}"#;
    let evidence = loaded(30, text).unwrap();
    let message = CommitStamp::of_message(20, b"123456789");
    assert_eq!(evidence.seen.last, Some(message));
    assert_eq!(serde_json::to_string(&evidence).unwrap(), text);

    assert_eq!(loaded(31, text), None);
    assert_eq!(loaded(30, &text[..20]), None);
}

#[test]
fn a_partial_transaction_outlasts_idle_offsets_before_its_commit() {
    let log = EvidenceLog::default();
    let seen = log.begin_stream(lsn(10), options(0));
    log.set_open_transaction(7, CommitStamp { lsn: 30, stamp: 1 });
    log.add(lsn(20), seen);
    log.add(lsn(40), seen);
    assert_eq!(stored(&log, 20, Some(7)).unwrap().end(), 31);
    assert_eq!(stored(&log, 20, Some(8)).unwrap().end(), 20);
    assert_eq!(stored(&log, 40, Some(7)).unwrap().end(), 40);
}

#[test]
fn a_full_log_keeps_its_oldest_points_and_the_newest() {
    let log = EvidenceLog::default();
    let seen = log.begin_stream(lsn(1), options(0));
    let newest = MAX_POINTS as u64 + 5;
    (2..=newest).for_each(|at| log.add(lsn(at), seen));
    let is_kept = [1, newest - 1, newest].map(|at| stored(&log, at, None).is_some());
    assert_eq!(is_kept, [true, false, true]);
}

#[test]
fn a_replay_continues_only_the_evidence_that_it_overlaps() {
    let evidence = |range: Range<u64>, last: Option<u64>, publication| WalEvidence {
        at: range.end,
        seen: SeenCommits {
            last: last.map(|lsn| CommitStamp { lsn, stamp: 1 }),
            ..SeenCommits::none_since(range.start)
        },
        options: options(publication),
    };
    for (replayed, expected) in [
        (evidence(20..30, None, 0), evidence(10..30, Some(15), 0)),
        (evidence(18..30, Some(25), 0), evidence(10..30, Some(25), 0)),
        (evidence(21..30, None, 0), evidence(21..30, None, 0)),
        (evidence(20..30, None, 1), evidence(20..30, None, 1)),
    ] {
        let log = EvidenceLog::default();
        log.reset(Some(evidence(10..20, Some(15), 0)));
        log.extend(replayed);
        assert_eq!(log.newest().as_ref(), Some(&expected));
        assert_eq!(stored(&log, 30, None), Some(expected));
    }
}

#[test]
fn a_replay_starts_at_the_last_commit_unless_the_slot_has_passed_it() {
    let commit = CommitStamp { lsn: 80, stamp: 1 };
    let message = CommitStamp::of_message(80, b"");
    for (last, confirmed, start) in [(commit, 16, 80), (commit, 88, 88), (message, 16, 16)] {
        let evidence = WalEvidence {
            at: 96,
            seen: SeenCommits {
                last: Some(last),
                ..SeenCommits::none_since(8)
            },
            options: options(0),
        };
        assert_eq!(evidence.range(lsn(confirmed)), start..96);
    }
}
