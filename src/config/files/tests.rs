//! The warnings about files that are accepted, but probably not read as they were meant.

use std::fs;

use crate::config::{LoadRequest, Loaded, NoticeKind, load};

const CONNECTOR: &[u8] =
    b"database.hostname=db\ndatabase.user=u\ndatabase.dbname=d\ntable.include.list=public.outbox\n";
const WORKER: &[u8] = b"bootstrap.servers=kafka:9092\n";

/// Loads a worker file, and a connector file with the lines `more`.
fn load_files(worker: &[u8], more: &[u8]) -> Loaded {
    let folder = tempfile::tempdir().unwrap();
    let request = LoadRequest {
        worker_file: Some(folder.path().join("worker")),
        connector_files: vec![folder.path().join("shop")],
        environment: Vec::new(),
    };
    fs::write(folder.path().join("worker"), worker).unwrap();
    fs::write(folder.path().join("shop"), [CONNECTOR, more].concat()).unwrap();
    load(&request).unwrap()
}

/// The properties of the warnings that mention `cause`.
fn warned(loaded: &Loaded, cause: &str) -> Vec<String> {
    loaded
        .notices
        .iter()
        .filter(|notice| notice.kind == NoticeKind::Warning && notice.text.contains(cause))
        .map(|notice| notice.property.clone().unwrap_or_default())
        .collect()
}

#[test]
fn a_worker_file_without_a_property_gets_a_warning() {
    for worker in [
        &b""[..],
        b" \r\n\t\n",
        b"# a=b\n  ! c\n",
        b"\xef\xbb\xbf",
        b"\xff\xfe\r\0\n\0",
    ] {
        assert_eq!(
            warned(&load_files(worker, b""), "is empty"),
            [""],
            "{worker:?}"
        );
    }
    assert_eq!(warned(&load_files(WORKER, b""), "is empty"), [""; 0]);
}

#[test]
fn windows_1252_keeps_its_result_and_gets_a_warning_without_the_value() {
    let worker = [WORKER, b"client.id=\x93a\x94\n"].concat();
    let loaded = load_files(&worker, b"database.password=plan\\\n  ted\x80\n");
    assert_eq!(
        warned(&loaded, "Windows-1252"),
        ["client.id", "database.password"]
    );
    assert_eq!(
        loaded.config.definition.connector().0["database.password"],
        "planted\u{80}"
    );
    assert!(!format!("{:?}", loaded.notices).contains("planted"));
}

#[test]
fn a_file_that_is_read_as_it_was_meant_gets_no_warning() {
    for more in [
        "database.password=€ “ü” \u{80}\n".as_bytes(),
        b"database.password=\xfc\xa4\xff\n",
        b"# 5 \x80\ndatabase.password=\xfc\\u0080\\u20ac\n",
        b"database.password=\x80\ndatabase.password=later\n",
    ] {
        assert_eq!(
            warned(&load_files(WORKER, more), "Windows-1252"),
            [""; 0],
            "{more:?}"
        );
    }
}

#[test]
fn the_files_of_placeholders_and_users_get_the_warning_too() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("secrets");
    fs::write(&path, b"password=planted\x80\nuser=\xfc\n").unwrap();
    let path = path.display();
    let more = format!(
        "database.password=${{file:{path}:password}}\ndatabase.user=${{file:{path}:user}}\nrest.users.file={path}\n"
    );
    let loaded = load_files(WORKER, more.as_bytes());
    assert_eq!(
        warned(&loaded, "Windows-1252"),
        ["database.password", "rest.users.file"]
    );
    assert!(!format!("{:?}", loaded.notices).contains("planted"));
}
