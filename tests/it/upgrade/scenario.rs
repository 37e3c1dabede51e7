//! A deployment that uses every store and endpoint. `release` is a directory with the `sql/` to install.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use crate::cluster::takeover::distributed;
use crate::reconcile::reconciliation;
use crate::sink::{VERSIONED_EFFECT, VIEW, Writer};
use crate::support::command::run_files;
use crate::support::connector::write_files;
use crate::support::group::Group;
use crate::support::{
    Connector, Kafka, Postgres, Scene, Walpost, Worker, cleanup, http, random, wait,
};

/// The files of `sql/` that define tables and functions, beside the outbox itself.
pub(super) const KIT: [&str; 5] = [
    "cleanup.sql",
    "guards.sql",
    "inbox.sql",
    "message.sql",
    "reconcile.sql",
];

/// Sinks, reconcile and cluster mode came together with the inbox.
pub(super) fn has_sinks(release: &Path) -> bool {
    release.join("sql/inbox.sql").exists()
}

/// Whether the release stores sink offsets and key hashes in the inbox, marks its commits to the consumer
/// group, and records cleanup cutoffs. These formats were introduced together.
pub(super) fn has_checkpoints(release: &Path) -> bool {
    let inbox = fs::read_to_string(release.join("sql/inbox.sql"));
    inbox.is_ok_and(|sql| sql.contains("key_hash"))
}

pub(super) fn install(scene: &mut Scene, release: &Path, outbox: &str) {
    scene.sql(&fs::read_to_string(release.join("sql").join(outbox)).unwrap());
    for file in KIT.map(|name| release.join("sql").join(name)) {
        if file.exists() {
            scene.sql(&fs::read_to_string(file).unwrap());
        }
    }
}

/// A database of this name, since stored offsets name theirs.
pub(super) fn empty_database(postgres: Arc<Postgres>, name: &str) -> Scene {
    let mut scene = Scene::bare("upgrade", postgres, Kafka::shared());
    scene.sql(&format!("create database {name}"));
    name.clone_into(&mut scene.name);
    scene.reconnect();
    scene
}

pub(super) fn database(postgres: Arc<Postgres>, name: &str, release: &Path) -> Scene {
    let mut scene = empty_database(postgres, name);
    install(&mut scene, release, "outbox.sql");
    scene.sql("alter table outbox alter type set default 'T'");
    scene.sql(VIEW);
    scene.sql(&format!("create publication {name} for table outbox"));
    scene
}

/// Recorded offsets lie in the WAL segment that starts here, far beyond the LSN of a new server.
pub(super) const RECORDED_LSN: i64 = 0x800_0000;

pub(super) fn advance_wal(scene: &mut Scene, lsn: i64) {
    while scene.position() < lsn {
        scene.sql("select txid_current(), pg_switch_wal()");
    }
}

fn with_dlq(connector: Connector) -> Connector {
    let topic = format!("{}-dlq", connector.name);
    connector
        .set("errors.tolerance", "all")
        .set("errors.deadletterqueue.topic.name", &topic)
}

pub(super) fn source(scene: &Scene) -> Connector {
    with_dlq(scene.connector()).set("errors.deadletterqueue.order", "aggregate")
}

/// Another source of the same outbox, which publishes to the topic of aggregate type `store`.
pub(super) fn other_source(scene: &Scene, store: &str) -> Connector {
    let name = format!("{}_{store}", scene.name);
    let connector = scene.connector().named(&name).set("slot.name", &name);
    connector.router("route.topic.replacement", &scene.topic(store))
}

pub(super) fn sink(scene: &Scene) -> Connector {
    with_dlq(crate::sink::sink(scene, VERSIONED_EFFECT))
        .set("apply.versions", "delta")
        .set("errors.deadletterqueue.order", "none")
}

pub(super) fn sink_group(scene: &Scene) -> Group {
    Group::new(&scene.kafka, &format!("connect-{}", sink(scene).name))
}

/// Finds one difference. Only its first run ever compares all keys.
pub(super) fn reconciler(scene: &Scene) -> Connector {
    const CENTURY: &str = "3153600000000";
    reconciliation(scene, "SELECT 'k' AS key, 1 AS version, 'A' AS state")
        .named(&format!("{}-reconcile", scene.name))
        .set(
            "reconcile.log",
            "SELECT 'k' AS key, 1 AS version, 'B' AS state",
        )
        .set("reconcile.all.interval.ms", CENTURY)
        .set("reconcile.keep.ms", CENTURY)
}

/// A worker in cluster mode. The server's port differs from run to run, so it stays out of the config topic.
pub(super) fn cluster_worker(scene: &Scene) -> Walpost {
    let worker: Worker = distributed(scene)
        .set("status.storage.partitions", "1")
        .set("config.providers", "env")
        .set(
            "config.providers.env.class",
            "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        );
    let port = scene.postgres.port().to_string();
    let mut walpost = Walpost::start_files(write_files(&worker, &[]), &[("DB_PORT", &port)]);
    wait::until("the config topic is read", wait::SOON, || {
        walpost.get("/connectors").status == 200
    });
    walpost
}

pub(super) fn request(walpost: &mut Walpost, method: &str, path: &str, body: &str) -> http::Answer {
    let json = [("Content-Type", "application/json")];
    http::send(walpost.port(), method, path, &json, body).unwrap()
}

#[track_caller]
pub(super) fn wait_body(walpost: &mut Walpost, path: &str, text: &str) {
    wait::until(&format!("{path} has {text}"), wait::SOON, || {
        walpost.get(path).body.contains(text)
    });
}

pub(super) struct Deployment {
    pub(super) scene: Scene,
    pub(super) walpost: Walpost,
    /// Each connector with its kind.
    pub(super) connectors: Vec<(&'static str, Connector)>,
}

impl Deployment {
    /// Leaves in the source's DLQ: event 2 (invalid topic name), 3 (blocked behind it) and 4 (discarded). In the sink,
    /// U1 and A1 are applied, A3 waits for A2, and B1 is in the DLQ.
    pub(super) fn run(release: &Path) -> Self {
        // Postgres 13 prints the signatures of procedures differently from the recorded ones.
        let postgres = Postgres::at_least(14, &[("max_slot_wal_keep_size", "10GB")]);
        let mut scene = database(postgres, &random::name("release"), release);
        advance_wal(&mut scene, RECORDED_LSN);
        let misrouted = source(&scene).router("route.by.field", "type");
        let mut connectors = vec![("source", misrouted.clone())];
        if has_checkpoints(release) {
            scene.sql("call outbox_delete_older_than('3 days')");
        }
        if has_sinks(release) {
            scene.sql("alter table effect add check (status <> 'LOST')");
            let writer = Writer::new(&scene, 1);
            for (id, version, status) in [
                ("U1", 0, "OK"),
                ("A1", 1, "OK"),
                ("A3", 3, "OK"),
                ("B1", 1, "LOST"),
            ] {
                writer.send(
                    id,
                    &id[..1],
                    version,
                    &format!(r#"{{"status": "{status}"}}"#),
                );
            }
            writer.flush();
            connectors.extend([("sink", sink(&scene)), ("reconcile", reconciler(&scene))]);
        }
        let files: Vec<&Connector> = connectors.iter().map(|(_, file)| file).collect();
        let mut walpost = Walpost::start(&scene.worker(), &files)
            .allowing("dead-letter")
            .allowing("have no header version")
            // The sink has an event whose earlier version never comes, and warns of it after a minute.
            .allowing_codes(&["sink_version_awaited"]);
        walpost.wait_ready();
        walpost.wait_streaming();
        for (key, n, kind) in [("a", 1, "T"), ("a", 2, "?"), ("a", 3, "T"), ("b", 4, "?")] {
            scene.sql(&format!(
                "insert into outbox (aggregatetype, aggregateid, type, payload)
                 values ('order', '{key}', '{kind}', jsonb_build_object('n', {n}))"
            ));
        }
        let position = scene.position();
        scene.wait_confirmed(position);
        run_files(
            &["dlq", "discard", "--key", "b"],
            &scene.worker(),
            &[&misrouted],
        )
        .expect(0);
        if has_sinks(release) {
            wait_body(
                &mut walpost,
                &format!("/connectors/{}/dead-letters", sink(&scene).name),
                "B1",
            );
            wait_body(&mut walpost, "/metrics", "MISMATCH_WRITE");
        }
        Self {
            scene,
            walpost,
            connectors,
        }
    }
}

/// Writes an offsets file into `release`, and leaves a paused connector in the config topic.
pub(super) fn run_other_stores(scene: &mut Scene, release: &Path) {
    let file = cleanup::folder("offsets").join("offsets");
    let mut walpost = Walpost::start(
        &scene.worker().positions_in(&file),
        &[&other_source(scene, "file")],
    );
    walpost.wait_streaming();
    scene.event("c", 5);
    scene.tail("file").at_least(5);
    walpost.stop();
    fs::copy(file, release.join("offsets")).unwrap();
    if has_sinks(release) {
        let mut walpost = cluster_worker(scene).allowing_codes(&["slot_orphaned"]);
        let connector = other_source(scene, "cluster").set("database.port", "${env:DB_PORT}");
        let created = request(&mut walpost, "POST", "/connectors", &connector.json());
        assert_eq!(created.status, 201, "{created:?}");
        let path = format!("/connectors/{}", connector.name);
        scene.tail("cluster").at_least(5);
        walpost.wait_streaming();
        wait_body(
            &mut walpost,
            &format!("{path}/topics"),
            &scene.topic("cluster"),
        );
        request(&mut walpost, "PUT", &format!("{path}/pause"), "");
        wait_body(&mut walpost, &format!("{path}/status"), "PAUSED");
        walpost.stop();
    }
}

/// An offsets file with a horizon, a witness and the mark of a recovery.
pub(super) const RECOVERING: &str = "offsets-recovering";

pub(super) fn recovering_source(scene: &Scene) -> Connector {
    other_source(scene, "recovering")
        .set("snapshot.mode", "no_data")
        .set("offset.gap.strategy", "recover")
}

/// Kills a recovery while it waits for its new slot, and writes its offsets file into `release`.
pub(super) fn interrupt_a_recovery(scene: &mut Scene, release: &Path) {
    let file = cleanup::folder("offsets").join("offsets");
    let source = recovering_source(scene);
    let mut walpost =
        Walpost::start(&scene.worker().positions_in(&file), &[&source]).allowing_any_warning();
    walpost.wait_streaming();
    scene.event("d", 6);
    scene.tail("recovering").at_least(1);
    walpost.stop();
    wait::until("the slot can be dropped", wait::SOON, || {
        let drop = format!("select pg_drop_replication_slot('{}')", source.name);
        scene.client().batch_execute(&drop).is_ok()
    });
    let mut blocker = scene.connect();
    blocker
        .batch_execute("begin; select txid_current()")
        .unwrap();
    let mut walpost = walpost.again();
    scene.wait_blocked(1);
    walpost.kill();
    assert!(fs::read_to_string(&file).unwrap().contains("slot_lost"));
    fs::copy(file, release.join(RECOVERING)).unwrap();
}
