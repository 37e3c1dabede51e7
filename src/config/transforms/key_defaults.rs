//! Keeps the bytes of a key that ValueToKey makes, although the transforms before it leave NULL in the value.
//!
//! In Connect those transforms put a column's default in place of NULL, and the key inherits it. With other bytes, a
//! row's next record would not replace its last one.

use crate::config::settings::Settings;
use crate::config::validated::{
    ChangeTransform, EnvelopeEffect, FieldAction, Transform, TransformKind,
};

pub(super) fn keep(settings: &Settings, transforms: &mut [Transform]) {
    for at in 0..transforms.len() {
        let (earlier, rest) = transforms.split_at_mut(at);
        let TransformKind::Change(ChangeTransform::ValueToKey(key)) = &mut rest[0].kind else {
            continue;
        };
        let Some(first) = first_to_fill(settings, earlier) else {
            continue;
        };
        key.null_to_default = true;
        let mut fields = key.fields.clone();
        for transform in earlier[first..].iter_mut().rev() {
            fill_key_fields(&mut transform.kind, &mut fields);
        }
    }
}

/// The position of the first transform that would replace a column's NULL only by Connect's default.
fn first_to_fill(settings: &Settings, transforms: &[Transform]) -> Option<usize> {
    let mut has_columns = false;
    for (at, transform) in transforms.iter().enumerate() {
        has_columns |= transform.kind.effects().envelope != EnvelopeEffect::Keeps;
        let option = format!("transforms.{}.replace.null.with.default", transform.alias);
        if has_columns && settings.get(&option).is_none() && can_fill(&transform.kind) {
            return Some(at);
        }
    }
    None
}

fn can_fill(kind: &TransformKind) -> bool {
    if let TransformKind::Fields(fields) = kind
        && let FieldAction::ExtractField(_) | FieldAction::HeaderFrom { remove: false, .. } =
            fields.action
    {
        return false;
    }
    kind.can_fill_value()
}

/// Makes a transform that alters one of the key's `fields` alter its default instead of NULL. The `fields` get the
/// names that they have before this transform.
fn fill_key_fields(kind: &mut TransformKind, fields: &mut [String]) {
    match kind {
        TransformKind::Change(ChangeTransform::Mask(mask)) if !mask.of_key => {
            let masked = fields.iter().filter(|field| mask.fields.contains(field));
            mask.key_fields.extend(masked.cloned());
        }
        TransformKind::Change(ChangeTransform::Timestamp(timestamp)) if !timestamp.of_key => {
            let converted = timestamp.field.iter().filter(|name| fields.contains(name));
            timestamp.key_fields.extend(converted.cloned());
        }
        TransformKind::Fields(transform) if !transform.of_key => {
            if let FieldAction::ReplaceField { renames, .. } = &transform.action {
                for field in fields {
                    if let Some((old, _)) = renames.iter().find(|(_, new)| *new == *field) {
                        field.clone_from(old);
                    }
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Setting;

    /// The chain of a file with these words, each an option of a transform.
    fn chain(aliases: &str, options: &str) -> Vec<Transform> {
        let mut settings = Settings::new("test");
        let mut put = |name: String, value: &str| {
            settings.put(Setting::plain("test", name, value.to_owned()));
        };
        put("change.events".to_owned(), "true");
        put("transforms".to_owned(), aliases);
        for word in options.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap();
            put(format!("transforms.{name}"), value);
        }
        super::super::read(&settings, &mut crate::config::problem::Findings::default())
    }

    #[test]
    fn only_the_fields_of_the_key_keep_their_default() {
        let transforms = chain(
            "u,m,r,k",
            "u.type=ExtractNewRecordState m.type=MaskField$Value m.fields=a,b
             r.type=ReplaceField$Value r.renames=a:c
             k.type=ValueToKey k.fields=c k.replace.null.with.default=false",
        );
        let TransformKind::Change(ChangeTransform::Mask(mask)) = &transforms[1].kind else {
            panic!("no mask");
        };
        assert!(!mask.null_to_default);
        assert_eq!(mask.key_fields, ["a"]);
        assert!(matches!(
            &transforms[3].kind,
            TransformKind::Change(ChangeTransform::ValueToKey(key)) if key.null_to_default
        ));
    }
}
