//! Chooses the branch of a union. JSON does not name it, so branches are tried.

use smallvec::SmallVec;

use super::{Datum, Encoded, Encoder, Losses, Matcher, Mismatch, Shape};
use crate::avro::{Record, Type, TypeId};

/// Trials within trials take exponential time with a recursive schema. Values below this many
/// levels of them are counted, and limited.
const FREE_LEVELS: usize = 4;
const MAX_COUNTED_VALUES: usize = 1 << 20;
const AMBIGUOUS: &str =
    "the object fits several records of the union; give each a field that the others lack";

/// Tracks and bounds the trying of several branches for one value.
#[derive(Default)]
pub(super) struct Trials {
    level: usize,
    values: usize,
}

impl Trials {
    /// Whether the value at hand could also take another branch.
    pub(super) fn is_active(&self) -> bool {
        self.level > 0
    }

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
    let is_decimal = kind.decimal_scale().is_some();
    Some(match (shape, kind) {
        (S::Decimal(_), _) if is_decimal => 0,
        (S::Text(_) | S::Bytes(_), _) if is_decimal => 1,
        (S::Int(_) | S::Long(_) | S::Float(_) | S::Double(_) | S::Number(_), _) if is_decimal => 2,
        (S::Decimal(_), T::Float) => 3,
        // A logical type would turn the number into a time.
        (
            S::Int(_) | S::Long(_) | S::Float(_) | S::Double(_) | S::Number(_) | S::Decimal(..),
            T::Int(Some(_)) | T::Long(Some(_)),
        ) => 3,
        (S::Null, T::Null)
        | (S::Boolean(_), T::Boolean)
        | (S::Int(_), T::Int(_))
        | (S::Long(_), T::Long(_))
        | (S::Float(_), T::Float)
        | (S::Double(_) | S::Number(_), T::Double)
        | (S::Bytes(_), T::Bytes { .. })
        | (S::Time(..), T::Int(Some(_)) | T::Long(Some(_)))
        | (S::Text(_), T::String | T::Uuid)
        | (S::Array(_), T::Array(_))
        | (S::Object(_), T::Record(_) | T::Map(_)) => 0,
        (S::Int(_) | S::Long(_) | S::Time(..) | S::Decimal(..), T::Int(_) | T::Long(_))
        | (S::Int(_) | S::Long(_) | S::Float(_), T::Float | T::Double)
        | (S::Double(_) | S::Number(_), T::Float)
        | (S::Text(_), T::Enum(_) | T::Int(Some(_)) | T::Long(Some(_))) => 1,
        (S::Float(_) | S::Double(_) | S::Number(_), T::Int(_) | T::Long(_))
        | (S::Time(..) | S::Decimal(..), T::Float | T::Double)
        | (S::Text(_), T::Bytes { .. }) => 2,
        _ => return None,
    })
}

/// A branch that holds an object.
struct Fit {
    index: usize,
    losses: Losses,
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
        let mut suited: SmallVec<[(u8, usize); 4]> = (kinds().enumerate())
            .filter_map(|(index, kind)| Some((rank(kind, shape)?, index)))
            .collect();
        suited.sort_unstable();
        match (shape, &suited[..]) {
            (_, []) => Err(Mismatch::wrong_type(kinds(), shape)),
            // Only an invalid union has a second array, and trying it could take exponential time.
            (_, [(_, index)]) | (Shape::Array(_), [(_, index), ..]) => {
                self.branch(branches, *index, datum, shape)
            }
            (Shape::Object(members), _) => self.object_branch(branches, datum, *members),
            _ => {
                self.trials.level += 1;
                let indexes = suited.iter().map(|(_, index)| *index);
                let encoded = self.scalar_branch(branches, indexes, datum, shape);
                self.trials.level -= 1;
                encoded
            }
        }
    }

    fn branch<'d>(
        &mut self,
        branches: &[TypeId],
        index: usize,
        datum: impl Datum<'d>,
        shape: &Shape<'_>,
    ) -> Encoded {
        self.length(index);
        self.shaped(self.schema.get(branches[index]), datum, shape)
    }

    /// Encodes a scalar with the first branch that holds it exactly, or else the first that rounds it.
    fn scalar_branch<'d>(
        &mut self,
        branches: &[TypeId],
        indexes: impl Iterator<Item = usize>,
        datum: impl Datum<'d>,
        shape: &Shape<'_>,
    ) -> Encoded {
        let (start, before) = (self.out.len(), self.losses);
        let (mut first_rounding, mut outcome) = (None, Ok(()));
        for index in indexes {
            match self.branch(branches, index, datum, shape) {
                Ok(()) if self.losses == before => return Ok(()),
                Ok(()) => first_rounding = first_rounding.or(Some(index)),
                mismatch => outcome = outcome.and(mismatch),
            }
            self.out.truncate(start);
            self.losses = before;
        }
        first_rounding.map_or(outcome, |index| self.branch(branches, index, datum, shape))
    }

    /// Encodes an object with each candidate, and keeps the bytes of the best one.
    fn object_branch<'d>(
        &mut self,
        branches: &[TypeId],
        datum: impl Datum<'d>,
        members: usize,
    ) -> Encoded {
        let candidates = self.candidates(branches, datum, members);
        let (start, before) = (self.out.len(), self.losses);
        let mut fits = SmallVec::<[Fit; 4]>::new();
        let mut first_mismatch = None;
        let is_trial = usize::from(candidates.len() > 1);
        self.trials.level += is_trial;
        for index in candidates {
            let (kind, from) = (self.schema.get(branches[index]), self.out.len());
            self.losses = before;
            match self.branch(branches, index, datum, &Shape::Object(members)) {
                Ok(()) => fits.push(Fit {
                    index,
                    losses: self.losses,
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
        self.losses = best.losses;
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

/// The first of the branches that omit and then round least. Choosing among records would guess the
/// event's type.
fn best(fits: &mut SmallVec<[Fit; 4]>) -> Result<Option<&Fit>, Mismatch> {
    let least = fits.iter().map(|fit| fit.losses.omitted).min();
    fits.retain(|fit| Some(fit.losses.omitted) == least);
    if fits.iter().any(|fit| fit.named == Some(true)) {
        fits.retain(|fit| fit.named == Some(true));
    }
    if fits.iter().filter(|fit| fit.named.is_some()).count() > 1 {
        fits.retain(|fit| fit.named.is_none());
        if fits.is_empty() {
            return Err(AMBIGUOUS.into());
        }
    }
    Ok(fits
        .iter()
        .min_by_key(|fit| (fit.losses.rounded, fit.losses.rounded_to_float, fit.index)))
}
