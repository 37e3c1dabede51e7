//! Bounds what a configuration expands to. A short list item becomes a compiled expression or an object,
//! so the size limits of files and requests do not bound memory by themselves.

use crate::config::problem::Findings;
use crate::config::properties::Kind;
use crate::config::settings::{Setting, Settings};
use crate::config::syntax::java;
use crate::config::syntax::regex_size::MAX_MIB;
use crate::config::{check, files, value};

/// Separators in the values of one connector or worker.
const MAX_ITEMS: usize = 10_000;
const MAX_ITEMS_IN_ALL: usize = 200_000;

/// Even the shortest regular expression takes about 20 kB.
const MAX_EXPRESSIONS: usize = 10_000;

/// Lists of aliases, which a message about any other property may repeat.
const ALIAS_LISTS: [&str; 3] = ["transforms", "predicates", "topic.creation.groups"];
const MAX_ALIAS_BYTES: usize = 4096;

/// Whether the settings are small enough to be read any further.
pub(in crate::config) fn admit<'a>(
    all: impl Iterator<Item = &'a Settings>,
    findings: &mut Findings,
) -> bool {
    let mut total = 0;
    let mut expressions = Expressions::default();
    for settings in all {
        if let Err(text) = files::limit(settings.iter().count()) {
            findings.problem_of_file(settings.origin(), text);
            return false;
        }
        let mut own = 0;
        for setting in settings.iter() {
            let items = setting.value.matches([',', ';', '&']).count();
            own += items;
            total += items;
            let text = if own > MAX_ITEMS || total > MAX_ITEMS_IN_ALL {
                format!(
                    "too many list items: the limit is {MAX_ITEMS} per connector and \
                     {MAX_ITEMS_IN_ALL} in all"
                )
            } else if ALIAS_LISTS.contains(&&*setting.name) && setting.value.len() > MAX_ALIAS_BYTES
            {
                format!("is too long: the limit is {MAX_ALIAS_BYTES} bytes")
            } else if let Err(text) = expressions.add(settings, setting) {
                text
            } else {
                continue;
            };
            findings.problem_of_name(settings.origin(), &setting.name, text);
            return false;
        }
    }
    true
}

/// The regular expressions seen so far.
#[derive(Default)]
struct Expressions {
    count: usize,
    bytes: usize,
}

impl Expressions {
    fn add(&mut self, settings: &Settings, setting: &Setting) -> Result<(), String> {
        let texts = match check::property(settings, &setting.name).map(|it| it.kind) {
            Some(Kind::Regex) => vec![setting.value.clone()],
            Some(Kind::Regexes) => value::expressions(&setting.value),
            _ => return Ok(()),
        };
        self.count += texts.len();
        if self.count > MAX_EXPRESSIONS {
            return Err(format!(
                "too many regular expressions: the limit is {MAX_EXPRESSIONS} in all"
            ));
        }
        for text in texts {
            // An invalid expression is reported when its value is checked.
            self.bytes += java::size(&text).unwrap_or(0);
            if self.bytes > MAX_MIB << 20 {
                return Err(format!(
                    "the regular expressions are too large when compiled: the limit is {MAX_MIB} \
                     MiB in all; replace counted repetitions such as {{1000}} with + or *"
                ));
            }
        }
        Ok(())
    }
}
