//! The container image: what is in it, and that it runs as its `Dockerfile` says.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::sql::file;
use crate::support::image::Image;
use crate::support::plain::plain;
use crate::support::{Kafka, Postgres, Scene, Walpost, cleanup, ports, services, wait};

/// Every file below `root`, by its path in the image.
fn files(root: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.is_symlink() {
                folders.push(path);
            } else {
                found.insert(Path::new("/").join(path.strip_prefix(root).unwrap()));
            }
        }
    }
    found
}

#[test]
fn the_image_adds_one_file_to_its_base_and_has_no_other_program() {
    let image = Image::built();
    let (all, base) = (files(image.root()), files(image.base()));
    let added: Vec<_> = all.difference(&base).collect();
    let binary = Path::new("/usr/local/bin/walpost");
    assert_eq!(added, [binary]);
    let inside = |path: &Path| image.root().join(path.strip_prefix("/").unwrap());
    let size = |path: &PathBuf| fs::symlink_metadata(inside(path)).unwrap().size();
    let bytes: u64 = all.iter().map(size).sum();
    println!("{} files, {} MB", all.len(), bytes / 1_000_000);
    let programs: Vec<_> = all
        .iter()
        .filter(|path| {
            let found = fs::symlink_metadata(inside(path)).unwrap();
            let library = path.to_string_lossy().contains(".so");
            found.is_file() && found.permissions().mode() & 0o111 != 0 && !library
        })
        .collect();
    assert_eq!(programs, [binary], "nothing else can be started");
    let offsets = fs::metadata(inside(Path::new("/var/lib/walpost"))).unwrap();
    assert_eq!((offsets.uid(), offsets.gid()), (65532, 65532));
}

/// The database of `docker/compose.yaml`, in a test's own server.
pub(crate) fn shop() -> Scene {
    let mut scene = Scene::bare("image", Postgres::private(&[]), Kafka::shared());
    for name in ["outbox.sql", "publication.sql", "role.sql"] {
        scene.sql(&file(name));
    }
    scene.sql(&file("../docker/postgres/password.sql"));
    scene
}

/// `docker/connector.json` with the addresses of `scene`.
fn connector(scene: &Scene) -> PathBuf {
    let mut connector: Value = serde_json::from_str(&file("../docker/connector.json")).unwrap();
    let config = &mut connector["config"];
    config["database.hostname"] = json!("127.0.0.1");
    config["database.port"] = json!(scene.postgres.port().to_string());
    config["database.dbname"] = json!(scene.name);
    config["transforms.outbox.route.topic.replacement"] =
        json!(format!("{}.${{routedByValue}}", scene.name));
    let path = cleanup::folder("connector").join("connector.json");
    fs::write(&path, connector.to_string()).unwrap();
    path
}

/// `run` as the image's command says, with a log that the kit can read.
fn run(image: &Image, scene: &Scene, port: u16) -> Command {
    let mut command = image.words("/Cmd");
    let target = command.last().unwrap().clone();
    command.splice(1..1, ["--log-format", "json"].map(str::to_owned));
    let offsets = scene.offset_topic();
    let variables = [
        ("CONNECT_BOOTSTRAP_SERVERS", &*scene.kafka.bootstrap()),
        ("CONNECT_OFFSET_STORAGE_TOPIC", &offsets),
        ("CONNECT_OFFSET_STORAGE_PARTITIONS", "1"),
        ("CONNECT_OFFSET_STORAGE_REPLICATION_FACTOR", "1"),
        ("CONNECT_LISTENERS", &format!("http://:{port}")),
        ("WALPOST_DB_PASSWORD", "walpost"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    image.container(&[(connector(scene), target)], &variables, &command)
}

#[test]
fn the_image_runs_as_its_own_user_answers_its_probe_and_stops_cleanly() {
    let image = Image::built();
    let user = image.config()["User"].as_str().unwrap();
    assert_eq!(
        user, "65532:65532",
        "a number, which Kubernetes can tell from root"
    );
    let listeners = "CONNECT_LISTENERS=http://:8083".to_owned();
    assert!(image.words("/Env").contains(&listeners), "open to probes");
    assert!(image.config()["ExposedPorts"]["8083/tcp"].is_object());

    let mut scene = shop();
    let port = ports::free();
    let mut walpost = Walpost::watch(run(image, &scene, port));
    let health = image.words("/Healthcheck/Test");
    let (asks, probe) = (&health[..2], &health[2..]);
    assert_eq!(asks, ["CMD", &image.words("/Entrypoint")[0]]);
    let probe: Vec<String> = probe
        .iter()
        .map(|word| word.replace(":8083/", &format!(":{port}/")))
        .collect();
    let healthy = || {
        let mut command = image.container(&[], &[], &probe);
        command.status().unwrap().success()
    };
    wait::until("the image is healthy", wait::SOON, healthy);
    walpost.wait_streaming();
    let status = fs::read_to_string(format!("/proc/{}/status", walpost.pid())).unwrap();
    for line in ["Uid:\t65532\t", "CapEff:\t0000000000000000"] {
        assert!(status.contains(line), "{line:?} is not in {status}");
    }

    let event = "insert into outbox (aggregatetype, aggregateid, type, payload)
                 values ('order', '4711', 'OrderPaid', '{\"id\": 4711}')";
    scene.sql(event);
    scene.tail("order").at_least(1);
    walpost.stop();
    assert!(!healthy(), "nobody answers after the stop");
    let mut walpost = Walpost::watch(run(image, &scene, port));
    walpost.wait_streaming();
    scene.sql(event);
    scene.tail("order").exactly(2);
    walpost.stop();
}

#[test]
fn the_image_ends_with_walposts_exit_codes() {
    let image = Image::built();
    let mut command = image.container(&[], &[], &image.words("/Cmd"));
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("/etc/walpost/connector.json"), "{said}");
}

/// What `.dockerignore` leaves out, an image's build does not see.
#[test]
fn an_image_is_built_from_all_that_the_binary_is_made_of() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let ignore = fs::read_to_string(root.join(".dockerignore")).unwrap();
    let seen: Vec<&str> = ignore
        .lines()
        .filter_map(|line| line.strip_prefix('!'))
        .collect();
    // rustc lists the files that it has read beside its output. Unit tests and linters read more, but yield no library.
    let builds = Path::new(env!("CARGO_BIN_EXE_walpost")).with_file_name("build/walpost");
    let mut made_of = String::new();
    for build in fs::read_dir(builds).unwrap() {
        let build = build.unwrap();
        let name = format!("walpost-{}", build.file_name().display());
        let output = build.path().join("out");
        if output.join(format!("lib{name}.rlib")).exists() {
            made_of += &fs::read_to_string(output.join(format!("{name}.d"))).unwrap();
        }
    }
    let sources: BTreeSet<PathBuf> = made_of
        .split_whitespace()
        .filter_map(|path| root.join(path).canonicalize().ok())
        .filter_map(|path| Some(path.strip_prefix(root).ok()?.to_owned()))
        .filter(|path| root.join(path).is_file() && !path.starts_with("target"))
        .collect();
    assert!(sources.len() > 100, "cargo names the sources: {sources:?}");
    for source in sources {
        let seen = seen.iter().any(|entry| source.starts_with(entry));
        assert!(seen, "{} is not in .dockerignore", source.display());
    }
}

#[test]
fn the_compose_file_is_valid_and_mounts_files_that_exist() {
    let tools = services::drivers("compose");
    let mut command = plain(tools.join("cmd"));
    command.args(["--format", "json", "compose.yaml"]);
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/docker");
    let output = command.current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{output:#?}");
    let project: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (service, port) in [
        ("postgres", "15432"),
        ("kafka", "19092"),
        ("walpost", "18083"),
    ] {
        let published = project["services"][service]["ports"].as_array().unwrap();
        assert_eq!(published.len(), 1, "{service}");
        assert_eq!(published[0]["host_ip"], "127.0.0.1", "{service}");
        assert_eq!(published[0]["published"], port, "{service}");
    }
    assert_eq!(
        project["services"]["walpost"]["command"][1],
        "--keep-running"
    );
    let variables = &project["services"]["walpost"]["environment"];
    assert_eq!(variables["CONNECT_REST_WRITE"], "localhost");
    let services = project["services"].as_object().unwrap().values();
    let volumes = services.filter_map(|service| service["volumes"].as_array());
    let mounted: Vec<&str> = volumes
        .flatten()
        .filter(|volume| volume["type"] == "bind")
        .filter_map(|volume| volume["source"].as_str())
        .collect();
    assert!(mounted.len() > 4, "{project:#}");
    for path in mounted {
        assert!(Path::new(path).is_file(), "{path} is mounted");
    }
}
