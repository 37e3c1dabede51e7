//! Chooses the branch of a union. JSON does not name it, so branches are tried.
//!
//! A value prefers the branch of its own type, and is rounded only if no branch is exact. An object takes the
//! record that holds it, or else the map. A branch may omit members only if it matches more of their names than
//! any other. The name of an envelope (`Value`), or one from `SetSchemaMetadata`, selects the record; a record
//! with the same namespace comes first.

use std::cmp::Reverse;

use smallvec::SmallVec;

use super::{Datum, EncodeLosses, Encoded, Encoder, Matcher, Mismatch, Shape};
use crate::avro::{Logical, MAX_DEPTH, Record, Type, TypeId};

/// Trials within trials take exponential time with a recursive schema. Values below this many
/// levels of them are counted, and limited.
const FREE_LEVELS: usize = 4;
const MAX_COUNTED_VALUES: usize = 1 << 20;
const AMBIGUOUS: &str =
    "the object fits several records of the union; give each a field that the others lack";
const RIVAL: &str =
    "another branch of the union would omit members, so the object's type is unknown";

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
    let is_decimal = kind.decimal_scale().is_some() || kind.logical() == Some(Logical::BigDecimal);
    Some(match (shape, kind) {
        (S::Decimal(_), _) if is_decimal => 0,
        (S::Text(_) | S::Bytes(_), _) if is_decimal => 1,
        (S::Int(_) | S::Long(_) | S::Float(_) | S::Double(_) | S::Number(_), _) if is_decimal => 3,
        (S::Decimal(_), T::Float) => 4,
        // A logical type would turn the number into a time.
        (
            S::Int(_) | S::Long(_) | S::Float(_) | S::Double(_) | S::Number(_) | S::Decimal(..),
            T::Int(Some(_)) | T::Long(Some(_)),
        ) => 4,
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
        | (S::Float(_), T::Double)
        | (S::Double(_) | S::Number(_), T::Float)
        | (S::Text(_), T::Enum(_) | T::Int(Some(_)) | T::Long(Some(_))) => 1,
        (S::Int(_) | S::Long(_) | S::Time(..) | S::Decimal(..), T::Float | T::Double)
        | (S::Text(_), T::Bytes { .. }) => 2,
        (S::Float(_) | S::Double(_) | S::Number(_), T::Int(_) | T::Long(_)) => 3,
        _ => return None,
    })
}

/// A branch that holds an object.
struct Fit {
    losses: EncodeLosses,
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
        let mut suited: SmallVec<(u8, usize), 4> = kinds()
            .enumerate()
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
        let start = self.out.len();
        let before = self.losses;
        let mut first_rounding = None;
        let mut outcome = Ok(());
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
        let start = self.out.len();
        let before = self.losses;
        let mut fits = SmallVec::<Fit, 4>::new();
        let mut failures = SmallVec::<(&Type, Mismatch), 4>::new();
        let schema = self.schema;
        let is_trial = usize::from(candidates.len() > 1);
        self.trials.level += is_trial;
        for index in candidates {
            let kind = schema.get(branches[index]);
            let from = self.out.len();
            self.losses = before;
            match self.branch(branches, index, datum, &Shape::Object(members)) {
                Ok(()) => fits.push(Fit {
                    losses: self.losses,
                    named: record_of(kind).map(|record| datum.has_name(record)),
                    bytes: from..self.out.len(),
                }),
                Err(mismatch) => {
                    failures.push((kind, mismatch));
                    self.out.truncate(from);
                }
            }
        }
        self.trials.level -= is_trial;
        self.trials.check()?;
        let Some(best) = best(&mut fits, before)? else {
            let none = || "no record of the union has a field of the object".into();
            return Err(failures
                .into_iter()
                .next()
                .map_or_else(none, |(_, mismatch)| mismatch));
        };
        // An object that loses members may be of a type that the union lacks, and a rival would
        // fail for that one too. Only the names of the members count against the rival.
        let omitted = best.losses.omitted - before.omitted;
        for (rival, mismatch) in failures {
            if omitted > 0 && self.unmatched(rival, datum) <= omitted {
                return Err(mismatch.and(RIVAL));
            }
        }
        self.out.copy_within(best.bytes.clone(), start);
        self.out.truncate(start + best.bytes.len());
        self.losses = best.losses;
        Ok(())
    }

    /// The members at any depth that `kind` has no field for, whatever their values. At a limit of
    /// depth or trials the count is too low, which can only reject the object.
    fn unmatched<'d>(&mut self, kind: &Type, datum: impl Datum<'d>) -> u64 {
        if self.depth > MAX_DEPTH || self.trials.count_value().is_err() {
            return 0;
        }
        let schema = self.schema;
        let shape = datum.shape();
        let mut count = 0;
        self.depth += 1;
        match (kind, &shape) {
            (Type::Record(record), Shape::Object(members)) => {
                let mut matcher = Matcher::new(datum, *members);
                let found = record
                    .fields
                    .iter()
                    .filter_map(|field| Some((field.kind, matcher.find(record, field)?)));
                for (kind, index) in found {
                    count += self.unmatched(schema.get(kind), datum.child(index));
                }
                count += matcher.unmatched() as u64;
            }
            (Type::Array(item), Shape::Array(items)) | (Type::Map(item), Shape::Object(items)) => {
                for index in 0..*items {
                    count += self.unmatched(schema.get(*item), datum.child(index));
                }
            }
            (Type::Union(branches), Shape::Array(_) | Shape::Object(_)) => {
                let suited: SmallVec<&Type, 4> = branches
                    .iter()
                    .map(|id| schema.get(*id))
                    .filter(|kind| rank(kind, &shape).is_some())
                    .collect();
                let is_trial = usize::from(suited.len() > 1);
                self.trials.level += is_trial;
                let counts = suited.iter().map(|kind| self.unmatched(kind, datum));
                count = counts.min().unwrap_or(0);
                self.trials.level -= is_trial;
            }
            _ => {}
        }
        self.depth -= 1;
        count
    }

    /// The record that the object declares, or else the map and the records that have fields for
    /// most of its members. Any other record would accept an invalid object by omitting members.
    fn candidates<'d>(
        &self,
        branches: &[TypeId],
        datum: impl Datum<'d>,
        members: usize,
    ) -> SmallVec<usize, 4> {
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
    ) -> SmallVec<usize, 4> {
        if !datum.declares_name() {
            return SmallVec::new();
        }
        let record = |index: usize| record_of(self.schema.get(branches[index]));
        let named: SmallVec<usize, 4> = (0..branches.len())
            .filter(|index| record(*index).is_some_and(|record| datum.has_name(record)))
            .collect();
        let exact = named.iter().copied().find(|index| {
            let name = self.schema.full_name(branches[*index]);
            name.is_some_and(|name| datum.has_full_name(name))
        });
        exact.map_or(named, |index| SmallVec::from([index]))
    }
}

fn record_of(kind: &Type) -> Option<&Record> {
    match kind {
        Type::Record(record) => Some(record),
        _ => None,
    }
}

/// The one branch that omits least. If several omit nothing, the record that is named like the
/// object comes first and a map last. Any other choice would guess the event's type.
fn best(fits: &mut SmallVec<Fit, 4>, before: EncodeLosses) -> Result<Option<&Fit>, Mismatch> {
    let order = |fit: &Fit| {
        let is_complete = fit.losses.omitted == before.omitted;
        (
            fit.losses.omitted,
            Reverse(fit.named.filter(|_| is_complete)),
        )
    };
    fits.sort_by_key(order);
    match &fits[..] {
        [first, second, ..] if order(first) == order(second) => Err(AMBIGUOUS.into()),
        fits => Ok(fits.first()),
    }
}
