//! The horizon as JSON in one string, because Connect allows no lists in an offset. LSNs, transaction
//! ids and times are differences from the newest sample, which are short.

mod outbox_loss;
mod position;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Checkpoint, EarlierDeletes, Horizon, LateJoin, OutboxLoss, RecoveryMark, RowScope, SkippedRows,
    StoredRouting, Witness, XminSample,
};
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::{FullXid, XidTime};
use crate::kafka::TopicEnds;
use position::StoredPosition;

/// The newest sampled LSN, transaction id and time. To stay short, the offset stores other such
/// values as differences from these.
#[derive(Clone, Copy, Default)]
struct Base {
    lsn: u64,
    xid: FullXid,
    time_ms: i64,
}

/// The stored form of a sample of the oldest open transaction: its LSN, `xmin` and time as
/// differences from those of the newest sample, and the age of that transaction.
type StoredSample = (i64, i64, i64, i64);

/// The stored form of a delivered event: its id; its LSN, transaction id and commit time as
/// differences from the newest sampled values; and the microseconds from its row's time to its
/// commit.
type StoredWitness = (String, i64, i32, i64, Option<i64>);

/// The stored form of a topic's history: its id, its newest recorded end offsets, and how far each
/// earlier set of end offsets is below those.
type StoredEnds = (u32, Vec<i64>, Vec<Vec<i64>>);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredHorizon {
    /// The newest sampled LSN, transaction id and time, relative to which the other stored values
    /// are encoded.
    at: (u64, FullXid, i64),
    samples: Vec<StoredSample>,
    witnesses: BTreeMap<String, Vec<StoredWitness>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletes: Option<EarlierDeletes>,
    scope: RowScope,
    members: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    late: Vec<(Oid, String, i64, Option<StoredWitness>)>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    held: BTreeMap<String, StoredSample>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    recovered: Vec<(String, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recovering: Option<RecoveryMark>,
    #[serde(skip_serializing_if = "Option::is_none")]
    marked_below: Option<FullXid>,
    /// The transaction id and time of each recorded set of topic end offsets, newest first, as
    /// differences from the newest sampled values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    checkpoints: Vec<(i64, i64)>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    ends: BTreeMap<String, StoredEnds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verified: Option<StoredPosition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    uncompared: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    vanished: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<SkippedRows>,
    #[serde(skip_serializing_if = "Option::is_none")]
    open_cause: Option<OutboxLoss>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dismissed_late: Vec<Oid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    routing: Option<StoredRouting>,
}

impl Base {
    fn encode_xid(self, xid: FullXid) -> i64 {
        self.xid.as_u64().wrapping_sub(xid.as_u64()).cast_signed()
    }

    fn decode_xid(self, age: i64) -> FullXid {
        FullXid::new(self.xid.as_u64().wrapping_sub(age.cast_unsigned()))
    }

    fn encode_sample(self, sample: &XminSample) -> StoredSample {
        (
            self.lsn.wrapping_sub(sample.lsn.as_u64()) as i64,
            self.encode_xid(sample.xmin),
            self.time_ms.wrapping_sub(sample.time_ms),
            sample.time_ms.wrapping_sub(sample.began_ms),
        )
    }

    fn decode_sample(self, (lsn, xmin, time, open): StoredSample) -> Option<XminSample> {
        let time_ms = self.time_ms.wrapping_sub(time);
        Some(XminSample {
            lsn: Lsn::new(self.lsn.wrapping_sub(lsn as u64))?,
            xmin: self.decode_xid(xmin),
            time_ms,
            began_ms: time_ms.wrapping_sub(open),
        })
    }

    fn encode_witness(self, witness: &Witness) -> StoredWitness {
        let commit_us = witness.commit_ms.wrapping_mul(1_000);
        (
            witness.id.clone(),
            self.lsn.wrapping_sub(witness.lsn.as_u64()) as i64,
            witness.xid.age_at(self.xid.without_epoch()),
            self.time_ms.wrapping_sub(witness.commit_ms),
            witness.row_time_us.map(|time| commit_us.wrapping_sub(time)),
        )
    }

    fn decode_witness(self, (id, lsn, xid, time, row_time): StoredWitness) -> Option<Witness> {
        let commit_ms = self.time_ms.wrapping_sub(time);
        Some(Witness {
            id,
            lsn: Lsn::new(self.lsn.wrapping_sub(lsn as u64))?,
            xid: self.xid.without_epoch().earlier_by(xid),
            commit_ms,
            row_time_us: row_time.map(|before| commit_ms.wrapping_mul(1_000).wrapping_sub(before)),
        })
    }

    fn decode_checkpoints(
        self,
        times: &[(i64, i64)],
        topics: &BTreeMap<String, StoredEnds>,
    ) -> Vec<Checkpoint> {
        let checkpoint = |(age, (xmax, time)): (usize, &(i64, i64))| {
            let topics = topics.iter().filter_map(|(name, (id, newest, older))| {
                let ends = match age.checked_sub(1) {
                    Some(index) => differences(newest, older.get(index)?),
                    None => newest.clone(),
                };
                Some((name.clone(), TopicEnds { id: *id, ends }))
            });
            Checkpoint {
                at: XidTime::new(self.decode_xid(*xmax), self.time_ms.wrapping_sub(*time)),
                topics: topics.collect(),
            }
        };
        times.iter().enumerate().rev().map(checkpoint).collect()
    }
}

fn encode_ends(checkpoints: &[Checkpoint]) -> BTreeMap<String, StoredEnds> {
    let Some((newest, older)) = checkpoints.split_last() else {
        return BTreeMap::new();
    };
    let encode = |(name, topic): (&String, &TopicEnds)| {
        let older = older.iter().rev().map_while(|one| one.topics.get(name));
        let older = older.map(|old| differences(&topic.ends, &old.ends));
        (
            name.clone(),
            (topic.id, topic.ends.clone(), older.collect()),
        )
    };
    newest.topics.iter().map(encode).collect()
}

fn differences(from: &[i64], values: &[i64]) -> Vec<i64> {
    from.iter()
        .zip(values)
        .map(|(from, value)| from.wrapping_sub(*value))
        .collect()
}

impl Horizon {
    pub(crate) fn encode(&self) -> String {
        let at = self.samples.last().map_or(Base::default(), |newest| Base {
            lsn: newest.lsn.as_u64(),
            xid: newest.xmin,
            time_ms: newest.time_ms,
        });
        let witness = |witness: &Witness| at.encode_witness(witness);
        let late = |late: &LateJoin| {
            let last = late.witness.as_ref().map(witness);
            (late.oid, late.table.clone(), late.noticed_ms, last)
        };
        let stored = StoredHorizon {
            at: (at.lsn, at.xid, at.time_ms),
            samples: self
                .samples
                .iter()
                .map(|one| at.encode_sample(one))
                .collect(),
            witnesses: self
                .witnesses
                .iter()
                .map(|(table, history)| (table.clone(), history.iter().map(witness).collect()))
                .collect(),
            deletes: self.deletes.clone(),
            scope: self.scope,
            members: self.members,
            late: self.late.iter().map(late).collect(),
            held: self
                .held
                .iter()
                .map(|(table, sample)| (table.clone(), at.encode_sample(sample)))
                .collect(),
            recovered: self.recovered.clone(),
            recovering: self.recovering,
            marked_below: self.marked_below,
            checkpoints: self
                .checkpoints
                .iter()
                .rev()
                .map(|one| {
                    (
                        at.encode_xid(one.at.xid),
                        at.time_ms.wrapping_sub(one.at.time_ms),
                    )
                })
                .collect(),
            ends: encode_ends(&self.checkpoints),
            verified: self.verified.as_ref().map(StoredPosition::encode),
            uncompared: self.uncompared,
            vanished: self.vanished_ms,
            skipped: self.skipped.clone(),
            dismissed_late: self.dismissed_late.clone(),
            open_cause: self.open_cause.clone(),
            routing: self.routing,
        };
        // Numbers and strings always serialize.
        serde_json::to_string(&stored).unwrap_or_default()
    }

    /// Parses the JSON text in which an offset stores the connector's delivery history; `None`
    /// unless [`Horizon::encode`] wrote the text.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let stored: StoredHorizon = serde_json::from_str(text).ok()?;
        let (lsn, xid, time_ms) = stored.at;
        let at = Base { lsn, xid, time_ms };
        let history = |(table, history): (String, Vec<StoredWitness>)| {
            let history = history.into_iter().map(|one| at.decode_witness(one));
            Some((table, history.collect::<Option<_>>()?))
        };
        let late = |(oid, table, noticed_ms, last): (_, _, _, Option<StoredWitness>)| LateJoin {
            oid,
            table,
            noticed_ms,
            witness: last.and_then(|witness| at.decode_witness(witness)),
        };
        let samples = stored.samples.into_iter().map(|one| at.decode_sample(one));
        Some(Self {
            samples: samples.collect::<Option<_>>()?,
            witnesses: stored
                .witnesses
                .into_iter()
                .map(history)
                .collect::<Option<_>>()?,
            deletes: stored.deletes,
            scope: stored.scope,
            members: stored.members,
            late: stored.late.into_iter().map(late).collect(),
            held: stored
                .held
                .into_iter()
                .map(|(table, sample)| Some((table, at.decode_sample(sample)?)))
                .collect::<Option<_>>()?,
            recovered: stored.recovered,
            recovering: stored.recovering,
            marked_below: stored.marked_below,
            checkpoints: at.decode_checkpoints(&stored.checkpoints, &stored.ends),
            verified: stored.verified.map(StoredPosition::decode),
            uncompared: stored.uncompared,
            vanished_ms: stored.vanished,
            skipped: stored.skipped,
            dismissed_late: stored.dismissed_late,
            open_cause: stored.open_cause,
            routing: stored.routing,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::at_second;
    use super::*;
    use crate::common::xid::Xid;
    use crate::offset::{OutboxLoss, OutboxLossKind, VerifiedPosition};

    #[test]
    fn a_horizon_survives_its_encoding_and_other_text_is_rejected() {
        let table = "public.out\"box".to_owned();
        let horizon = Horizon {
            samples: vec![at_second(0).0, at_second(50).0],
            witnesses: [(table.clone(), vec![at_second(3).1, at_second(51).1])].into(),
            deletes: None,
            scope: RowScope::From(XidTime::for_test(7, 8)),
            members: 9,
            late: vec![LateJoin {
                oid: Oid(4),
                table: table.clone(),
                noticed_ms: 5,
                witness: Some(at_second(1).1),
            }],
            held: [(table.clone(), at_second(2).0)].into(),
            recovered: vec![(table, 6)],
            verified: Some(VerifiedPosition {
                below: FullXid::new(9),
                members: vec![Oid(4)],
                ..VerifiedPosition::default()
            }),
            uncompared: Some(3),
            vanished_ms: Some(12),
            skipped: Some(SkippedRows {
                since: XidTime::for_test(3, 4),
                delivered: vec![5],
                until: Some(XidTime::for_test(6, 7)),
            }),
            dismissed_late: vec![Oid(11)],
            routing: Some(StoredRouting {
                properties: 1,
                converters: 2,
                changed: Some(XidTime::for_test(3, 4)),
            }),
            open_cause: Some(OutboxLoss {
                oids: Vec::new(),
                kind: OutboxLossKind::Problem {
                    message: "late".to_owned(),
                },
                tables: vec!["a.b".to_owned()],
                since: XidTime::for_test(1, 2),
            }),
            recovering: Some(RecoveryMark::default()),
            marked_below: Some(FullXid::new(3)),
            checkpoints: vec![Checkpoint {
                at: XidTime::for_test(7, 8),
                topics: BTreeMap::new(),
            }],
        };
        assert_eq!(Horizon::decode(&horizon.encode()), Some(horizon));
        for damaged in ["", "7", r#"{"samples":[[0,0,0,0]]}"#, r#"{"samples":[1]}"#] {
            assert_eq!(Horizon::decode(damaged), None, "{damaged}");
        }
    }

    #[test]
    fn transaction_ids_around_a_wraparound_keep_their_released_bytes() {
        let text = concat!(
            r#"{"at":[900,4294967301,5000],"samples":[[100,10,1000,7],[0,0,0,0]],"#,
            r#""witnesses":{"t":[["a",50,6,20,null],["b",-8,-4,-1,3]]},"#,
            r#""scope":{"from":[4294967000,12]},"members":1,"marked_below":4294967290,"#,
            r#""checkpoints":[[-2,0],[9,30]],"open_cause":{"#,
            r#""text":"t entered the publication late","tables":["t"],"since":[4294967291,13]},"#,
            r#""routing":{"properties":1,"converters":2,"#,
            r#""changed":[18446744073709551615,9223372036854775807]}}"#,
        );
        let horizon = Horizon::decode(text).unwrap();
        assert_eq!(horizon.encode(), text);
        assert_eq!(horizon.samples[0].xmin, FullXid::new(4_294_967_291));
        let witnesses = horizon.witnesses_of("t");
        assert_eq!(witnesses[0].xid, Xid::new(u32::MAX));
        assert_eq!(witnesses[1].xid, Xid::new(9));
        assert_eq!(
            horizon.checkpoints[0].at,
            XidTime::for_test(4_294_967_292, 4_970)
        );
        assert_eq!(horizon.routing.unwrap().changed, Some(XidTime::MAX));
    }

    #[test]
    fn the_horizons_of_release_5d2015c1_keep_their_bytes() {
        let file = include_str!("../../../../tests/releases/5d2015c1/unfinished.json");
        let lines = Vec::from_iter(file.lines().filter(|line| line.contains("walpost_horizon")));
        assert!(lines.iter().any(|line| line.contains("verified")));
        for line in lines {
            let (_, quoted) = line.trim_end_matches(',').split_once(':').unwrap();
            let offset: String = serde_json::from_str(quoted).unwrap();
            let offset: serde_json::Value = serde_json::from_str(&offset).unwrap();
            let text = offset["walpost_horizon"].as_str().unwrap();
            assert_eq!(Horizon::decode(text).unwrap().encode(), text);
        }
    }

    fn read_whole(file: &str) -> Horizon {
        let offsets: BTreeMap<String, serde_json::Value> =
            serde_json::from_str(file.lines().nth(1).unwrap()).unwrap();
        let text = offsets.values().next().unwrap()["walpost_horizon"].as_str();
        let horizon = Horizon::decode(text.unwrap()).unwrap();
        assert_eq!((horizon.samples.len(), horizon.witnesses.len()), (4, 1));
        assert!(horizon.recovering.is_some_and(|mark| mark.slot_lost));
        assert_eq!(Some(&*horizon.encode()), text);
        horizon
    }

    #[test]
    fn the_horizon_of_release_8b0a05c_is_read_whole() {
        read_whole(include_str!(
            "../../../../tests/releases/8b0a05c/offsets-recovering"
        ));
    }

    #[test]
    fn the_checkpoints_of_release_783552e_are_read_whole() {
        let file = include_str!("../../../../tests/releases/783552e/offsets-recovering");
        let checkpoints = read_whole(file).checkpoints;
        let xmax: Vec<u64> = checkpoints.iter().map(|it| it.at.xid.as_u64()).collect();
        assert_eq!(xmax, [763, 764]);
        let topic = &checkpoints[1].topics["release_8ff4706c.recovering"];
        assert_eq!((topic.id, &*topic.ends), (1_932_079_953, &[0, 0, 1][..]));
    }
}
