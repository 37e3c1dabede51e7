//! Which router takes each outbox table, and whether the columns that it needs arrive.

use std::collections::{BTreeSet, HashMap};

use tokio_postgres::types::{Kind, Type};

use super::{Check, Severity};
use crate::common::diagnostic::Diagnostic;
use crate::common::log::LogCode;
use crate::common::table::{Oid, TableName};
use crate::config::{NameAdjustment, Place, Router, SourceConnector, closest_spelling};
use crate::source::catalog::{Column, Table};
use crate::source::tables::Probes;

const HEADERS: &str = "table.field.event.headers";

/// Finds the routing of a table by schema and name. The caller provides it, because `source` knows no topics.
pub(crate) type RouteTable = for<'c> fn(&'c SourceConnector, &TableName) -> TableRouting<'c>;

/// What the chain of transforms does with a table's inserts.
pub(crate) enum TableRouting<'c> {
    Routed(TableRouter<'c>),
    Filtered,
    /// No router takes them, so they are change events; holds the way to find what those hide.
    ChangeEvents(Probes),
    Unrouted(UnroutedTable),
}

/// A table that no router takes.
pub(crate) struct UnroutedTable {
    pub(crate) warning: String,
    /// The connector routes only logical messages. It may select tables by default, or for its heartbeats.
    pub(crate) is_beside_messages: bool,
}

/// A router of the chain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableRouter<'c> {
    pub(crate) alias: &'c str,
    pub(crate) options: &'c Router,
}

impl TableRouter<'_> {
    /// The needed columns that are missing or of a wrong type, each with a property that names it. `types` has
    /// the type OID of each column of a table.
    pub(crate) fn unusable_columns(&self, types: &HashMap<String, Oid>) -> HashMap<String, String> {
        let mut unusable = HashMap::new();
        for (property, name, need) in stored_columns(self.options) {
            let is_usable = types.get(name).is_some_and(|type_oid| match need {
                Need::Any => true,
                Need::Json => may_hold_json(*type_oid),
                Need::Scalar => may_be_referenced(*type_oid),
            });
            if !is_usable {
                let property = format!("transforms.{}.{property}", self.alias);
                unusable.insert(name.to_owned(), property);
            }
        }
        unusable
    }
}

impl<'a> Check<'a> {
    /// The routing of each name under which the table's rows arrive.
    pub(super) fn routings(&self, table: &Table, via_root: bool) -> Vec<TableRouting<'a>> {
        let connector = self.connector;
        let mut names = vec![table.configured_name(&connector.tables)];
        if table.leaves().next().is_some() && !via_root {
            names = table.leaves().map(|leaf| leaf.name.clone()).collect();
            names.retain(|leaf| connector.tables.takes_leaf(leaf));
        }
        names
            .iter()
            .map(|name| (self.routing)(connector, name))
            .collect()
    }

    /// The routers that take the table's rows; its partitions may have different ones.
    pub(super) fn routers(&mut self, table: &Table, via_root: bool) -> Vec<TableRouter<'a>> {
        let mut routers: Vec<TableRouter<'a>> = Vec::new();
        let mut has_change_events = false;
        for routing in self.routings(table, via_root) {
            match routing {
                TableRouting::Routed(router) => {
                    if routers.iter().all(|known| known.alias != router.alias) {
                        routers.push(router);
                    }
                }
                TableRouting::Unrouted(unrouted) if table.listed_parent.is_none() => {
                    self.warnings.push(Diagnostic::from(unrouted.warning));
                }
                TableRouting::ChangeEvents(_) => has_change_events = true,
                TableRouting::Unrouted(_) | TableRouting::Filtered => {}
            }
        }
        if !routers.is_empty() || has_change_events {
            self.routed.push(table.oid);
        }
        for router in &routers {
            self.large_object(table, router);
        }
        routers
    }

    /// A connector whose routers take none of its tables would drop every event, and confirm it to the slot.
    pub(super) fn require_routed_table(&mut self, tables: &[Table], via_root: bool) {
        let mut warning = None;
        for routing in tables
            .iter()
            .flat_map(|table| self.routings(table, via_root))
        {
            match routing {
                TableRouting::Filtered => {}
                TableRouting::Unrouted(table) if !table.is_beside_messages => {
                    warning.get_or_insert(table.warning);
                }
                _ => return,
            }
        }
        let Some(warning) = warning else {
            return;
        };
        let problem = Diagnostic::new("no router takes any of the connector's tables, so every row would be dropped")
            .caused_by(Diagnostic::new(warning))
            .detail(
                "A predicate's pattern must match that whole topic name, which begins with topic.prefix. \
                 Correct one of the two, and start the connector again.",
            );
        self.problem(LogCode::TableNotRouted, problem);
    }

    fn large_object(&mut self, table: &Table, router: &TableRouter<'_>) {
        let payload = &router.options.payload;
        let is_oid = |column: &Column| column.is_oid && column.name == *payload;
        if table.listed_parent.is_none() && table.columns.iter().any(is_oid) {
            let problem = Diagnostic::new(format!(
                "the payload column \"{payload}\" of {} has the type oid, and Postgres replicates only the \
                 number of a large object, not its content",
                table.label()
            ))
            .detail(
                "Change the column to text, jsonb or bytea. In JPA, remove @Lob, and map the field with \
                 @Column(columnDefinition = \"text\"), or with @JdbcTypeCode(SqlTypes.JSON) for jsonb.",
            );
            if self.streaming {
                self.advice.push(problem);
            } else {
                self.problem(LogCode::ColumnMissing, problem);
            }
        }
    }

    /// Why columns that the routers need do not arrive. `sent` is `None` until the table is published.
    pub(super) fn column_problems(
        &self,
        table: &Table,
        routers: &[TableRouter<'_>],
        sent: Option<&[&Column]>,
    ) -> Vec<(Severity, Diagnostic)> {
        // The routers then look for adjusted names, which the catalog does not know.
        if self.connector.routing.values.field_names != NameAdjustment::None {
            return Vec::new();
        }
        let name = table.configured_name(&self.connector.tables);
        let mut problems = Vec::new();
        for router in routers {
            problems.extend(taken_names(table, router));
            for (property, wanted, need) in stored_columns(router.options) {
                let problem = match table.column(wanted) {
                    Some(column) if need == Need::Json && !may_hold_json(column.type_oid) => {
                        let reason = Diagnostic::new("its type is not json, jsonb or text");
                        Some((Severity::Outdated, reason))
                    }
                    Some(column) if need == Need::Scalar && !may_be_referenced(column.type_oid) => {
                        let reason = Diagnostic::new("its type is not supported in a template");
                        Some((Severity::Outdated, reason))
                    }
                    Some(column) => self
                        .obstacle(&name, column, sent)
                        .map(|reason| (Severity::Fatal, reason)),
                    None => {
                        let reason =
                            format!("it does not exist{}", close_to(wanted, &table.columns));
                        Some((Severity::Outdated, Diagnostic::new(reason)))
                    }
                };
                problems.extend(problem.map(|(severity, mut reason)| {
                    reason.summary = format!(
                        "transforms.{}.{property} requires column \"{wanted}\" of {}, but {}",
                        router.alias,
                        table.label(),
                        reason.summary
                    );
                    (severity, reason)
                }));
            }
        }
        problems
    }

    /// Why an existing column does not reach the router.
    fn obstacle(
        &self,
        table: &TableName,
        column: &Column,
        sent: Option<&[&Column]>,
    ) -> Option<Diagnostic> {
        let published = sent.is_some_and(|sent| sent.iter().any(|it| it.name == column.name));
        if !published && column.generated {
            let reason =
                Diagnostic::new("it is a generated column, which Postgres does not publish");
            return Some(reason.detail(
                "Use a plain column filled by the application or a trigger, or on Postgres 18 and later the \
                 publication's option publish_generated_columns = stored.",
            ));
        }
        if !published && sent.is_some() {
            let reason = Diagnostic::new("the publication's column list leaves it out");
            return Some(reason.detail(format!(
                "Set the tables of publication \"{}\" again with the column added. Name every table it holds, \
                 with their row filters, since an omitted table loses its events.",
                self.connector.publication.name
)).see("docs/table-changes.md"));
        }
        let filter = &self.connector.routing.columns.filter;
        (!filter.takes(&format!("{table}.{}", column.name)))
            .then(|| "column.include.list or column.exclude.list leaves it out".into())
    }
}

/// What a property needs of its column's type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Any,
    Json,
    /// A type that a template can write.
    Scalar,
}

/// A problem for each computed column whose name the table has too.
fn taken_names(table: &Table, router: &TableRouter<'_>) -> Vec<(Severity, Diagnostic)> {
    let computed = router.options.computed.iter();
    let taken = computed.filter(|column| table.column(&column.name).is_some());
    let problems = taken.map(|column| {
        let text = format!(
            "transforms.{}.{} defines column \"{}\", which {} already has; rename the computed column",
            router.alias,
            column.option(),
            column.name,
            table.label()
        );
        (Severity::Fatal, Diagnostic::new(text))
    });
    problems.collect()
}

/// The stored columns that a router's options and templates name, each with its property.
fn stored_columns(router: &Router) -> Vec<(String, &str, Need)> {
    let mut wanted = Vec::new();
    for (property, name) in router_columns(router) {
        if router.computed_column(name).is_none() {
            let need = if property == HEADERS {
                Need::Json
            } else {
                Need::Any
            };
            wanted.push((property.to_owned(), name, need));
        }
    }
    for column in &router.computed {
        for name in BTreeSet::from_iter(column.stored_columns()) {
            let reads_json = column
                .references()
                .any(|it| it.column == name && it.reads_json());
            let need = if reads_json { Need::Json } else { Need::Scalar };
            wanted.push((column.option(), name, need));
        }
    }
    wanted
}

/// The properties of a router that name a column, and their columns.
fn router_columns(router: &Router) -> Vec<(&'static str, &str)> {
    let has_envelope = router
        .placements
        .iter()
        .any(|placement| placement.place == Place::Envelope);
    // Read only where there is an envelope to give the version to.
    let schema_version = if has_envelope {
        router.schema_version.as_deref()
    } else {
        None
    };
    let route_by = (!router.route_by.is_empty()).then_some(router.route_by.as_str());
    let mut wanted: Vec<(&'static str, &str)> = [
        ("table.field.event.id", Some(router.id.as_str())),
        ("table.field.event.key", router.key_column()),
        ("table.field.event.payload", Some(router.payload.as_str())),
        ("route.by.field", route_by),
        (HEADERS, router.headers_column.as_deref()),
        ("table.field.event.timestamp", router.timestamp.as_deref()),
        ("table.field.event.schema.version", schema_version),
    ]
    .into_iter()
    .filter_map(|(property, column)| Some((property, column?)))
    .collect();
    if !router.ignore_missing {
        for placement in &router.placements {
            wanted.push(("table.fields.additional.placement", &placement.column));
        }
    }
    wanted
}

/// Also true for every user-defined type, which may be a domain over text.
fn may_hold_json(type_oid: Oid) -> bool {
    const FIRST_NORMAL_OID: Oid = Oid(16_384);
    let types = [
        Type::JSON,
        Type::JSONB,
        Type::TEXT,
        Type::VARCHAR,
        Type::BPCHAR,
    ];
    type_oid >= FIRST_NORMAL_OID || types.iter().any(|one| one.oid() == type_oid.0)
}

/// Whether a template can write the column. Also true for every user-defined type, which the router judges.
fn may_be_referenced(type_oid: Oid) -> bool {
    const SUPPORTED: &str = "text varchar bpchar char name uuid json jsonb xml tsvector inet cidr \
        macaddr macaddr8 bool int2 int4 int8 oid float4 float8 numeric date time timetz timestamp \
        timestamptz interval bytea";
    Type::from_oid(type_oid.0).is_none_or(|built_in| {
        matches!(built_in.kind(), Kind::Range(_))
            || SUPPORTED.split(' ').any(|name| name == built_in.name())
    })
}

/// ` (did you mean "x"?)` for a column of nearly that name.
fn close_to(wanted: &str, columns: &[Column]) -> String {
    let names = columns.iter().map(|column| column.name.as_str());
    let closest = closest_spelling(wanted, names);
    closest.map_or_else(String::new, |name| format!(" (did you mean \"{name}\"?)"))
}
