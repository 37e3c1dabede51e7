//! Keeps an outbox from being published without the row filter that `init --where` has given it.
//!
//! No property names that filter. Every release has written it, in parentheses, as the first condition of the table's
//! snapshot override. An operator may have changed either of them since, so walpost only offers the statement.

use super::updates::narrowing_step;
use super::{SWITCH_GUIDE, member, switch_steps};
use crate::common::diagnostic::{Diagnostic, Step};
use crate::config::{Autocreate, SourceConnector};
use crate::postgres::identifier;
use crate::source::catalog::{Publication, Table};
use crate::source::snapshot::select_override;

const GUIDE: &str = "docs/outbox-reference.md#a-relay-that-sends-only-some-rows";

/// The problem of a table whose filter the `publication` lacks, also if it lacks the table or does not exist.
pub(in crate::source) fn missing_row_filter(
    connector: &SourceConnector,
    table: &Table,
    publication: Option<&Publication>,
) -> Option<Diagnostic> {
    let filter = filter_in(connector, select_override(connector, table)?)?;
    let sender = publication.and_then(|publication| publication.sender(table));
    if let (Some(publication), Some(sender)) = (publication, sender)
        && publication.has_row_filter(sender)
    {
        return None;
    }
    let name = &connector.publication.name;
    let state = match (publication, sender) {
        (None, _) => "does not exist",
        (Some(_), None) => "does not contain the table",
        (Some(_), Some(_)) => "sends all of them",
    };
    let problem = Diagnostic::new(format!(
        "the file is for only some rows of {}, which needs a row filter, but publication \"{name}\" {state}",
        table.label()
    ))
    .caveat(
        "This filter is that of init --where, from snapshot.select.statement.overrides. To publish every row \
         instead, remove it from that statement and from mark.unsent.condition.",
    )
    .see(GUIDE);
    let filtered = format!(
        "TABLE {} WHERE {}",
        member(&table.name, table.has_children),
        filter.replace(['\n', '\r', '\t'], " ")
    );
    // With updates or deletes, a filter outside of the replica identity makes the application's statements fail.
    let create = |name: &str| {
        let options = "publish = 'insert', publish_via_partition_root = true";
        Step::sql(
            "As the table's owner, create a publication with the filter",
            format!(
                "CREATE PUBLICATION {} FOR {filtered} WITH ({options})",
                identifier(name)
            ),
        )
    };
    let Some(publication) = publication else {
        return Some(problem.step(create(name)));
    };
    let can_filter = !publication.all_tables
        && (!publication.needs_identity || publication.has_only_inserts_and_updates())
        && (publication.via_root || !table.partitioned);
    if sender.is_none() && can_filter {
        let mut steps = Vec::new();
        if publication.updates {
            steps.push(narrowing_step(name, false));
        }
        steps.push(Step::sql(
            "As the owner of the publication and the table, add it with the filter",
            format!("ALTER PUBLICATION {} ADD {filtered}", identifier(name)),
        ));
        return Some(problem.steps(steps));
    }
    // Another connector may need the rows of the existing publication.
    let second = format!("{:.54}_filtered", connector.slot.name);
    Some(
        problem
            .detail(format!(
                "If the connector keeps an existing slot, {} See {SWITCH_GUIDE}.",
                switch_steps()
            ))
            .step(create(&second))
            .step(Step::setting("Use it", "publication.name", &second)),
    )
}

/// The filter in a snapshot override of the form that `init --where` writes, with its parentheses.
fn filter_in<'s>(connector: &SourceConnector, select: &'s str) -> Option<&'s str> {
    let (_, rest) = select
        .strip_prefix("SELECT * FROM ")?
        .split_once(" WHERE ")?;
    let (condition, _) = rest.rsplit_once(" ORDER BY ")?;
    if connector.change_events.is_some() || !condition.starts_with('(') || !condition.ends_with(')')
    {
        return None;
    }
    // `init` writes this mode. With another one, the marking properties must show that the file is its work.
    let is_disabled = connector.publication.autocreate == Autocreate::Disabled;
    let marking = &connector.recovery;
    let Some(statement) = &marking.mark_statement else {
        return is_disabled.then_some(condition);
    };
    if marking.deletes_sent_rows() {
        return (is_disabled || marking.unsent_condition.is_some()).then_some(condition);
    }
    // The marker's own condition follows the filter, and the statement repeats it.
    let (filter, unsent) = condition.split_at(condition.rfind(") AND (")? + 1);
    (is_disabled || statement.sql.ends_with(&format!("{unsent} IS TRUE"))).then_some(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UPDATE: &str = "UPDATE o SET s = 1 WHERE id = ANY (:ids) AND (s = 0) IS TRUE";
    const DELETE: &str = "DELETE FROM o WHERE id = ANY (:ids)";

    #[test]
    fn only_the_filter_of_init_is_recognized() {
        for (mode, statement, condition, expected) in [
            ("disabled", Some(UPDATE), "(h) AND (s = 0)", Some("(h)")),
            ("filtered", Some(UPDATE), "(h) AND (s = 0)", Some("(h)")),
            (
                "disabled",
                Some(UPDATE),
                "((a) AND (b)) AND (s = 0)",
                Some("((a) AND (b))"),
            ),
            ("disabled", Some(DELETE), "(h)", Some("(h)")),
            ("disabled", None, "((a) AND (b))", Some("((a) AND (b))")),
            ("disabled", Some(UPDATE), "s = 0", None),
            ("disabled", Some(UPDATE), "(s = 0 OR s IS NULL)", None),
            ("disabled", None, "(id & 7) % 2 = 0", None),
            ("filtered", Some(UPDATE), "(a) AND (b)", None),
            ("filtered", None, "(h)", None),
        ] {
            let mut pairs = vec![("publication.autocreate.mode", mode)];
            pairs.extend(statement.map(|statement| ("mark.sent.statement", statement)));
            let connector = SourceConnector::for_test(&pairs);
            let select = format!("SELECT * FROM o WHERE {condition} ORDER BY id");
            assert_eq!(filter_in(&connector, &select), expected, "{mode} {select}");
        }
    }
}
