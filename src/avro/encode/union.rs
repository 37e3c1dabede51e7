//! Chooses the branch of a union. JSON does not name it, so branches are tried.

use smallvec::SmallVec;

use super::{Datum, Encoded, Encoder, Matcher, Mismatch, Shape};
use crate::avro::{Record, Type, TypeId};

const RANKS: u8 = 4;
/// Trials within trials take exponential time with a recursive schema. Values below this many
/// levels of them are counted, and limited.
const FREE_LEVELS: usize = 4;
const MAX_COUNTED_VALUES: usize = 1 << 20;
const AMBIGUOUS: &str =
    "the object fits several records of the union; give each a field that the others lack";

/// Bounds the work of trying several records for one object.
#[derive(Default)]
pub(super) struct Trials {
    level: usize,
    values: usize,
}

impl Trials {
    pub(super) fn count_value(&mut self) -> Encoded {
        self.values += usize::from(self.level > FREE_LEVELS);
        self.check()
    }

    fn check(&self) -> Encoded {
        match self.values {
            ..=MAX_COUNTED_VALUES => Ok(()),
            _ => Err("too many nested unions have records with the same fields".into()),
        }
    }
}

/// How well a type suits a value, from 0 for the value's own type; `None` if it cannot hold it.
pub(super) fn rank(kind: &Type, shape: &Shape<'_>) -> Option<u8> {
    use {Shape as S, Type as T};
    Some(match (shape, kind) {
        // Any type that holds the integer exactly comes first.
        (S::Int(n), T::Float) if *n as f32 as i64 != i64::from(*n) => 3,
        (S::Long(n), T::Float) if *n as f32 as i128 != i128::from(*n) => 3,
        (S::Long(n), T::Double) if *n as f64 as i128 != i128::from(*n) => 3,
        (S::Null, T::Null)
        | (S::Boolean(_), T::Boolean)
        | (S::Int(_), T::Int(_))
        | (S::Long(_), T::Long(_))
        | (S::Float(_), T::Float)
        | (S::Double(_) | S::Number(_), T::Double)
        | (S::Decimal(..) | S::Bytes(_), T::Bytes { .. })
        | (S::Time(..), T::Int(Some(_)) | T::Long(Some(_)))
        | (S::Text(_), T::String | T::Uuid)
        | (S::Array(_), T::Array(_))
        | (S::Object(_), T::Record(_) | T::Map(_)) => 0,
        (S::Int(_) | S::Long(_) | S::Time(..) | S::Decimal(..), T::Int(_) | T::Long(_))
        | (S::Int(_) | S::Long(_) | S::Float(_), T::Float | T::Double)
        | (S::Double(_) | S::Number(_), T::Float)
        | (S::Text(_), T::Enum(_) | T::Int(Some(_)) | T::Long(Some(_)))
        | (S::Text(_), T::Bytes { scale: Some(_), .. }) => 1,
        (S::Float(_) | S::Double(_) | S::Number(_), T::Int(_) | T::Long(_))
        | (S::Time(..) | S::Decimal(..), T::Float | T::Double)
        | (
            S::Int(_) | S::Long(_) | S::Float(_) | S::Double(_) | S::Number(_),
            T::Bytes { scale: Some(_), .. },
        )
        | (S::Text(_), T::Bytes { .. }) => 2,
        _ => return None,
    })
}

/// A branch that holds an object.
struct Fit {
    index: usize,
    omitted: u64,
    /// `None` for a map; otherwise whether the record is named like the object.
    named: Option<bool>,
    /// Its bytes in the output.
    bytes: std::ops::Range<usize>,
}

impl Encoder<'_> {
    pub(super) fn any_branch(&self, kind: &Type, test: impl Fn(&Type) -> bool) -> bool {
        match kind {
            Type::Union(branches) => branches.iter().any(|id| test(self.schema.get(*id))),
            kind => test(kind),
        }
    }

    pub(super) fn union<'d>(
        &mut self,
        branches: &[TypeId],
        datum: impl Datum<'d>,
        shape: &Shape<'_>,
    ) -> Encoded {
        let schema = self.schema;
        let kinds = || branches.iter().map(|id| schema.get(*id));
        let mut suited = kinds().filter(|kind| rank(kind, shape).is_some());
        if let (Shape::Object(members), Some(_)) = (shape, suited.nth(1)) {
            return self.object_branch(branches, datum, *members);
        }
        let (start, omitted) = (self.out.len(), self.omitted);
        let mut first_mismatch = None;
        for wanted in 0..RANKS {
            for (index, kind) in kinds().enumerate() {
                if rank(kind, shape) != Some(wanted) {
                    continue;
                }
                self.length(index);
                let Err(mismatch) = self.shaped(kind, datum, shape) else {
                    return Ok(());
                };
                first_mismatch.get_or_insert(mismatch);
                self.out.truncate(start);
                self.omitted = omitted;
                // Only an invalid union has a second array, and trying it could take exponential time.
                if matches!(shape, Shape::Array(_)) {
                    break;
                }
            }
        }
        Err(first_mismatch.unwrap_or_else(|| Mismatch::wrong_type(kinds(), shape)))
    }

    /// Encodes an object with each candidate, and keeps the bytes of the best one.
    fn object_branch<'d>(
        &mut self,
        branches: &[TypeId],
        datum: impl Datum<'d>,
        members: usize,
    ) -> Encoded {
        let candidates = self.candidates(branches, datum, members);
        let (start, omitted) = (self.out.len(), self.omitted);
        let mut fits = SmallVec::<[Fit; 4]>::new();
        let mut first_mismatch = None;
        let is_trial = usize::from(candidates.len() > 1);
        self.trials.level += is_trial;
        for index in candidates {
            let (kind, from) = (self.schema.get(branches[index]), self.out.len());
            self.omitted = 0;
            self.length(index);
            match self.shaped(kind, datum, &Shape::Object(members)) {
                Ok(()) => fits.push(Fit {
                    index,
                    omitted: self.omitted,
                    named: record_of(kind).map(|record| datum.has_name(record)),
                    bytes: from..self.out.len(),
                }),
                Err(mismatch) => {
                    first_mismatch.get_or_insert(mismatch);
                    self.out.truncate(from);
                }
            }
        }
        self.trials.level -= is_trial;
        self.trials.check()?;
        let Some(best) = best(&mut fits)? else {
            let none = || "no record of the union has a field of the object".into();
            return Err(first_mismatch.unwrap_or_else(none));
        };
        self.out.copy_within(best.bytes.clone(), start);
        self.out.truncate(start + best.bytes.len());
        self.omitted = omitted + best.omitted;
        Ok(())
    }

    /// The record that the object declares, or else the map and the records that have fields for
    /// most of its members. Any other record would accept an invalid object by omitting members.
    fn candidates<'d>(
        &self,
        branches: &[TypeId],
        datum: impl Datum<'d>,
        members: usize,
    ) -> SmallVec<[usize; 4]> {
        let kinds = || branches.iter().map(|id| self.schema.get(*id)).enumerate();
        let records = || kinds().filter_map(|(index, kind)| Some((index, record_of(kind)?)));
        let declared = self.declared_records(branches, datum);
        if declared.len() == 1 {
            return declared;
        }
        let mut candidates = SmallVec::new();
        // A record must have a field for at least one member.
        let mut fewest = members.saturating_sub(1);
        for (index, record) in records() {
            if !declared.is_empty() && !declared.contains(&index) {
                continue;
            }
            let mut matcher = Matcher::new(datum, members);
            for field in &record.fields {
                matcher.find(record, field);
            }
            let unmatched = matcher.unmatched();
            if unmatched < fewest {
                fewest = unmatched;
                candidates.clear();
            }
            if unmatched == fewest {
                candidates.push(index);
            }
        }
        let map = kinds().find(|(_, kind)| matches!(kind, Type::Map(_)));
        candidates.extend(map.filter(|_| declared.is_empty()).map(|(index, _)| index));
        candidates
    }

    /// The record with the object's full name, or else those that differ only in their namespace.
    fn declared_records<'d>(
        &self,
        branches: &[TypeId],
        datum: impl Datum<'d>,
    ) -> SmallVec<[usize; 4]> {
        if !datum.declares_name() {
            return SmallVec::new();
        }
        let record = |index: usize| record_of(self.schema.get(branches[index]));
        let named: SmallVec<[usize; 4]> = (0..branches.len())
            .filter(|index| record(*index).is_some_and(|record| datum.has_name(record)))
            .collect();
        let exact = named.iter().copied().find(|index| {
            let name = self.schema.full_name(branches[*index]);
            name.is_some_and(|name| datum.has_full_name(name))
        });
        exact.map_or(named, |index| smallvec::smallvec![index])
    }
}

fn record_of(kind: &Type) -> Option<&Record> {
    match kind {
        Type::Record(record) => Some(record),
        _ => None,
    }
}

/// The first of the branches that omit least. Choosing among records would guess the event's type.
fn best(fits: &mut SmallVec<[Fit; 4]>) -> Result<Option<&Fit>, Mismatch> {
    let least = fits.iter().map(|fit| fit.omitted).min();
    fits.retain(|fit| Some(fit.omitted) == least);
    if fits.iter().any(|fit| fit.named == Some(true)) {
        fits.retain(|fit| fit.named == Some(true));
    }
    if fits.iter().filter(|fit| fit.named.is_some()).count() > 1 {
        fits.retain(|fit| fit.named.is_none());
        if fits.is_empty() {
            return Err(AMBIGUOUS.into());
        }
    }
    Ok(fits.iter().min_by_key(|fit| fit.index))
}
