//! "Change a setting" in `docs/routine-changes.md`.

use std::path::Path;

use super::Procedure;
use crate::changes;
use crate::support::connector::write_files;
use crate::support::outbox::Outbox;
use crate::support::{Walpost, consumer};

/// Sets `property` by the page's steps while the connector runs, and calls `write` before and after the restart.
fn change(mut shop: Outbox, property: &str, value: &str, write: fn(&mut Outbox, i64)) -> Outbox {
    let mut page = Procedure::open("docs/routine-changes.md", "Change a setting");
    let files = write_files(&shop.worker, &[&shop.connector]);
    let mut walpost = Walpost::start_files(files.clone(), &[]).allowing_codes(&["config_edited"]);
    walpost.wait_streaming();
    let old_address = format!("127.0.0.1:{}", walpost.port());
    page.replace("column.exclude.list", property);
    page.replace(" status ", format!(" status --url {old_address} "));

    shop = shop.set(property, value);
    shop.connector.write(Path::new(&files[1]).parent().unwrap());
    page.run(2, &shop);
    page.run(3, &shop);
    write(&mut shop, 1);
    shop.catch_up();

    walpost.stop();
    let mut restarted = page.start(4, &shop);
    page.replace(&old_address, format!("127.0.0.1:{}", restarted.port()));
    page.run(5, &shop);
    write(&mut shop, 2);
    shop.catch_up();
    shop
}

#[test]
fn with_an_outbox() {
    let property = "transforms.outbox.table.fields.additional.placement";
    let mut shop = Outbox::new("setting");
    shop.connector = shop.connector.without(property);
    let shop = change(shop, property, "type:header:kind", |shop, event| {
        shop.insert([3 * event])
    });
    let records = shop.scene.records("order");
    let has_header = Vec::from_iter(records.iter().map(|record| record.header("kind").is_some()));
    assert_eq!(has_header, [false, true]);
}

#[test]
fn with_change_events() {
    let mut shop = Outbox::new("setting").allowing_codes(&["rows_changed_without_events"]);
    shop.scene
        .sql("create table orders (id int primary key, card text)");
    let topic = changes::topic(&shop.scene, "orders");
    shop.scene.kafka.create_topic(&topic, 1, &[]);
    shop.connector = changes::connector(&shop.scene);
    let shop = change(
        shop,
        "column.exclude.list",
        "public.orders.card",
        |shop, id| {
            shop.scene
                .sql(&format!("insert into orders values ({id}, 'a card')"));
        },
    );
    let records = consumer::read(&shop.scene.kafka.bootstrap(), &[&topic]);
    let has_card = Vec::from_iter(
        records
            .iter()
            .map(|record| record.value_text().contains("a card")),
    );
    assert_eq!(has_card, [true, false]);
}
