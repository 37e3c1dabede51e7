//! Archive and Debian package: what they hold, and a connector that runs as a service of the system it is
//! installed in.

use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::changes;
use crate::support::cleanup::{self, Service, Signal};
use crate::support::command::binary;
use crate::support::connector::write_files;
use crate::support::plain::plain;
use crate::support::{Scene, Walpost, ports, postgres, random, services, wait};

/// Runs a command to its end and gives what it printed.
#[track_caller]
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let (said, complained) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(output.status.success(), "{command:?}\n{said}{complained}");
    said.into_owned()
}

/// The Debian package of the binary under test, in a folder of its own.
fn package() -> PathBuf {
    packed_by("packaging/deb")
}

/// What one of the project's packers makes of the binary under test.
fn packed_by(packer: &str) -> PathBuf {
    let folder = cleanup::folder("package");
    let small = folder.join("walpost");
    // What debuggers need is most of a debug build, and takes its time to pack.
    succeed(plain("strip").arg("-o").arg(&small).arg(binary()));
    let mut build = plain(packer);
    let build = build
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args([&small, &folder])
        .envs([("COMPRESSION", "none"), ("SOURCE_DATE_EPOCH", "1700000000")]);
    PathBuf::from(succeed(build).trim_end())
}

#[test]
fn the_same_binary_gives_the_same_package_with_sound_and_locked_in_services() {
    let (package, again) = (package(), package());
    assert!(
        std::fs::read(&package).unwrap() == std::fs::read(again).unwrap(),
        "two packages of one binary differ"
    );
    let root = cleanup::folder("root");
    succeed(plain("dpkg-deb").arg("-x").args([&package, &root]));
    for file in [
        "bin/walpost",
        "share/man/man1/walpost.1.gz",
        "share/man/man1/walpost-offsets-set.1.gz",
        "share/bash-completion/completions/walpost",
        "share/walpost/sql/outbox.sql",
    ] {
        let path = root.join("usr").join(file);
        assert!(path.is_file(), "{}", path.display());
    }
    let units = root.join("usr/lib/systemd/system");
    for unit in ["walpost.service", "walpost@.service"] {
        exposure(plain("systemd-analyze").args([
            "security",
            "--offline=true",
            "--no-pager",
            "--threshold=20",
            units.join(unit).to_str().unwrap(),
        ]));
    }
}

#[test]
fn the_same_binary_gives_the_same_archive_from_which_it_runs() {
    let [archive, again] = ["packaging/archive"; 2].map(packed_by);
    assert!(
        std::fs::read(&archive).unwrap() == std::fs::read(again).unwrap(),
        "two archives of one binary differ"
    );
    let prefix = cleanup::folder("prefix");
    let mut unpack = plain("tar");
    unpack.args(["--strip-components=1", "-xzf"]).arg(&archive);
    succeed(unpack.arg("-C").arg(&prefix));
    let version = succeed(plain(prefix.join("bin/walpost")).arg("-V"));
    assert_eq!(
        version.trim_end(),
        concat!("walpost ", env!("CARGO_PKG_VERSION"))
    );
    assert!(prefix.join("lib/systemd/system/walpost@.service").is_file());
    assert!(prefix.join("share/man/man1/walpost.1.gz").is_file());
}

/// Fails when the service may do more than `--threshold` allows, which is ten times the figure printed.
#[track_caller]
fn exposure(analyze: &mut Command) {
    let said = succeed(analyze);
    let verdict = said.lines().find(|line| line.contains("exposure level"));
    eprintln!("{}", verdict.unwrap_or(&said));
}

#[test]
fn whoever_started_the_service_hears_of_its_start_its_state_and_its_stop() {
    let scene = Scene::new("notify");
    let path = cleanup::folder("notify").join("socket");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(wait::SOON)).unwrap();
    let hears = |wanted: &str| {
        let mut message = [0; 1024];
        while let Ok(size) = manager.recv(&mut message) {
            if &message[..size] == wanted.as_bytes() {
                return;
            }
        }
        panic!("nobody says {wanted}");
    };
    let files = write_files(&scene.worker(), &[&scene.connector()]);
    let mut walpost = Walpost::start_files(files, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    hears("READY=1");
    hears("STATUS=ready: 1 streaming");
    walpost.stop();
    hears("STOPPING=1");
}

/// A Debian that systemd has booted, beside this one and in its network. Nothing that happens in it lasts.
struct Machine {
    container: Service,
    /// Its first process.
    init: String,
}

impl Machine {
    fn boot(package: &Path) -> Self {
        assert!(
            rustix::process::geteuid().is_root(),
            "systemd-nspawn needs root"
        );
        let mut command = plain("systemd-nspawn");
        command
            .args(["--quiet", "--boot", "--register=no", "--keep-unit"])
            .args(["--volatile=overlay", "--console=pipe", "--machine"])
            .arg(random::name("walpost").replace('_', "-"))
            .arg("--directory")
            .arg(services::debian())
            .arg(format!("--bind-ro={}:/walpost.deb", package.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let mut container = Service::start(&mut command, "TERM");
        let outer = container.pid();
        let children = format!("/proc/{outer}/task/{outer}/children");
        let init = wait::value("the machine boots or cannot", wait::SOON, || {
            if container.ended().is_some() {
                return Some(None);
            }
            let children = std::fs::read_to_string(&children).ok()?;
            let init = children.split_whitespace().next()?.to_owned();
            let state = ["systemctl", "is-system-running"];
            let up = inside(&init).args(state).output().ok()?;
            let up = String::from_utf8_lossy(&up.stdout).into_owned();
            matches!(up.trim(), "running" | "degraded").then_some(Some(init))
        });
        let init = init.expect("systemd-nspawn boots a machine; see its output above");
        Self { container, init }
    }

    /// Runs a line of shell and gives what it printed, without the end of the last line.
    #[track_caller]
    fn run(&self, line: &str) -> String {
        let said = succeed(inside(&self.init).args(["sh", "-c", line]));
        said.trim_end().to_owned()
    }

    fn write(&self, path: &str, text: &str) {
        let mut tee = inside(&self.init)
            .args(["tee", path])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        tee.stdin
            .take()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        assert!(tee.wait().unwrap().success(), "write {path}");
    }

    /// A property of a unit.
    #[track_caller]
    fn show(&self, unit: &str, property: &str) -> String {
        self.run(&format!("systemctl show --value -p {property} {unit}"))
    }

    #[track_caller]
    fn wait(&self, unit: &str, property: &str, value: &str) {
        let what = format!("{property} of {unit} is {value:?}");
        wait::until(&what, wait::SOON, || self.show(unit, property) == value);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let journal = ["journalctl", "--no-pager", "--lines=60"];
            let said = inside(&self.init).args(journal).output();
            let said = said.map_or_else(|_| Vec::new(), |output| output.stdout);
            eprintln!("the machine's journal:\n{}", String::from_utf8_lossy(&said));
        }
        self.container.signal(Signal::TERM);
        self.container.wait("the machine is gone", wait::SOON);
    }
}

fn inside(init: &str) -> Command {
    let mut command = plain("nsenter");
    command.args(["--all", "--target", init]);
    command
}

/// Enables the timer for a source of change events, and runs its service on a topic that differs.
fn assert_timer_reports_differences(machine: &Machine) {
    let mut scene = changes::scene("timer");
    scene.sql("insert into orders values (1, 'a')");
    let port = ports::free();
    let listeners = format!("http://:{port},http://127.0.0.1:{}", ports::free());
    let connector = changes::connector(&scene).set("listeners", &listeners).set(
        "offset.storage.file.filename",
        "/var/lib/walpost/shop.offsets",
    );
    machine.write("/etc/walpost/shop.json", &connector.json());
    machine.run("systemd-analyze verify --man=no walpost-verify@shop.timer");
    machine.run("systemctl enable --now walpost@shop walpost-verify@shop.timer");
    machine.wait("walpost@shop", "StatusText", "ready: 1 streaming");

    changes::without_events(&mut scene, "update orders set note = 'b'");
    let service = machine.show("walpost-verify@shop.timer", "Unit");
    machine.run(&format!("! systemctl start {service}"));
    assert_eq!(machine.show(&service, "ExecMainStatus"), "3");
    super::wait_outdated_topic(port, &scene.name);
    machine.run("systemctl stop walpost@shop");
}

#[test]
fn a_connector_is_a_service_from_the_package_to_its_purge() {
    let machine = Machine::boot(&package());
    machine.run("dpkg -i /walpost.deb");
    machine.run("systemd-analyze verify --man=no walpost.service walpost@orders.service");

    let mut scene = Scene::new("package");
    let connector = scene
        .connector()
        .set(
            "database.password",
            "${file:/etc/walpost/secrets.properties:password}",
        )
        .set(
            "offset.storage.file.filename",
            "/var/lib/walpost/orders.offsets",
        );
    machine.write("/etc/walpost/orders.json", &connector.json());
    let password = format!("password={}\n", postgres::PASSWORD);
    machine.write("/etc/walpost/secrets.properties", &password);
    let bootstrap = scene.kafka.bootstrap();
    let environment = format!("CONNECT_BOOTSTRAP_SERVERS={bootstrap}\n");
    machine.write("/etc/walpost/environment", &environment);

    // Comes back when the service has said that it is up.
    let unit = "walpost@orders";
    machine.run("systemctl enable --now walpost@orders");
    machine.wait(unit, "StatusText", "ready: 1 streaming");
    assert_eq!(
        machine.run("stat -c %U /proc/$(systemctl show --value -p MainPID walpost@orders)"),
        "walpost"
    );
    scene.event("k", 1);
    scene.tail("order").at_least(1);

    // A process that gives no sign of life is ended, and another one goes on.
    machine.run(
        "mkdir /run/systemd/system/walpost@orders.service.d
         printf '[Service]\\nWatchdogSec=2\\nRestartSec=0\\n' >/run/systemd/system/walpost@orders.service.d/short.conf
         systemctl daemon-reload && systemctl restart walpost@orders
         systemctl kill --kill-whom=main --signal=STOP walpost@orders",
    );
    machine.wait(unit, "NRestarts", "1");
    machine.wait(unit, "StatusText", "ready: 1 streaming");
    scene.event("k", 2);
    scene.tail("order").at_least(2);

    // What only an operator can mend is not started again and again.
    machine.write("/etc/walpost/broken.json", "{}");
    machine.run("! systemctl start walpost@broken");
    machine.wait("walpost@broken", "ActiveState", "failed");
    assert_eq!(machine.show("walpost@broken", "ExecMainStatus"), "2");
    assert_eq!(machine.show("walpost@broken", "NRestarts"), "0");

    assert_timer_reports_differences(&machine);

    machine.run("dpkg -r walpost");
    assert_eq!(machine.show(unit, "ActiveState"), "inactive");
    machine.run("test -e /var/lib/walpost/orders.offsets");
    machine.run("dpkg --purge walpost");
    let left = machine.run("find /etc /usr /var/lib -name '*walpost*' | sort");
    assert_eq!(left, "/etc/walpost", "only what the operator wrote stays");
}
