//! What the scanned records and the inbox prove about a sink's position.
//!
//! Not finding the remembered records does not prove a new topic, because a copy may have new
//! timestamps. An offset that someone else has committed for the topic then stops the sink, unless
//! the records have ids.

use super::Finding;
use super::{Inbox, MAX_RECORDS, Scanned, Search};
use crate::sink::position::history::History;

impl Search {
    /// The finding, and the history that belongs to it.
    pub(super) fn conclude(&self, inbox: &Inbox) -> (Finding, History) {
        let mut history = self.history.clone();
        if self.is_same_topic() && !self.has_diverged() {
            history.records.retain(|known| {
                self.records
                    .iter()
                    .any(|record| record.fingerprint == *known)
            });
            return (Finding::Intact, history);
        }
        let has_ids = self.has_ids()
            && (self.is_same_topic()
                || self.records.iter().all(|record| record.fingerprint.has_id));
        let finding = if has_ids {
            self.rewind(inbox)
        } else {
            self.match_exactly()
        };
        history.truncated_after = self
            .is_same_topic()
            .then(|| history.truncated_after.unwrap_or(history.epoch));
        let Finding::At(next) = finding else {
            return (finding, history.without_records());
        };
        let before = self
            .records
            .partition_point(|record| record.fingerprint.offset < next);
        let before = adjacent_tail(&self.records[..before]);
        history.epoch = before.last().map_or(0, |record| record.epoch);
        history.records = before.iter().map(|record| record.fingerprint).collect();
        history.trim();
        (finding, history)
    }

    /// Whether the topic has lost offsets that the sink had passed. Compaction only removes records.
    fn has_diverged(&self) -> bool {
        self.log.end < self.stored.position.next
            || self.records.iter().any(|record| {
                let is_replaced = record.fingerprint.offset >= self.first_remembered_offset()
                    && !self.history.records.contains(&record.fingerprint);
                is_replaced || record.epoch > self.history.epoch
            })
    }

    /// Finds an offset that skips nothing. A match alone proves little, because an event can be resent
    /// after others that were not applied.
    fn rewind(&self, inbox: &Inbox) -> Finding {
        let verified = self
            .records
            .partition_point(|record| record.fingerprint.offset < self.candidate);
        let (before, after) = self.records.split_at(verified);
        let is_received =
            |record: &Scanned| record.id.as_ref().is_some_and(|id| inbox.ids.contains(id));
        let is_remembered = |record: &Scanned| self.history.contains(&record.fingerprint);
        if !self.is_same_topic()
            && !before.iter().any(is_received)
            && !after.iter().any(is_remembered)
        {
            return Finding::Unrelated;
        }
        // The inbox lacks the oldest records if they predate the history, or cleanup has deleted them.
        let is_explained = |record: &&Scanned| match record.fingerprint.time_ms {
            _ if is_received(record)
                || (self.is_same_topic() && record.epoch > self.history.epoch) =>
            {
                false
            }
            time_ms if time_ms < self.history.first_ms => self.history.has_predecessors,
            time_ms => time_ms < inbox.cleaned_before_ms,
        };
        let explained = before.iter().take_while(is_explained).count();
        let is_done = |(number, record): &(usize, &Scanned)| {
            if *number < verified {
                *number < explained || is_received(record)
            } else {
                record.number == *number && is_remembered(record)
            }
        };
        Finding::At(
            match self.records.iter().enumerate().take_while(is_done).last() {
                Some((_, record)) => record.fingerprint.offset + 1,
                None if self.is_same_topic() || before.iter().any(is_received) => self.log.first,
                // Nothing vouches for the records that the new topic has already deleted.
                None => 0,
            },
        )
    }

    /// Finds the one offset that neither skips nor repeats a record.
    fn match_exactly(&self) -> Finding {
        let remembered = &self.history.records;
        let matches: Vec<&Scanned> = self
            .records
            .iter()
            .filter(|record| self.history.contains(&record.fingerprint))
            .collect();
        let Some(last) = matches.last() else {
            return if self.may_be_lagging_copy() {
                Finding::Ambiguous
            } else {
                Finding::Unrelated
            };
        };
        // Whether `run` is adjacent in the log, and ends like the first `length` remembered records.
        let ends_like = |run: &[&Scanned], length: usize| {
            let mut pairs = run.iter().rev().zip(remembered[..length].iter().rev());
            run.windows(2)
                .all(|pair| pair[0].number + 1 == pair[1].number)
                && pairs.all(|(record, known)| record.fingerprint.matches(known))
        };
        let is_complete = |run: &[&Scanned]| ends_like(run, remembered.len());
        let mut complete = matches
            .windows(remembered.len())
            .filter(|run| is_complete(run));
        let next = last.fingerprint.offset + 1;
        let is_certain = match (complete.next(), complete.next()) {
            // A remembered record behind the match is a duplicate that the inbox would not recognize.
            (Some(run), None) => run.last().is_some_and(|it| it.number == last.number),
            (Some(_), Some(_)) => false,
            // Retention has cut off the first of the records.
            (None, _) if matches[0].number == 0 && is_complete(&matches) => true,
            // The copy lacks the last of them. If nothing follows, they may still arrive.
            (None, _) => {
                let longest = remembered.len().min(matches.len());
                last.number + 1 < self.count
                    && (2..=longest).any(|length| ends_like(&matches, length))
            }
        };
        if is_certain && self.records.len() < MAX_RECORDS {
            Finding::At(next)
        } else {
            Finding::Ambiguous
        }
    }

    /// Whether a log without the remembered records may still hold earlier ones that were applied.
    /// Kafka deletes a topic's offsets with it, so an old mark shows that they were copied.
    fn may_be_lagging_copy(&self) -> bool {
        (self.has_earlier || self.has_simultaneous)
            && (self.log.has_foreign_mark() || !self.begins_differently)
    }
}

/// The last records, as far as no other record is between them.
fn adjacent_tail(records: &[Scanned]) -> &[Scanned] {
    let mut runs = records.chunk_by(|one, next| one.number + 1 == next.number);
    runs.next_back().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::position::history::Fingerprint;
    use crate::sink::position::{Checkpoint, Commit, PartitionLog, TopicId};

    /// One record per character, whose code is its content. Digits are the oldest, then upper and lower
    /// case. `!` is new but has an old timestamp, `@` has the timestamp of `A`, and `_` was compacted or is a marker.
    fn records(log: &str, has_id: bool) -> impl Iterator<Item = Fingerprint> {
        let records = (0..).zip(log.bytes()).filter(|(_, byte)| *byte != b'_');
        records.map(move |(offset, byte)| Fingerprint {
            offset,
            time_ms: if byte == b'@' { b'A' } else { byte }.into(),
            hash: byte.into(),
            has_id,
        })
    }

    /// The sink has applied `ABCDEFGH` of `old`, and remembers the last three. Lower case has a newer epoch.
    fn find(
        old: &str,
        new: &str,
        topic_id: u128,
        has_id: bool,
        commit: Option<Commit>,
    ) -> (Finding, History) {
        let mut remembered: Vec<_> = records(old, has_id).collect();
        let history = History {
            records: remembered.split_off(remembered.len() - 3),
            first_ms: b'A'.into(),
            first_hash: b'A'.into(),
            has_predecessors: !old.starts_with('A'),
            ..History::default()
        };
        let topic_id = TopicId(topic_id);
        let end = new.len() as i64;
        let log = PartitionLog {
            topic_id,
            partitions: 1,
            first: 0,
            end,
            commit,
        };
        let mut search = Search::new(Checkpoint::new(TopicId(1), old.len() as i64), history, log);
        let at = |time| {
            records(new, has_id)
                .find(|it| it.time_ms >= time)
                .map(|it| it.offset)
        };
        search.set_bounds(at(search.times().0), at(search.applied_since_ms()));
        for record in records(new, has_id)
            .filter(|it| it.offset < search.end())
            .collect::<Vec<_>>()
        {
            let epoch = (record.hash as u8).is_ascii_lowercase().into();
            if search
                .add(record, epoch, Some(record.hash.to_string()))
                .is_break()
            {
                break;
            }
        }
        let ids = (b'A'..=b'H').map(|byte| byte.to_string()).collect();
        search.conclude(&Inbox {
            ids,
            cleaned_before_ms: 0,
        })
    }

    #[test]
    fn a_copy_with_ids_resumes_before_the_first_record_that_was_not_applied() {
        use Finding::*;
        for (old, new, expected) in [
            ("ABCDEFGH", "ABCDEFGHxy", At(8)),
            ("ABCDEFGH", "DEFGHxy", At(5)),
            ("ABCDEFGH", "ABCxy", At(3)),
            ("ABCDEFGH", "ABCxyDEFGH", At(3)),
            ("ABCDEFGH", "ABCDEFGHxyFGH", At(8)),
            ("ABCDEFGH", "ABC!DEFGH", At(3)),
            ("ABCDEFGH", "xyFGH", At(0)),
            ("ABCDEFGH", "12ABCDEFGH", At(0)),
            ("12ABCDEFGH", "12ABCDEFGHx", At(10)),
            ("12ABCDEFGH", "12ABC!x", At(5)),
            ("ABCDEFGH", "xyz", Unrelated),
            ("ABCDEFGH", "", Unrelated),
        ] {
            assert_eq!(find(old, new, 2, true, None).0, expected, "{old} {new}");
        }
    }

    #[test]
    fn a_copy_without_ids_needs_one_match() {
        use Finding::*;
        for (old, new, expected) in [
            ("ABCDEFGH", "ABCDEFGHxy", At(8)),
            ("ABCDEFGH", "ABCDEFGxy", At(7)),
            ("ABCDEFGH", "GHxy", At(2)),
            ("ABCDEFFH", "ABFFFHx", At(6)),
            ("ABCDEFGH", "ABCDEFGHxFGH", Ambiguous),
            ("ABCDEFFF", "ABFFFF", Ambiguous),
            ("ABCDEFGH", "ABCDEFxGH", Ambiguous),
            ("ABCDEFGH", "ABCxH", Ambiguous),
            ("ABCDEFGH", "ABCxy", Ambiguous),
            ("ABCDEFGH", "ABCDEFG", Ambiguous),
            ("ABCDEFGH", "ABCDEFG_", Ambiguous),
            ("ABCDEFGH", "ABCDEFxy", Ambiguous),
            ("ABCDEFGH", "ABCDEFGHEF", Ambiguous),
            ("ABCDEFHJ", "ABCGxy", Ambiguous),
            ("12ABCDEFGH", "12xy", Ambiguous),
            ("ABCDEFHJ", "@BCGxy", Unrelated),
            ("ABCDEFGH", "12xy", Unrelated),
            ("ABCDEFG~", "xyz", Unrelated),
        ] {
            assert_eq!(find(old, new, 2, false, None).0, expected, "{old} {new}");
        }
        let translated = Commit::parse(2, "walpost/1 1 8 0 false");
        assert_eq!(
            find("ABCDEFHJ", "@BCGxy", 2, false, Some(translated)).0,
            Ambiguous
        );
    }

    #[test]
    fn truncation_differs_from_compaction() {
        use Finding::*;
        for (new, expected, remembered) in [
            ("ABCDEFGHxy", Intact, "FGH"),
            ("ABCDEF__xy", Intact, "F"),
            ("________xy", Intact, ""),
            ("ABCDEFG", At(7), "EFG"),
            ("ABCDEFxyzw", At(6), "DEF"),
            ("ABxyzwvuts", At(2), "AB"),
            ("ABx_____ts", At(2), "AB"),
            ("xyzwvutsrq", At(0), ""),
        ] {
            let (finding, history) = find("ABCDEFGH", new, 1, true, None);
            let found: String = history
                .records
                .iter()
                .map(|it| it.hash as u8 as char)
                .collect();
            assert_eq!((finding, &*found), (expected, remembered), "{new}");
            assert_eq!(history.truncated_after.is_some(), finding != Intact);
            assert_eq!(find("ABCDEFGH", new, 1, false, None).0, expected, "{new}");
        }
    }
}
