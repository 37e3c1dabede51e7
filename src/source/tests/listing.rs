//! A listing of the captured tables, beside a migration.

use std::time::Duration;

use super::connectors::{connector, route_table};
use super::server::Server;
use crate::common::error::Failure;
use crate::offset::OwnTables;
use crate::postgres::{Session, sqlstate};
use crate::source::list_catalog;
use crate::source::tables::{RecordShape, ShapeOf, StreamTables, captured_tables, list_tables};

const TABLES: &str = "CREATE TYPE mood AS ENUM ('good'); \
    CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'; \
    CREATE TABLE plain (id int PRIMARY KEY DEFAULT one(), mood mood DEFAULT 'good'); \
    CREATE TABLE brief (id int); CREATE UNLOGGED TABLE staged (id int); CREATE UNLOGGED TABLE scratch (id int); \
    CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id); \
    CREATE TABLE middle PARTITION OF root FOR VALUES FROM (0) TO (9) PARTITION BY RANGE (id); \
    CREATE TABLE leaf PARTITION OF middle DEFAULT; \
    CREATE PUBLICATION p FOR ALL TABLES";

/// The second query of a listing is the first to read this catalog, so a lock on it holds the listing in its snapshot.
const CATALOG: &str = "pg_description";

struct Database {
    listing: Session,
    migration: Session,
    server: Server,
}

impl Database {
    async fn start() -> Self {
        let server = Server::start(&[("autovacuum", "off")]);
        let migration = server.session().await;
        migration.execute(TABLES).await.unwrap();
        Self {
            listing: server.session().await,
            migration,
            server,
        }
    }

    async fn list(&self) -> Result<String, Failure> {
        let connector = connector(self.server.database(), "public.*");
        let listing = captured_tables(&self.listing, &connector, route_table, |_, _, _, _| {
            RecordShape::default()
        });
        let it = listing.await?;
        Ok(format!(
            "{:?}",
            (it.tables, it.partitioned, it.type_members)
        ))
    }

    async fn lock(&self, table: &str) {
        let sql = format!("BEGIN; LOCK {table}");
        self.migration.execute(&sql).await.unwrap();
    }

    async fn wait_until_blocked(&self) {
        let sql = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        let waiting = async {
            while self.migration.row::<u32>("test", sql).await.unwrap() == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting)
            .await
            .unwrap();
    }

    /// Commits `sql` after the listing has taken its snapshot.
    async fn list_around(&self, sql: &str) -> String {
        self.lock(CATALOG).await;
        let migration = async {
            self.wait_until_blocked().await;
            self.migration
                .execute(&format!("{sql}; COMMIT"))
                .await
                .unwrap();
        };
        tokio::join!(self.list(), migration).0.unwrap()
    }

    async fn assert_no_transaction(&self) {
        let row = self
            .listing
            .row::<String>("test", "SHOW transaction_isolation")
            .await;
        assert_eq!(row.unwrap(), "read committed");
    }
}

#[tokio::test]
async fn a_listing_shows_nothing_of_a_migration_that_commits_meanwhile() {
    let database = Database::start().await;
    for migration in [
        "ALTER TABLE plain RENAME TO renamed; ALTER TABLE renamed ADD note text DEFAULT 'x'",
        "ALTER TABLE middle DETACH PARTITION leaf",
        "DROP TABLE brief, scratch",
        "ALTER TABLE staged SET LOGGED",
    ] {
        let before = database.list().await.unwrap();
        let during = database.list_around(migration).await;
        assert_eq!(during, before, "{migration}");
        assert_ne!(database.list().await.unwrap(), before, "{migration}");
    }
}

#[tokio::test]
async fn a_listing_starts_over_if_a_default_names_a_dropped_object() {
    let database = Database::start().await;
    for migration in ["DROP FUNCTION one CASCADE", "DROP TYPE mood CASCADE"] {
        let during = database.list_around(migration).await;
        assert_eq!(during, database.list().await.unwrap(), "{migration}");
    }
}

#[tokio::test]
async fn a_listing_locks_no_table_and_leaves_no_transaction_open() {
    let database = Database::start().await;
    database.lock(CATALOG).await;
    tokio::select! {
        _ = database.list() => panic!("the listing has not waited"),
        () = database.wait_until_blocked() => {}
    }
    database.migration.execute("COMMIT").await.unwrap();
    database.assert_no_transaction().await;

    database
        .listing
        .execute("SET lock_timeout = '100ms'")
        .await
        .unwrap();
    database.lock("plain, brief, staged, root").await;
    assert!(database.list().await.unwrap().contains("public.leaf"));
    database.assert_no_transaction().await;

    database.lock(CATALOG).await;
    let failure = database.list().await.unwrap_err();
    assert_eq!(sqlstate(&failure), Some("55P03"));
    database.assert_no_transaction().await;
}

#[tokio::test]
async fn an_earlier_listing_gives_the_same_tables_as_a_new_one() {
    let database = Database::start().await;
    let session = &database.listing;
    let connector = connector(database.server.database(), "public.*");
    let shape_of: ShapeOf = |_, _, _, _| RecordShape::default();
    for (sql, is_current) in [
        ("TRUNCATE scratch", true),
        ("ALTER TABLE plain RENAME mood TO state", false),
        ("ALTER TABLE plain ALTER id SET DEFAULT 2", false),
        ("CREATE UNIQUE INDEX ON leaf (id)", false),
        ("CREATE TABLE newer (id int)", false),
    ] {
        let own = OwnTables::new();
        let earlier = list_catalog(session, &connector, &own).await.unwrap();
        database.migration.execute(sql).await.unwrap();
        let found = earlier.is_current(session).await.unwrap();
        assert_eq!(found, is_current, "{sql}");
        let checked = Some(&earlier);
        let stream = StreamTables { own, checked };
        let listing = list_tables(session, &connector, route_table, shape_of, Some(&stream));
        let it = listing.await.unwrap();
        let tables = format!("{:?}", (it.tables, it.partitioned, it.type_members));
        assert_eq!(tables, database.list().await.unwrap(), "{sql}");
    }
}

#[tokio::test]
async fn a_listing_follows_the_types_that_a_column_contains() {
    let database = Database::start().await;
    let session = &database.listing;
    let connector = connector(database.server.database(), "public.plain");
    let types = "CREATE TYPE size AS ENUM ('large'); CREATE TYPE sizes AS RANGE (subtype = size); \
        CREATE TYPE pair AS (x int, sizes sizes); CREATE DOMAIN pairs AS pair[]; \
        CREATE TYPE parcel AS (pairs pairs, brief brief); CREATE TYPE unused AS (x int); \
        ALTER TABLE plain ADD parcels parcel[]";
    database.migration.execute(types).await.unwrap();
    let checksum = async || {
        let shape_of: ShapeOf = |_, _, _, _| RecordShape::default();
        let listing = captured_tables(session, &connector, route_table, shape_of);
        let captured = listing.await.unwrap();
        captured.version_of(&captured.tables[0])
    };
    let own = OwnTables::new();
    for (sql, is_current, keeps_text) in [
        ("ALTER TYPE unused ADD ATTRIBUTE y int", true, true),
        ("ALTER TYPE pair RENAME ATTRIBUTE x TO z", false, true),
        ("ALTER TYPE pair ADD ATTRIBUTE y int", false, false),
        ("ALTER TYPE pair DROP ATTRIBUTE z", false, false),
        ("ALTER TYPE size RENAME VALUE 'large' TO 'xl'", false, false),
        ("ALTER TABLE brief DROP id", false, false),
        ("ALTER TYPE parcel DROP ATTRIBUTE pairs", false, false),
        ("ALTER TYPE pair DROP ATTRIBUTE y", true, true),
    ] {
        let earlier = list_catalog(session, &connector, &own).await.unwrap();
        let before = checksum().await;
        database.migration.execute(sql).await.unwrap();
        let found = earlier.is_current(session).await.unwrap();
        assert_eq!(found, is_current, "{sql}");
        assert_eq!(checksum().await == before, keeps_text, "{sql}");
    }
}
