//! Table locks never make a migration the victim of a deadlock.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::connectors::{connector, route_table};
use super::server::Server;
use super::snapshots::read;
use crate::common::log::LogCode;
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::SourceConnector;
use crate::postgres::{LockWait, Session, query_sample, sqlstate};
use crate::source::{
    Catalog, SnapshotReader, TABLES_PER_TRANSACTION, create_in_batches, prepare_publication,
};

const TABLES: &str = "CREATE TABLE a (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, \
    type text, payload jsonb); CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE c (LIKE a INCLUDING ALL)";

const WAITING: &str = "pg_locks WHERE NOT granted";

async fn count(session: &Session, rows: &str) -> u64 {
    let sql = format!("SELECT count(*) FROM {rows}");
    session.row("count", &sql).await.unwrap()
}

async fn wait_for(session: &Session, rows: &str) {
    let polling = async {
        while count(session, rows).await == 0 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), polling).await.expect(rows);
}

async fn start_snapshot(connector: &SourceConnector) -> SnapshotReader {
    let at = ResumePoint::slot_start(Lsn::MIN);
    // Without an imported snapshot, the reader would have none until its first table.
    let exporter = Session::open(&connector.database, "test").await.unwrap();
    let sql = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_export_snapshot()";
    let name: String = exporter.row("export a snapshot", sql).await.unwrap();
    let reader = SnapshotReader::start(&connector.database, connector, Some(&name), at);
    let reader = reader.await.unwrap();
    exporter.execute("COMMIT").await.unwrap();
    reader
}

/// Ends the open migration with `sql`, once a session that kept waiting would have looked for a deadlock.
async fn finish_late(migration: &Session, sql: &str) {
    wait_for(migration, WAITING).await;
    let sql = format!("SELECT pg_sleep(1.2); {sql}; COMMIT");
    migration.execute(&sql).await.unwrap();
}

#[tokio::test]
async fn a_publication_is_created_for_the_tables_that_a_migration_leaves() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let migration = server.session().await;
    session.execute(TABLES).await.unwrap();
    let connector = connector(server.database(), "public.[abc]");
    migration
        .execute("BEGIN; ALTER TABLE b ADD parent uuid")
        .await
        .unwrap();
    let earlier = Default::default();
    let rest = "ALTER TABLE b ADD FOREIGN KEY (parent) REFERENCES a; DROP TABLE c";
    let (prepared, ()) = tokio::join!(
        prepare_publication(&session, &connector, route_table, &earlier),
        finish_late(&migration, rest)
    );
    assert!(prepared.unwrap().0.created);
    assert_eq!(count(&session, "pg_publication_rel").await, 2);
}

#[tokio::test]
async fn a_publication_is_planned_again_if_its_statement_finds_a_table_dropped() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let migration = server.session().await;
    // The trigger holds the statement before it resolves its names.
    let setup = format!(
        "{TABLES}; SELECT pg_advisory_lock(1); \
         CREATE FUNCTION hold() RETURNS event_trigger LANGUAGE plpgsql SET lock_timeout = 0 \
         AS 'BEGIN PERFORM pg_advisory_xact_lock(1); END'; \
         CREATE EVENT TRIGGER hold ON ddl_command_start WHEN TAG IN ('CREATE PUBLICATION') EXECUTE FUNCTION hold()"
    );
    migration.execute(&setup).await.unwrap();
    let connector = connector(server.database(), "public.[abc]");
    let earlier = Default::default();
    let dropping = async {
        wait_for(&migration, WAITING).await;
        migration.execute("DROP TABLE c").await.unwrap();
        migration
            .execute("SELECT pg_advisory_unlock(1)")
            .await
            .unwrap();
    };
    let (prepared, ()) = tokio::join!(
        prepare_publication(&session, &connector, route_table, &earlier),
        dropping
    );
    assert!(prepared.unwrap().0.created);
    assert_eq!(count(&session, "pg_publication_rel").await, 2);
}

#[tokio::test]
async fn no_outbox_of_a_large_new_publication_is_late() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let setup = format!(
        "{TABLES}; DO $$ BEGIN FOR n IN 0..{TABLES_PER_TRANSACTION} LOOP \
         EXECUTE format('CREATE TABLE t%s (LIKE a)', n); END LOOP; END $$"
    );
    session.execute(&setup).await.unwrap();
    let connector = connector(server.database(), "public.t[0-9]+");
    let earlier = Default::default();
    prepare_publication(&session, &connector, route_table, &earlier)
        .await
        .unwrap();
    let original = "pg_publication_rel r JOIN pg_publication p ON r.xmin = p.xmin";
    assert_eq!(
        count(&session, original).await,
        TABLES_PER_TRANSACTION as u64 + 1
    );
}

#[tokio::test]
async fn a_snapshot_holds_no_table_while_it_waits_for_another() {
    let server = Server::start(&[]);
    let migration = server.session().await;
    migration.execute(TABLES).await.unwrap();
    let mut connector = connector(server.database(), "public.[ab]");
    let join = "SELECT id FROM b JOIN c USING (id)".to_owned();
    connector
        .snapshot
        .select_overrides
        .insert("public.b".to_owned(), join);
    for locked in ["b", "c"] {
        let mut snapshot = start_snapshot(&connector).await;
        migration
            .execute(&format!("BEGIN; LOCK {locked}"))
            .await
            .unwrap();
        let (tables, ()) = tokio::join!(read(&mut snapshot), finish_late(&migration, "LOCK a, b"));
        assert_eq!(tables.len(), 2);
        migration
            .execute("BEGIN; LOCK a, b, c NOWAIT; COMMIT")
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_snapshot_ends_if_the_migration_that_it_waits_for_waits_for_it() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let indexer = server.session().await;
    let migration = server.session().await;
    session.execute(TABLES).await.unwrap();
    let mut snapshot = start_snapshot(&connector(server.database(), "public.a")).await;
    migration.execute("BEGIN; LOCK a").await.unwrap();
    let migrating = async {
        wait_for(&session, WAITING).await;
        migration.execute("LOCK b; COMMIT").await
    };
    let reading = async {
        // Both sessions have then looked for a deadlock.
        wait_for(&session, &format!("{WAITING} AND relation IS NOT NULL")).await;
        session.execute("SELECT pg_sleep(1.2)").await.unwrap();
        let failure = snapshot.ask().await.unwrap_err();
        snapshot.close().await;
        failure
    };
    let indexing = indexer.execute("CREATE INDEX CONCURRENTLY ON b (type)");
    let (indexed, migrated, failure) = tokio::join!(indexing, migrating, reading);
    indexed.unwrap();
    migrated.unwrap();
    assert_eq!(failure.code(), LogCode::SessionBlocked);
}

#[tokio::test]
async fn a_recovery_locks_all_of_its_tables_or_none() {
    let server = Server::start(&[]);
    let migration = server.session().await;
    migration.execute(TABLES).await.unwrap();
    let mut snapshot = start_snapshot(&connector(server.database(), "public.[ab]")).await;
    let tables = Vec::from_iter(snapshot.tables().cloned());
    let tables = Vec::from_iter(&tables);
    migration.execute("BEGIN; LOCK b").await.unwrap();
    let (locked, ()) = tokio::join!(
        snapshot.keep_locked(&tables),
        finish_late(&migration, "LOCK a")
    );
    locked.unwrap();
    let held = "pg_locks WHERE relation IN ('a'::regclass, 'b'::regclass)";
    assert_eq!(count(&migration, held).await, 2);
}

#[tokio::test]
async fn a_sample_holds_no_table_while_it_waits_for_another() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let migration = server.session().await;
    session.execute(TABLES).await.unwrap();
    migration.execute("BEGIN; LOCK b").await.unwrap();
    let (row, ()) = tokio::join!(
        query_sample(&session, "sample", "SELECT count(*) FROM a, b"),
        finish_late(&migration, "LOCK a")
    );
    assert_eq!(row.unwrap().row::<u64>().unwrap(), 0);
}

#[tokio::test]
async fn a_row_filter_is_read_after_a_migration_and_never_omitted() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let migration = server.session().await;
    let setup = format!("{TABLES}; CREATE PUBLICATION p FOR TABLE a WHERE (type <> '')");
    session.execute(&setup).await.unwrap();
    let catalog = Catalog::new(&session);
    let publication = catalog.publication("p").await.unwrap().unwrap();
    let tables = [catalog.table_named("a").await.unwrap().unwrap()];

    migration.execute("BEGIN; LOCK a").await.unwrap();
    let busy = catalog.row_filters_within(LockWait::brief(), &publication, &tables);
    assert_eq!(sqlstate(&busy.await.unwrap_err()), Some("55P03"));
    let (filters, ()) = tokio::join!(
        catalog.row_filters(&publication, &tables),
        finish_late(&migration, "LOCK b")
    );
    assert_eq!(filters.unwrap().len(), 1);

    migration
        .execute("ALTER PUBLICATION p DROP TABLE a")
        .await
        .unwrap();
    let failure = catalog
        .row_filters(&publication, &tables)
        .await
        .unwrap_err();
    assert!(
        failure.to_string().contains("has just changed"),
        "{failure}"
    );
}

#[tokio::test]
async fn autovacuum_is_cancelled_for_a_publication() {
    let server = Server::start(&[("autovacuum", "on"), ("autovacuum_naptime", "1s")]);
    let session = server.session().await;
    let slowly_vacuumed = "CREATE TABLE t WITH (fillfactor = 10, autovacuum_vacuum_cost_delay = 100, \
        autovacuum_vacuum_cost_limit = 1) AS SELECT repeat('x', 900) FROM generate_series(1, 2000)";
    // A session reports its statistics when it ends.
    server
        .session()
        .await
        .execute(slowly_vacuumed)
        .await
        .unwrap();
    wait_for(&session, "pg_locks WHERE relation = 't'::regclass").await;
    let wait = LockWait::new(Some(Duration::from_secs(20)));
    let sql = "CREATE PUBLICATION p FOR TABLE t";
    wait.run(&session, "publish", sql, &["t".to_owned()])
        .await
        .unwrap();
    assert_eq!(count(&session, "pg_publication_rel").await, 1);
}

#[tokio::test]
async fn a_failed_or_abandoned_draft_leaves_no_publication() {
    let server = Server::start(&[]);
    let session = server.session().await;
    let setup = format!("{TABLES}; CREATE PUBLICATION walpost_draft_0 FOR TABLE a");
    session.execute(&setup).await.unwrap();
    let tables = ["a", "absent"].map(str::to_owned);
    let created = create_in_batches(&session, "p", &tables, "", &[]).await;
    assert_eq!(sqlstate(&created.unwrap_err()), Some("42P01"));
    assert_eq!(count(&session, "pg_publication").await, 0);
}
