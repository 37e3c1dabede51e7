//! The settings that send a table's change events to a new topic.

use crate::common::diagnostic::Step;
use crate::config::SourceConnector;

const REGEX_ROUTER: &str = "org.apache.kafka.connect.transforms.RegexRouter";

/// What the name of a new topic ends in.
pub(super) const SUFFIX: &str = ".v2";

/// The settings of a last transform that appends [`SUFFIX`] to the names of the `topics`.
pub(crate) fn new_topic_settings<'t>(
    connector: &SourceConnector,
    topics: impl IntoIterator<Item = &'t str>,
) -> Vec<Step> {
    let transforms = &connector.routing.transforms;
    let mut aliases: Vec<String> = transforms
        .iter()
        .map(|transform| transform.alias.clone())
        .collect();
    let mut number = 2;
    while aliases.contains(&format!("topic{number}")) {
        number += 1;
    }
    let alias = format!("topic{number}");
    aliases.push(alias.clone());
    // A backslash would need another spelling in each file format.
    let topics: Vec<String> = topics
        .into_iter()
        .map(|topic| topic.replace('.', "[.]"))
        .collect();
    let mut steps = vec![
        Step::setting(
            format!("To publish to a new topic whose name ends in {SUFFIX}, set"),
            "transforms",
            &aliases.join(","),
        )
        .manual(),
    ];
    for (option, value) in [
        ("type", REGEX_ROUTER.to_owned()),
        ("regex", format!("^({})$", topics.join("|"))),
        ("replacement", format!("$1{SUFFIX}")),
    ] {
        steps.push(Step::setting(
            "",
            &format!("transforms.{alias}.{option}"),
            &value,
        ));
    }
    steps
}
