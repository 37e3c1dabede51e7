use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde_json::json;
use tempfile::TempDir;

use super::{EditedFile, WatchedFile};
use crate::config::LoadRequest;
use crate::config::loading::definition::Definition;
use crate::config::problem::Findings;

const SOURCE: &str = "database.hostname=db\n";

/// A process that has read one file.
struct Process {
    definition: Definition,
    file: WatchedFile,
}

impl Process {
    fn read(request: &LoadRequest) -> Self {
        let definition = Definition::read(request, None, &mut Findings::default()).unwrap();
        let file = WatchedFile::all(&definition).remove(0);
        Self { definition, file }
    }

    fn of_connector(path: &Path) -> Self {
        Self::read(&LoadRequest {
            connector_files: vec![path.to_owned()],
            ..LoadRequest::default()
        })
    }

    fn edit(&mut self) -> Option<EditedFile> {
        self.file.refresh(&self.definition);
        self.file.edit(&self.definition)
    }
}

fn write(folder: &TempDir, text: &str) -> PathBuf {
    let path = folder.path().join("shop");
    fs::write(&path, text).unwrap();
    path
}

fn edit(before: &str, after: &str) -> Option<EditedFile> {
    let folder = tempfile::tempdir().unwrap();
    let mut process = Process::of_connector(&write(&folder, before));
    assert!(process.edit().is_none());
    write(&folder, after);
    process.edit()
}

/// The properties that count as edited when the lines `before` become `after`.
fn edited(before: &str, after: &str) -> Vec<String> {
    let edit = edit(&format!("{SOURCE}{before}"), &format!("{SOURCE}{after}"));
    edit.map(|edit| edit.properties).unwrap_or_default()
}

#[test]
fn added_removed_and_changed_properties_are_named_without_their_values() {
    let before = format!("{SOURCE}slot.name=planted1\ntopic.prefix=planted2\n");
    let after = format!(
        "{SOURCE}slot.name=planted3\ncolumn.mask.hash.SHA-256.with.salt.planted4=planted5\n"
    );
    let edit = edit(&before, &after).unwrap();
    assert_eq!(
        edit.message.details[0],
        "Since the process read the file, column.mask.hash.SHA-256.with.salt.*** was added, slot.name was changed, \
         topic.prefix was removed."
    );
    assert!(!json!(edit).to_string().contains("planted"));
    assert!(!edit.affects_all_connectors);
}

#[test]
fn every_format_is_compared_by_its_properties() {
    // The samples are not compiled in, because the image's build context lacks them.
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("connector-configs");
    let files = [
        "minimal.json",
        "minimal.properties",
        "strimzi.yaml",
        "connect-export.json",
    ]
    .map(|name| fs::read_to_string(directory.join(name)).unwrap());
    let server = "debezium.sink.type=kafka\ndebezium.source.database.dbname=shop\n";
    for sample in files.iter().map(String::as_str).chain([server]) {
        let reformatted = format!("# A comment\n\n{sample}").replace('\n', "\r\n");
        assert!(edit(sample, &reformatted).is_none(), "{sample}");
        let edit = edit(sample, &sample.replace("database.dbname", "database.other")).unwrap();
        assert_eq!(edit.properties, ["database.dbname", "database.other"]);
    }
}

#[test]
fn formatting_is_no_change() {
    let before =
        "database.hostname=db\ndatabase.port=5432\nslot.failover=TRUE \ntable.include.list=a, b\n";
    let after = r#"{"table.include.list": "a,b", "slot.failover": true, "database.port": 5432,
        "_comment": "", "database.hostname": "db"}"#;
    assert!(edit(before, after).is_none());
    assert_eq!(edited("transforms=a,b", "transforms=b,a"), ["transforms"]);
}

#[test]
fn a_rotated_secret_is_no_change() {
    for line in [
        "database.password=%",
        "ssl.keystore.password=%",
        "producer.override.sasl.jaas.config=a.Module required username=\"u\" password=\"%\";",
        "value.converter.basic.auth.user.info=u:%",
        "value.converter.schema.registry.url=http://u:%@a:1,http://u:%@b:1/x",
        "schema.history.internal.producer.ssl.key.password=%",
        "topics=t\nconnection.url=postgresql://u:%@db/view",
        "topics=t\nconnection.url=jdbc:postgresql://db/view?password=%&user=u",
    ] {
        assert_eq!(
            edited(&line.replace('%', "one"), &line.replace('%', "two")),
            [""; 0],
            "{line}"
        );
    }
}

#[test]
fn a_setting_beside_a_secret_or_named_like_one_is_a_change() {
    for line in [
        "database.password=${file:/%:password}",
        "sasl.jaas.config=a.Module required username=\"%\" password=\"p\";",
        "sasl.jaas.config=${env:%}",
        "producer.sasl.oauthbearer.token.endpoint.url=https://%/token",
        "value.converter.basic.auth.credentials.source=%",
        "snapshot.select.statement.overrides.public.token=%",
        "connection.url=postgresql://u:p@%/view",
        "connection.url=postgresql://u:${env:%}@db/view",
        "connection.url=jdbc:postgresql://db/view?password=p&user=%",
    ] {
        let (name, _) = line.split_once('=').unwrap();
        assert_eq!(
            edited(&line.replace('%', "one"), &line.replace('%', "two")),
            [name]
        );
    }
    for after in ["", "database.password=", "database.password=${env:P}"] {
        assert_eq!(edited("database.password=p", after), ["database.password"]);
    }
}

#[test]
fn the_connectors_of_a_file_are_matched_by_name() {
    let file = |names: &[&str], topics: &str| {
        let connectors = names.iter().map(|name| {
            json!({ "name": name, "config": { "connector.class": crate::config::SINK_CLASS, "topics": topics } })
        });
        json!(Vec::from_iter(connectors)).to_string()
    };
    assert!(edit(&file(&["a", "b"], "t"), &file(&["b", "a"], "t")).is_none());
    let several = edit(&file(&["a", "b"], "t"), &file(&["c", "b"], "u")).unwrap();
    assert_eq!(
        several.message.details[0],
        "Since the process read the file, connector \"a\" was removed or no longer runs, topics was changed in \
         connector \"b\", connector \"c\" was added."
    );
    let renamed = edit(&file(&["a"], "t"), &file(&["b"], "t")).unwrap();
    assert_eq!(renamed.properties, ["name"]);
}

#[test]
fn a_long_list_is_cut_only_in_the_message() {
    let lines = Vec::from_iter((0..40).map(|number| format!("a.{number}=x\n")));
    let edit = edit(SOURCE, &(SOURCE.to_owned() + &lines.concat())).unwrap();
    assert!(edit.message.details[0].ends_with("and there are 10 more differences."));
    assert_eq!(edit.properties.len(), 40);
}

#[test]
fn an_unusable_file_is_reported_until_it_is_restored() {
    let folder = tempfile::tempdir().unwrap();
    let path = write(&folder, SOURCE);
    let mut process = Process::of_connector(&path);
    for half_written in ["", "{\"database.password\": \"planted"] {
        write(&folder, half_written);
        let edit = process.edit().unwrap();
        assert_eq!(edit.state, "invalid");
        assert_eq!(
            edit.message.steps[0].text,
            format!("walpost check {}", path.display())
        );
        assert!(!json!(edit).to_string().contains("planted"));
    }
    fs::remove_file(&path).unwrap();
    assert_eq!(process.edit().unwrap().state, "missing");
    fs::create_dir(&path).unwrap();
    assert_eq!(process.edit().unwrap().state, "unreadable");
    fs::remove_dir(&path).unwrap();
    write(&folder, SOURCE);
    assert!(process.edit().is_none());
}

/// Kubernetes updates a ConfigMap by replacing the link to its directory.
#[test]
fn a_replaced_link_is_followed() {
    let [mount, old, new] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    write(&old, SOURCE);
    write(&new, "database.hostname=other\n");
    let link = |name: &str| mount.path().join(name);
    symlink(old.path(), link("..data")).unwrap();
    symlink("..data/shop", link("shop")).unwrap();
    let mut process = Process::of_connector(&link("shop"));
    symlink(new.path(), link("..data_tmp")).unwrap();
    fs::rename(link("..data_tmp"), link("..data")).unwrap();
    assert_eq!(process.edit().unwrap().properties, ["database.hostname"]);
}

#[test]
fn a_worker_property_affects_every_connector_in_either_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut process = Process::read(&LoadRequest {
        worker_file: Some(write(&folder, "key.converter=a\n")),
        ..LoadRequest::default()
    });
    write(&folder, "");
    let of_worker = process.edit().unwrap();
    assert_eq!(of_worker.properties, ["key.converter"]);
    assert!(of_worker.affects_all_connectors);
    let of_connector = edit(SOURCE, &format!("{SOURCE}bootstrap.servers=b\n")).unwrap();
    assert!(of_connector.affects_all_connectors);
}

#[test]
fn the_first_step_checks_all_files_of_the_process() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let worker = write(&folders[0], "key.converter=a\n");
    let [first, second] = [&folders[1], &folders[2]].map(|folder| write(folder, SOURCE));
    let command = format!(
        "walpost check -w {} {} {}",
        worker.display(),
        first.display(),
        second.display()
    );
    let mut process = Process::read(&LoadRequest {
        worker_file: Some(worker),
        connector_files: vec![first, second],
        ..LoadRequest::default()
    });
    write(&folders[0], "key.converter=b\n");
    assert_eq!(process.edit().unwrap().message.steps[0].text, command);
}

#[test]
fn a_device_is_not_watched() {
    let request = LoadRequest {
        worker_file: Some("/dev/null".into()),
        ..LoadRequest::default()
    };
    let definition = Definition::read(&request, None, &mut Findings::default()).unwrap();
    assert!(WatchedFile::all(&definition).is_empty());
}
