//! The result of an unattended comparison reaches the metric that alerts.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::{io, thread};

use super::Site;
use crate::changes::{json, tail};
use crate::support::command::run_files;
use crate::support::{Walpost, consumer, wait};

/// Passes one connection to each of `ports` in turn, and returns its own port.
fn load_balancer(ports: [u16; 3]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for port in ports {
            let (client, _) = listener.accept().unwrap();
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            forward(client.try_clone().unwrap(), server.try_clone().unwrap());
            forward(server, client);
        }
    });
    own_port
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
}

fn has_level(walpost: &mut Walpost, level: &str) -> bool {
    walpost
        .metrics()
        .sum("walpost_status_level", &[("level", level)])
        > 0.0
}

#[test]
fn differences_raise_the_level_of_the_active_process_behind_a_load_balancer() {
    let mut site = Site::new("scheduled", "insert into orders values (1, 'a')", |it| it)
        .allowing_codes(&["rows_changed_without_events"]);
    let mut standby =
        Walpost::start(&site.worker, &[&site.connector]).allowing_codes(&["standby_unfenced"]);
    standby.wait_ready();
    // The connector's periodic check would alert by itself after an altered publication.
    let mut stale = json(&tail(&site.scene, "orders").exactly(1)[0].value);
    stale["after"]["note"] = "b".into();
    let (bootstrap, topic) = (site.scene.kafka.bootstrap(), site.topic("orders"));
    consumer::write(&bootstrap, &topic, r#"{"id":1}"#, &*stale.to_string());
    let verify = |port: u16| {
        let url = format!("127.0.0.1:{port}");
        run_files(&["verify", "--url", &url], &site.worker, &[&site.connector]).expect(3)
    };

    verify(standby.port()).says(&["no alert may follow", "it is a standby"]);
    assert!(!has_level(&mut site.walpost, "attention"));

    verify(load_balancer([
        standby.port(),
        standby.port(),
        site.walpost.port(),
    ]));
    wait::until("only the active process alerts", wait::SOON, || {
        has_level(&mut site.walpost, "attention") && has_level(&mut standby, "well")
    });
}
