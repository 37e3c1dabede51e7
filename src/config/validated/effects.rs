//! What each transform can do to a change event.
//!
//! Repairs, deletes and the checks of hidden columns rely on this. No match here has a wildcard, so that a new
//! transform does not compile until its effects are declared.

use super::{ChangeTransform, DeleteHandling, FieldAction, FieldTransform, TransformKind};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransformEffects {
    pub(crate) identity: IdentityEffect,
    /// With `replace.null.with.default=true`, a default replaces a NULL in a field of the value.
    pub(crate) replaces_nulls: bool,
    pub(crate) envelope: EnvelopeEffect,
    /// It can mask a field, or drop a field or a record.
    pub(crate) can_hide: bool,
}

/// Whether a record's topic, partition and key still stand for exactly one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdentityEffect {
    Keeps,
    RoutesByContent,
    MergesKeys,
    KeepsOneKeyField,
    TakesKeyFromValue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnvelopeEffect {
    Keeps,
    /// The columns become fields of the value itself.
    Unwraps,
    /// One field, which may be the row, becomes the value.
    ExtractsField,
}

const NONE: TransformEffects = TransformEffects {
    identity: IdentityEffect::Keeps,
    replaces_nulls: false,
    envelope: EnvelopeEffect::Keeps,
    can_hide: false,
};

impl TransformKind {
    pub(crate) fn effects(&self) -> TransformEffects {
        match self {
            // The first three make no change events.
            Self::EventRouter(_)
            | Self::DecodeMessage { .. }
            | Self::ExtractNewRecordState { .. }
            | Self::RegexRouter(_)
            | Self::InsertHeader { .. }
            | Self::DropHeaders(_)
            | Self::Change(ChangeTransform::LogicalTable(_)) => NONE,
            Self::Filter => TransformEffects {
                can_hide: true,
                ..NONE
            },
            Self::Fields(it) => of_fields(it),
            Self::TimestampRouter { .. } | Self::Change(ChangeTransform::Partition(_)) => {
                TransformEffects {
                    identity: IdentityEffect::RoutesByContent,
                    ..NONE
                }
            }
            Self::Change(ChangeTransform::ValueToKey(_)) => TransformEffects {
                identity: IdentityEffect::TakesKeyFromValue,
                ..NONE
            },
            Self::Change(ChangeTransform::Unwrap(it)) => TransformEffects {
                identity: if it.route_by.is_some() {
                    IdentityEffect::RoutesByContent
                } else {
                    merges_keys_if(it.drop_fields.iter().any(|it| it.from_key))
                },
                replaces_nulls: it.null_to_default && it.deletes == DeleteHandling::Rewrite,
                envelope: EnvelopeEffect::Unwraps,
                can_hide: it.drop_fields.is_some(),
            },
            Self::Change(ChangeTransform::Mask(it)) => TransformEffects {
                identity: merges_keys_if(it.of_key),
                replaces_nulls: it.null_to_default && !it.of_key,
                can_hide: true,
                ..NONE
            },
            Self::Change(ChangeTransform::Timestamp(it)) => TransformEffects {
                identity: merges_keys_if(it.of_key),
                replaces_nulls: it.null_to_default && !it.of_key,
                ..NONE
            },
            Self::Change(ChangeTransform::Flatten(it)) if it.of_key => NONE,
            Self::Change(ChangeTransform::Flatten(it)) => TransformEffects {
                replaces_nulls: it.null_to_default,
                envelope: EnvelopeEffect::Unwraps,
                ..NONE
            },
        }
    }

    /// Whether it makes the columns of a change event fields of the value itself.
    pub(crate) fn unwraps_envelope(&self) -> bool {
        self.effects().envelope == EnvelopeEffect::Unwraps
    }
}

fn of_fields(transform: &FieldTransform) -> TransformEffects {
    let of_key = transform.of_key;
    let copy = TransformEffects {
        replaces_nulls: transform.null_to_default && !of_key,
        ..NONE
    };
    match &transform.action {
        FieldAction::HeaderFrom { remove: false, .. } => NONE,
        FieldAction::HeaderFrom { remove: true, .. } => TransformEffects {
            identity: merges_keys_if(of_key),
            can_hide: true,
            ..copy
        },
        FieldAction::ReplaceField {
            include, exclude, ..
        } => TransformEffects {
            identity: merges_keys_if(of_key && !(include.is_empty() && exclude.is_empty())),
            can_hide: true,
            ..copy
        },
        FieldAction::ExtractField(_) if of_key => TransformEffects {
            identity: IdentityEffect::KeepsOneKeyField,
            ..NONE
        },
        FieldAction::ExtractField(_) => TransformEffects {
            envelope: EnvelopeEffect::ExtractsField,
            can_hide: true,
            ..copy
        },
        FieldAction::SetSchemaMetadata { .. } => copy,
    }
}

fn merges_keys_if(merges: bool) -> IdentityEffect {
    if merges {
        IdentityEffect::MergesKeys
    } else {
        IdentityEffect::Keeps
    }
}
