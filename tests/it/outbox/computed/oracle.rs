//! Templates against Postgres' JSON functions, on random text that tries to break out of its place.

use fastrand::Rng;
use serde_json::{Value, json};

use super::{PAYLOAD, json_lines};
use crate::support::command::run_files;
use crate::support::{Scene, random};

const ROWS: usize = 400;

const PIECES: &[&str] = &[
    "\"",
    "\\",
    "\\\"",
    "\\u0041",
    "/",
    "{",
    "}",
    "[",
    "]",
    ",",
    ":",
    "'",
    "`",
    " ",
    "\n",
    "\r",
    "\t",
    "\u{1}",
    "\u{8}",
    "\u{c}",
    "\u{1f}",
    "\u{7f}",
    "\u{2028}",
    "\u{feff}",
    "é",
    "订",
    "😀",
    "${t}",
    "${env:X}",
    "$1",
    "null",
    "true",
    "12",
    "\",\"n\":9",
];
const NUMBERS: &[&str] = &[
    "19.90",
    "-0",
    "1E+2",
    "1e-30",
    "123456789012345678901",
    "0.12345678901234567890",
];

/// The kind and template of each header, and the same in SQL.
const HEADERS: &[(&str, &str, &str)] = &[
    (
        "text",
        "<${t}|${n}|${b}>",
        "'<' || t || '|' || n || '|' || b || '>'",
    ),
    ("text", "${j.a}", "j ->> 'a'"),
    ("text", "${j.a.`b.c`}", "j -> 'a' ->> 'b.c'"),
    ("text", "${payload.a.a}", "payload -> 'a' ->> 'a'"),
    (
        "base64",
        "${encoded}",
        "convert_from(decode(encoded, 'base64'), 'UTF8')",
    ),
    (
        "json",
        "[${t},${n},${f},${b}]",
        "array_to_json(array[to_json(t), to_json(n), to_json(f), to_json(b)])",
    ),
    (
        "json",
        "[${j},${j.a},${j.a.a},${payload}]",
        "array_to_json(array[j, j -> 'a', j -> 'a' -> 'a', payload::json])",
    ),
    (
        "json",
        "[${doc|json},${doc.a}]",
        "array_to_json(array[doc::json, doc::json -> 'a'])",
    ),
    (
        "json",
        r#""\"${t}\\${j}""#,
        r#"to_json('"' || t || '\' || j::text)"#,
    ),
];

/// Whether a row is not poison. Postgres gives NULL for a member of a string, which a template rejects.
const IS_VALID: &str = "case when is_json(doc)
    then ('string' in (json_typeof(j), json_typeof(j -> 'a'), json_typeof(doc::json))) is not true
    else false end";

fn pick(random: &mut Rng, choices: &[&'static str]) -> &'static str {
    choices[random.usize(..choices.len())]
}

fn text(random: &mut Rng) -> String {
    (0..random.usize(..8))
        .map(|_| pick(random, PIECES))
        .collect()
}

/// Its objects have repeated and escaped names.
fn document(random: &mut Rng, depth: u8) -> String {
    match random.u8(..3 + 4 * depth) {
        0 => json!(text(random)).to_string(),
        1 => pick(random, NUMBERS).to_owned(),
        2 => pick(random, &["null", "true", r#""\ud83d\ude00\/""#]).to_owned(),
        3 => format!("[ {}]", document(random, depth - 1)),
        _ => {
            let members = (0..random.usize(..4)).map(|_| {
                let name = pick(random, &["a", "\\u0061", "A", "b.c"]);
                format!("\"{name}\" :\n{} ", document(random, depth - 1))
            });
            format!("{{{}}}", Vec::from_iter(members).join(","))
        }
    }
}

/// Postgres writes the hexadecimal digits of an escape in lower case, and Java in upper case.
fn in_lower_case(value: Option<&str>) -> Option<String> {
    value.map(|text| text.replace("\\u001F", "\\u001f"))
}

#[test]
fn templates_agree_with_postgres_on_hostile_text() {
    let mut random = random::generator("computed");
    let mut scene = Scene::new("computed");
    scene.sql(
        "alter table outbox add t text, add n numeric, add f float8, add b bool, add j json,
             add doc text, add encoded text;
         create function is_json(doc text) returns bool language plpgsql
             as 'begin perform doc::json; return true; exception when others then return false; end'",
    );
    let rows = (0..ROWS).map(|index| {
        let mut doc = document(&mut random, 2);
        if index % 5 == 0 {
            doc.push_str(&text(&mut random));
        }
        let (t, j) = (text(&mut random), document(&mut random, 3));
        let n = pick(&mut random, NUMBERS);
        json!({"t": t, "n": n, "j": j, "doc": (index % 7 != 0).then_some(doc)})
    });
    let rows = Value::Array(rows.collect()).to_string();
    let insert = "insert into outbox (aggregatetype, t, n, f, b, j, payload, doc, encoded)
        select 'order', t, n, n, n > 1, j::json, j::jsonb, doc, encode(convert_to(j, 'UTF8'), 'base64')
        from json_to_recordset($1::text::json) r (t text, n numeric, j text, doc text)";
    scene.client().execute(insert, &[&rows]).unwrap();

    let mut connector = scene.connector().router(PAYLOAD, "type");
    let mut placements = Vec::new();
    let mut query = format!("select id::text, {IS_VALID}");
    for (index, (kind, template, sql)) in HEADERS.iter().enumerate() {
        connector = connector.router(&format!("computed.{kind}.h{index}"), template);
        placements.push(format!("h{index}:header"));
        query += &format!(", case when is_json(doc) then ({sql})::text end");
    }
    let connector = connector
        .set(
            "header.converter",
            "org.apache.kafka.connect.storage.StringConverter",
        )
        .router("table.fields.additional.placement", &placements.join(","));
    let words = ["preview", "--format", "json", "--rows", "9999"];
    let records = json_lines(run_files(&words, &scene.worker(), &[&connector]));
    query += " from outbox order by ctid";
    let rows = scene.client().query(query.as_str(), &[]).unwrap();
    assert_eq!((records.len(), rows.len()), (ROWS, ROWS));
    for (record, row) in records.iter().zip(rows) {
        let is_valid: bool = row.get(1);
        assert_eq!(record["poison"].is_null(), is_valid, "{record}");
        if !is_valid {
            continue;
        }
        assert_eq!(record["headers"][0]["value"], row.get::<_, &str>(0));
        for (index, (_, template, _)) in HEADERS.iter().enumerate() {
            let ours = in_lower_case(record["headers"][index + 1]["value"].as_str());
            assert_eq!(
                ours,
                in_lower_case(row.get(index + 2)),
                "{template} in {record}"
            );
        }
    }
}
