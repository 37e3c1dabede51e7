//! How `status` and `snapshot` find the running process.

use std::path::Path;

use serde_json::json;

use super::cli::{good, worker};
use crate::changes;
use crate::support::command::{run, run_files, run_with};
use crate::support::tls::Authority;
use crate::support::{Scene, Walpost, cleanup, http, ports, wait};

fn write(name: &str, text: &str) -> String {
    let path = cleanup::folder("listener").join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn status_and_snapshot_find_the_listener_in_the_files() {
    let mut scene = changes::scene("listener");
    scene.sql("insert into orders (id) values (1)");
    let name = scene.name.clone();
    let connector = changes::connector(&scene);
    let other_name = format!("{name}_other");
    let other = connector.clone().named(&other_name);
    let other = ["slot.name", "publication.name", "topic.prefix"]
        .iter()
        .fold(other, |it, property| it.set(property, &other_name));
    let mut walpost = Walpost::start(&scene.worker(), &[&connector, &other]);
    walpost.wait_ready();
    let port = walpost.port();
    let url = format!("127.0.0.1:{port}");
    let worker = scene.worker().set("listeners", &format!("http://{url}"));

    wait::until("both connectors stream", wait::SOON, || {
        run(&["status", &url])
            .stdout
            .matches("  streaming  ")
            .count()
            == 2
    });

    // This shell lacks the password, and the other connector's pause is not this one's.
    let connector = connector.set("database.password", "${env:UNSET}");
    let pause = format!("/connectors/{other_name}/pause");
    assert_eq!(
        http::send(port, "PUT", &pause, &[], "").unwrap().status,
        202
    );
    wait::until("only the other connector is not well", wait::SOON, || {
        run_files(&["status"], &worker, &[&other])
            .stdout
            .contains("is paused")
            && run_files(&["status"], &worker, &[&connector]).code == Some(0)
    });
    let own = run_files(&["status"], &worker, &[&connector]).expect(0);
    assert!(!own.says(&[&name]).stdout.contains(&other_name));
    run_files(&["status"], &worker, &[&connector, &other]).expect(3);
    run_files(&["status"], &worker, &[]).expect(3);
    run_files(&["status", &name], &worker, &[]).expect(0);
    run(&["status", &url]).expect(3).says(&[&other_name]);
    run(&["status", "--url", &url]).expect(3);

    for (file, text) in [
        (
            format!("{name}.properties"),
            format!("database.user=${{env:UNSET}}\nlisteners=http://0.0.0.0:{port}"),
        ),
        (
            "no-extension".to_owned(),
            format!("name={name}\ndatabase.user=u\nrest.port={port}"),
        ),
        (
            "a.json".to_owned(),
            json!({ "name": name, "config": { "listeners": format!("http://:{port}") } })
                .to_string(),
        ),
        (
            "application.properties".to_owned(),
            format!(
                "debezium.sink.type=kafka\ndebezium.source.name={name}\n\
                 debezium.source.database.password=${{UNSET}}\ndebezium.source.listeners=http://{url}"
            ),
        ),
    ] {
        run(&["status", &write(&file, &text)])
            .expect(0)
            .says(&[&name]);
    }

    let unbound = scene.worker().set("listeners", "${env:UNSET}");
    run_files(&["status", "--url", &url], &unbound, &[&connector]).expect(0);
    let stranger = connector.clone().named("stranger");
    for (command, text) in [
        ("status", "does not run connector"),
        ("snapshot", "No status found"),
    ] {
        let failed = run_files(&[command], &worker, &[&stranger]).expect(2);
        assert_eq!(failed.says(&["stranger", text, "--url"]).stdout, "");
    }

    let words = [
        "snapshot",
        "--table",
        "public.orders",
        "--wait",
        "--format",
        "json",
    ];
    let report = run_files(&words, &worker, &[&connector]).expect(0).json();
    assert_eq!(report["ok"], true);
    assert_eq!(report["tables"], json!(["public.orders"]));
    assert_eq!(report["snapshots"][0]["rows"], 1, "{report}");
    let by_name = run_files(&["snapshot", &name], &worker, &[]).expect(0);
    by_name.says(&["public.orders  completed  1 rows"]);
    run(&["snapshot", "shop.jsno", "--url", &url])
        .expect(2)
        .says(&["shop.jsno: no such file"]);
    walpost.stop();
}

#[test]
fn an_https_listener_is_found_and_a_name_may_look_like_a_file() {
    let (scene, authority) = (Scene::new("listener"), Authority::new());
    let store = authority.pkcs12(&authority.sign("worker", "127.0.0.1"), "planted-store", "");
    let worker = scene
        .worker()
        .set("listeners", "https://127.0.0.1:0")
        .set("listeners.https.ssl.keystore.location", &store)
        .set("listeners.https.ssl.keystore.password", "planted-store");
    let connector = scene.connector().named("orders.json");
    let mut walpost = Walpost::start(&worker, &[&connector]);
    walpost.wait_log("streaming has started");
    let url = format!("https://127.0.0.1:{}", walpost.port());
    let file = write("a.json", &connector.set("listeners", &url).json());
    let certificate = authority.certificate();
    let trust = [("SSL_CERT_FILE", certificate.to_str().unwrap())];
    wait::until("all is well", wait::SOON, || {
        run_with(&["status", &file], &trust).code == Some(0)
    });
    assert!(!Path::new("orders.json").exists());
    run_with(&["snapshot", "orders.json", "--url", &url], &trust)
        .expect(0)
        .says(&["no incremental snapshots"]);

    // The files of two processes, each with its own listener.
    let other = Scene::new("listener");
    let mut second = other.spawn();
    let other_url = format!("http://127.0.0.1:{}", second.port());
    let other_file = write(
        "b.json",
        &other.connector().set("listeners", &other_url).json(),
    );
    let both = run_with(&["status", "--wait", "60s", &file, &other_file], &trust).expect(0);
    assert_eq!(both.stdout.matches("  streaming  ").count(), 2);
    second.stop();
    run_with(&["status", &other_file, &file], &trust).expect(5);
    walpost.stop();
}

#[test]
fn a_missing_file_or_listener_is_named() {
    let closed = format!("http://127.0.0.1:{}", ports::free());
    for command in ["status", "snapshot"] {
        for file in ["shop.json", "/nowhere/shop", "src/shop"] {
            run_with(&[command, file], &[("WALPOST_URL", &closed)])
                .expect(2)
                .says(&[&format!("{file}: no such file")]);
        }
        for (listeners, code, text) in [
            ("", 2, "listeners is empty"),
            ("http://127.0.0.1:0", 2, "no fixed port"),
            ("${env:UNSET}", 2, "UNSET is not set"),
            ("8083", 2, "is invalid"),
            (&closed, 5, "The address comes from `listeners`"),
        ] {
            run_files(
                &[command],
                &worker().set("listeners", listeners),
                &[&good()],
            )
            .expect(code)
            .says(&[text, "--url"]);
        }
        let broken = write("broken.json", "{\"name\": ");
        run(&[command, &broken, "--url", &closed])
            .expect(2)
            .says(&["broken.json"]);
        let unnamed = write("unnamed.json", &good().named("${env:UNSET}").json());
        run(&[command, &unnamed, "--url", &closed])
            .expect(2)
            .says(&["UNSET is not set"]);
    }
    let one = good()
        .set(
            "connector.class",
            "io.debezium.connector.postgresql.PostgresConnector",
        )
        .set("change.events", "true");
    let both = format!("[{}, {}]", one.json(), one.clone().named("twin").json());
    run(&["snapshot", &write("both.json", &both), "--url", &closed])
        .expect(2)
        .says(&["several connectors", "shop, twin"]);
    let with_password = closed.replace("//", "//u:planted-password@");
    run(&["status", &with_password, "--url", &closed])
        .expect(2)
        .says(&["twice"]);
    run(&["status", &with_password, "shop.json"])
        .expect(2)
        .says(&["with --url"]);
}
