//! A Postgres of our own.

mod disk;
mod dump;
mod external;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use postgres::{Client, NoTls};

use super::cleanup::{self, Service, Signal};
use super::plain::plain;
use super::services::cache;
use super::tls::{Authority, Identity};
use super::{logs, ports, random, usage, wait, weight};
pub(crate) use external::{DEBIAN_BIN, upgradable_bin, upgrade_bin};

/// The superuser.
pub(crate) const USER: &str = "postgres";

/// Its password. No log, page or message of walpost may ever contain it; see [`super::process`].
pub(crate) const PASSWORD: &str = "planted-database-password";

/// The SCRAM secret of [`PASSWORD`] with one iteration. The default of 4,096 makes the logins a notable share
/// of the tests' CPU time, so only other roles keep it.
const CHEAP_SECRET: &str = "SCRAM-SHA-256$1:d2FscG9zdC10ZXN0LWtpdA==\
    $lQ0ZV88uKO3y3ec4G+scPsxNECLuZIFZQSYA0pwoIfM=:1Oh93iJUQGxdaDCLF2HQnxGqy1lroNJjSXnKrEeDsTA=";

/// Suits many small tests at once; nothing here has to survive a power failure.
const SETTINGS: &[(&str, &str)] = &[
    ("wal_level", "logical"),
    ("max_connections", "300"),
    ("max_wal_senders", "100"),
    ("max_replication_slots", "150"),
    ("max_prepared_transactions", "10"),
    ("listen_addresses", "127.0.0.1"),
    ("fsync", "off"),
    ("full_page_writes", "off"),
    ("shared_buffers", "64MB"),
    ("max_wal_size", "1GB"),
    ("log_min_messages", "warning"),
    // Else the machine's.
    ("timezone", "UTC"),
];

/// An IPv4 address of this machine that is not loopback, so that walpost treats a server there as remote.
pub(crate) fn network_address() -> &'static str {
    static ADDRESS: LazyLock<String> = LazyLock::new(|| {
        let output = plain("hostname").arg("-I").output().unwrap();
        String::from_utf8_lossy(&output.stdout)
            .split_whitespace()
            .find(|word| word.parse::<Ipv4Addr>().is_ok_and(|ip| !ip.is_loopback()))
            .expect("this test needs a network interface with an IPv4 address")
            .to_owned()
    });
    &ADDRESS
}

/// How to stop.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Shutdown {
    /// Waits for the walsenders to be told that their data arrived.
    Fast,
    /// As a crash.
    Immediate,
}

/// One server, possibly stopped.
#[derive(Debug)]
pub(crate) struct Postgres {
    bin: PathBuf,
    folder: PathBuf,
    port: u16,
    settings: Mutex<Vec<(String, String)>>,
    service: Mutex<Option<Service>>,
}

/// The shared servers that no test is using.
static IDLE: Mutex<Vec<Arc<Postgres>>> = Mutex::new(Vec::new());

/// One test's use of a shared server. It ends with the test's thread.
struct Lease(Arc<Postgres>);

thread_local! {
    static LEASE: Lease = {
        let idle = IDLE.lock().unwrap().pop();
        // A thread may have passed its server on before it ended.
        if let Some(server) = idle.as_ref().filter(|server| Arc::strong_count(server) == 1) {
            server.drop_databases();
        }
        Lease(idle.unwrap_or_else(|| {
            let server = Postgres::for_many_databases();
            super::timing::record_shared("Postgres", server.pid());
            server
        }))
    };
}

impl Drop for Lease {
    fn drop(&mut self) {
        IDLE.lock().unwrap().push(Arc::clone(&self.0));
    }
}

impl Postgres {
    /// A server that earlier and later tests use too, but no concurrent one. Otherwise each walsender would
    /// decode the WAL of all tests, and creating a slot would wait for all their transactions.
    pub(crate) fn shared() -> Arc<Postgres> {
        super::timing::record();
        weight::ordinary();
        let server = LEASE.with(|lease| Arc::clone(&lease.0));
        logs::register(&server.folder.join("server.log"));
        server
    }

    /// [`Postgres::shared`], or a private server of this major version if that is older.
    pub(crate) fn shared_at_least(major: u32) -> Arc<Postgres> {
        let shared = Self::shared();
        if shared.major() >= major {
            shared
        } else {
            Self::at_least(major, &[("autovacuum", "off")])
        }
    }

    /// Autovacuum would start a worker for each of hundreds of databases every minute.
    pub(crate) fn for_many_databases() -> Arc<Postgres> {
        let server = Self::private(&[("autovacuum", "off")]);
        // The first connection builds a catalog cache file, which each new database then inherits.
        server.connect("template1");
        server
    }

    /// A server for one test, which may stop or kill it; `settings` override the kit's.
    pub(crate) fn private(settings: &[(&str, &str)]) -> Arc<Postgres> {
        Self::installed(bin(), settings)
    }

    /// As [`Postgres::private`], on this port.
    pub(crate) fn on_port(port: u16, settings: &[(&str, &str)]) -> Self {
        let mut server = Self::over(bin(), settings);
        server.port = port;
        server.start();
        server
    }

    /// As [`Postgres::private`], of this major version or a newer one.
    pub(crate) fn at_least(major: u32, settings: &[(&str, &str)]) -> Arc<Postgres> {
        Self::installed(&bin_of(major), settings)
    }

    /// As [`Postgres::private`], of this major version or an older one.
    pub(crate) fn at_most(major: u32, settings: &[(&str, &str)]) -> Arc<Postgres> {
        if version(bin()) <= major {
            Self::private(settings)
        } else {
            Self::installed(&downloaded(major), settings)
        }
    }

    /// A server of another cluster: all others here have one system identifier.
    pub(crate) fn stranger() -> Arc<Postgres> {
        let server = Self::of(bin(), &initialise(bin()), &[]);
        server.start();
        Arc::new(server)
    }

    fn installed(bin: &Path, settings: &[(&str, &str)]) -> Arc<Postgres> {
        weight::ordinary();
        let server = Self::over(bin, settings);
        server.start();
        Arc::new(server)
    }

    /// A stopped server over a fresh data folder. All have the same system identifier.
    fn over(bin: &Path, settings: &[(&str, &str)]) -> Self {
        Self::of(bin, &template(bin), settings)
    }

    /// A stopped server over a copy of `data`.
    fn of(bin: &Path, data: &Path, settings: &[(&str, &str)]) -> Self {
        let folder = cleanup::run_folder().join(random::name("postgres"));
        run(plain("cp").arg("-a").arg(data).arg(&folder));
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self {
            bin: bin.to_owned(),
            folder,
            port: ports::free(),
            settings: Mutex::new(SETTINGS.iter().chain(settings).map(own).collect()),
            service: Mutex::new(None),
        }
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// The server's process.
    pub(crate) fn pid(&self) -> u32 {
        self.service
            .lock()
            .unwrap()
            .as_ref()
            .expect("a running server")
            .pid()
    }

    /// The folder of the Unix socket, as `database.hostname` takes it.
    pub(crate) fn socket_folder(&self) -> &Path {
        &self.folder
    }

    /// The data folder, for `pg_hba.conf` and certificates.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// What the server wrote to its log.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.join("server.log")).unwrap_or_default()
    }

    /// Replaces `pg_hba.conf`; takes effect at the next start or reload.
    pub(crate) fn write_file(&self, name: &str, text: &str) {
        let path = self.folder.join(name);
        std::fs::write(&path, text).unwrap();
        run(plain("chmod").arg("0600").arg(&path));
        if let Some(user) = other_user() {
            run(plain("chown").arg(user).arg(&path));
        }
    }

    /// Asks a server for encryption with a certificate, after its next start.
    pub(crate) fn encrypt(&self, authority: &Authority, server: &Identity) {
        for (name, path) in [
            ("server.crt", &server.certificate),
            ("server.key", &server.key),
            ("ca.crt", &authority.certificate()),
        ] {
            self.write_file(name, &std::fs::read_to_string(path).unwrap());
        }
        self.set("ssl", "on");
        self.set("ssl_ca_file", "ca.crt");
    }

    /// From the next start, an encrypted server offers TLS with only a cipher that no client can use.
    pub(crate) fn fail_handshakes(&self) {
        self.set("ssl_max_protocol_version", "TLSv1.2");
        self.set("ssl_ciphers", "PSK-AES128-GCM-SHA256");
    }

    /// Changes a setting; takes effect at the next start.
    pub(crate) fn set(&self, name: &str, value: &str) {
        let setting = (name.to_owned(), value.to_owned());
        self.settings.lock().unwrap().push(setting);
    }

    /// Starts a stopped server and waits until it answers.
    pub(crate) fn start(&self) {
        self.start_only();
        wait::until("Postgres answers", wait::SOON, || {
            if let Some(status) = self.service.lock().unwrap().as_mut().unwrap().ended() {
                panic!("Postgres did not start ({status}):\n{}", self.log());
            }
            self.try_connect("postgres").is_ok()
        });
    }

    fn start_only(&self) {
        let log = logs::open(&self.folder.join("server.log"));
        let mut command = as_server(&self.bin.join("postgres"));
        command
            .arg("-D")
            .arg(&self.folder)
            .args(["-p", &self.port.to_string()])
            .arg("-c")
            .arg(format!("unix_socket_directories={}", self.folder.display()));
        for (name, value) in self.settings.lock().unwrap().iter() {
            command.arg("-c").arg(format!("{name}={value}"));
        }
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .current_dir("/");
        let mut service = self.service.lock().unwrap();
        assert!(service.is_none(), "the server runs already");
        *service = Some(Service::start(&mut command, "QUIT"));
    }

    /// A standby of this server, which must be as fresh as [`Postgres::primary`] gives it, under the
    /// name `standby`. It has the same history: it began as a copy of the same folder, and reads
    /// everything since from the primary.
    pub(crate) fn standby(&self, settings: &[(&str, &str)]) -> Arc<Postgres> {
        let standby = Self::over(&self.bin, settings);
        let upstream = format!(
            "host=127.0.0.1 port={} user={USER} password={PASSWORD} dbname=postgres \
             application_name=standby",
            self.port
        );
        standby.set("primary_conninfo", &upstream);
        standby.set("primary_slot_name", "standby");
        standby.set("hot_standby_feedback", "on");
        standby.set("wal_receiver_status_interval", "100ms");
        standby.set("wal_retrieve_retry_interval", "200ms");
        standby.write_file("standby.signal", "");
        standby.start();
        Arc::new(standby)
    }

    /// A server that a standby can follow; of version 17 or later, and then standbys carry its
    /// failover slots and get rows before these slots do.
    pub(crate) fn primary(major: u32, settings: &[(&str, &str)]) -> Arc<Postgres> {
        let mut own = vec![("wal_keep_size", "256MB")];
        if major >= 17 {
            own.push(("synchronized_standby_slots", "standby"));
        }
        own.extend(settings);
        let server = Self::at_least(major, &own);
        server
            .connect("postgres")
            .batch_execute("select pg_create_physical_replication_slot('standby', true)")
            .unwrap();
        server
    }

    /// Gives [`USER`] Postgres's default number of SCRAM iterations, for drivers that reject [`CHEAP_SECRET`].
    pub(crate) fn use_default_scram_iterations(&self) {
        let alter = format!("alter role {USER} password '{PASSWORD}'");
        self.connect("postgres").batch_execute(&alter).unwrap();
    }

    pub(crate) fn create_database(&self, name: &str) {
        let create = self.create_database_sql(name);
        self.connect("postgres").batch_execute(&create).unwrap();
    }

    /// Files that are deleted within seconds never reach the disk. A database whose slot is still active
    /// stays for the next attempt.
    fn drop_databases(&self) {
        let mut client = self.connect("postgres");
        let statements = "select format('drop database %I with (force)', datname) from pg_database
                          where not datistemplate and datname <> 'postgres'";
        for row in client.query(statements, &[]).unwrap() {
            let _ = client.batch_execute(row.get(0));
        }
    }

    /// Avoids writing the template to the WAL, which every walsender would decode.
    pub(crate) fn create_database_sql(&self, name: &str) -> String {
        let strategy = if self.major() >= 15 {
            "strategy file_copy"
        } else {
            ""
        };
        format!("create database \"{name}\" {strategy}")
    }

    /// Makes a standby a primary.
    pub(crate) fn promote(&self) {
        let promoted = self
            .connect("postgres")
            .query_one("select pg_promote()", &[])
            .unwrap();
        assert!(promoted.get::<_, bool>(0), "promoted in time");
    }

    /// Whether it runs.
    pub(crate) fn is_running(&self) -> bool {
        self.service.lock().unwrap().is_some()
    }

    /// Stops the server; returns how long it took.
    pub(crate) fn stop(&self, how: Shutdown) -> Duration {
        let mut service = self
            .service
            .lock()
            .unwrap()
            .take()
            .expect("a running server");
        let asked = Instant::now();
        service.signal(match how {
            Shutdown::Fast => Signal::INT,
            Shutdown::Immediate => Signal::QUIT,
        });
        service.wait("Postgres", Duration::from_secs(60));
        asked.elapsed()
    }

    pub(crate) fn restart(&self, how: Shutdown) {
        self.stop(how);
        self.start();
    }

    /// A copy of all its files, while it does not run.
    pub(crate) fn backup(&self) -> PathBuf {
        let backup = cleanup::folder("backup");
        copy(self.folder(), &backup);
        backup
    }

    /// Has these files and no others, while it does not run.
    pub(crate) fn restore(&self, backup: &Path) {
        std::fs::remove_dir_all(self.folder()).unwrap();
        copy(backup, self.folder());
    }

    /// SIGSTOP for the server and all its backends: connections stay, nothing answers.
    pub(crate) fn freeze(&self) {
        self.signal_all(Signal::STOP);
    }

    /// SIGCONT.
    pub(crate) fn thaw(&self) {
        self.signal_all(Signal::CONT);
    }

    /// Each backend leads a group of its own, so they are found by their parent.
    fn signal_all(&self, signal: Signal) {
        let server = self.pid();
        for pid in std::iter::once(server).chain(usage::children(server)) {
            cleanup::signal(pid, signal);
        }
    }

    /// A superuser's connection to `database` over the Unix socket.
    pub(crate) fn connect(&self, database: &str) -> Client {
        self.try_connect(database)
            .unwrap_or_else(|error| panic!("connect to {database:?}: {error}"))
    }

    /// As [`Postgres::connect`], for a server that may be away.
    pub(crate) fn try_connect(&self, database: &str) -> Result<Client, postgres::Error> {
        Client::configure()
            .host_path(&self.folder)
            .port(self.port)
            .user(USER)
            .dbname(database)
            .connect(NoTls)
    }

    /// The major version.
    pub(crate) fn major(&self) -> u32 {
        let version = std::fs::read_to_string(self.folder.join("PG_VERSION")).unwrap();
        version.trim().parse().unwrap()
    }
}

impl Drop for Postgres {
    /// SIGKILL would leak the server's shared memory segments, of which a machine has only 4,096.
    fn drop(&mut self) {
        if !self.service.is_poisoned() && self.is_running() {
            self.thaw();
            self.stop(Shutdown::Immediate);
        }
        self.stop_external();
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// The folder with `initdb` and `postgres`: `WALPOST_TEST_PG_BIN`, else Debian's newest, else `PATH`.
fn bin() -> &'static Path {
    static BIN: LazyLock<PathBuf> = LazyLock::new(|| {
        let found = std::env::var_os("WALPOST_TEST_PG_BIN").map(PathBuf::from);
        let bin = found.or_else(newest_installed).or_else(on_path).expect(
            "no Postgres here: run `make services`, or set WALPOST_TEST_PG_BIN to the folder that \
             holds initdb and postgres",
        );
        reachable(bin)
    });
    &BIN
}

/// The same for a server of this major version or a newer one.
fn bin_of(major: u32) -> PathBuf {
    if version(bin()) >= major {
        bin().to_owned()
    } else {
        downloaded(major)
    }
}

fn downloaded(major: u32) -> PathBuf {
    static FOUND: LazyLock<Mutex<HashMap<u32, PathBuf>>> = LazyLock::new(Mutex::default);
    let mut found = FOUND.lock().unwrap();
    let bin = found.entry(major).or_insert_with(|| {
        let bin = cache().join(format!("postgres-{major}")).join("bin");
        assert!(
            bin.join("initdb").exists(),
            "no Postgres {major} in {}: run `make services`",
            bin.display()
        );
        reachable(bin)
    });
    bin.clone()
}

fn version(bin: &Path) -> u32 {
    let output = as_server(&bin.join("postgres"))
        .arg("--version")
        .current_dir("/")
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let digits = text.trim_start_matches(|c: char| !c.is_ascii_digit());
    let end = digits.find(|c: char| !c.is_ascii_digit());
    digits[..end.unwrap_or(digits.len())].parse().unwrap()
}

fn on_path() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let initdb =
        std::env::split_paths(&path).find_map(|bin| bin.join("initdb").canonicalize().ok())?;
    initdb.parent().map(Path::to_owned)
}

fn newest_installed() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
    versions
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let major: u32 = entry.file_name().to_str()?.parse().ok()?;
            let bin = entry.path().join("bin");
            bin.join("initdb").exists().then_some((major, bin))
        })
        .max()
        .map(|(_, bin)| bin)
}

/// Root's home is closed to the user that has to run the server: then the binaries move.
fn reachable(bin: PathBuf) -> PathBuf {
    let Some(_) = other_user() else { return bin };
    let runs = as_server(&bin.join("postgres"))
        .arg("--version")
        .current_dir("/")
        .output()
        .is_ok_and(|output| output.status.success());
    if runs {
        return bin;
    }
    readable_copy(bin.parent().unwrap()).join("bin")
}

/// A copy of an installation that the user of the servers may read.
pub(crate) fn readable_copy(installation: &Path) -> PathBuf {
    let copy = cleanup::run_folder().join(random::name("installation"));
    run(plain("cp").arg("-a").arg(installation).arg(&copy));
    run(plain("chmod").args(["-R", "a+rX"]).arg(&copy));
    copy
}

/// An initialised data folder, copied for each server: `initdb` takes a second, a copy does not.
fn template(bin: &Path) -> PathBuf {
    static TEMPLATES: LazyLock<Mutex<HashMap<PathBuf, PathBuf>>> = LazyLock::new(Mutex::default);
    let mut templates = TEMPLATES.lock().unwrap();
    let made = templates
        .entry(bin.to_owned())
        .or_insert_with(|| initialise(bin));
    made.clone()
}

fn initialise(bin: &Path) -> PathBuf {
    let folder = cleanup::folder("template");
    let data = folder.join("data");
    std::fs::create_dir(&data).unwrap();
    let password = folder.join("password");
    // Postgres 13's initdb reads only 99 characters.
    let secret = if version(bin) >= 14 {
        CHEAP_SECRET
    } else {
        PASSWORD
    };
    std::fs::write(&password, secret).unwrap();
    if let Some(user) = other_user() {
        run(plain("chown").arg(user).args([&data, &password]));
    }
    run(as_server(&bin.join("initdb"))
        .arg("-D")
        .arg(&data)
        .args(["-U", USER, "--encoding=UTF8", "--locale=C", "--no-sync"])
        .args([
            "--auth-local=trust",
            "--auth-host=scram-sha-256",
            "--pwfile",
        ])
        .arg(&password)
        .current_dir("/"));
    data
}

/// Postgres refuses to run as root: the user it runs as instead.
fn other_user() -> Option<&'static str> {
    static USER: LazyLock<Option<String>> = LazyLock::new(|| {
        rustix::process::geteuid().is_root().then(|| {
            let wanted = std::env::var("WALPOST_TEST_PG_USER").ok();
            let has_postgres = std::fs::read_to_string("/etc/passwd")
                .is_ok_and(|users| users.lines().any(|line| line.starts_with("postgres:")));
            wanted.unwrap_or_else(|| if has_postgres { "postgres" } else { "nobody" }.to_owned())
        })
    });
    USER.as_deref()
}

/// A command that runs as the user that the servers run as.
pub(crate) fn as_server(program: &Path) -> Command {
    match other_user() {
        None => plain(program),
        Some(user) => {
            // `setpriv` becomes the program, so that the child's pid is the server's.
            let mut command = plain("setpriv");
            command
                .arg(format!("--reuid={user}"))
                .args([&format!("--regid={}", group_of(user)), "--clear-groups"])
                .arg(program);
            command
        }
    }
}

fn group_of(user: &str) -> String {
    let output = plain("id").args(["-g", user]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Runs a command that has to succeed.
fn run(command: &mut Command) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("start {command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

fn copy(from: &Path, to: &Path) {
    let copied = plain("cp").arg("-aT").arg(from).arg(to).status();
    assert!(copied.unwrap().success());
}
