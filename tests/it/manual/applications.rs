//! The samples of `docs/publish-from-your-application.md` run as printed, except for addresses and names.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::json;

use super::read;
use crate::support::command::{self, Finished};
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{
    Kafka, Postgres, Record, Scene, Tail, Walpost, cleanup, scene, services, wait,
};

const PAGE: &str = "docs/publish-from-your-application.md";

const DEV_DATABASE: &str = "postgresql://postgres:postgres@127.0.0.1:15432/shop";

const ANY_PORT: [(&str, &str); 1] = [("CONNECT_LISTENERS", "http://127.0.0.1:0")];

// Each caller places one order for each argument, on one connection, and prints the errors.
const PYTHON_CALLER: &str = r#"
import os, sys, psycopg, shop
db = psycopg.connect(os.environ["DATABASE_URL"])
for order_id in sys.argv[1:]:
    try:
        shop.place_order(db, order_id)
    except psycopg.Error as error:
        print(error)
"#;

const JAVA_CALLER: &str = r#"
class Caller {
    public static void main(String[] ids) throws SQLException {
        var db = DriverManager.getConnection(System.getenv("JDBC_URL"));
        for (var id : ids) {
            try {
                Shop.placeOrder(db, id);
            } catch (SQLException error) {
                System.out.println(error);
            }
        }
    }
}
"#;

const GO_CALLER: &str = r#"
package main

import ("context"; "fmt"; "os"; "github.com/jackc/pgx/v5")

func main() {
    db, err := pgx.Connect(context.Background(), os.Getenv("DATABASE_URL"))
    if err != nil {
        panic(err)
    }
    for _, id := range os.Args[1:] {
        fmt.Println(placeOrder(context.Background(), db, id))
    }
}
"#;

/// A developer's database and working directory.
struct Project {
    scene: Scene,
    directory: PathBuf,
}

impl Project {
    fn new() -> Self {
        // `init` creates a role, which would stay on a shared server.
        let scene = Scene::bare("application", Postgres::private(&[]), Kafka::shared());
        scene.postgres.use_default_scram_iterations();
        let directory = cleanup::folder("application");
        Self { scene, directory }
    }

    fn address(&self) -> String {
        format!(
            "127.0.0.1:{}/{}",
            self.scene.postgres.port(),
            self.scene.name
        )
    }

    fn url(&self) -> String {
        format!("postgresql://{USER}:{PASSWORD}@{}", self.address())
    }

    fn topic(&self) -> String {
        format!("outbox.event.{}", self.scene.name)
    }

    fn tail(&self) -> Tail {
        Tail::new(&self.scene.kafka.bootstrap(), &[&self.topic()])
    }

    /// A code block of the page, with this project's addresses and names.
    fn sample(&self, language: &str, index: usize) -> String {
        let (page, fence) = (read(PAGE), format!("```{language}\n"));
        let rest = page.split(&fence).nth(index + 1).unwrap();
        let (block, _) = rest.split_once("```").unwrap();
        let (name, kafka) = (&self.scene.name, self.scene.kafka.bootstrap());
        block
            .replace(DEV_DATABASE, &self.url())
            .replace("127.0.0.1:19092", &kafka)
            .replace("localhost:9092", &kafka)
            .replace("outbox.event.order", &self.topic())
            .replace("'order'", &format!("'{name}'"))
            .replace("shop.json", &format!("{name}.json"))
            .replace("shop_outbox", &format!("{name}_outbox"))
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.join(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn command(&self, program: &str) -> Command {
        let mut command = plain(program);
        command.current_dir(&self.directory).stdin(Stdio::null());
        command.env("DATABASE_URL", self.url()).envs(ANY_PORT);
        command
    }

    fn shell(&self, line: &str) -> Finished {
        let script = format!("walpost() {{ \"$0\" \"$@\"; }}; {line}");
        finish(
            self.command("bash")
                .args(["-c", &script])
                .arg(command::binary()),
        )
    }

    fn migrate(&mut self) {
        let sql = self.sample("sql", 0);
        self.scene.sql(&sql);
    }

    fn init(&self) {
        let (url, kafka) = (self.url(), self.scene.kafka.bootstrap());
        let line = format!("walpost init --install --url {url} --bootstrap-servers {kafka}");
        self.shell(&line).expect(0);
    }

    fn start(&self) -> Walpost {
        let file = self.directory.join(format!("{}.json", self.scene.name));
        let mut walpost = Walpost::start_files(vec![file.display().to_string()], &ANY_PORT);
        walpost.wait_streaming();
        walpost
    }

    fn stop(&mut self, mut walpost: Walpost) {
        walpost.stop();
        let active = "select count(*) from pg_replication_slots where active";
        wait::until("the walsender has exited", wait::SOON, || {
            self.scene.number(active) == Some(0)
        });
    }

    fn python(&self, arguments: &[&str]) -> Command {
        self.write("shop.py", &self.sample("python", 0));
        let path = std::env::join_paths(["python", "pytest"].map(services::drivers)).unwrap();
        let mut python = self.command("python3");
        python.args(arguments).env("PYTHONPATH", path);
        python
    }

    fn java(&self) -> Command {
        // Java runs the first class of a source file.
        let classes = format!("{JAVA_CALLER}class Shop");
        let source = self.sample("java", 0).replace("class Shop", &classes);
        let address = self.address();
        let url = format!("jdbc:postgresql://{address}?user={USER}&password={PASSWORD}");
        let mut java = self.command("java");
        java.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
            .arg(services::debezium().join("libs/*"))
            .arg(self.write("Caller.java", &source))
            .env("JDBC_URL", url);
        java
    }

    fn go(&self) -> Command {
        let drivers = services::drivers("pgx");
        let mut go = self.command("go");
        go.arg("run")
            .arg(self.write("shop.go", &self.sample("go", 0)))
            .arg(self.write("caller.go", GO_CALLER))
            .current_dir(&drivers)
            .env("GOCACHE", drivers.join("cache"))
            .env("GOMODCACHE", drivers.join("modules"));
        go
    }

    fn insert_event(&mut self, number: usize) {
        let name = &self.scene.name;
        let insert = format!(
            "insert into outbox (aggregatetype, aggregateid, type, payload)
             values ('{name}', 'k', 'T', '{number}')"
        );
        self.scene.sql(&insert);
    }

    fn drop_tables(&mut self) {
        self.scene.sql("drop table outbox, orders");
    }

    fn recreate_database(&mut self) {
        self.scene.reconnect_to("postgres");
        let sql = format!("drop database {} with (force)", self.scene.name);
        self.scene.sql(&sql);
        self.scene.postgres.create_database(&self.scene.name);
        self.scene.reconnect();
    }

    /// Like a new container, the server has another system identifier, and no role for walpost.
    fn replace_server(&mut self) {
        let old_port = self.scene.postgres.port();
        self.scene.postgres = Postgres::stranger();
        let file = self.directory.join(format!("{}.json", self.scene.name));
        let port = self.scene.postgres.port();
        let text = fs::read_to_string(&file).unwrap();
        fs::write(
            file,
            text.replace(&format!("\"{old_port}\""), &format!("\"{port}\"")),
        )
        .unwrap();
        self.scene.postgres.create_database(&self.scene.name);
        self.scene.reconnect();
    }

    fn start_over(&self) {
        self.shell(&self.sample("sh", 0)).expect(0);
    }
}

fn finish(command: &mut Command) -> Finished {
    let output = command.output().unwrap();
    Finished {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[test]
fn each_language_commits_an_order_with_its_event_or_neither() {
    let mut project = Project::new();
    project.migrate();
    project.init();
    project
        .scene
        .sql("alter table outbox add constraint no_bad_key check (aggregateid <> 'bad')");
    let mut walpost = project.start();
    let mut tail = project.tail();
    let callers = [
        ("python", project.python(&["-c", PYTHON_CALLER])),
        ("java", project.java()),
        ("go", project.go()),
    ];
    for (index, (key, mut caller)) in callers.into_iter().enumerate() {
        finish(caller.args(["bad", key]))
            .expect(0)
            .says(&["no_bad_key"]);
        let record = &tail.at_least(index + 1)[index];
        assert_eq!(record.key_text(), key);
        assert_eq!(record.header("eventType"), Some("OrderPlaced"));
        assert_eq!(record.json(), json!({"state": "placed"}));
        let id = record.header("id").unwrap();
        let committed_together = format!(
            "select count(*) from orders, outbox
             where outbox.id = '{id}' and orders.id = '{key}' and orders.xmin = outbox.xmin"
        );
        assert_eq!(project.scene.number(&committed_together), Some(1), "{key}");
    }
    assert_eq!(project.scene.number("select count(*) from orders"), Some(3));
    walpost.stop();
}

#[test]
fn the_sample_test_passes_on_the_kits_table_and_detects_a_wrong_event() {
    let mut project = Project::new();
    project.init();
    project.migrate();
    let mut walpost = project.start();
    project.write("test_shop.py", &project.sample("python", 1));
    let mut pytest = project.python(&["-B", "-m", "pytest"]);
    finish(&mut pytest).expect(0).says(&["1 passed"]);

    // The correct event of the first run is still in the topic.
    project.scene.sql("TRUNCATE outbox, orders");
    let faulty = project.sample("python", 0).replace("OrderPlaced", "Wrong");
    project.write("shop.py", &faulty);
    finish(&mut pytest)
        .expect(1)
        .says(&["AssertionError", "b'Wrong'"]);
    walpost.stop();
}

#[test]
fn the_migration_creates_the_table_of_init() {
    const DEFINITION: &str = "select array_agg(line order by line) from (
        select concat_ws(' ', attnum, attname, format_type(atttypid, atttypmod), attnotnull, attidentity,
                         pg_get_expr(adbin, adrelid))
        from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
        where attrelid = 'outbox'::regclass and attnum > 0
        union all select conname || pg_get_constraintdef(oid) from pg_constraint where conrelid = 'outbox'::regclass
        union all select indexdef from pg_indexes where tablename = 'outbox'
        union all select unnest(reloptions) from pg_class where relname = 'outbox'
        union all select concat('sequence ', relacl) from pg_class where relname = 'outbox_seq_seq'
    ) parts (line)";
    let mut database = Scene::bare("migration", Postgres::shared(), Kafka::shared());
    let scripts = [
        super::samples::sample(PAGE, "sql"),
        scene::file("outbox.sql"),
    ];
    let [page, kit] = scripts.map(|script| {
        database.sql("drop schema public cascade; create schema public");
        database.sql(&script);
        let row = database.client().query_one(DEFINITION, &[]).unwrap();
        row.get::<_, Vec<String>>(0)
    });
    assert_eq!(page, kit);
}

#[test]
fn delivery_starts_over_after_dropped_tables_a_dropped_database_and_a_new_server() {
    let mut project = Project::new();
    project.migrate();
    project.init();
    let mut walpost = project.start();
    let mut tail = project.tail();
    let mut events = 1;
    project.insert_event(events);
    tail.at_least(events);
    let resets: [fn(&mut Project); 3] = [
        Project::drop_tables,
        Project::recreate_database,
        Project::replace_server,
    ];
    for reset in resets {
        project.stop(walpost);
        reset(&mut project);
        project.migrate();
        // Seed data, which no publication covers.
        project.insert_event(events + 1);
        project.start_over();
        walpost = project.start();
        events += 2;
        project.insert_event(events);
        tail.at_least(events);
    }
    walpost.stop();
    let values: Vec<_> = tail.so_far().iter().map(Record::value_text).collect();
    assert_eq!(values, ["1", "2", "3", "4", "5", "6", "7"]);
}
