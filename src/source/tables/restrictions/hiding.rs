//! How well a column is hidden, by a `column.*` rule or by the chain of transforms.

use crate::config::SourceConnector;
use crate::offset::Treatment;
use crate::source::TableRouting;
use crate::source::resolved::{ColumnRule, RuleNames};
use crate::source::row::{Relation, TableFacts};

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

/// Finds what the transforms hide of each column. The caller provides it, because `source` knows no records.
pub(crate) type ProbeChain = fn(&SourceConnector, &Relation, &TableFacts) -> Vec<Hiding>;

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
        (TableRouting::ChangeEvents(probe), Some(facts))
            if !connector.routing.transforms.is_empty() =>
        {
            let mut relation = relation.clone();
            for (index, column) in relation.columns.iter_mut().enumerate() {
                if is_unnamed(index) {
                    column.name = format!("\0unnamed{index}");
                }
            }
            probe(connector, &relation, facts)
        }
        _ => vec![Hiding::Nothing; relation.columns.len()],
    }
}
