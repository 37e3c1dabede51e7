//! Turns what 0.9.0 and earlier have stored of hidden values into names.

use super::current::Restrictions;
use super::hiding::Hiding;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::offset::{ColumnName, ExcludedTable, HiddenNames, RowFilter, TableNames, Treatment};
use crate::source::resolved::RuleNames;
use crate::source::tables::codec::{
    GuardedTable, ReleasedNames, ReleasedRestriction, RestrictedTable,
};

impl ReleasedNames {
    /// Those releases stored only some of the published names, so the others are taken from `listed`.
    pub(super) fn upgrade(
        &self,
        connector: &SourceConnector,
        listed: &Restrictions,
    ) -> HiddenNames {
        let mut names = HiddenNames::default();
        for (oid, table) in &self.guarded {
            let label = table.table.to_string();
            let upgraded = of_guarded(connector, *oid, &label, table);
            names.tables.insert(label, upgraded);
        }
        // A partition that is sent under its root's name has that name first, like the root itself.
        let mut tables = Vec::from_iter(self.tables());
        tables.sort_by_key(|it| it.rule_names.first() != Some(&it.name));
        for table in tables {
            if let Some((label, roots)) = table.rule_names.split_first() {
                let upgraded = names.tables.entry(label.clone());
                let upgraded = upgraded.or_insert_with(|| TableNames {
                    oid: table.oid,
                    roots: roots.to_vec(),
                    ..TableNames::default()
                });
                add_restriction(connector, upgraded, table);
            }
        }
        names.tables.retain(|_, table| table.hides_anything());
        for table in listed.with_output() {
            let seen = &table.seen;
            let Some(upgraded) = names.tables.get_mut(seen.label()) else {
                continue;
            };
            let has_streamed_names = self.guarded.contains_key(&upgraded.oid);
            let list = seen
                .membership
                .as_ref()
                .and_then(|it| it.column_list.as_ref());
            if has_streamed_names || (upgraded.has_column_list && list.is_none()) {
                continue;
            }
            for (number, name) in &seen.catalog {
                let number = (upgraded.oid == seen.oid).then_some(*number);
                let is_hidden = |it: &ColumnName| number.is_some() && it.number == number;
                let is_listed = list.is_none_or(|it| it.contains(name));
                if is_listed && !upgraded.columns.values().any(is_hidden) {
                    let column = column_name(Treatment::Published, number);
                    upgraded.columns.entry(name.clone()).or_insert(column);
                }
            }
        }
        for restriction in &self.restrictions {
            if let ReleasedRestriction::Exclusions { excluded, .. } = restriction {
                for (oid, name, is_partition) in excluded {
                    names.excluded.push(ExcludedTable {
                        oid: *oid,
                        name: name.clone(),
                        is_partition: *is_partition,
                        is_dropped_by_transform: false,
                        is_copy: false,
                    });
                }
            }
        }
        names
    }
}

fn of_guarded(
    connector: &SourceConnector,
    oid: Oid,
    label: &str,
    table: &GuardedTable,
) -> TableNames {
    let mut upgraded = TableNames {
        oid,
        roots: table.root_names.clone(),
        ..TableNames::default()
    };
    let mut names = vec![label.to_owned()];
    names.extend_from_slice(&table.root_names);
    for (number, name) in &table.columns {
        let treatment = by_rule(connector, &names, name).unwrap_or(Treatment::Published);
        let column = column_name(treatment, *number);
        upgraded.columns.insert(name.clone(), column);
    }
    upgraded
}

fn add_restriction(
    connector: &SourceConnector,
    upgraded: &mut TableNames,
    table: &RestrictedTable,
) {
    upgraded.has_column_list |= table.column_list;
    if table.row_filter && upgraded.row_filter.is_none() {
        upgraded.row_filter = Some(RowFilter {
            oid: table.oid,
            ..RowFilter::default()
        });
    }
    let Some(named) = &table.named_columns else {
        return;
    };
    for (number, name) in &named.columns {
        let mut fields = connector.hidden_fields();
        // Only the probe knows how much a transform hides, so this is the least that it can be.
        let by_transform = fields
            .any(|(_, it)| it == name)
            .then_some(Treatment::Partial);
        // A name that the file no longer mentions was given up in the same deployment.
        let Some(treatment) = by_rule(connector, &table.rule_names, name).or(by_transform) else {
            continue;
        };
        let streamed = upgraded.columns.get(name).and_then(|it| it.number);
        let number = streamed.or((named.of == upgraded.oid).then_some(*number));
        upgraded
            .columns
            .insert(name.clone(), column_name(treatment, number));
    }
}

/// How a column rule hides `column`. An include list does not count.
fn by_rule(connector: &SourceConnector, tables: &[String], column: &str) -> Option<Treatment> {
    let hiding = Hiding::by_rule(connector, &RuleNames::from_names(tables.to_vec()), column);
    (hiding > Hiding::Nothing).then(|| hiding.treatment())
}

fn column_name(treatment: Treatment, number: Option<i16>) -> ColumnName {
    ColumnName {
        treatment,
        number,
        is_former: false,
        is_dropped: false,
        is_accepted: false,
        is_coarsened: false,
        is_outside_include_list: false,
    }
}
