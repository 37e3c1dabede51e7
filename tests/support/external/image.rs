//! The container image, built and run without an engine.
//!
//! buildah makes it from `docker/Dockerfile`, with the binary under test in place of the build
//! stage and a stand-in for the base (see `tests/image/stand-ins`). Its files then run as a runtime
//! would run them: as the image's user, on a read-only file system, with its entry point.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::support::plain::plain;
use crate::support::{cleanup, command, services};

/// Mounts files into the root (`$1`), each as `FROM TO`, until `--`; the rest is for `chroot`.
/// What is mounted is there for this process alone, and is read-only except for `/tmp`.
const RUNTIME: &str = r#"
set -e
root=$1
shift
mount --bind "$root" "$root"
for folder in /dev /proc; do
    mkdir -p "$root$folder"
    mount --rbind "$folder" "$root$folder"
done
while [ "$1" != -- ]; do
    if [ -d "$1" ]; then mkdir -p "$root$2"; else mkdir -p "$(dirname "$root$2")"; touch "$root$2"; fi
    mount --bind "$1" "$root$2"
    if [ "$2" = /tmp ]; then chmod 1777 "$1"; else mount -o remount,bind,ro "$root$2"; fi
    shift 2
done
shift
mount -o remount,bind,ro "$root"
exec setpriv --no-new-privs chroot "$@"
"#;

/// An image, and its files.
#[derive(Debug)]
pub(crate) struct Image {
    config: Value,
    root: PathBuf,
    base: PathBuf,
    /// The same files once more: what containers mount leaves its places there.
    running: PathBuf,
}

impl Image {
    /// The image around the binary under test.
    pub(crate) fn built() -> &'static Self {
        static BUILT: LazyLock<Image> = LazyLock::new(|| build(None));
        require_tools();
        &BUILT
    }

    /// The image that replaces Debezium's.
    pub(crate) fn connect() -> &'static Self {
        static BUILT: LazyLock<Image> = LazyLock::new(|| build(Some("connect")));
        require_tools();
        &BUILT
    }

    /// What the image says of itself, in Docker's terms.
    pub(crate) fn config(&self) -> &Value {
        &self.config
    }

    /// Its list of this name.
    pub(crate) fn words(&self, pointer: &str) -> Vec<String> {
        let words = self.config.pointer(pointer).and_then(Value::as_array);
        let words = words.unwrap_or_else(|| panic!("no {pointer} in {}", self.config));
        words
            .iter()
            .map(|word| word.as_str().unwrap().to_owned())
            .collect()
    }

    /// All its files.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The files of the image that it is built upon.
    pub(crate) fn base(&self) -> &Path {
        &self.base
    }

    /// A container: the entry point with `arguments`, with these files and folders of the machine
    /// mounted, and these variables beside the image's.
    pub(crate) fn container(
        &self,
        mounts: &[(PathBuf, String)],
        environment: &[(String, String)],
        arguments: &[String],
    ) -> Command {
        let words = [&self.words("/Entrypoint")[..], arguments].concat();
        self.exec(mounts, environment, &words)
    }

    /// A command in such a container, without the entry point, as `docker exec` runs it.
    pub(crate) fn exec(
        &self,
        mounts: &[(PathBuf, String)],
        environment: &[(String, String)],
        words: &[String],
    ) -> Command {
        let mut command = plain("unshare");
        command.args(["--mount", "bash", "-c", RUNTIME, "container"]);
        command.arg(&self.running);
        for (from, to) in mounts {
            command.arg(from).arg(to);
        }
        let user = self.config["User"].as_str().expect("a user");
        command.arg("--").arg(format!("--userspec={user}"));
        command.arg(&self.running).args(words);
        let own = self.words("/Env");
        let own = own.iter().filter_map(|variable| variable.split_once('='));
        command.envs(own.filter(|(name, _)| *name != "PATH"));
        command.envs(environment.iter().cloned());
        command
    }
}

fn require_tools() {
    if let Some(missing) = missing() {
        panic!("the container image needs {missing}");
    }
}

fn missing() -> Option<&'static str> {
    let works = |words: &[&str]| {
        let output = plain(words[0]).args(&words[1..]).output();
        output.is_ok_and(|output| output.status.success())
    };
    if !works(&["buildah", "--version"]) {
        return Some("buildah: `tests/services/install.sh image` installs it");
    }
    if !works(&["unshare", "--mount", "true"]) || !rustix::process::geteuid().is_root() {
        return Some("root, and the right to mount");
    }
    None
}

fn build(target: Option<&str>) -> Image {
    let folder = cleanup::folder("image");
    let storage = folder.join("storage.conf");
    let text = format!(
        "[storage]\ndriver = \"vfs\"\ngraphroot = \"{0}/root\"\nrunroot = \"{0}/run\"\n",
        folder.display()
    );
    std::fs::write(&storage, text).unwrap();
    let say = |program: &str, arguments: &[&str]| {
        let mut command = plain(program);
        command.args(arguments).env("BUILDER", "buildah");
        command.env("CONTAINERS_STORAGE_CONF", &storage);
        command.env("WALPOST_CACHE", services::cache());
        let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).output();
        let output = output.expect("the program starts");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{program} {arguments:?}: {text}{errors}"
        );
        text.trim().to_owned()
    };
    eprintln!(
        "{}",
        say("tests/image/stand-ins", &[target.unwrap_or("final")])
    );
    // What the stage `build` hands on.
    let built = folder.join("built");
    std::fs::create_dir_all(built.join("offsets")).unwrap();
    let binary = command::binary();
    let binary = binary.to_str().expect("a UTF-8 path");
    let stripped = built.join("walpost").display().to_string();
    say("strip", &["-o", &stripped, binary]);
    let stage = format!("build={}", built.display());
    let mut options = vec!["walpost", "--pull-never", "--build-context", &stage];
    options.extend(target.into_iter().flat_map(|target| ["--target", target]));
    say("docker/build", &options);
    let files = |name: &str| {
        let container = say("buildah", &["from", "--pull-never", name]);
        PathBuf::from(say("buildah", &["mount", &container]))
    };
    let described = say("buildah", &["inspect", "--type", "image", "walpost"]);
    let described: Value = serde_json::from_str(&described).expect("JSON");
    let dockerfile = concat!(env!("CARGO_MANIFEST_DIR"), "/docker/Dockerfile");
    let dockerfile = std::fs::read_to_string(dockerfile).unwrap();
    let mut bases = dockerfile
        .lines()
        .filter_map(|line| line.strip_prefix("FROM "));
    let base = match target {
        Some(target) => bases.find_map(|line| line.strip_suffix(&format!(" AS {target}"))),
        None => bases.next_back(),
    };
    let base = base.expect("the stage");
    let running = files("walpost");
    // A runtime provides this file.
    std::fs::write(running.join("etc/hosts"), "127.0.0.1 localhost\n").unwrap();
    Image {
        config: described["Docker"]["config"].clone(),
        root: files("walpost"),
        base: files(base),
        running,
    }
}
