//! Values that are valid but almost certainly not what was meant.

use crate::config::computed;
use crate::config::loading::written::{MASK, hides};
use crate::config::problem::Findings;
use crate::config::settings::Setting;

/// Properties in which `${name}` has a meaning.
const TEMPLATES: [&str; 3] = [".replacement", ".topic.format", "transaction.topic"];

/// Warns about one setting.
pub(in crate::config) fn warn(setting: &Setting, findings: &mut Findings) {
    let Setting {
        origin,
        name,
        written,
        ..
    } = setting;
    if written == MASK {
        findings.warn(
            origin,
            name,
            "looks like a masked secret from an export; set the real value",
        );
    }
    if let Some(variable) = shell_variable(written)
        && !TEMPLATES.iter().any(|suffix| name.ends_with(suffix))
        && computed::kind_of(name).is_none()
    {
        let variable = if hides(name, written) {
            "NAME"
        } else {
            variable
        };
        let text = format!(
            "${{{variable}}} is not expanded; write ${{env:{variable}}} to read an environment variable"
        );
        findings.warn(origin, name, text);
    }
}

fn shell_variable(value: &str) -> Option<&str> {
    let mut names = value
        .split("${")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once('}')?.0));
    names.find(|name| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_.".contains(c))
    })
}
