//! Files that are empty, or not in UTF-8.

use std::fs;

use crate::config::{Connector, LoadRequest, Loaded, NoticeKind, Problem, UsersFile, load};

const CONNECTOR: &[u8] =
    b"database.hostname=db\ndatabase.user=u\ndatabase.dbname=d\ntable.include.list=public.outbox\n";
const WORKER: &[u8] = b"bootstrap.servers=kafka:9092\n";

fn try_to_load(
    worker: &[u8],
    connector: &[u8],
    variables: &[(&str, &str)],
) -> Result<Loaded, Vec<Problem>> {
    let folder = tempfile::tempdir().unwrap();
    let request = LoadRequest {
        worker_file: Some(folder.path().join("worker")),
        connector_files: vec![folder.path().join("shop")],
        environment: variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
    };
    fs::write(folder.path().join("worker"), worker).unwrap();
    fs::write(folder.path().join("shop"), connector).unwrap();
    load(&request)
}

/// A connector file with the lines `more`.
fn connector(more: impl AsRef<[u8]>) -> Vec<u8> {
    [CONNECTOR, more.as_ref()].concat()
}

/// Loads a worker file, and a connector file with the lines `more`.
fn load_files(worker: &[u8], more: &[u8]) -> Loaded {
    try_to_load(worker, &connector(more), &[]).unwrap()
}

/// A connector in JSON and in YAML, with a comment and a password.
fn documents(comment: &[u8], password: &[u8]) -> [Vec<u8>; 2] {
    let members: &[u8] = br#""database.hostname": "db", "database.user": "u", "database.dbname": "d", "table.include.list": "public.outbox", "database.password": ""#;
    let json: [&[u8]; 7] = [b"// ", comment, b"\n{", members, password, b"\"", b"}\n"];
    let yaml: [&[u8]; 6] = [
        b"# ",
        comment,
        b"\nkind: KafkaConnector\nspec:\n  config: {",
        members,
        password,
        b"\"}\n",
    ];
    [json.concat(), yaml.concat()]
}

fn password(connector: &[u8]) -> String {
    let loaded = try_to_load(WORKER, connector, &[]).unwrap();
    match &loaded.config.connectors[..] {
        [Connector::Source(source)] => source
            .database
            .password
            .as_ref()
            .unwrap()
            .reveal()
            .to_owned(),
        other => panic!("{other:?}"),
    }
}

/// Asserts that there is one problem, which has `expected` and does not quote the value.
#[track_caller]
fn assert_problem(outcome: Result<Loaded, Vec<Problem>>, expected: &str) {
    let problems = outcome.err().unwrap();
    assert_eq!(problems.len(), 1, "{problems:?}");
    let text = problems[0].to_string();
    assert!(
        text.contains(expected) && !text.contains("planted"),
        "{text}"
    );
}

fn without_mark(text: &[u8]) -> Vec<u8> {
    text.iter().flat_map(|byte| [*byte, 0]).collect()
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
fn an_undecodable_value_is_an_error_that_names_its_property() {
    let [json, yaml] = documents(b"", b"planted\xfc");
    let properties = connector(b"database.password=planted\\\n  \x80\n");
    for file in [json, yaml, properties] {
        assert_problem(
            try_to_load(WORKER, &file, &[]),
            "database.password: its value is not UTF-8; save the file as UTF-8",
        );
    }
    assert_problem(
        try_to_load(b"client.id=planted\x93", CONNECTOR, &[]),
        "client.id: its value is not UTF-8",
    );
}

#[test]
fn an_undecodable_separator_does_not_reveal_the_value() {
    assert_problem(
        try_to_load(WORKER, &connector(b"database.password\xa0planted"), &[]),
        "the name that starts with \"database.password\" is not UTF-8",
    );
}

#[test]
fn comments_may_be_in_any_encoding() {
    let [json, yaml] = documents(b"5 \x80 \xfc", "€ü".as_bytes());
    let properties = connector(b"# 5 \x80 \xe2\ndatabase.password=\\u20ac\xc3\xbc\n");
    for file in [json, yaml, properties] {
        assert_eq!(password(&file), "€ü");
    }
}

#[test]
fn a_value_in_utf8_may_have_the_replacement_character() {
    let [json, yaml] = documents(b"", "a\u{fffd}".as_bytes());
    for file in [json, yaml, connector("database.password=a\u{fffd}")] {
        assert_eq!(password(&file), "a\u{fffd}");
    }
}

#[test]
fn utf16_without_a_byte_order_mark_is_named() {
    let expected = "UTF-16 without a byte order mark; save the file as UTF-8";
    assert_problem(try_to_load(WORKER, &without_mark(CONNECTOR), &[]), expected);
    assert_problem(try_to_load(&without_mark(WORKER), CONNECTOR, &[]), expected);
}

#[test]
fn a_placeholder_fails_only_if_its_own_value_is_undecodable() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(
        folder.path().join("shared"),
        b"bad=planted\xfc\ngood=\xc3\xbc\n",
    )
    .unwrap();
    fs::write(folder.path().join("wide"), without_mark(b"good=planted\n")).unwrap();
    let path = folder.path().display();
    let file = connector(format!("database.password=${{file:{path}/shared:good}}"));
    assert_eq!(password(&file), "ü");
    for placeholder in [
        format!("file:{path}/shared:bad"),
        format!("file:{path}/wide:good"),
        format!("dir:{path}:shared"),
        format!("dir:{path}:wide"),
    ] {
        let file = connector(format!("database.password=${{{placeholder}}}"));
        assert_problem(
            try_to_load(WORKER, &file, &[]),
            "is not UTF-8; save the file as UTF-8",
        );
    }
}

#[test]
fn an_undecodable_variable_is_an_error_only_where_it_is_used() {
    let server = include_str!("../../../connector-configs/debezium-server.properties");
    let with_default = format!("{server}\ndebezium.source.database.password=${{SECRET:other}}");
    for (file, variable) in [
        (connector("database.password=${env:SECRET}"), "SECRET"),
        (connector(""), "CONNECT_SSL_KEY_PASSWORD"),
        (with_default.into_bytes(), "SECRET"),
        (server.into(), "DEBEZIUM_SOURCE_DATABASE_PASSWORD"),
    ] {
        assert_problem(
            try_to_load(WORKER, &file, &[(variable, "planted\0")]),
            &format!("the variable {variable} is not UTF-8; set it in UTF-8"),
        );
    }
    try_to_load(WORKER, CONNECTOR, &[("OTHER", "planted\0")]).unwrap();
}

#[test]
fn a_user_with_an_undecodable_password_is_reported_and_left_out() {
    let content = b"# \xfc\nann=planted\xfc\nbob=b\n";
    assert_eq!(
        UsersFile::parse(content).users,
        [("bob".to_owned(), "b".to_owned())]
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let with_users = connector(format!("rest.users.file={}", file.path().display()));
    for (content, expected) in [
        (
            content.to_vec(),
            "has a user name or a password that is not UTF-8",
        ),
        (
            without_mark(b"ann=planted"),
            "has a user name or a password that is not UTF-8",
        ),
    ] {
        fs::write(&file, content).unwrap();
        assert_problem(try_to_load(WORKER, &with_users, &[]), expected);
    }
}
