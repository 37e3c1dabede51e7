//! Debezium's signal table, and the requests that start and stop incremental snapshots.

use fancy_regex::escape;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::common::table::TableName;
use crate::config::problem::Findings;
use crate::config::settings::View;
use crate::config::syntax::key_list::NamedKeys;
use crate::config::validated::{NameFilter, Pattern, TableFilter};

pub(super) const SIGNAL_TABLE: &str = "signal.data.collection";

const ANY_TABLE: &str = ".*";

#[derive(Debug, Clone)]
pub(crate) struct SignalTable {
    name: TableName,
    /// The lists select it, so its rows are change events too.
    is_selected: bool,
}

impl SignalTable {
    /// Also makes `filter` take the table, so that it is published and streamed.
    pub(super) fn read(
        view: &View<'_>,
        filter: &mut TableFilter,
        findings: &mut Findings,
    ) -> Option<Self> {
        let name = view.optional(SIGNAL_TABLE)?.replace('"', "");
        let Some((schema, table)) = name
            .split_once('.')
            .filter(|it| !it.0.is_empty() && !it.1.is_empty())
        else {
            view.problem(SIGNAL_TABLE, "must be schema.table", findings);
            return None;
        };
        let table = TableName::new(schema, table);
        let is_selected = filter.names(&table);
        if !filter.schemas.takes(schema) {
            admit(&mut filter.schemas, schema);
            filter
                .tables
                .exclude
                .extend(Pattern::new(&format!(r"{}\..*", escape(schema))));
        }
        if !is_selected {
            admit(&mut filter.tables, &name);
        }
        Some(Self {
            name: table,
            is_selected,
        })
    }

    pub(crate) fn is(&self, name: &TableName) -> bool {
        self.name.table.eq_ignore_ascii_case(&name.table)
            && self.name.schema.eq_ignore_ascii_case(&name.schema)
    }

    /// Whether this is the signal table, and it is read only for its signals.
    pub(crate) fn hides(&self, name: &TableName) -> bool {
        !self.is_selected && self.is(name)
    }
}

/// Makes `filter` take one more name.
fn admit(filter: &mut NameFilter, name: &str) {
    let exact = escape(name);
    if !filter.include.is_empty() {
        filter.include.extend(Pattern::new(&exact));
    }
    for pattern in filter.exclude.iter_mut().filter(|it| it.matches(name)) {
        if let Ok(narrower) = Pattern::new(&format!("(?!{exact}$)(?:{})", pattern.as_str())) {
            *pattern = narrower;
        }
    }
}

/// Starts or stops the snapshots of some tables. It is stored in the offset until its tables are known.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotRequest {
    pub(crate) is_stop: bool,
    /// Regular expressions for `schema.table`.
    pub(crate) tables: Vec<String>,
    /// Such expressions, each with an SQL condition for the rows. The first that matches applies.
    conditions: Vec<(String, String)>,
    /// Only these keys of the one table, whose exact name is in `tables`. No signal has any.
    #[serde(skip)]
    pub(crate) keys: Option<Box<NamedKeys>>,
}

impl SnapshotRequest {
    /// Stopping without tables means all of them.
    pub(crate) fn new(
        is_stop: bool,
        mut tables: Vec<String>,
        condition: Option<String>,
    ) -> Result<Self, String> {
        if tables.is_empty() && is_stop {
            tables.push(ANY_TABLE.to_owned());
        }
        let conditions = Vec::from_iter(condition.map(|sql| (ANY_TABLE.to_owned(), sql)));
        Self {
            is_stop,
            tables,
            conditions,
            keys: None,
        }
        .validated()
    }

    /// For the table with this `schema.table`.
    pub(crate) fn for_keys(table: String, keys: NamedKeys) -> Self {
        Self {
            is_stop: false,
            tables: vec![table],
            conditions: Vec::new(),
            keys: Some(Box::new(keys)),
        }
    }

    /// The bytes of its texts.
    pub(crate) fn size(&self) -> usize {
        let conditions = self.conditions.iter().map(|it| it.0.len() + it.1.len());
        self.tables.iter().map(String::len).chain(conditions).sum()
    }

    fn validated(mut self) -> Result<Self, String> {
        if self.tables.is_empty() {
            return Err("it names no table".to_owned());
        }
        self.conditions.retain(|(_, sql)| !sql.trim().is_empty());
        for text in self
            .tables
            .iter()
            .chain(self.conditions.iter().map(|it| &it.0))
        {
            pattern(text)
                .map_err(|error| format!("{text:?} is not a Java regular expression: {error}"))?;
        }
        Ok(self)
    }

    /// Reads the `type` and `data` of a signal. `None` for the watermarks that Debezium has written.
    pub(crate) fn from_signal(kind: &str, data: Option<&str>) -> Result<Option<Self>, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "kebab-case")]
        struct Data {
            r#type: Option<String>,
            data_collections: Option<Vec<String>>,
            additional_conditions: Option<Vec<Condition>>,
            additional_condition: Option<String>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "kebab-case")]
        struct Condition {
            data_collection: String,
            filter: String,
        }
        let is_stop = match kind {
            "execute-snapshot" => false,
            "stop-snapshot" => true,
            "snapshot-window-open" | "snapshot-window-close" => return Ok(None),
            _ => return Err(format!("the type {kind:.60} is not supported")),
        };
        // The parser's message may quote a condition.
        let data: Data = serde_json::from_str(data.unwrap_or("{}")).map_err(|error| {
            format!(
                "its data is not the JSON of {kind}, near column {}",
                error.column()
            )
        })?;
        if data
            .r#type
            .is_some_and(|it| !it.eq_ignore_ascii_case("incremental"))
        {
            return Err("only incremental snapshots are supported".to_owned());
        }
        let tables = data.data_collections.unwrap_or_default();
        let mut request = Self::new(is_stop, tables, data.additional_condition)?;
        let conditions = data.additional_conditions.into_iter().flatten();
        request
            .conditions
            .splice(..0, conditions.map(|it| (it.data_collection, it.filter)));
        request.validated().map(Some)
    }

    /// Reads `incremental_snapshot_collections` of Debezium's offset: JSON, or before 2.0 a list of names.
    pub(crate) fn from_debezium_offset(text: &str) -> Vec<Self> {
        let request = |table: &str, condition: Option<&str>| {
            let table = escape(&table.trim().replace('"', "")).into_owned();
            Self::new(false, vec![table], condition.map(str::to_owned)).ok()
        };
        let Ok(Value::Array(entries)) = serde_json::from_str(text) else {
            return text
                .split_terminator(',')
                .filter_map(|it| request(it, None))
                .collect();
        };
        let requests = entries.iter().filter_map(|entry| {
            let member = |name| entry[format!("incremental_snapshot_collections_{name}")].as_str();
            request(member("id")?, member("additional_condition"))
        });
        requests.collect()
    }

    /// Compiles the expressions.
    pub(crate) fn matcher(&self) -> TableMatcher<'_> {
        let conditions = self.conditions.iter();
        TableMatcher {
            tables: self.tables.iter().map(|it| Expression::new(it)).collect(),
            conditions: conditions
                .map(|(tables, sql)| (Expression::new(tables), sql.as_str()))
                .collect(),
        }
    }
}

/// The compiled expressions of a [`SnapshotRequest`].
pub(crate) struct TableMatcher<'r> {
    tables: Vec<Expression<'r>>,
    conditions: Vec<(Expression<'r>, &'r str)>,
}

impl<'r> TableMatcher<'r> {
    /// Whether the request means the table with these names.
    pub(crate) fn selects(&self, names: &[&str]) -> bool {
        self.tables.iter().any(|it| it.matches_any(names))
    }

    /// The SQL condition for the table with these names.
    pub(crate) fn condition(&self, names: &[&str]) -> Option<&'r str> {
        self.conditions
            .iter()
            .find(|(tables, _)| tables.matches_any(names))
            .map(|(_, sql)| *sql)
    }

    /// The expressions that match none of the `names`.
    pub(crate) fn unmatched(&self, names: &[&str]) -> Vec<&'r str> {
        let of_conditions = self.conditions.iter().map(|(tables, _)| tables);
        self.tables
            .iter()
            .chain(of_conditions.filter(|it| it.text != ANY_TABLE))
            .filter(|it| !it.matches_any(names))
            .map(|it| it.text)
            .collect()
    }
}

struct Expression<'r> {
    text: &'r str,
    /// `None` if it is invalid, which only a request from an edited offset can be.
    pattern: Option<Pattern>,
}

impl<'r> Expression<'r> {
    fn new(text: &'r str) -> Self {
        Self {
            text,
            pattern: pattern(text).ok(),
        }
    }

    fn matches_any(&self, names: &[&str]) -> bool {
        self.pattern
            .as_ref()
            .is_some_and(|pattern| names.iter().any(|name| pattern.matches(name)))
    }
}

/// Selects only this table. Its exact name would also accept that a mask or filter no longer applies to it.
pub(crate) fn table_expression(table: &str) -> String {
    format!("(?-i){}", escape(table).replace('"', "\\x22"))
}

/// A name with double quotes, such as `"public"."My.Table"`, is no expression.
fn pattern(text: &str) -> Result<Pattern, crate::config::RegexError> {
    if text.contains('"') {
        Pattern::new(&escape(&text.trim().replace('"', "")))
    } else {
        Pattern::new(text.trim())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_table_of_a_signal_gets_its_condition() {
        let data = r#"{"data-collections": ["public.a.*", "\"s\".\"b(1)\""], "type": "INCREMENTAL",
            "additional-conditions": [{"data-collection": "public.a2", "filter": "id > 5"}]}"#;
        let request = SnapshotRequest::from_signal("execute-snapshot", Some(data));
        let request = request.unwrap().unwrap();
        let matcher = request.matcher();
        let names = ["public.a1", "public.a2", "s.b(1)", "s.b1"];
        assert_eq!(
            names.map(|name| matcher.selects(&[name])),
            [true, true, true, false]
        );
        assert_eq!(
            names.map(|name| matcher.condition(&[name])),
            [None, Some("id > 5"), None, None]
        );
        assert_eq!(matcher.unmatched(&["public.a1", "s.b(1)"]), ["public.a2"]);
        let stop = SnapshotRequest::from_signal("stop-snapshot", None)
            .unwrap()
            .unwrap();
        assert!(stop.is_stop && stop.matcher().selects(&["any.table"]));
    }

    #[test]
    fn an_invalid_signal_names_its_fault_and_no_condition() {
        for (kind, data, expected) in [
            ("pause-snapshot", "{}", "pause-snapshot is not supported"),
            ("execute-snapshot", "{}", "names no table"),
            (
                "execute-snapshot",
                r#"{"additional-conditions": "secret"}"#,
                "not the JSON",
            ),
            (
                "execute-snapshot",
                r#"{"data-collections": ["("]}"#,
                "regular expression",
            ),
            (
                "execute-snapshot",
                r#"{"type": "blocking"}"#,
                "only incremental",
            ),
        ] {
            let error = SnapshotRequest::from_signal(kind, Some(data)).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
        assert_eq!(
            SnapshotRequest::from_signal("snapshot-window-open", None),
            Ok(None)
        );
    }

    #[test]
    fn a_filter_admits_one_name_and_no_other() {
        let patterns = |text| vec![Pattern::new(text).unwrap()];
        let mut filter = NameFilter {
            include: patterns("a.*"),
            exclude: patterns("a.x|.*signal.*"),
        };
        admit(&mut filter, "b.signal");
        let names = ["b.signal", "a.signal", "a.x", "a.y", "b.y"];
        assert_eq!(
            names.map(|name| filter.takes(name)),
            [true, false, false, true, false]
        );
    }
}
