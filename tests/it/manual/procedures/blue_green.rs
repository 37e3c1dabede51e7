//! The blue/green deployment of `docs/upgrade-postgres.md`. Two local servers replicate as those of AWS do.

use std::sync::Arc;

use super::{Procedure, create_role, shop_on, write_to};
use crate::support::outbox::Outbox;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Kafka, Postgres, Scene, Walpost, consumer, wait};
use crate::{changes, sink};

const PAGE: &str = "docs/upgrade-postgres.md";

/// How the green server is made, and how it follows the blue one.
#[derive(Clone, Copy, PartialEq)]
enum Green {
    /// A physical replica.
    Replica,
    /// A copy with the same system identifier and its own transaction ids, which subscribes to the blue server.
    Clone,
    /// A new cluster, as after a major upgrade, which subscribes to the blue server.
    Upgraded,
}

struct Deployment {
    kind: Green,
    green: Arc<Postgres>,
}

fn blue_server() -> Arc<Postgres> {
    Postgres::private(&[("wal_keep_size", "256MB")])
}

impl Deployment {
    /// Like AWS, this fails if the blue server has a slot.
    fn create(blue: &mut Scene, kind: Green) -> Self {
        assert_eq!(
            blue.number("select count(*) from pg_replication_slots"),
            Some(0)
        );
        let upstream = format!(
            "host=127.0.0.1 port={} user={USER} password={PASSWORD} dbname={}",
            blue.postgres.port(),
            blue.name
        );
        let green = if kind == Green::Upgraded {
            Postgres::new_cluster(blue.postgres.bin())
        } else {
            blue.postgres.stopped_standby()
        };
        green.set("primary_conninfo", &upstream);
        green.set("wal_receiver_status_interval", "1s");
        green.start();
        if kind == Green::Upgraded {
            create_role(&green);
            green.create_database(&blue.name);
            green.restore_dump(&blue.name, &blue.postgres.dump(&blue.name));
        } else {
            wait_replicated(blue);
        }
        if kind == Green::Clone {
            green.promote();
        }
        if kind != Green::Replica {
            blue.sql("create publication green for all tables");
            let subscribe = format!(
                "create subscription green connection '{upstream}' publication green with (copy_data = false)"
            );
            green.connect(&blue.name).batch_execute(&subscribe).unwrap();
        }
        Self { kind, green }
    }

    /// Like AWS, this fails if the blue server has a slot of another client. Returns the new primary.
    fn switch_over(self, blue: &mut Scene) -> Arc<Postgres> {
        let others = "select count(*) from pg_replication_slots where slot_name <> 'green'";
        assert_eq!(blue.number(others), Some(0));
        wait_replicated(blue);
        if self.kind == Green::Replica {
            self.green.promote();
            return self.green;
        }
        let mut green = self.green.connect(&blue.name);
        green.batch_execute("drop subscription green").unwrap();
        let sequences = "select format('select setval(%L, %s)', sequencename, last_value)
                         from pg_sequences where last_value is not null";
        for row in blue.client().query(sequences, &[]).unwrap() {
            green.batch_execute(row.get(0)).unwrap();
        }
        self.green
    }
}

fn wait_replicated(blue: &mut Scene) {
    let position = blue.position();
    let replayed = "select max(replay_lsn - '0/0')::bigint from pg_stat_replication";
    wait::until("the green server has caught up", wait::SOON, || {
        blue.number(replayed) >= Some(position)
    });
}

fn switch_over(deployment: Deployment, mut shop: Outbox) -> Outbox {
    let green = deployment.switch_over(&mut shop.scene);
    write_to(&mut shop, &green);
    shop.set("database.port", &green.port().to_string())
}

fn with_an_outbox(kind: Green) {
    let mut page = Procedure::open(PAGE, "Blue/green with an outbox");
    let blue = blue_server();
    let mut outbox = shop_on(&blue).with_faults();
    page.name_slot("shop_outbox", &outbox);
    page.name_server("$BLUE", &blue, &outbox);
    outbox.deliver(1..=6);
    outbox.insert([7]);
    page.run(2, &outbox);
    let deployment = Deployment::create(&mut outbox.scene, kind);
    outbox.insert([8]);
    outbox.insert(9..=11);
    outbox = switch_over(deployment, outbox);
    outbox.insert([12]);
    page.run(4, &outbox);
    let _walpost = page.start(5, &outbox);
    page.run(6, &outbox);
    outbox.insert([13]);
    outbox.catch_up();
    outbox.assert_exactly(1..=13);
}

#[test]
fn an_outbox_moves_to_a_physical_replica() {
    with_an_outbox(Green::Replica);
}

#[test]
fn an_outbox_moves_to_a_clone() {
    with_an_outbox(Green::Clone);
}

#[test]
fn an_outbox_moves_to_an_upgraded_cluster() {
    with_an_outbox(Green::Upgraded);
}

#[test]
fn change_events_skip_the_intermediate_changes() {
    let mut page = Procedure::open(PAGE, "Blue/green with change events");
    let blue = blue_server();
    let mut shop = shop_on(&blue).with_faults();
    shop.scene.sql(&format!(
        "{}; insert into orders values (1, 'old'), (2, 'old');
         grant select on orders to walpost; create publication {} for table orders",
        changes::ORDERS,
        shop.scene.name
    ));
    let topic = changes::topic(&shop.scene, "orders");
    shop.scene.kafka.create_topic(&topic, 1, &[]);
    shop.connector = changes::connector(&shop.scene)
        .without("publication.autocreate.mode")
        .set("database.user", "walpost");
    page.name_slot("shop_changes", &shop);
    page.name_server("$BLUE", &blue, &shop);
    shop.start().stop();
    page.run(2, &shop);
    let deployment = Deployment::create(&mut shop.scene, Green::Upgraded);
    shop.scene.sql(
        "update orders set note = 'new'; delete from orders where id = 2; insert into orders values (3, 'new')",
    );
    shop = switch_over(deployment, shop);
    page.run(4, &shop);
    let mut walpost = page.start(5, &shop);
    page.replace(
        "--repair",
        format!("--repair --url 127.0.0.1:{}", walpost.port()),
    );
    page.run(6, &shop);
    let records = consumer::read(&shop.scene.kafka.bootstrap(), &[&topic]);
    assert_eq!(changes::summary(&records), "r1 r2 r1 r3 d2 -2");
}

#[test]
fn a_sink_resumes_from_its_replicated_inbox() {
    let mut scene = sink::with("blue_green", blue_server(), Kafka::shared());
    let writer = sink::Writer::new(&scene, 1);
    let send = |id: &str| {
        writer.send(id, id, 1, r#"{"status": "OK"}"#);
        writer.flush();
    };
    let mut walpost = Walpost::start(&scene.worker(), &[&sink::sink(&scene, sink::EFFECT)]);
    send("before");
    sink::expect_effects(&mut scene, 1);
    let deployment = Deployment::create(&mut scene, Green::Upgraded);
    send("during");
    sink::expect_effects(&mut scene, 2);
    walpost.stop();
    send("stopped");
    scene.postgres = deployment.switch_over(&mut scene);
    scene.reconnect();

    let mut walpost = Walpost::start(&scene.worker(), &[&sink::sink(&scene, sink::EFFECT)]);
    send("after");
    sink::expect_effects(&mut scene, 4);
    walpost.stop();
    let events = "select count(distinct event_id) from effect";
    assert_eq!(scene.number(events), Some(4));
}
