//! A connector for only logical messages, on a database without a publication.

use super::{check, edit, tail};
use crate::commands::init::{init, start};
use crate::source::tenants::expect_keys;
use crate::support::scene::file;
use crate::support::{Kafka, Postgres, Scene};

const DECODE: &str =
    "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";

#[test]
fn check_and_run_agree_on_an_empty_publication() {
    let mut scene = Scene::bare("init", Postgres::at_least(14, &[]), Kafka::shared());
    init(&scene, &["--install"]).expect(0);
    scene.sql(&file("message.sql"));
    scene.sql("drop publication dbz_publication; drop table outbox cascade");
    edit(
        &scene,
        &[
            ("transforms", "decode,outbox"),
            ("transforms.decode.type", DECODE),
        ],
    );
    check(&scene).expect(2).says(&["table.exclude.list=.*"]);
    edit(
        &scene,
        &[("table.include.list", ""), ("table.exclude.list", ".*")],
    );
    check(&scene).expect(2).says(&["CREATE on the database"]);
    let name = scene.name.clone();
    scene.sql(&format!("grant create on database {name} to walpost"));

    let mut walpost = start(&scene);
    scene.sql(&format!("select walpost_emit('{name}', 'k', 'T', '{{}}')"));
    expect_keys(&mut tail(&scene), &["k"]);
    walpost.stop();
    let published = "select count(*) from pg_publication_tables";
    assert_eq!(scene.number(published), Some(0));
}
