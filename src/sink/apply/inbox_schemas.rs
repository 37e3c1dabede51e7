//! Which schemas have an inbox. It explains an inbox that is missing or empty after a change of `search_path`.

use super::inbox::with_install_step;
use crate::common::error::Failure;
use crate::common::text::some_of;
use crate::config::SinkConnector;
use crate::postgres::{Transactional, is_refusal, sqlstate};
use crate::sink::position::store;

const ATTEMPT: &str = "look for the inbox";

/// Schemas that a message lists.
const SCHEMAS_SHOWN: usize = 10;

/// The schemas are quoted where SQL needs that.
pub(in crate::sink) struct InboxSchemas {
    search_path: String,
    /// The schema of the inbox that the sink uses.
    pub(in crate::sink) visible: Option<String>,
    others: Vec<String>,
    /// One of the other schemas whose inbox has offsets of the sink, as far as the sink's user may read it.
    pub(in crate::sink) with_offsets: Option<String>,
}

impl InboxSchemas {
    pub(in crate::sink) async fn read(
        db: &Transactional,
        sink: &SinkConnector,
    ) -> Result<Self, Failure> {
        const VISIBLE: &str = "SELECT current_setting('search_path'), \
            (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('inbox'))";
        // A table of the same name may be the application's.
        const OTHERS: &str = "SELECT relnamespace::regnamespace::text FROM pg_class c \
            WHERE relname = 'inbox' AND relkind IN ('r', 'p') AND NOT pg_table_is_visible(c.oid) \
            AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'digest') ORDER BY 1";
        let (search_path, visible) = db.query(ATTEMPT, VISIBLE).await?.row()?;
        let others: Vec<String> = db.rows(ATTEMPT, OTHERS).await?;
        let mut with_offsets = None;
        for schema in &others {
            if has_offsets(db, sink, schema).await? {
                with_offsets = Some(schema.clone());
                break;
            }
        }
        Ok(Self {
            search_path,
            visible,
            others,
            with_offsets,
        })
    }

    /// Whole sentences.
    pub(in crate::sink) fn describe(&self) -> String {
        let search_path = &self.search_path;
        let visible = match &self.visible {
            Some(schema) => format!(
                "The sink's search_path is {search_path}, so it uses the inbox in schema {schema}."
            ),
            None => format!("The sink's search_path is {search_path}, which has no inbox."),
        };
        match &self.with_offsets {
            Some(schema) => {
                format!("{visible} The inbox in schema {schema} has offsets of this sink.")
            }
            None if self.others.is_empty() => visible,
            None => format!(
                "{visible} Other schemas with an inbox: {}.",
                some_of(&self.others, SCHEMAS_SHOWN)
            ),
        }
    }
}

async fn has_offsets(
    db: &Transactional,
    sink: &SinkConnector,
    schema: &str,
) -> Result<bool, Failure> {
    let sql = format!(
        "SELECT 1 FROM {schema}.inbox WHERE consumer = {} AND event_id LIKE '%:start' LIMIT 1",
        store::consumer(sink)
    );
    match db.query(ATTEMPT, &sql).await {
        Ok(rows) => Ok(!rows.is_empty()),
        // The sink's user needs no privilege on another inbox.
        Err(failure) if is_refusal(&failure) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Adds the remedy to the failure of a statement on the inbox. A new inbox is no remedy for a sink that has run.
pub(in crate::sink) async fn explain_missing<T>(
    db: &Transactional,
    sink: &SinkConnector,
    result: Result<T, Failure>,
) -> Result<T, Failure> {
    let failure = match result {
        // An undefined table or function.
        Err(failure) if matches!(sqlstate(&failure), Some("42P01" | "42883")) => failure,
        other => return other.map_err(with_install_step),
    };
    let schemas = match InboxSchemas::read(db, sink).await {
        Ok(schemas) if schemas.visible.is_none() => schemas,
        _ => return Err(with_install_step(failure)),
    };
    let failure = failure.detail(schemas.describe());
    Err(match &schemas.with_offsets {
        Some(schema) => failure.detail(format!(
            "Do not create another inbox, which would not know the applied events. Add {schema} to the end \
             of the search_path, for example with currentSchema in connection.url."
        )),
        None => with_install_step(failure.detail(
            "If the sink has run before, a new inbox would not know the applied events. In that case, correct \
             the search_path, or restore the inbox and the read model from one backup.",
        )),
    })
}
