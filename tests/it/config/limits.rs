//! A file below the size limit is read in bounded memory, whatever it holds.

use crate::config::files::{MINIMAL, STRIMZI, write};
use crate::support::command::{binary, unwrapped};
use crate::support::plain::plain;

/// `item` between `start` and `end`, as often as fits into 16 MiB.
fn filled(start: &str, item: &str, end: &str) -> String {
    let count = ((16 << 20) - start.len() - end.len()) / item.len();
    [start, &item.repeat(count), end].concat()
}

#[track_caller]
fn validates_in_one_gigabyte(content: &str, code: i32, text: &str) {
    let output = plain("sh")
        .args(["-c", "ulimit -v 1000000 && exec \"$@\"", "sh"])
        .arg(binary())
        .args(["validate", &write(content)])
        .env("WALPOST_DB_PASSWORD", "unused")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let start: String = said.chars().take(500).collect();
    assert_eq!(output.status.code(), Some(code), "{start}");
    assert!(unwrapped(&said).contains(text), "{start}");
}

#[test]
fn huge_yaml_and_json_collections_are_rejected() {
    for (start, item, end, text) in [
        ("kind: List\nitems: [", "a,", "a]", "too many"),
        ("kind: List\nitems:\n- [\"\n  #\",", "a,", "a]", "too many"),
        (
            "kind: List\nitems:\n",
            "- a\n",
            "",
            "too many keys and values",
        ),
        ("kind: List\nitems:\n", "- ", "a", "nested deeper"),
        ("kind: &a List\nitems:\n", "- *a\n", "", "aliases expand"),
        ("[", "[0],", "0]", "too many keys and values"),
        ("{", "\"\":{\"\":0},", "\"\":0}", "too many keys and values"),
        ("", "[", "", "recursion limit"),
    ] {
        validates_in_one_gigabyte(&filled(start, item, end), 2, text);
    }
    let commented = format!("{}{STRIMZI}", "# a, b: [c]\n".repeat(100_000));
    let finished = crate::config::files::validate(commented);
    assert_eq!(finished.code, crate::config::files::validate(STRIMZI).code);
    assert!(!finished.text().contains("too many"), "{finished:?}");
}

#[test]
fn huge_lists_and_expressions_in_properties_are_rejected() {
    let with =
        |name: &str, item: &str, count: usize| format!("{MINIMAL}{name}={}", item.repeat(count));
    for (content, text) in [
        (
            with("table.include.list", "a,", 500_000),
            "too many list items",
        ),
        (with("table.include.list", "a?", 500_000), "too long"),
        (with("transforms", "a", 5000), "too long"),
        (with("a", "\\\\\na", 110_000), "too many entries"),
    ] {
        validates_in_one_gigabyte(&content, 2, text);
    }
    let list = "a,".repeat(9000);
    let connector = format!(
        r#"{{"connector.class": "PostgresConnector", "transforms": "o", "transforms.o.type": "EventRouter",
            "table.include.list": "{list}"}},"#
    );
    validates_in_one_gigabyte(
        &format!("[{}]", connector.repeat(20)),
        2,
        "too many regular expressions",
    );
}

#[test]
fn short_texts_that_expand_are_rejected() {
    let large = write("x".repeat(4 << 20));
    let placeholder = format!("${{dir:{}:orders}}", large.trim_end_matches("/orders"));
    let spread = |line: &dyn Fn(usize) -> String| (0..300).map(line).collect::<String>();
    let aliases = format!("predicates={}\n", spread(&|n| format!("p{n},")));
    let predicate = |n| {
        format!("predicates.p{n}.type=TopicNameMatches\npredicates.p{n}.pattern=(.{{100}}){{50}}\n")
    };
    let listed = |item: &str| format!("table.include.list={}", item.repeat(300));
    for (lines, text) in [
        (listed("(?:.{100}){50},"), "too large when compiled"),
        (listed(r"\\p{L}{100},"), "too large when compiled"),
        (aliases + &spread(&predicate), "too large when compiled"),
        (listed("((a{99}){99}){999}"), "too large when compiled"),
        (
            "table.include.list=(?<n>a(?P>n)?(?P>n)?)".to_owned(),
            "cannot call a group",
        ),
        (
            format!("database.password={}", placeholder.repeat(300)),
            "too large placeholders",
        ),
        (
            spread(&|n| format!("driver.a{n}={placeholder}\n")),
            "too large placeholders",
        ),
        (
            format!("topic.prefix={}", "${a:b}".repeat(200_000)),
            "unknown provider",
        ),
    ] {
        validates_in_one_gigabyte(&format!("{MINIMAL}{lines}"), 2, text);
    }
    let usual = listed(r"tenant_[0-9a-f]{32}\\.\\w{1\\,63}_outbox.*,");
    validates_in_one_gigabyte(&format!("{MINIMAL}{usual}"), 0, "valid");
}
