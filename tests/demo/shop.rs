//! The shop: a business table, the outbox, and those who place orders.

use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use postgres::Client;

use super::reports::{self, Reports};
use super::support::{Kafka, Postgres, Tail, Walpost, cleanup, command, consumer, kafka, wait};
use super::{BACKLOG, TOPIC};

pub(super) const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const SQL: [&str; 4] = [
    "sql/outbox.sql",
    "sql/publication.sql",
    "sql/role.sql",
    "sql/reconcile.sql",
];
const CONNECTOR: &str = "connector-configs/minimal.json";
const DATABASE: &str = "orders";
const PASSWORD: &str = "demo";
pub(super) const ENVIRONMENT: [(&str, &str); 1] = [("WALPOST_DB_PASSWORD", PASSWORD)];

/// Shown, then run.
pub(super) const FIRST_ORDER: &str = "
  BEGIN;
  INSERT INTO orders (customer, item) VALUES ('anna', 'a bicycle');
  INSERT INTO outbox (aggregatetype, aggregateid, type, payload)
  VALUES ('order', 'anna', 'OrderPlaced', jsonb_build_object('order', lastval(), 'item', 'a bicycle', 'number', 0));
  COMMIT;
";

pub(super) struct Shop {
    postgres: Arc<Postgres>,
    kafka: Arc<Kafka>,
    client: Client,
    connector: String,
}

/// What the writers did.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Placed {
    pub(super) committed: usize,
    pub(super) rolled_back: usize,
}

/// Writers at work.
pub(super) struct Writers(Vec<JoinHandle<Placed>>);

impl Writers {
    pub(super) fn join(self) -> Placed {
        let add = |sum: Placed, one: Placed| Placed {
            committed: sum.committed + one.committed,
            rolled_back: sum.rolled_back + one.rolled_back,
        };
        let each = self.0.into_iter().map(|writer| writer.join().unwrap());
        each.fold(Placed::default(), add)
    }
}

impl Shop {
    pub(super) fn open() -> Self {
        let starting = std::thread::spawn(Kafka::shared);
        let postgres = Postgres::shared();
        let kafka = starting.join().unwrap();
        let create = format!("create database {DATABASE}");
        postgres.connect("postgres").batch_execute(&create).unwrap();
        let mut client = postgres.connect(DATABASE);
        for file in SQL {
            let sql = std::fs::read_to_string(format!("{ROOT}/{file}")).unwrap();
            client
                .batch_execute(&sql)
                .unwrap_or_else(|error| panic!("{file}: {error:?}"));
        }
        client
            .batch_execute(&format!(
                "create table orders (
                     id bigint generated always as identity primary key,
                     customer text not null, item text not null);
                 grant select on orders to walpost;
                 grant insert on outbox to walpost;
                 alter role walpost password '{PASSWORD}'"
            ))
            .unwrap();
        kafka.create_topics(&[(TOPIC.to_owned(), 4), (BACKLOG.to_owned(), 4)], &[]);
        let connector = configure(&postgres, &kafka, CONNECTOR);
        Self {
            postgres,
            kafka,
            client,
            connector,
        }
    }

    pub(super) fn bootstrap(&self) -> String {
        self.kafka.bootstrap()
    }

    /// Starts walpost and waits until it streams.
    pub(super) fn start_walpost(&self) -> Walpost {
        let mut walpost = self.run_connector();
        walpost.wait_ready();
        walpost
    }

    fn run_connector(&self) -> Walpost {
        self.run(self.connector.clone()).allowing_any_warning()
    }

    /// The output of a command for the connector, which must succeed.
    pub(super) fn command(&self, words: &[&str]) -> String {
        let arguments = [words, &[&self.connector]].concat();
        command::run_with(&arguments, &ENVIRONMENT).expect(0).stdout
    }

    pub(super) fn drop_slot(&mut self) {
        wait::until("the slot can be dropped", wait::SOON, || {
            let drop = "select pg_drop_replication_slot('debezium')";
            self.client.batch_execute(drop).is_ok()
        });
    }

    /// Commits one order for each number, for the first writer's customers.
    pub(super) fn place_more_orders(&mut self, numbers: Range<u32>) {
        for number in numbers {
            let customer = format!("customer-0-{}", number % 25);
            place_order(&mut self.client, &customer, number, "placed");
        }
    }

    /// `walpost run FILE`.
    pub(super) fn run(&self, file: String) -> Walpost {
        Walpost::start_files(vec![file], &ENVIRONMENT)
    }

    /// The project's file at `path`, with the addresses of these servers.
    pub(super) fn configure(&self, path: &str) -> String {
        configure(&self.postgres, &self.kafka, path)
    }

    /// Connects to a new database on the same server.
    pub(super) fn create_database(&mut self, name: &str) -> Client {
        self.sql(&format!("create database {name}"));
        self.postgres.connect(name)
    }

    pub(super) fn sql(&mut self, sql: &str) {
        self.client.batch_execute(sql).unwrap();
    }

    /// How many orders there are.
    pub(super) fn orders(&mut self) -> i64 {
        let count = "select count(*) from orders";
        self.client.query_one(count, &[]).unwrap().get(0)
    }

    pub(super) fn introduce(&mut self, walpost: &Walpost) {
        let version: String = self
            .client
            .query_one("show server_version", &[])
            .unwrap()
            .get(0);
        let release = version.split(' ').next().unwrap_or_default();
        println!(
            "  Postgres {release:<8} 127.0.0.1:{}, wal_level=logical",
            self.postgres.port()
        );
        println!(
            "  Kafka {:<11} {}, one KRaft node",
            kafka::VERSION,
            self.kafka.bootstrap()
        );
        println!("  outbox            {}", SQL.join(", "));
        println!(
            "  walpost           {CONNECTOR} with these ports, process {}",
            walpost.pid()
        );
    }

    /// Starts `writers` sessions that place `orders` orders between them. Each writer has its own
    /// customers, so that a customer's numbers rise in commit order.
    pub(super) fn place_orders(&self, writers: u32, orders: u32) -> Writers {
        let place = |writer: u32| {
            let mut client = self.postgres.connect(DATABASE);
            std::thread::spawn(move || {
                let mut placed = Placed::default();
                for number in 0..orders / writers {
                    let customer = format!("customer-{writer}-{}", number % 25);
                    let rolled_back = number % 5 == 4;
                    let state = if rolled_back { "rolled back" } else { "placed" };
                    place_order(&mut client, &customer, number, state);
                    placed.rolled_back += usize::from(rolled_back);
                    placed.committed += usize::from(!rolled_back);
                }
                placed
            })
        };
        Writers((0..writers).map(place).collect())
    }

    /// Commits `count` events, a hundred to a transaction.
    pub(super) fn fill(&mut self, count: u32) {
        self.client
            .batch_execute(&format!(
                "do $$ begin
                     for batch in 0 .. {count} / 100 - 1 loop
                         insert into outbox (aggregatetype, aggregateid, type, payload)
                         select 'stock', 'shelf-' || n % 50, 'StockCounted',
                                jsonb_build_object('number', batch * 100 + n, 'note', repeat('x', 150))
                         from generate_series(1, 100) n order by n;
                         commit;
                     end loop;
                 end $$"
            ))
            .unwrap();
    }

    /// Commit to consumer, one event at a time.
    pub(super) fn latency(&mut self) -> String {
        let mut tail = Tail::new(&self.bootstrap(), &[TOPIC]);
        // Hundreds of thousands come first, with pauses that look like an end.
        let mut seen = consumer::read(&self.bootstrap(), &[TOPIC]).len();
        tail.at_least(seen);
        let mut times: Vec<Duration> = (0..200)
            .map(|number| {
                place_order(&mut self.client, "latency", number, "placed");
                let committed = Instant::now();
                seen += 1;
                tail.at_least(seen);
                committed.elapsed()
            })
            .collect();
        times.sort();
        let at = |share: usize| times[times.len() * share / 100].as_secs_f64() * 1000.0;
        format!(
            "  latency from commit to consumer, {} single orders: p50 {:.1} ms, p99 {:.1} ms",
            times.len(),
            at(50),
            at(99)
        )
    }

    /// How to look at what is left running.
    pub(super) fn explain(&self, walpost: &mut Walpost, reports: &Reports) {
        let (socket, port) = (
            self.postgres.socket_folder().display(),
            self.postgres.port(),
        );
        println!("\nleft running; to inspect it:");
        println!(
            "  psql -h {socket} -p {port} -U postgres {DATABASE}     also {}",
            reports::DATABASE
        );
        println!(
            "  java -cp '{}/kafka-{}/libs/*' org.apache.kafka.tools.consumer.ConsoleConsumer \\",
            kafka::cache().display(),
            kafka::VERSION
        );
        println!(
            "      --bootstrap-server {} --topic {TOPIC} --from-beginning",
            self.bootstrap()
        );
        println!(
            "  curl http://127.0.0.1:{}/status     also /metrics, /health/ready",
            walpost.port()
        );
        println!("  tail -f {}", walpost.log_file().display());
        println!(
            "another order, to see it arrive:\n{}",
            FIRST_ORDER.trim_end()
        );
        println!("compare again:");
        let [(variable, password)] = ENVIRONMENT;
        println!(
            "  {variable}={password} {} reconcile {}",
            command::binary().display(),
            reports.comparison
        );
        println!("stop and remove it:");
        println!(
            "  kill {} {} {} {}; sleep 3; rm -rf {}",
            walpost.pid(),
            reports.sink.pid(),
            self.postgres.pid(),
            self.kafka.pid(),
            cleanup::run_folder().display()
        );
    }
}

fn place_order(client: &mut Client, customer: &str, number: u32, state: &str) {
    let end = if state == "placed" {
        "commit"
    } else {
        "rollback"
    };
    client
        .batch_execute(&format!(
            "begin;
             insert into orders (customer, item) values ('{customer}', 'item {number}');
             insert into outbox (aggregatetype, aggregateid, type, version, payload)
             values ('order', '{customer}', 'OrderPlaced', {number} + 1,
                     jsonb_build_object('order', lastval(), 'item', 'item {number}',
                                        'state', '{state}', 'number', {number}));
             {end}"
        ))
        .unwrap();
}

/// The project's own file at `path`; only addresses are put in.
fn configure(postgres: &Postgres, kafka: &Kafka, path: &str) -> String {
    let port = postgres.port();
    let server = format!("\"127.0.0.1\",\n    \"database.port\": \"{port}\"");
    let text = std::fs::read_to_string(format!("{ROOT}/{path}"))
        .unwrap()
        .replace("localhost:9092", &kafka.bootstrap())
        .replace("//localhost/", &format!("//127.0.0.1:{port}/"))
        .replace("\"localhost\"", &server)
        .replace(
            "\"config\": {",
            "\"config\": {\n    \"listeners\": \"http://127.0.0.1:0\",",
        );
    let name = path.rsplit('/').next().unwrap_or_default();
    let file = cleanup::folder("demo").join(name);
    std::fs::write(&file, text).unwrap();
    file.into_os_string().into_string().unwrap()
}
