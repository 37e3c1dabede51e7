//! The Java samples of `docs/orms.md` run as printed with Spring Boot, except for addresses and names.

use std::fs;
use std::path::PathBuf;

use super::read;
use crate::commands::init::{file, fresh, init, start};
use crate::support::cleanup::{self, Service};
use crate::support::command::run;
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Scene, services, wait, weight};

const PAGE: &str = "docs/orms.md";

/// Pays an order. The listener's thread then keeps the process running.
const MAIN: &str = r#"package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

@SpringBootApplication
public class Main {
    public static void main(String[] orders) {
        SpringApplication.run(Main.class).getBean(Shop.class).payOrder(orders[0], 925);
    }
}
"#;

const TABLES: &str = "create table orders (id text primary key, state text not null);
    insert into orders values ('first', 'placed'), ('second', 'placed');
    create table updated (id uuid);
    create function note_update() returns trigger language plpgsql
    as 'begin insert into updated values (new.id); return new; end';
    create trigger note_update before update on outbox for each row execute function note_update()";

const PAID: &str = "OrderEvent[state=paid, cents=925]";

/// The page's block in this `language` that contains `text`.
fn sample(language: &str, text: &str) -> String {
    read(PAGE)
        .split(&format!("```{language}\n"))
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .find(|block| block.contains(text))
        .unwrap()
        .to_owned()
}

/// The directory with the classes and resources of the page's service.
struct Application(PathBuf);

impl Application {
    fn build(scene: &Scene) -> Self {
        let application = Self(cleanup::folder("spring"));
        let sources = [
            ("Main.java", MAIN.to_owned()),
            ("Shop.java", sample("java", "class Shop")),
            ("OrderListener.java", sample("java", "class OrderListener")),
        ];
        let mut javac = plain("javac");
        javac.current_dir(&application.0);
        javac.args(["-parameters", "-d", ".", "-cp"]);
        javac.arg(services::spring_boot().join("libs/*"));
        for (name, source) in sources {
            let source = source
                .replace("\"order\"", &format!("\"{}\"", scene.name))
                .replace("event.order\"", &format!("event.{}\"", scene.name));
            application.write(name, &source);
            javac.arg(name);
        }
        let compiled = javac.output().unwrap();
        assert!(compiled.status.success(), "{compiled:?}");

        let line = sample("sh", "V1__outbox.sql");
        let (command, path) = line.trim().split_once(" > src/main/resources/").unwrap();
        let arguments: Vec<&str> = command.split(' ').skip(1).collect();
        application.write(path, &run(&arguments).expect(0).stdout);
        application
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn start(&self, scene: &Scene, consumer_properties: &str, order: &str) -> Service {
        let (name, port) = (&scene.name, scene.postgres.port());
        let properties = format!(
            "{}{}\
             spring.datasource.url=jdbc:postgresql://127.0.0.1:{port}/{name}\n\
             spring.datasource.username={USER}\n\
             spring.datasource.password={PASSWORD}\n\
             spring.kafka.bootstrap-servers={}\n\
             spring.kafka.consumer.properties.metadata.max.age.ms=500\n",
            sample("properties", "flyway"),
            consumer_properties.replace("=billing", &format!("={name}.{order}")),
            scene.kafka.bootstrap()
        );
        self.write("application.properties", &properties);
        let log = fs::File::create(self.0.join("log")).unwrap();
        let mut java = plain("java");
        java.current_dir(&self.0)
            .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
            .arg(format!(".:{}/libs/*", services::spring_boot().display()))
            .args(["shop.Main", order])
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        Service::start(&mut java, "KILL")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.0.join("log")).unwrap()
    }

    /// Waits until the listener has printed `count` events.
    fn received(&self, count: usize) -> Vec<String> {
        wait::value("the listener has its events", wait::SOON, || {
            let lines: Vec<String> = self
                .log()
                .lines()
                .filter(|line| line.starts_with("event "))
                .map(str::to_owned)
                .collect();
            (lines.len() >= count).then_some(lines)
        })
    }
}

/// The line that the listener prints for the outbox row with this `seq`.
fn printed(scene: &mut Scene, seq: i64, event: &str) -> String {
    let sql = "select format('event %s of order %s', id, aggregateid) from outbox where seq = $1";
    let row = scene.client().query_one(sql, &[&seq]).unwrap();
    format!("{}: {event}", row.get::<_, String>(0))
}

#[test]
fn hibernate_locks_before_it_inserts_and_the_listener_gets_each_record() {
    // Each start of Spring keeps a core busy for ten seconds.
    weight::heavy();
    let mut scene = fresh();
    init(&scene, &["--install", "--cleanup", "7d"]).expect(0);
    scene.sql(TABLES);
    let mut walpost = start(&scene);
    let application = Application::build(&scene);

    let mut rival = scene.postgres.connect(&scene.name);
    let lock = "begin; select from orders where id = 'first' for update";
    rival.batch_execute(lock).unwrap();
    let with_default_type = sample("properties", "default.type");
    let mut java = application.start(&scene, &with_default_type, "first");
    wait::until("the service waits for its order", wait::SOON, || {
        assert!(java.ended().is_none(), "{}", application.log());
        let waiting = "select count(*) from pg_stat_activity
                       where wait_event_type = 'Lock' and query like 'update orders %'";
        scene.number(waiting) == Some(1)
    });
    let migrated = "select count(*) from flyway_schema_history where type = 'SQL' and success";
    assert_eq!(scene.number(migrated), Some(1));
    // This tombstone commits first, so it must get the first number.
    let tombstone = format!(
        "insert into outbox (aggregatetype, aggregateid, type) values ('{}', 'first', 'OrderGone'); commit",
        scene.name
    );
    rival.batch_execute(&tombstone).unwrap();
    assert_eq!(
        application.received(2),
        [printed(&mut scene, 1, "null"), printed(&mut scene, 2, PAID)]
    );
    assert_eq!(scene.number("select count(*) from updated"), Some(0));
    java.kill();
    walpost.stop();

    // A new consumer group skips the record with a value but no type, and gets the one with the header.
    let placement = "type:header:__TypeId__";
    assert!(read(PAGE).contains(placement));
    let connector = read(file(&scene)).replace("type:header:eventType", placement);
    fs::write(file(&scene), connector).unwrap();
    let mut walpost = start(&scene);
    let with_mapping = with_default_type.replace(
        with_default_type.lines().last().unwrap(),
        &sample("properties", "type.mapping"),
    );
    let mut java = application.start(&scene, &with_mapping, "second");
    assert_eq!(
        application.received(2),
        [printed(&mut scene, 1, "null"), printed(&mut scene, 3, PAID)]
    );
    java.kill();
    walpost.stop();
}
