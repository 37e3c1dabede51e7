//! The model of the catalog against the server's own views.

use super::connectors::{connector, route_table};
use super::server::Server;
use crate::common::table::Oid;
use crate::offset::OwnTables;
use crate::source::{Catalog, Inventory, OutboxTable, check_snapshot, read_coverage};

const TABLES: &str = "CREATE SCHEMA s; CREATE TABLE plain (id int PRIMARY KEY, n int DEFAULT 1); \
    CREATE TABLE child () INHERITS (plain); CREATE UNLOGGED TABLE s.unlogged (id int); \
    CREATE TABLE outbox (id int PRIMARY KEY, aggregatetype text, aggregateid text, payload jsonb) \
    PARTITION BY RANGE (id); \
    CREATE TABLE s.middle PARTITION OF outbox FOR VALUES FROM (0) TO (9) PARTITION BY RANGE (id); \
    CREATE TABLE low PARTITION OF s.middle DEFAULT; CREATE TABLE s.high PARTITION OF outbox DEFAULT; \
    CREATE TABLE bare (id int) PARTITION BY RANGE (id); \
    ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON outbox USING (id > 0)";

#[tokio::test]
async fn rows_are_estimated_without_statistics_and_beside_a_migration() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute("SET track_counts = off").await.unwrap();
    let fill = "CREATE TABLE numbers WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 2000) AS id";
    sql.execute(fill).await.unwrap();
    let catalog = Catalog::new(&sql);
    let oids = [catalog.table_named("numbers").await.unwrap().unwrap().oid];
    let by_size = catalog.estimated_rows(&oids).await.unwrap();
    assert!((2000..5000).contains(&by_size), "{by_size}");

    sql.execute("ANALYZE numbers").await.unwrap();
    assert_eq!(catalog.estimated_rows(&oids).await.unwrap(), 2000);
    let migration = server.session().await;
    migration.execute("BEGIN; LOCK numbers").await.unwrap();
    assert_eq!(catalog.estimated_rows(&oids).await.unwrap(), 2000);
    assert_eq!(catalog.estimated_rows(&[]).await.unwrap(), 0);
}

#[tokio::test]
async fn the_model_publishes_what_the_server_lists() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(TABLES).await.unwrap();
    let mut contents = vec![
        "ALL TABLES",
        "TABLE plain, bare",
        "TABLE ONLY plain, outbox, low",
        "TABLE s.middle, s.high",
    ];
    if sql.version().await.unwrap() >= 150_000 {
        contents.extend([
            "TABLES IN SCHEMA s",
            "TABLE outbox, TABLES IN SCHEMA s",
            "TABLE ONLY plain (id) WHERE (id > 1), low (id, payload)",
            "TABLE s.high WHERE (id > 1), TABLES IN SCHEMA s",
        ]);
    }
    if sql.version().await.unwrap() >= 190_000 {
        contents.extend([
            "ALL TABLES EXCEPT (TABLE outbox)",
            "ALL TABLES EXCEPT (TABLE plain, bare)",
            "ALL TABLES EXCEPT (TABLE ONLY plain)",
        ]);
    }
    let catalog = Catalog::new(&sql);
    let oids: Vec<Oid> = catalog
        .all_tables()
        .await
        .unwrap()
        .iter()
        .map(|table| table.oid)
        .collect();
    let tables = catalog.tables(&oids).await.unwrap();
    for (content, via_root) in contents.iter().flat_map(|it| [(it, false), (it, true)]) {
        let create = format!(
            "DROP PUBLICATION IF EXISTS p; \
             CREATE PUBLICATION p FOR {content} WITH (publish_via_partition_root = {via_root})"
        );
        sql.execute(&create).await.unwrap();
        // Postgres 14 lists a partition twice if its root is published too.
        let view = "SELECT json_build_array(schemaname || '.' || tablename, to_jsonb(t) -> 'attnames', \
                    to_jsonb(t) -> 'rowfilter') FROM (SELECT DISTINCT * FROM pg_publication_tables) t \
                    ORDER BY schemaname, tablename";
        let listed: Vec<(String, Option<Vec<String>>, Option<String>)> =
            catalog.rows("test", view).await.unwrap();
        let publication = catalog.publication("p").await.unwrap().unwrap();
        let filters = catalog.row_filters(&publication, &tables).await.unwrap();
        let sent: Vec<_> = tables.iter().filter(|it| publication.sends(it)).collect();
        assert_eq!(sent.len(), listed.len(), "{create}");
        for (table, (label, columns, filter)) in sent.into_iter().zip(listed) {
            assert_eq!(table.label(), label, "{create}");
            assert_eq!(filters.get(&table.oid), filter.as_ref(), "{create}");
            let names = publication.columns(table).into_iter();
            let names: Vec<String> = names.map(|column| column.name.clone()).collect();
            assert!(columns.is_none_or(|columns| columns == names), "{create}");
        }
    }
}

#[tokio::test]
async fn reading_the_catalog_does_not_wait_for_a_migration() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    let migration = server.session().await;
    sql.execute(TABLES).await.unwrap();
    let setup = "CREATE PUBLICATION p FOR TABLE outbox, plain; SET lock_timeout = '1s'";
    sql.execute(setup).await.unwrap();
    let lock = "BEGIN; LOCK outbox, plain, bare";
    migration.execute(lock).await.unwrap();

    let connector = connector(server.database(), "public.outbox");
    let coverage = read_coverage(
        Catalog::new(&sql),
        &connector,
        route_table,
        &Default::default(),
    )
    .await
    .unwrap();
    assert_eq!(coverage.problems(), []);
    let (inventory, _) = Inventory::read(&sql, &connector, &OwnTables::new())
        .await
        .unwrap();
    assert_eq!(inventory.own.len(), 4);
    assert_eq!(
        Catalog::new(&sql)
            .late_tables(&connector)
            .await
            .unwrap()
            .len(),
        3
    );
    assert_eq!(OutboxTable::find_all(&sql).await.unwrap().len(), 1);
    check_snapshot(&sql, &connector).await.unwrap();
}
