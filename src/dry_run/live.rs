//! What the live connector may read although the file does not: other publications, and change events.

use std::collections::{BTreeSet, HashSet};

use super::causes::Cause;
use super::report::{Report, sample};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::config::{SourceConnector, TransformKind};
use crate::postgres::{Session, literal};
use crate::records::{message_topic, raw_topic};
use crate::source::catalog::{Catalog, Publication, Table};

const ATTEMPT: &str = "read the live connector's slot and publication";

/// The id columns and the routing columns of the file's routers, followed by the defaults.
pub(super) fn router_columns(connector: &SourceConnector) -> (Vec<String>, Vec<String>) {
    let transforms = connector.routing.transforms.iter();
    let routers = transforms.filter_map(|transform| match &transform.kind {
        TransformKind::EventRouter(router) => {
            let computed = router.computed_column(&router.route_by);
            let stored = computed.and_then(|column| column.stored_columns().next());
            Some((
                router.id.clone(),
                stored.unwrap_or(&router.route_by).to_owned(),
            ))
        }
        _ => None,
    });
    routers
        .chain([("id".to_owned(), "aggregatetype".to_owned())])
        .unzip()
}

/// Whether the table has an id column. A publication for all tables says nothing about their purpose, so
/// there it also needs a routing column.
pub(super) fn may_be_outbox(
    connector: &SourceConnector,
    publication: &Publication,
    table: &Table,
) -> bool {
    let (ids, routes) = router_columns(connector);
    let has_any = |names: &[String]| names.iter().any(|name| table.column(name).is_some());
    connector.change_events.is_none()
        && has_any(&ids)
        && (has_any(&routes) || !publication.all_tables)
}

/// For each table that the publication sends: its OID, that of its root, and its row filter.
async fn sent_rows(
    session: &Session,
    publication: &Publication,
    tables: &[Table],
) -> Result<Vec<(Oid, (Oid, Option<String>))>, Failure> {
    let mut filters = Catalog::new(session)
        .row_filters(publication, tables)
        .await?;
    let root = |table: &Table| *table.ancestors.last().unwrap_or(&table.oid);
    let sent = tables.iter().filter(|table| publication.sends(table));
    Ok(sent
        .map(|it| (it.oid, (root(it), filters.remove(&it.oid))))
        .collect())
}

/// Reports if the slot's walsender reads another publication, with rows that the file's publication lacks.
/// Postgres shows its command only to the same role and to `pg_read_all_stats`.
pub(super) async fn compare_publications(
    session: &Session,
    connector: &SourceConnector,
    report: &mut Report,
) -> Result<(), Failure> {
    let slot = literal(&connector.slot.name);
    let ours = &connector.publication.name;
    let sql = format!(
        "SELECT pubname FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid \
         JOIN pg_publication ON substring(query FROM $$publication_names\"? +'([^']*)'$$) \
         IN (pubname, '\"' || pubname || '\"') WHERE slot_name = {slot}"
    );
    let names: Vec<String> = session.rows(ATTEMPT, &sql).await?;
    let Some(live) = names.first().filter(|live| *live != ours) else {
        return Ok(());
    };
    let catalog = Catalog::new(session);
    let tables = catalog.all_tables().await?;
    let publication = catalog.publication_of(connector).await?;
    let covered = sent_rows(session, &publication, &tables).await?;
    // A partitioned table may be published as its root or as its leaves.
    let covered: HashSet<_> = covered.into_iter().map(|(_, rows)| rows).collect();
    let publication = catalog.publication(live).await?.unwrap_or_default();
    let mut lacking = sent_rows(session, &publication, &tables).await?;
    lacking.retain(|(_, rows)| !covered.contains(rows) && !covered.contains(&(rows.0, None)));
    let lacking: Vec<Oid> = lacking.into_iter().map(|(oid, _)| oid).collect();
    let mut outboxes = BTreeSet::new();
    let mut others = BTreeSet::new();
    for table in catalog.tables(&lacking).await? {
        let name = if table.is_visible {
            table.name.table.clone()
        } else {
            table.label()
        };
        if may_be_outbox(connector, &publication, &table) {
            outboxes.insert(name);
        } else {
            others.insert(name);
        }
    }
    if !outboxes.is_empty() {
        report.note(Cause::new(
            format!(
                "publication: the live connector reads {live:?}, and {ours:?} lacks rows of {}",
                sample(&outboxes)
            ),
            format!("publication.name={live}"),
        ));
    }
    if !others.is_empty() {
        report.unchecked.push(format!(
            "whether the live connector publishes rows of {}, which {live:?} has and {ours:?} lacks",
            sample(&others)
        ));
    }
    Ok(())
}

/// The topics in which Debezium publishes what no router takes, as change events without an id.
pub(super) async fn change_event_topics(
    session: &Session,
    connector: &SourceConnector,
) -> Result<BTreeSet<String>, Failure> {
    let tables = Catalog::new(session).all_tables().await?;
    let topics = tables.iter().map(|table| raw_topic(connector, &table.name));
    Ok(topics.chain([message_topic(connector)]).collect())
}

/// How far the live connector has confirmed its slot, and how far it has read it.
pub(super) async fn positions(
    session: &Session,
    connector: &SourceConnector,
) -> Result<[Option<Lsn>; 2], Failure> {
    let sql = format!(
        "SELECT confirmed_flush_lsn, write_lsn FROM pg_replication_slots \
         LEFT JOIN pg_stat_replication ON pid = active_pid WHERE slot_name = {}",
        literal(&connector.slot.name)
    );
    let positions = session.query(ATTEMPT, &sql).await?.optional_row()?;
    Ok(positions.unwrap_or([None, None]))
}
