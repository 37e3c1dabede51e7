//! What the live connector may read although the file does not: other publications, and change events.

use std::collections::BTreeSet;

use super::causes::Cause;
use super::report::{Report, sample};
use crate::config::{SourceConnector, TransformKind};
use crate::error::Failure;
use crate::lsn::Lsn;
use crate::outbox::{message_topic, raw_topic};
use crate::postgres::{Session, literal};

const ATTEMPT: &str = "read the live connector's slot and publication";

/// The id columns and the routing columns of the file's routers, followed by the defaults.
pub(super) fn router_columns(connector: &SourceConnector) -> (Vec<String>, Vec<String>) {
    let transforms = connector.routing.transforms.iter();
    let routers = transforms.filter_map(|transform| match &transform.kind {
        TransformKind::EventRouter(router) => Some((router.id.clone(), router.route_by.clone())),
        _ => None,
    });
    routers
        .chain([("id".to_owned(), "aggregatetype".to_owned())])
        .unzip()
}

/// A condition on [`published_tables`]: the table has an id column. A publication for all tables says nothing
/// about their purpose, so there it also needs a routing column.
pub(super) fn possible_outbox(connector: &SourceConnector) -> String {
    let (ids, routes) = router_columns(connector);
    let [has_id, has_route] = [ids, routes].map(|names| {
        let names: Vec<String> = names.iter().map(|name| literal(name)).collect();
        format!(
            "EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname IN ({}))",
            names.join(", ")
        )
    });
    format!("({has_id} AND ({has_route} OR NOT puballtables))")
}

/// The `FROM` and `WHERE` clauses of a query for the tables `c` of a publication.
pub(super) fn published_tables(publication: &str) -> String {
    format!(
        "FROM pg_publication_tables t JOIN pg_publication p USING (pubname) \
         JOIN pg_namespace n ON nspname = schemaname \
         JOIN pg_class c ON relnamespace = n.oid AND relname = tablename WHERE pubname = {}",
        literal(publication)
    )
}

/// Reports if the slot's walsender reads another publication, with rows that the file's publication lacks.
/// Postgres shows its command only to the same role and to `pg_read_all_stats`.
pub(super) async fn compare_publications(
    session: &Session,
    connector: &SourceConnector,
    report: &mut Report,
) -> Result<(), Failure> {
    let (slot, ours) = (literal(&connector.slot.name), &connector.publication.name);
    let sql = format!(
        "SELECT pubname FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid \
         JOIN pg_publication ON substring(query FROM $$publication_names\"? +'([^']*)'$$) \
         IN (pubname, '\"' || pubname || '\"') WHERE slot_name = {slot}"
    );
    let rows = session.rows(ATTEMPT, &sql).await?;
    let Some(live) = rows
        .first()
        .and_then(|row| row.get(0))
        .filter(|live| live != ours)
    else {
        return Ok(());
    };
    let columns = format!(
        "c.oid, to_jsonb(t) ->> 'rowfilter' AS row_filter, {} AS is_outbox",
        possible_outbox(connector)
    );
    // A partitioned table may be published as its root or as its leaves.
    let sql = format!(
        "SELECT json_build_array(l.oid::regclass::text, l.is_outbox) FROM (SELECT {columns} {}) AS l \
         WHERE NOT EXISTS (SELECT FROM (SELECT {columns} {}) AS o \
         WHERE coalesce(pg_partition_root(o.oid)::oid, o.oid) = coalesce(pg_partition_root(l.oid)::oid, l.oid) \
         AND (o.row_filter IS NULL OR o.row_filter = l.row_filter))",
        published_tables(live),
        published_tables(ours)
    );
    let lacking: Vec<(String, bool)> = session.json(ATTEMPT, &sql).await?;
    let [outboxes, others] = [true, false].map(|wanted| {
        let tables = lacking.iter().filter(|(_, is_outbox)| *is_outbox == wanted);
        tables
            .map(|(name, _)| name.clone())
            .collect::<BTreeSet<_>>()
    });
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
    let sql = "SELECT schemaname, tablename FROM pg_tables";
    let rows = session.rows("list the tables", sql).await?;
    let topics = rows
        .iter()
        .filter_map(|row| Some(raw_topic(connector, row.get(0)?, row.get(1)?)));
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
    let rows = session.rows(ATTEMPT, &sql).await?;
    Ok([0, 1].map(|column| rows.first()?.get(column)?.parse().ok()))
}
