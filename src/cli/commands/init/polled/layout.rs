//! The role of each column of a polled table, as a summary for the user and as properties.

use super::super::files::{self, Pairs};
use super::RelayOptions;
use super::catalog::{Column, Kind, Table, names};
use super::columns::{self, Topic};
use super::marker::{self, Marker};
use super::order::{self, Order};
use super::questions::Questions;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::shell::option;
use crate::dry_run::relay::RelayRows;
use crate::mark::verify_unique_index;
use crate::postgres::{Session, query_table};
use crate::records::is_topic;
use crate::source::Catalog;

const PAYLOAD_OPTIONS: &str = "--payload-column, or --computed 'json.value=TEMPLATE' if the relay \
    builds the value from several columns";

pub(super) struct Layout<'t> {
    pub(super) table: &'t Table,
    pub(super) id: &'t Column,
    pub(super) key: Option<&'t Column>,
    pub(super) payload: &'t Column,
    pub(super) topic: Topic<'t>,
    pub(super) headers: Option<&'t Column>,
    /// Columns that become one header each, with its name.
    placed: Vec<(&'t Column, &'t str)>,
    pub(super) marker: Marker<'t>,
    pub(super) order: Order<'t>,
}

impl<'t> Layout<'t> {
    pub(super) async fn find(
        session: &Session,
        table: &'t Table,
        options: &'t RelayOptions,
        questions: &mut Questions<'_>,
    ) -> Result<Self, Failure> {
        let given = options.id_column.as_deref();
        let found = columns::id(table);
        let id = questions.column(table, ("event id", "--id-column"), given, found, |name| {
            table.column("--id-column", name)
        })?;
        if given.is_none()
            && let Some(other) = id.and_then(|id| columns::other_event_id(table, id))
        {
            let option = option("--id-column", &other.column.name);
            questions.advise(
                other.summary,
                format!("{}, give {option}.", other.condition),
            );
        }
        let given = options.payload_column.as_deref();
        let found = columns::certain_payload(table);
        let payload =
            questions.column(table, ("payload", PAYLOAD_OPTIONS), given, found, |name| {
                table.record_column("--payload-column", name)
            })?;
        if let Some(column) = payload.filter(|column| column.kind == Kind::Oid) {
            return Err(Failure::config(format!(
                "the payload column {} has the type oid, and Postgres does not replicate large objects",
                column.name
            )).detail(
                "Change it to text, jsonb or bytea. In JPA, remove @Lob, and map the field with \
                 @Column(columnDefinition = \"text\"), or with @JdbcTypeCode(SqlTypes.JSON) for jsonb.",
            ));
        }
        let key = columns::key(session, table, id, options, questions).await?;
        let headers = columns::headers(session, table, options, questions).await?;
        let topic = columns::topic(table, options, questions)?;
        let marker = marker::find(session, table, options, questions).await?;
        let (Some(id), Some(payload), Some(key), Some(topic), Some(marker), Some(headers)) =
            (id, payload, key, topic, marker, headers)
        else {
            return Err(questions.failure(table));
        };
        if let Marker::Update { set, .. } = &marker
            && let Some((column, _)) = set.iter().find(|(column, _)| column.partitions)
        {
            return Err(Failure::config(format!(
                "{} is partitioned by {}, so marking would move each row, which Postgres replicates as \
                 another insert",
                table.label(),
                column.name
            )).detail("Write the connector file yourself.").see("docs/outbox-reference.md#partitioned-tables"));
        }
        if !matches!(marker, Marker::None)
            && let Some(described) = Catalog::new(session).table_named(&table.label()).await?
        {
            verify_unique_index(session, &described, &id.name).await?;
        }
        let mut placed = Vec::new();
        for header in &options.header {
            let (column, name) = header.split_once(':').unwrap_or((header, header));
            placed.push((table.record_column("--header", column)?, name));
        }
        Ok(Self {
            table,
            id,
            key,
            payload,
            topic,
            headers,
            placed,
            marker,
            order: order::find(session, table, (id, key), options, questions).await?,
        })
    }

    pub(super) fn unsent(&self) -> &str {
        match &self.marker {
            Marker::Update { unsent, .. } => unsent,
            Marker::Delete | Marker::None => "true",
        }
    }

    pub(super) fn rows(&self) -> RelayRows {
        let (sent, unsent) = match &self.marker {
            Marker::Update { sent, unsent, .. } => (Some(sent.as_str()), Some(unsent.as_str())),
            Marker::None => (Some("true"), None),
            Marker::Delete => (None, Some("true")),
        };
        RelayRows {
            sent: sent.map(|it| self.table.restrict(it)),
            unsent: unsent.map(|it| self.table.restrict(it)),
        }
    }

    /// The columns that a record is made of, without those that only templates read.
    pub(super) fn record_columns(&self) -> impl Iterator<Item = &'t Column> {
        let optional = [
            self.key,
            self.topic.column,
            self.headers,
            columns::partition(self.table),
        ];
        let placed = self.placed.iter().map(|(column, _)| *column);
        let required = [self.id, self.payload].into_iter();
        required.chain(optional.into_iter().flatten()).chain(placed)
    }

    /// What happens to a sent row, for the user.
    pub(super) fn marking(&self) -> String {
        match &self.marker {
            Marker::None => "not marked".to_owned(),
            Marker::Delete => "deleted".to_owned(),
            Marker::Update { set, .. } => Self::assignments(set),
        }
    }

    /// The assignments of the marking statement.
    fn assignments(set: &[(&Column, String)]) -> String {
        let set = set
            .iter()
            .map(|(column, value)| format!("{} = {value}", column.sql));
        set.collect::<Vec<_>>().join(", ")
    }

    fn statement(&self) -> Option<String> {
        let table = &self.table.sql;
        let id = &self.id.sql;
        match &self.marker {
            Marker::None => None,
            Marker::Delete => Some(format!("DELETE FROM {table} WHERE {id} = ANY (:ids)")),
            // With the condition, marking a row twice keeps its first time of sending. IS TRUE keeps the
            // planner from scanning the relay's partial index, which stale statistics make look empty.
            Marker::Update { set, unsent, .. } => Some(format!(
                "UPDATE {table} SET {} WHERE {id} = ANY (:ids) AND ({unsent}) IS TRUE",
                Self::assignments(set)
            )),
        }
    }

    pub(super) fn privilege(&self) -> Option<String> {
        match &self.marker {
            Marker::None => None,
            Marker::Delete => Some("DELETE".to_owned()),
            Marker::Update { set, .. } => {
                let columns: Vec<&str> = set.iter().map(|(it, _)| it.sql.as_str()).collect();
                Some(format!("UPDATE ({})", columns.join(", ")))
            }
        }
    }

    /// The valid topics of the first rows, unless they are computed. Warns about rows without a topic.
    pub(super) async fn topics(
        &self,
        session: &Session,
        questions: &mut Questions<'_>,
    ) -> Result<Vec<String>, Failure> {
        let Column { name, sql, .. } = match self.topic.column {
            None => return Ok(vec![self.topic.with("")]),
            Some(column) if column.computed => return Ok(Vec::new()),
            Some(column) => column,
        };
        let query = format!(
            "SELECT DISTINCT {sql}::text FROM (SELECT {sql} FROM {} LIMIT 100000) r ORDER BY 1 LIMIT 20",
            self.table.rows()
        );
        let result = query_table(session, "read the topics of the outbox", &query).await?;
        let rows: Vec<Option<String>> = result.rows()?;
        let topics = rows.iter().flatten().map(|value| self.topic.with(value));
        let topics: Vec<String> = topics.filter(|topic| is_topic(topic)).collect();
        if topics.len() < rows.len() {
            questions.warn(format!(
                "in some rows {name} is NULL or not a valid topic name; walpost cannot publish such a row"
            ));
        }
        Ok(topics)
    }

    pub(super) fn warn(&self, questions: &mut Questions<'_>) {
        let all = &self.table.columns;
        let delays = names(all.iter().filter(|column| columns::delays(column)));
        if !delays.is_empty() {
            questions.warn(format!(
                "walpost does not honour {delays}: it publishes each event when it is committed"
            ));
        }
        let failures = names(all.iter().filter(|column| columns::records_failure(column)));
        if !failures.is_empty() {
            questions.warn(format!(
                "the unsent condition ignores {failures}, so it may include rows that the relay abandoned"
            ));
        }
        let is_unused = |column: &&Column| {
            !self.table.is_referenced(column)
                && self.record_columns().all(|it| it.name != column.name)
        };
        let unused = names(
            all.iter()
                .filter(is_unused)
                .filter(|it| columns::may_be_sent(it)),
        );
        if !unused.is_empty() {
            questions.guesses.push(
                Diagnostic::new(format!("records will not contain {unused}"))
                    .detail("If consumers read such headers, give --header or --headers-column."),
            );
        }
        let id = &self.id.name;
        if matches!(self.marker, Marker::None) {
            return questions.advise(
                "without a marker the snapshot publishes every existing row",
                "With snapshot.mode=no_data, walpost publishes only new rows, and loses rows unless the relay \
                 overlaps with it.",
            );
        }
        if !self.id.indexed {
            questions.warn(format!(
                "no index starts with {id}, so marking is slow; create one"
            ));
        }
    }

    pub(super) fn summary(&self, unsent: u64) -> Vec<String> {
        let name = |column: Option<&Column>| column.map_or("none".to_owned(), |it| it.name.clone());
        let placed = self.placed.iter().map(|(column, _)| *column);
        let headers = names(self.headers.into_iter().chain(placed));
        let condition = match self.unsent() {
            "true" => "every row",
            condition => condition,
        };
        let lines = [
            ("id", self.id.name.clone()),
            ("key", name(self.key)),
            ("payload", self.payload.name.clone()),
            (
                "topic",
                self.topic.with(&format!("{{{}}}", name(self.topic.column))),
            ),
            ("partition", names(columns::partition(self.table))),
            ("headers", headers),
            ("where", self.table.filter.clone().unwrap_or_default()),
            ("unsent", format!("{condition} ({unsent} now)")),
            ("order", self.order.sql()),
            ("sent", self.marking()),
        ];
        let lines = lines.into_iter().filter(|(_, value)| !value.is_empty());
        let computed = self.table.computed.iter();
        let computed =
            computed.map(|it| ("computed", format!("{} = {}", it.column.name, it.template)));
        computed
            .chain(lines)
            .map(|(role, value)| format!("{role:<9} {value}"))
            .collect()
    }

    /// What a polled table needs beside the router's four columns.
    pub(super) fn properties(&self) -> Pairs {
        // The converters are always named, since a worker file may default to JSON.
        let converter = |column: Option<&Column>| {
            Some(
                match column.map(|column| column.kind) {
                    Some(Kind::Bytes) => "org.apache.kafka.connect.converters.ByteArrayConverter",
                    _ => "org.apache.kafka.connect.storage.StringConverter",
                }
                .to_owned(),
            )
        };
        let placed = self.placed.iter();
        let placed = placed.map(|(it, name)| format!("{}:header:{name}", it.name));
        let partition = columns::partition(self.table).map(|it| format!("{}:partition", it.name));
        let placed: Vec<String> = placed.chain(partition).collect();
        let has_decimals = self.table.columns.iter().any(|it| it.kind == Kind::Numeric);
        let ordered_by = self.order.columns.first();
        // The property promises that a key's events are committed in this order, which only the user can know.
        let sequence = ordered_by
            .filter(|column| self.order.is_named && column.kind != Kind::Timestamp)
            .map(|column| column.name.clone());
        let time = ordered_by
            .filter(|column| column.kind == Kind::Timestamp)
            .filter(|column| column.plain() != "createdat" && !column.date)
            .map(|column| column.name.clone());
        let statement = self.statement();
        let label = self.table.label();
        let override_name = format!("snapshot.select.statement.overrides.{label}");
        let unsent = self.table.restrict(self.unsent());
        let filter = match unsent.as_str() {
            "true" => String::new(),
            _ => format!(" WHERE {unsent}"),
        };
        // `source/publication/row_filter` recognizes the condition of `--where` by this form, with its `ORDER BY`.
        let order = if self.order.is_default && self.table.filter.is_none() {
            String::new()
        } else {
            format!(" ORDER BY {}", self.order.sql())
        };
        let select = format!("SELECT * FROM {}{filter}{order}", self.table.sql);
        let text = |text: &str| Some(text.to_owned());
        let pairs = vec![
            (
                "transforms.outbox.route.topic.replacement",
                Some(self.topic.with("${routedByValue}")),
            ),
            (
                "transforms.outbox.table.field.event.headers",
                self.headers.map(|it| it.name.clone()),
            ),
            (
                "transforms.outbox.table.fields.additional.placement",
                (!placed.is_empty()).then(|| placed.join(",")),
            ),
            ("key.converter", converter(self.key)),
            ("value.converter", converter(Some(self.payload))),
            (
                "header.converter",
                text("org.apache.kafka.connect.storage.SimpleHeaderConverter"),
            ),
            (
                "decimal.handling.mode",
                text("string").filter(|_| has_decimals),
            ),
            // A publication that walpost creates would also publish the marking.
            ("publication.autocreate.mode", text("disabled")),
            ("outbox.sequence.column", sequence),
            ("outbox.time.column", time),
            ("snapshot.select.statement.overrides", Some(label)),
            (&override_name, Some(select)),
            (
                "mark.unsent.condition",
                statement.as_ref().and(text(&unsent)),
            ),
            ("mark.sent.statement", statement),
        ];
        let computed = self.table.computed.iter();
        let computed = computed.map(|it| (it.property.clone(), it.template.clone()));
        computed.chain(files::given(pairs)).collect()
    }
}
