//! Reads the types of events, which their records need not have.

use std::collections::HashMap;

use super::ComparedTable;
use crate::common::error::Failure;
use crate::postgres::{Session, identifier, literal, query_sample};
use crate::source::outbox::discovery::event_type_column;

impl ComparedTable {
    /// The types of the rows with these ids, by id. Empty if no column's name suggests a type.
    pub(crate) async fn event_types(
        &self,
        session: &Session,
        ids: &[&str],
    ) -> Result<HashMap<String, String>, Failure> {
        let ids: Vec<String> = ids.iter().map(|id| literal(id)).collect();
        let ids = ids.join(", ");
        let columns = self
            .columns
            .id
            .as_ref()
            .zip(event_type_column(&self.published));
        let Some((id, event_type)) = columns.filter(|_| !ids.is_empty()) else {
            return Ok(HashMap::new());
        };
        let id = identifier(id);
        let event_type = identifier(&event_type);
        let sql = format!(
            "SELECT {id}::text AS id, {event_type}::text AS event_type FROM {} WHERE {id} IN ({ids})",
            self.state.qualified()
        );
        let result = query_sample(session, "read the types of events", &sql).await?;
        let rows: Vec<(String, Option<String>)> = result.rows()?;
        let types = rows.into_iter().filter_map(|(id, name)| Some((id, name?)));
        Ok(types.collect())
    }
}
