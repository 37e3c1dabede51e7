//! How well a column is hidden, by a `column.*` rule or by the chain of transforms.

use crate::common::table::Oid;
use crate::config::{
    ChangeTransform, SourceConnector, TimestampConversion, TimestampTarget, TransformKind,
    with_plain_dots,
};
use crate::offset::Treatment;
use crate::postgres::row::Column;
use crate::source::TableRouting;
use crate::source::resolved::{ColumnRule, RuleNames};
use crate::source::row::{Relation, TableFacts};

const DATE: Oid = Oid(1082);
const TIMES: [Oid; 2] = [Oid(1083), Oid(1266)];
const DAY_MS: i64 = 86_400_000;

/// A column's name that only a wildcard matches.
const ANY_NAME: &str = "anyothercolumn";

/// How much of a column stays out of its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hiding {
    Nothing,
    Part,
    All,
}

impl Hiding {
    pub(crate) fn of(rule: &ColumnRule) -> Self {
        if !rule.is_shown || rule.mask.is_some() {
            Self::All
        } else if rule.truncate.is_some() {
            Self::Part
        } else {
            Self::Nothing
        }
    }

    /// How a column rule would hide a column `name` of the table. An include list does not count.
    pub(super) fn by_rule(connector: &SourceConnector, table: &RuleNames, name: &str) -> Self {
        let rules = &connector.routing.columns;
        let mut rule = table.rule(rules, name);
        rule.is_shown |= !rules.filter.include.is_empty();
        Self::of(&rule)
    }

    pub(super) fn treatment(self) -> Treatment {
        match self {
            Self::Nothing => Treatment::Published,
            Self::Part => Treatment::Partial,
            Self::All => Treatment::Hidden,
        }
    }
}

/// Whether a rule or a transform would hide a column `name` of the table. An include list does not count.
pub(super) fn is_mentioned(connector: &SourceConnector, table: &RuleNames, name: &str) -> bool {
    Hiding::by_rule(connector, table, name) > Hiding::Nothing
        || connector.hidden_fields().any(|(_, field)| field == name)
}

/// Whether the file has an include list that lets a column `name` of the table out.
pub(super) fn is_included(connector: &SourceConnector, table: &RuleNames, name: &str) -> bool {
    let rules = &connector.routing.columns;
    !rules.filter.include.is_empty() && table.rule(rules, name).is_shown
}

/// Whether an entry of a column rule is meant for the table with these `names`, even if it matches no column.
/// An include list counts unless it has a wildcard for the table's columns.
pub(super) fn is_named_by_rule(connector: &SourceConnector, names: &[String]) -> bool {
    let rules = &connector.routing.columns;
    if !rules.filter.include.is_empty()
        && !is_included(connector, &RuleNames::from_names(names.to_vec()), ANY_NAME)
    {
        return true;
    }
    let by_length = rules.mask.iter().chain(&rules.truncate);
    by_length
        .flat_map(|(_, entries)| entries)
        .chain(&rules.filter.exclude)
        .any(|entry| {
            let text = with_plain_dots(entry.as_str()).to_lowercase();
            let column = text.rsplit('.').next().unwrap_or_default();
            entry.spells_table_and_column(names, column)
                || names
                    .iter()
                    .any(|name| text.starts_with(&format!("{}.", name.to_lowercase())))
        })
}

/// Whether a transform drops a part of the dates or the times in `column`.
pub(super) fn is_coarsened(connector: &SourceConnector, column: &Column) -> bool {
    connector.routing.transforms.iter().any(|transform| {
        matches!(&transform.kind, TransformKind::Change(ChangeTransform::Timestamp(conversion))
            if !conversion.of_key
                && conversion.field.as_ref() == Some(&column.name)
                && conversion.coarsens()
                && !keeps_all_of(conversion, column.type_oid))
    })
}

/// A date has no time of day to lose, and a time has no date.
fn keeps_all_of(conversion: &TimestampConversion, type_oid: Oid) -> bool {
    if type_oid != DATE {
        return TIMES.contains(&type_oid);
    }
    match (conversion.target, &conversion.format) {
        (TimestampTarget::String, Some(format)) => [1, 31, 365]
            .iter()
            .all(|days| format.format(days * DAY_MS) != format.format(0)),
        (target, _) => target == TimestampTarget::Date,
    }
}

/// Finds what a table's change events hide. The caller provides it, because `source` knows no records.
pub(crate) struct Probes {
    /// Returns what the transforms hide of each column.
    pub(crate) chain: fn(&SourceConnector, &Relation, &TableFacts) -> Vec<Hiding>,
    /// Returns the positions of the columns that their mask or truncation does not hide.
    pub(crate) unfit: fn(&SourceConnector, &Relation, &TableFacts, &[ColumnRule]) -> Vec<usize>,
}

/// Returns what the transforms hide of each column, if those for which `is_unnamed` holds had names that no
/// transform knows. `facts` may be absent if there are no transforms.
pub(super) fn by_transforms(
    connector: &SourceConnector,
    routing: &TableRouting<'_>,
    relation: &Relation,
    facts: Option<&TableFacts>,
    is_unnamed: impl Fn(usize) -> bool,
) -> Vec<Hiding> {
    match (routing, facts) {
        (TableRouting::Filtered, _) => vec![Hiding::All; relation.columns.len()],
        (TableRouting::ChangeEvents(probes), Some(facts))
            if !connector.routing.transforms.is_empty() =>
        {
            let mut relation = relation.clone();
            for (index, column) in relation.columns.iter_mut().enumerate() {
                if is_unnamed(index) {
                    column.name = format!("\0unnamed{index}");
                }
            }
            (probes.chain)(connector, &relation, facts)
        }
        _ => vec![Hiding::Nothing; relation.columns.len()],
    }
}
