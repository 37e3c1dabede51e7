//! `docs/inbox.md`: its programs do what the page says, as they stand there.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Instant;

use crate::sql::resend::{PLACEMENT, scene};
use crate::support::cleanup::{self, Service};
use crate::support::kafka::Options;
use crate::support::plain::plain;
use crate::support::{Kafka, Scene, Tail, Walpost, postgres as server, services, wait};

// The page's program in Rust.
include!("billing.rs");

const TOPIC: &str = "outbox.event.order";

/// An order's events in Kafka: the second version late, all three once more, then two that follow.
/// The last two have a NULL version, and no header for it. Other tests use the topic's name too, so it has
/// a broker of its own.
static ORDER: LazyLock<Arc<Kafka>> = LazyLock::new(|| {
    let mut shop = scene(&["outbox.sql"]);
    shop.kafka = Kafka::start_shared(&Options::default());
    shop.kafka.create_topic(TOPIC, 1, &[]);
    let connector = shop
        .connector()
        .router("route.topic.replacement", "outbox.event.${routedByValue}")
        .router("table.fields.additional.placement", PLACEMENT);
    let mut walpost = Walpost::start(&shop.worker(), &[&connector]);
    walpost.wait_streaming();
    let versions = |list: &str| {
        format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload, version)
             select 'order', '4711', 'T', jsonb_build_object('order_id', '4711', 'amount', n), n
             from unnest(array[{list}]) n"
        )
    };
    shop.sql(&versions("1, 3, 2"));
    shop.sql("select outbox_resend(id) from outbox order by version");
    shop.sql(&versions("4, 5"));
    let unversioned = |amount| versions(amount).replace("n), n", "n), null");
    shop.sql(&unversioned("6"));
    let mut tail = Tail::new(&shop.kafka.bootstrap(), &[TOPIC]);
    tail.at_least(9);
    walpost.stop();
    let minimal = connector.without("transforms.outbox.table.fields.additional.placement");
    shop.sql(&unversioned("7"));
    let mut walpost = Walpost::start(&shop.worker(), &[&minimal]);
    assert_eq!(tail.at_least(10)[9].headers.len(), 1);
    walpost.stop();
    Arc::clone(&shop.kafka)
});

/// A consumer's database, in which the fourth version fails once: only sequences survive that.
fn consumer() -> Scene {
    let mut consumer = scene(&["inbox.sql"]);
    consumer.kafka = Arc::clone(&ORDER);
    consumer.sql(
        "create table payment (order_id text, amount bigint);
         create table booked (n bigint generated always as identity, amount bigint);
         create sequence attempts;
         create function book() returns trigger language plpgsql as $$ begin
             if new.amount = 4 and nextval('attempts') = 1 then raise 'planted'; end if;
             insert into booked (amount) values (new.amount);
             return new;
         end $$;
         create trigger book before insert on payment for each row execute function book()",
    );
    consumer
}

fn address(scene: &Scene) -> String {
    format!(
        "postgresql://127.0.0.1:{}/{}?user={}&password={}",
        scene.postgres.port(),
        scene.name,
        server::USER,
        server::PASSWORD
    )
}

fn page() -> String {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/inbox.md");
    fs::read_to_string(page).unwrap()
}

/// Writes the page's program number `index` in `language` to `name` in a folder of its own, with
/// the addresses of `scene`, and a consumer group that no other program has.
fn program(language: &str, index: usize, name: &str, scene: &Scene) -> PathBuf {
    let page = page();
    let rest = page.split(&format!("```{language}\n")).nth(index + 1);
    let program = rest.unwrap().split("```").next().unwrap();
    let program = program
        .replace("localhost:9092", &scene.kafka.bootstrap())
        .replace("postgresql://localhost/shop", &address(scene))
        .replace("billing", &format!("billing-{language}"));
    let path = cleanup::folder("recipe").join(name);
    fs::write(&path, program).unwrap();
    path
}

/// Runs a program, and again whenever it ends, until `done`.
fn supervise(command: &mut Command, mut done: impl FnMut() -> bool) {
    let log = cleanup::folder("recipe").join("log");
    let file = File::create(&log).unwrap();
    command
        .stdin(Stdio::null())
        .stdout(file.try_clone().unwrap())
        .stderr(file);
    let mut program = Service::start(command, "KILL");
    // Its group may hold the partitions for a member that did not say goodbye, for 45 s.
    let deadline = Instant::now() + 4 * wait::SOON;
    while !done() {
        let said = || fs::read_to_string(&log).unwrap();
        assert!(Instant::now() < deadline, "{command:?}: {}", said());
        if program.ended().is_some() {
            program = Service::start(command, "KILL");
        }
        std::thread::sleep(wait::POLL);
    }
}

/// Whether all was booked; once and in order, or it never will be.
fn booked(consumer: &mut Scene) -> bool {
    let amounts = "select coalesce(array_agg(amount order by n), '{}') from booked";
    let amounts: Vec<i64> = consumer.client().query_one(amounts, &[]).unwrap().get(0);
    assert!([1, 2, 3, 4, 5, 6, 7].starts_with(&amounts), "{amounts:?}");
    amounts.len() == 7
}

fn failed_once(consumer: &mut Scene) {
    let attempts = consumer.number("select last_value from attempts");
    assert_eq!(attempts, Some(2), "one attempt was rolled back");
}

#[test]
fn the_consumer_in_python_applies_each_event_once() {
    let drivers = services::drivers("python");
    let mut consumer = consumer();
    let program = program("python", 0, "billing.py", &consumer);
    let mut python = plain("python3");
    python.arg(program).env("PYTHONPATH", drivers);
    supervise(&mut python, || booked(&mut consumer));
    failed_once(&mut consumer);
}

#[test]
fn the_consumer_in_java_applies_each_event_once() {
    let mut consumer = consumer();
    let program = program("java", 0, "Billing.java", &consumer);
    let mut java = plain("java");
    java.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(services::debezium().join("libs/*"))
        .arg(program);
    supervise(&mut java, || booked(&mut consumer));
    failed_once(&mut consumer);
}

#[test]
fn the_consumer_in_go_applies_each_event_once() {
    let drivers = services::drivers("go");
    let mut consumer = consumer();
    let program = program("go", 0, "billing.go", &consumer);
    let binary = program.with_extension("");
    let built = plain("go")
        .args(["build", "-o"])
        .args([&binary, &program])
        .current_dir(&drivers)
        .env("GOCACHE", drivers.join("cache"))
        .env("GOMODCACHE", drivers.join("modules"))
        .output()
        .unwrap();
    assert!(
        built.status.success(),
        "{}",
        String::from_utf8_lossy(&built.stderr)
    );
    supervise(&mut plain(binary), || booked(&mut consumer));
    failed_once(&mut consumer);
}

#[test]
fn the_consumer_in_node_applies_each_event_once() {
    let drivers = services::drivers("node");
    let mut consumer = consumer();
    let program = program("javascript", 0, "billing.mjs", &consumer);
    let modules = program.with_file_name("node_modules");
    std::os::unix::fs::symlink(drivers.join("node_modules"), modules).unwrap();
    supervise(plain("node").arg(program), || booked(&mut consumer));
    failed_once(&mut consumer);
}

#[test]
fn the_consumer_in_rust_applies_each_event_once() {
    assert!(page().contains(include_str!("billing.rs")));
    let mut consumer = consumer();
    let (kafka, database) = (consumer.kafka.bootstrap(), address(&consumer));
    // The second attempt waits for further events until the run ends.
    std::thread::spawn(move || [(); 2].map(|()| consume(&kafka, &database).is_err()));
    wait::until("all is booked", wait::SOON, || booked(&mut consumer));
    failed_once(&mut consumer);
}

const CHARGE: &str = r#"{"amount": 10}"#;

/// The provider does what it is asked to and dies before it answers.
#[test]
fn a_call_that_was_cut_off_is_repeated_with_its_key() {
    let drivers = services::drivers("python");
    let provider = TcpListener::bind("127.0.0.1:0").unwrap();
    let place = format!("http://{}/", provider.local_addr().unwrap());
    let (asked, keys) = mpsc::channel();
    std::thread::spawn(move || {
        for (index, stream) in provider.incoming().map_while(Result::ok).enumerate() {
            let mut request = BufReader::new(&stream);
            let lines = request.by_ref().lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            request.read_exact(&mut [0; CHARGE.len()]).unwrap();
            let key = |line: &String| Some(line.strip_prefix("Idempotency-Key: ")?.to_owned());
            asked.send(head.iter().find_map(key)).unwrap();
            if index > 0 {
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
                (&stream).write_all(answer).unwrap();
            }
        }
    });
    let mut scene = scene(&[]);
    scene.sql(&format!(
        "create table charge (event_id text primary key, event text not null, done_at timestamptz);
         insert into charge values ('e1', '{CHARGE}')"
    ));
    let program = program("python", 1, "charges.py", &scene);
    let text = fs::read_to_string(&program).unwrap();
    fs::write(&program, text.replace("https://provider/", &place)).unwrap();
    let mut python = plain("python3");
    python.arg(program).env("PYTHONPATH", drivers);
    supervise(&mut python, || {
        scene.number("select count(done_at) from charge") == Some(1)
    });
    let keys: Vec<_> = keys.try_iter().flatten().collect();
    assert_eq!(keys, ["e1", "e1"]);
}
