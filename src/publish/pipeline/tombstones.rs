//! Reports the tombstones that result when an event lacks the JSON member that its payload is computed from.

use std::collections::HashSet;
use std::sync::Arc;

use crate::common::record::Record;
use crate::config::{ComputedColumn, Router, SourceConnector, TransformKind};
use crate::observability::{ConcernKind, Telemetry};
use crate::publish::context::Context;
use crate::records::{Item, router_of};

/// Returns a warning for each router whose events can become such tombstones.
pub(crate) fn tombstone_warnings(connector: &SourceConnector) -> Vec<String> {
    let mut warnings = Vec::new();
    for transform in &connector.routing.transforms {
        if let TransformKind::EventRouter(router) = &transform.kind
            && let Some(payload) = member_payload(router)
        {
            let alias = transform.property_alias();
            warnings.push(format!(
                "the payload transforms.{alias}.{} is one JSON member, so an event without that member gets a null \
                 payload, normally a tombstone, which deletes its key from a compacted topic; {}",
                payload.option(),
                if_meant(alias)
            ));
        }
    }
    warnings
}

/// The router's payload if it is one JSON member, unless the file asks for tombstones.
fn member_payload(router: &Router) -> Option<&ComputedColumn> {
    let payload = router.computed_column(&router.payload)?;
    let is_member =
        payload.segments.len() == 1 && payload.references().any(|it| !it.members.is_empty());
    (is_member && !router.tombstone_on_empty).then_some(payload)
}

fn if_meant(alias: &str) -> String {
    format!("if that is meant, set transforms.{alias}.route.tombstone.on.empty.payload=true")
}

/// Asks for attention at the first such tombstone of each table.
pub(super) struct TombstoneReporter {
    connector: Arc<SourceConnector>,
    telemetry: Telemetry,
    can_occur: bool,
    /// The OIDs of the tables that have had a record without a value.
    seen: HashSet<u32>,
}

impl TombstoneReporter {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            connector: Arc::clone(&context.connector),
            telemetry: context.telemetry.clone(),
            can_occur: !tombstone_warnings(&context.connector).is_empty(),
            seen: HashSet::new(),
        }
    }

    pub(super) fn on_record(&mut self, item: &Item<'_>, record: &Record<'_>) {
        if !self.can_occur || record.value.is_some() {
            return;
        }
        let Item::Change(change) = item else {
            return;
        };
        let relation = change.relation;
        if self.seen.insert(relation.oid)
            && let Ok(router) = router_of(&self.connector, &relation.schema, &relation.table)
            && let Some(payload) = member_payload(router.options)
        {
            let header = record.headers.iter().find(|it| it.name == "id");
            let id = header.and_then(|it| it.value.as_deref());
            let event = id.map_or("an event".to_owned(), |id| {
                format!("event {}", String::from_utf8_lossy(id))
            });
            let cause = format!(
                "{event} of {}.{} becomes a tombstone, because the member that transforms.{}.{} reads is absent \
                 or null, and later events may too; {}",
                relation.schema,
                relation.table,
                router.alias,
                payload.option(),
                if_meant(router.alias)
            );
            self.telemetry
                .add_concern(ConcernKind::UnintendedTombstone, cause);
        }
    }
}
