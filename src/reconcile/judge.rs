//! From suspects to findings. Each is looked at again by its key, whenever it changed; where the read model
//! differs, again after all that is committed by then has reached it.
//!
//! A read model that is ahead must stay so across another marker: a commit waiting for a standby is
//! published before it is visible.

use super::compare::Suspect;
use super::cutoff::Cutoff;
use super::database::{BEGINNING, ComparedDatabase};
use super::finding::KeyFinding;
use super::pipeline::Pipeline;
use super::verdict::{
    Arrival, ComparedSides, FindingClass, KeySides, KeyVerdict, ROUNDS, UnchangedRounds,
    class_after, judge,
};
use crate::common::error::Failure;

/// All that judging takes.
pub(super) struct Judge {
    pub(super) scope: ComparedSides,
    pub(super) source: ComparedDatabase,
    /// The read model, and the way to it.
    pub(super) read: Option<(ComparedDatabase, Pipeline)>,
    pub(super) cutoff: Cutoff,
    /// Keys so far whose events the outbox cleanup may have deleted.
    pub(super) unknown: u64,
}

/// A suspect under judgement.
struct OpenSuspect {
    suspect: Suspect,
    sides: KeySides,
    unchanged: UnchangedRounds,
    class: Option<FindingClass>,
}

impl Judge {
    /// What is left of the suspects, in their order.
    pub(super) async fn findings(
        &mut self,
        suspects: Vec<Suspect>,
    ) -> Result<Vec<KeyFinding>, Failure> {
        let mut suspects: Vec<_> = suspects.into_iter().map(OpenSuspect::new).collect();
        let mut arrival = None;
        for round in 0..=ROUNDS {
            if let Some((_, pipeline)) = self.read.as_mut().filter(|_| round > 0) {
                arrival = Some(pipeline.await_arrival(self.source.session()).await?);
            }
            self.look(&mut suspects).await?;
            suspects.retain_mut(|suspect| suspect.is_left(self.scope, arrival));
            if suspects.iter().all(|suspect| suspect.class.is_some()) {
                break;
            }
        }
        let findings = suspects.into_iter().map(|suspect| KeyFinding {
            // It kept moving.
            class: suspect.class.unwrap_or(FindingClass::InFlight),
            key: suspect.suspect.key,
            sides: suspect.sides,
            scope: self.scope,
            recent: suspect.suspect.recent,
            repaired: false,
        });
        Ok(findings.collect())
    }

    /// Removes the findings whose keys have changed on any side since they were judged, and returns them as suspects.
    pub(super) async fn take_changed(
        &mut self,
        findings: &mut Vec<KeyFinding>,
    ) -> Result<Vec<Suspect>, Failure> {
        let mut suspects: Vec<_> = findings
            .iter()
            .map(|finding| {
                OpenSuspect::new(Suspect {
                    key: finding.key.clone(),
                    recent: finding.recent,
                })
            })
            .collect();
        self.look(&mut suspects).await?;
        let mut changed = Vec::new();
        for (finding, now) in std::mem::take(findings).into_iter().zip(suspects) {
            if finding.sides == now.sides {
                findings.push(finding);
            } else {
                changed.push(now.suspect);
            }
        }
        Ok(changed)
    }

    /// Looks at those without a class: first at the read model, which can only show what the source has
    /// committed.
    async fn look(&mut self, suspects: &mut [OpenSuspect]) -> Result<(), Failure> {
        let open = suspects.iter_mut();
        let mut open: Vec<_> = open.filter(|suspect| suspect.class.is_none()).collect();
        let keys = open.iter().map(|open| open.suspect.key.clone());
        let keys: Vec<String> = keys.collect();
        let mut read = match &self.read {
            Some((database, _)) => database.look(BEGINNING, &keys).await?,
            None => Default::default(),
        };
        let mut source = self.source.look(BEGINNING, &keys).await?;
        let sides = keys.iter().map(|key| {
            let [read, _] = read.remove(key).unwrap_or_default();
            KeySides::new(source.remove(key).unwrap_or_default(), read)
        });
        let sides: Vec<KeySides> = sides.collect();
        let missing = KeyVerdict::Different(FindingClass::MissingEvent);
        let lacking: Vec<_> = open
            .iter()
            .zip(&sides)
            .filter(|(open, sides)| judge(sides, self.scope, open.suspect.recent) == missing)
            .map(|(open, sides)| (&open.suspect.key, sides))
            .collect();
        let expired = self.cutoff.expired(&self.source, &lacking).await?;
        for (open, mut sides) in open.iter_mut().zip(sides) {
            if expired.contains(&open.suspect.key) {
                // Like a key outside the window: the read model is compared with the business row.
                sides.log = None;
                self.unknown += u64::from(std::mem::take(&mut open.suspect.recent));
            }
            open.see(sides);
        }
        Ok(())
    }
}

impl OpenSuspect {
    fn new(suspect: Suspect) -> Self {
        Self {
            suspect,
            sides: KeySides::default(),
            unchanged: UnchangedRounds::default(),
            class: None,
        }
    }

    /// Takes what the sides have now.
    fn see(&mut self, now: KeySides) {
        let before = std::mem::replace(&mut self.sides, now);
        let now = &self.sides;
        let source = (&before.business, &before.log) == (&now.business, &now.log);
        let count = |unchanged, rounds| if unchanged { rounds + 1 } else { 0 };
        self.unchanged = UnchangedRounds {
            source: count(source, self.unchanged.source),
            read: count(before.read == now.read, self.unchanged.read),
        };
    }

    /// Gives it a class where that is certain; `false` where nothing differs any more.
    fn is_left(&mut self, scope: ComparedSides, arrival: Option<Arrival>) -> bool {
        if self.class.is_some() {
            return true;
        }
        self.class = match judge(&self.sides, scope, self.suspect.recent) {
            KeyVerdict::Agreed => return false,
            KeyVerdict::Different(class) => Some(class),
            KeyVerdict::Unsettled(lag) => {
                arrival.and_then(|arrival| class_after(lag, arrival, self.unchanged))
            }
        };
        true
    }
}
