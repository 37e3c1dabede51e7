//! The pre-flight check: what it finds, and that it changes nothing.

use super::connectors::{connector, route_table};
use super::server::Server;
use super::support::postgres::PASSWORD;
use crate::common::table::Oid;
use crate::config::{Autocreate, Secret, SourceConnector};
use crate::postgres::Session;
use crate::source::{Catalog, Preflight, prepare_publication, publication_problems};

const OUTBOX: &str = "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype text, \
    aggregateid text, type text, payload jsonb)";

/// All problems as one text; panics when there are none.
async fn problems(session: &Session, connector: &SourceConnector) -> String {
    let problems = Preflight::run(session, connector, route_table)
        .await
        .unwrap_err();
    let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
    texts.join("\n")
}

#[tokio::test]
async fn a_fit_server_passes_and_stays_as_it_is() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    let connector = connector(server.database(), "public.outbox");
    let found = Preflight::run(&sql, &connector, route_table).await.unwrap();
    assert_eq!(found.tables, ["public.outbox"]);
    assert!(found.slot.is_none());
    let notes = found.notes.join("\n");
    let create = "will run: CREATE PUBLICATION \"p\" FOR TABLE \"public\".\"outbox\"";
    assert!(notes.contains(create), "{notes}");
    let again = Preflight::run(&sql, &connector, route_table).await.unwrap();
    assert_eq!(again.notes, found.notes);

    let (report, _) = prepare_publication(&sql, &connector, route_table, &Default::default())
        .await
        .unwrap();
    assert!(report.created);
    let (report, _) = prepare_publication(&sql, &connector, route_table, &Default::default())
        .await
        .unwrap();
    assert!(!report.created && report.statements.is_empty());
}

#[tokio::test]
async fn a_publication_that_could_never_deliver_is_refused_with_its_remedy() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    sql.execute("CREATE TABLE other (id int)").await.unwrap();
    let connector = connector(server.database(), "public.outbox");
    let add = "`ALTER PUBLICATION \"p\" ADD TABLE \"public\".\"outbox\"";
    for (publication, remedy) in [
        ("CREATE PUBLICATION p", add),
        ("CREATE PUBLICATION p FOR TABLE other", add),
        (
            "CREATE PUBLICATION p FOR TABLE outbox WITH (publish = 'update, delete')",
            "`ALTER PUBLICATION \"p\" SET (publish = 'insert",
        ),
        (
            "CREATE PUBLICATION p FOR TABLE outbox (id, aggregatetype, aggregateid)",
            "requires column \"payload\" of public.outbox, but the publication's column list",
        ),
    ] {
        sql.execute("DROP PUBLICATION IF EXISTS p").await.unwrap();
        sql.execute(publication).await.unwrap();
        let text = problems(&sql, &connector).await;
        assert!(text.contains(remedy), "{publication}: {text}");
    }
}

#[tokio::test]
async fn a_publication_that_delivers_nothing_is_only_noted_where_that_is_wanted() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    let mut connector = connector(server.database(), "public.outbox");
    connector.publication.tolerate_mismatch = true;
    for publication in [
        "CREATE PUBLICATION p",
        "CREATE PUBLICATION p FOR TABLE outbox WITH (publish = 'delete')",
    ] {
        sql.execute("DROP PUBLICATION IF EXISTS p").await.unwrap();
        sql.execute(publication).await.unwrap();
        let notes = Preflight::run(&sql, &connector, route_table)
            .await
            .unwrap()
            .notes
            .join("\n");
        assert!(notes.contains(": `ALTER PUBLICATION"), "{notes}");
    }
    assert_eq!(
        publication_problems(&sql, &connector, route_table, &Default::default())
            .await
            .unwrap(),
        None
    );
}

#[tokio::test]
async fn a_partitioned_outbox_without_a_partition_is_published_as_its_root_is() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    let partitioned = format!("{OUTBOX} PARTITION BY HASH (id)");
    sql.execute(&partitioned).await.unwrap();
    let connector = connector(server.database(), "public.outbox");
    sql.execute("CREATE PUBLICATION p").await.unwrap();
    let text = problems(&sql, &connector).await;
    assert!(text.contains("does not contain public.outbox"), "{text}");
    for publication in ["TABLE outbox", "ALL TABLES", "TABLES IN SCHEMA public"] {
        let sql_of = format!("DROP PUBLICATION p; CREATE PUBLICATION p FOR {publication}");
        sql.execute(&sql_of).await.unwrap();
        let found = Preflight::run(&sql, &connector, route_table).await;
        assert!(found.is_ok(), "{publication}: {found:?}");
    }
}

#[tokio::test]
async fn filtered_mode_keeps_the_tables_in_step() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    sql.execute("CREATE TABLE other (id int); CREATE PUBLICATION p FOR TABLE other")
        .await
        .unwrap();
    let mut connector = connector(server.database(), "public.outbox");
    connector.publication.autocreate = Autocreate::Filtered;
    Preflight::run(&sql, &connector, route_table).await.unwrap();
    let (report, _) = prepare_publication(&sql, &connector, route_table, &Default::default())
        .await
        .unwrap();
    assert_eq!(
        report.statements,
        [
            "ALTER PUBLICATION \"p\" ADD TABLE \"public\".\"outbox\"",
            "ALTER PUBLICATION \"p\" DROP TABLE \"public\".\"other\""
        ]
    );
}

/// What `ALTER PUBLICATION` would fail with is found before it is run.
#[tokio::test]
async fn a_publication_that_cannot_be_kept_in_step_is_a_finding() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    sql.execute(&format!(
        "CREATE ROLE cdc LOGIN REPLICATION PASSWORD '{PASSWORD}'; GRANT SELECT ON outbox TO cdc; \
         CREATE TABLE other (id int); CREATE PUBLICATION p FOR TABLE other"
    ))
    .await
    .unwrap();
    let mut database = server.database();
    "cdc".clone_into(&mut database.user);
    let limited = Session::open(&database, "test").await.unwrap();
    let mut connector = connector(database, "public.outbox");
    connector.publication.autocreate = Autocreate::Filtered;
    let text = problems(&limited, &connector).await;
    for part in ["ADD TABLE", "DROP TABLE", "may not alter it"] {
        assert!(text.contains(part), "{part} is missing from: {text}");
    }
    sql.execute("REVOKE SELECT ON outbox FROM cdc")
        .await
        .unwrap();
    let text = problems(&limited, &connector).await;
    assert!(text.contains("TO \"cdc\";`. As the owner of the publication and the table, add it: `ALTER PUBLICATION"), "{text}");
    sql.execute("DROP PUBLICATION p; CREATE PUBLICATION p FOR ALL TABLES")
        .await
        .unwrap();
    let text = problems(&sql, &connector).await;
    assert!(text.contains("FOR ALL TABLES"), "{text}");
}

/// A start would put it right, but nothing starts while a stream runs.
#[tokio::test]
async fn what_a_start_would_mend_is_trouble_while_streaming() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    let mut connector = connector(server.database(), "public.outbox");
    for mode in [Autocreate::Filtered, Autocreate::AllTables] {
        connector.publication.autocreate = mode;
        prepare_publication(&sql, &connector, route_table, &Default::default())
            .await
            .unwrap();
        assert_eq!(
            publication_problems(&sql, &connector, route_table, &Default::default())
                .await
                .unwrap(),
            None
        );
        sql.execute("DROP TABLE outbox").await.unwrap();
        sql.execute(OUTBOX).await.unwrap();
        let trouble = publication_problems(&sql, &connector, route_table, &Default::default())
            .await
            .unwrap()
            .unwrap()
            .to_string();
        assert!(trouble.contains("ADD TABLE"), "{mode:?}: {trouble}");
        sql.execute("DROP PUBLICATION p").await.unwrap();
        let trouble = publication_problems(&sql, &connector, route_table, &Default::default())
            .await
            .unwrap()
            .unwrap()
            .to_string();
        assert!(
            trouble.contains("CREATE PUBLICATION"),
            "{mode:?}: {trouble}"
        );
    }
}

#[tokio::test]
async fn the_catalog_version_changes_only_with_ddl_that_can_concern_the_connector() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    let row = sql.row("test", "SELECT 'outbox'::regclass::oid").await;
    let oid: Oid = row.unwrap();
    let version = async || Catalog::new(&sql).version([oid].into_iter()).await.unwrap();
    for (statement, changes) in [
        ("CREATE PUBLICATION p", true),
        ("ALTER PUBLICATION p ADD TABLE outbox", true),
        ("ALTER PUBLICATION p SET (publish = 'delete')", true),
        ("ALTER PUBLICATION p DROP TABLE outbox", true),
        ("ALTER TABLE outbox RENAME payload TO body", true),
        ("ALTER TABLE outbox RENAME TO events", true),
        ("ALTER SCHEMA public RENAME TO t1", true),
        ("CREATE TABLE t1.child () INHERITS (t1.events)", true),
        ("ALTER TABLE t1.child NO INHERIT t1.events", true),
        (
            "INSERT INTO t1.events (id) VALUES (gen_random_uuid())",
            false,
        ),
        ("VACUUM t1.events", false),
        ("TRUNCATE t1.events", true),
        ("GRANT SELECT ON t1.events TO PUBLIC", true),
        ("ALTER TABLE t1.child INHERIT t1.events", true),
        ("VACUUM FULL t1.child", true),
        ("CREATE TABLE t1.other (id int PRIMARY KEY)", true),
        ("TRUNCATE t1.other", false),
        ("VACUUM (FULL, ANALYZE) t1.other", false),
        ("CREATE UNIQUE INDEX CONCURRENTLY ON t1.other (id)", false),
        ("ALTER TABLE t1.other SET UNLOGGED", true),
        ("ALTER TABLE t1.other REPLICA IDENTITY NOTHING", true),
        ("ALTER TABLE t1.other ADD note text", true),
        ("ALTER TABLE t1.other RENAME TO outbox", true),
        ("DROP TABLE t1.outbox", true),
        (
            "CREATE TABLE t1.root (id int) PARTITION BY LIST (id); \
             CREATE TABLE t1.leaf PARTITION OF t1.root DEFAULT",
            true,
        ),
        ("CREATE INDEX ON t1.root (id); TRUNCATE t1.root", false),
        ("ALTER TABLE t1.root DETACH PARTITION t1.leaf", true),
        (
            "CREATE TEMP TABLE brief (); CREATE TEMP TABLE heir () INHERITS (brief)",
            false,
        ),
        ("CREATE MATERIALIZED VIEW t1.sums AS SELECT 1 AS n", false),
        ("REFRESH MATERIALIZED VIEW t1.sums", false),
    ] {
        let before = version().await;
        sql.execute(statement).await.unwrap();
        assert_eq!(version().await != before, changes, "{statement}");
    }
}

#[tokio::test]
async fn columns_that_cannot_arrive_are_named() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(
        "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregate_type text, payload jsonb, \
         aggregateid text GENERATED ALWAYS AS (payload->>'id') STORED)",
    )
    .await
    .unwrap();
    sql.execute("CREATE PUBLICATION p FOR TABLE outbox")
        .await
        .unwrap();
    let text = problems(&sql, &connector(server.database(), "public.outbox")).await;
    assert!(text.contains("did you mean \"aggregate_type\"?"), "{text}");
    assert!(
        text.contains("\"aggregateid\" of public.outbox, but it is a generated column"),
        "{text}"
    );
}

/// Under FOR ALL TABLES too: such a table is no part of any publication.
#[tokio::test]
async fn an_unlogged_outbox_is_called_that() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    sql.execute(&OUTBOX.replace("TABLE", "UNLOGGED TABLE"))
        .await
        .unwrap();
    sql.execute("CREATE PUBLICATION p FOR ALL TABLES")
        .await
        .unwrap();
    let text = problems(&sql, &connector(server.database(), "public.outbox")).await;
    let remedy = "ALTER TABLE \"public\".\"outbox\" SET LOGGED";
    assert!(text.contains(remedy), "{text}");
    assert!(!text.contains("look like"), "{text}");
    sql.execute(remedy).await.unwrap();
    let connector = connector(server.database(), "public.outbox");
    Preflight::run(&sql, &connector, route_table).await.unwrap();
}

#[tokio::test]
async fn all_problems_of_a_bare_server_are_told_at_once() {
    let server = Server::start(&[("wal_level", "replica")]);
    let sql = server.session().await;
    sql.execute(OUTBOX).await.unwrap();
    sql.execute(&format!(
        "CREATE ROLE cdc LOGIN PASSWORD '{PASSWORD}'; CREATE SCHEMA app; \
         ALTER TABLE outbox SET SCHEMA app"
    ))
    .await
    .unwrap();
    let mut database = server.database();
    "cdc".clone_into(&mut database.user);
    let limited = Session::open(&database, "test").await.unwrap();
    let mut connector = connector(database, "app.outbox");
    let text = problems(&limited, &connector).await;
    for part in [
        "ALTER SYSTEM SET wal_level = logical",
        "track_commit_timestamp = on",
        "ALTER ROLE \"cdc\" LOGIN REPLICATION",
        "GRANT SELECT ON \"app\".\"outbox\" TO \"cdc\"",
        "as their owner: `CREATE PUBLICATION \"p\"",
    ] {
        assert!(text.contains(part), "{part} is missing from: {text}");
    }
    connector.tables = super::server::tables("public.outbix");
    let text = problems(&limited, &connector).await;
    assert!(text.contains("look like an outbox: app.outbox"), "{text}");
}

#[tokio::test]
async fn a_refused_login_is_about_access_and_hides_the_password() {
    let server = Server::start(&[]);
    let sql = server.session().await;
    let password = "p@ss:w/o?r#d%20 '\"\\&=+ü€ ";
    sql.execute(&format!("CREATE ROLE cdc LOGIN PASSWORD $${password}$$"))
        .await
        .unwrap();
    sql.execute("SET password_encryption = 'md5'; CREATE ROLE old LOGIN PASSWORD 'old'")
        .await
        .unwrap();
    server.host_based_access("host all old all md5\nhost all cdc all scram-sha-256\n");
    let mut database = server.database();
    "cdc".clone_into(&mut database.user);
    database.password = Some(Secret::new(password));
    let mut wrong = database.clone();
    wrong.password = Some(Secret::new("wrong-secret"));
    let wrong = Session::open(&wrong, "test").await.err().unwrap();
    assert_eq!(wrong.class(), crate::common::error::Class::Config);
    assert!(!wrong.to_string().contains("wrong-secret"), "{wrong}");
    assert_eq!(
        wrong.once_worked().class(),
        crate::common::error::Class::Retriable
    );
    Session::open(&database, "test").await.unwrap();
    "old".clone_into(&mut database.user);
    database.password = Some(Secret::new("old"));
    Session::open(&database, "test").await.unwrap();
    database.password = None;
    let missing = Session::open(&database, "test").await.err().unwrap();
    assert!(
        missing.to_string().contains("database.password"),
        "{missing}"
    );
}
