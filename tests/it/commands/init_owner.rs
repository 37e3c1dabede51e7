//! Who owns what `walpost init` installs for an outbox.

use super::init::{file, fresh, init};
use crate::support::command::run;
use crate::support::{Scene, postgres as server, scene};

const INSERT: &str =
    "insert into outbox (aggregatetype, aggregateid, type) values ('order', '1', 'T')";
const EVERYTHING: [&str; 4] = ["--install", "--force", "--cleanup", "7d"];

/// Asserts that `role` owns every object of the schema `public`.
pub(super) fn assert_owns_all(scene: &mut Scene, role: &str) {
    let sql = "select array_agg(distinct pg_get_userbyid(owner)::text) from (
        select relowner, relnamespace from pg_class union select proowner, pronamespace from pg_proc
        union select typowner, typnamespace from pg_type) objects (owner, home) where home = 'public'::regnamespace";
    let owners: Vec<String> = scene.client().query_one(sql, &[]).unwrap().get(0);
    assert_eq!(owners, [role]);
}

fn start_again(scene: &mut Scene) {
    scene.sql(
        "reset role; drop publication if exists dbz_publication; drop schema public cascade;
         create schema public authorization app; grant usage on schema public to public",
    );
}

pub(super) fn database_of_app() -> Scene {
    let mut scene = fresh();
    scene.sql(&format!(
        "create role app login password '{}'; alter database {} owner to app",
        server::PASSWORD,
        scene.name
    ));
    start_again(&mut scene);
    scene
}

#[test]
fn a_named_role_gets_the_outbox_and_keeps_it() {
    const ROLE: &str = r#"Bob's "app" $owner$ %s"#;
    const QUOTED: &str = r#""Bob's ""app"" $owner$ %s""#;
    let mut scene = database_of_app();
    scene.sql("revoke usage on schema public from public");
    let named = [&EVERYTHING[..], &["--owner", ROLE]].concat();
    init(&scene, &named)
        .expect(2)
        .says(&["does not exist", &format!("CREATE ROLE {QUOTED} LOGIN;")]);
    assert!(!file(&scene).exists());

    scene.sql(&format!("create role {QUOTED}"));
    for _ in 0..2 {
        init(&scene, &named)
            .expect(0)
            .says(&[&format!("role {ROLE} owns")]);
    }
    assert_owns_all(&mut scene, ROLE);
    scene.sql(&format!(
        "set role {QUOTED}; {INSERT}; select outbox_resend(id) from outbox; reset role"
    ));
    init(&scene, &["--force", "--owner", "app"])
        .expect(2)
        .says(&["--owner is for a new outbox"]);
}

#[test]
fn the_printed_sql_the_sample_and_later_partitions_belong_to_the_owner() {
    let mut scene = database_of_app();
    scene.sql(
        &run(&["init", "--print-sql", "--sample", "--cleanup", "7d"])
            .expect(0)
            .stdout,
    );
    assert_owns_all(&mut scene, "app");

    start_again(&mut scene);
    scene.sql(&format!(
        "set role app; {} reset role",
        scene::file("outbox_partitioned.sql")
    ));
    init(&scene, &EVERYTHING)
        .expect(0)
        .says(&["postgresql://app@"]);
    scene.sql("select outbox_create_partitions(9)");
    assert_owns_all(&mut scene, "app");

    start_again(&mut scene);
    scene.sql(&scene::file("outbox_partitioned.sql"));
    let done = init(&scene, &EVERYTHING)
        .expect(0)
        .says(&["cannot write to the outbox"]);
    for line in done
        .stdout
        .lines()
        .filter(|line| line.trim().starts_with("GRANT "))
    {
        scene.sql(line);
    }
    scene.sql(&format!(
        "set role app; {INSERT}; select outbox_resend(id) from outbox"
    ));
}

#[test]
fn an_installer_without_superuser_hands_over_the_outbox_or_grants_access() {
    let mut scene = database_of_app();
    scene.sql(&format!(
        "create role admin login replication password '{}'; grant create on database {} to admin;
         grant create on schema public to admin",
        server::PASSWORD,
        scene.name
    ));
    let options = [&EVERYTHING[..], &["--user", "admin"]].concat();
    init(&scene, &[&options[..], &["--owner", "app"]].concat())
        .expect(2)
        .says(&["cannot give the outbox to role app", "GRANT app TO admin;"]);
    init(&scene, &options)
        .expect(0)
        .says(&["role admin owns the outbox and may write to it, as may app"]);
    scene.sql(&format!("set role app; {INSERT}"));

    start_again(&mut scene);
    scene.sql("grant app to admin");
    init(&scene, &options).expect(0).says(&["role app owns"]);
    assert_owns_all(&mut scene, "app");

    start_again(&mut scene);
    init(&scene, &[&options[..], &["--owner", "app"]].concat()).expect(0);
    assert_owns_all(&mut scene, "app");
}
