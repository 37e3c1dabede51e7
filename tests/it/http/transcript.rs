//! What a real Kafka Connect worker answered, request by request, and what walpost answers. The recording
//! and how to read it: `tests/rest/`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::Client;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::cluster::takeover::distributed;
use crate::support::http::{self, Answer};
use crate::support::{Postgres, Scene, Walpost, wait};

/// A change may show late.
const LATE: Duration = Duration::from_secs(10);
/// States have to last, since the old one is still shown right after a change.
const HELD: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct Case {
    id: String,
    request: Request,
    response: Expected,
    accept: Option<Value>,
    #[serde(default)]
    also: Vec<Expected>,
    #[serde(default)]
    step: u8,
    sql: Option<String>,
    slot: Option<String>,
    #[serde(default)]
    before: BTreeMap<String, Value>,
    #[serde(default)]
    until: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
struct Request {
    method: String,
    path: String,
    body: Option<Value>,
    headers: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct Expected {
    status: u16,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<Value>,
}

/// What tokens of the recording stand for here.
struct Here(Vec<(&'static str, String)>);

impl Here {
    fn put_in(&self, text: &str) -> String {
        let tokens = self.0.iter();
        tokens.fold(text.to_owned(), |text, (token, value)| {
            text.replace(token, value)
        })
    }

    fn answers(&self, expected: &Expected, accept: Option<&Value>, answer: &Answer) -> bool {
        let header = |name: &str| match name {
            "content-type" => answer.content_type.clone(),
            _ => answer.location.clone().unwrap_or_default(),
        };
        let headers = expected.headers.iter();
        let body = match accept.or(expected.body.as_ref()) {
            None => answer.body.is_empty(),
            Some(wanted) => {
                serde_json::from_str(&answer.body).is_ok_and(|body: Value| self.fits(wanted, &body))
            }
        };
        answer.status == expected.status
            && body
            && headers
                .into_iter()
                .all(|(name, value)| header(name) == self.put_in(value))
    }

    fn fits(&self, wanted: &Value, found: &Value) -> bool {
        match (wanted, found) {
            (Value::String(wanted), _) if wanted == "@any@" => true,
            (Value::String(wanted), _) if wanted == "@int@" => found.is_i64() || found.is_u64(),
            (Value::String(wanted), Value::String(found)) => like(&self.put_in(wanted), found),
            (Value::Object(wanted), Value::Object(found)) => self.members_fit(wanted, found),
            (Value::Array(wanted), Value::Array(found)) => {
                if wanted.first() == Some(&Value::from("@has@")) {
                    let fits = |one: &Value| found.iter().any(|found| self.fits(one, found));
                    return wanted[1..].iter().all(fits);
                }
                let texts = wanted.iter().all(Value::is_string);
                wanted.len() == found.len()
                    && if texts {
                        wanted
                            .iter()
                            .all(|one| found.iter().any(|found| self.fits(one, found)))
                    } else {
                        wanted
                            .iter()
                            .zip(found)
                            .all(|(one, found)| self.fits(one, found))
                    }
            }
            _ => wanted == found,
        }
    }

    fn members_fit(&self, wanted: &Map<String, Value>, found: &Map<String, Value>) -> bool {
        let more = wanted.contains_key("@more@");
        let mut named = wanted.iter().filter(|(name, _)| *name != "@more@");
        named.all(|(name, wanted)| {
            found
                .get(name)
                .is_some_and(|found| self.fits(wanted, found))
        }) && (more || found.keys().all(|name| wanted.contains_key(name)))
    }
}

/// Whether `text` is `pattern`, in which `@text@`, `@any@` and `@int@` stand for whatever varies.
fn like(pattern: &str, text: &str) -> bool {
    let next = ["@text@", "@any@", "@int@"]
        .iter()
        .filter_map(|token| pattern.find(token).map(|at| (at, *token)))
        .min();
    let Some((at, token)) = next else {
        return pattern == text;
    };
    let rest = &pattern[at + token.len()..];
    let Some(text) = text.strip_prefix(&pattern[..at]) else {
        return false;
    };
    let ends = text.char_indices().map(|(end, _)| end).chain([text.len()]);
    ends.filter(|end| token != "@int@" || text[..*end].bytes().all(|byte| byte.is_ascii_digit()))
        .any(|end| like(rest, &text[end..]))
}

/// The worker with the recording's database.
struct Stage {
    /// Ends with it.
    _postgres: Arc<Postgres>,
    walpost: Walpost,
    client: Client,
    here: Here,
}

impl Stage {
    fn set() -> Self {
        let postgres = Postgres::private(&[]);
        let mut client = postgres.connect("postgres");
        client
            .batch_execute(
                "create role walpost superuser replication login password 'right-1';
                 create table outboxevent (id uuid primary key default gen_random_uuid(),
                   aggregatetype text not null, aggregateid text not null, type text not null,
                   payload jsonb not null);
                 create publication p_outbox for table outboxevent",
            )
            .unwrap();
        let scene = Scene::new("transcript");
        // What fails there fails here.
        let mut walpost = Walpost::start(&distributed(&scene), &[]).allowing_any_warning();
        let port = walpost.port();
        wait::until("the topics are read", wait::SOON, || {
            walpost.get("/connectors").status == 200
        });
        let here = Here(vec![
            ("@worker@", format!("127.0.0.1:{port}")),
            ("@pg_port@", postgres.port().to_string()),
            ("@cluster@", "@text@".to_owned()),
        ]);
        Self {
            _postgres: postgres,
            walpost,
            client,
            here,
        }
    }

    fn send(&mut self, request: &Request) -> Answer {
        let body = request.body.as_ref().map(|body| match body {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        });
        let body = self.here.put_in(&body.unwrap_or_default());
        let defaults = if body.is_empty() {
            vec![("Accept", "application/json")]
        } else {
            vec![
                ("Accept", "application/json"),
                ("Content-Type", "application/json"),
            ]
        };
        let own = request.headers.iter().flatten();
        let own: Vec<_> = own
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        let headers = if request.headers.is_some() {
            own
        } else {
            defaults
        };
        let port = self.walpost.port();
        http::send(port, &request.method, &request.path, &headers, &body).expect("an answer")
    }

    /// Waits until each of these connectors is in its state, and has been for a while.
    fn wait(&mut self, wanted: &BTreeMap<String, Value>) -> Result<(), String> {
        let (mut since, began) = (None, Instant::now());
        while !wanted.is_empty() {
            let states = self.walpost.get("/connectors?expand=status").json();
            let there = wanted
                .iter()
                .all(|(name, wanted)| states_of(&states[name]) == full(wanted));
            match (there, since) {
                (true, None) => since = Some(Instant::now()),
                (true, Some(since)) if since.elapsed() > HELD => return Ok(()),
                (true, _) => {}
                (false, _) => since = None,
            }
            if began.elapsed() > wait::SOON {
                return Err(format!("{wanted:?} never came, but {states}"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn play(&mut self, case: &Case) -> Result<(), String> {
        if let Some(slot) = &case.slot {
            wait::until("the slot is read", wait::SOON, || {
                let query = "select active from pg_replication_slots where slot_name::text = $1";
                let found = self.client.query_opt(query, &[slot]).unwrap();
                found.is_some_and(|row| row.get(0))
            });
        }
        if let Some(sql) = &case.sql {
            self.client.batch_execute(sql).unwrap();
        }
        self.wait(&case.before)?;
        let began = Instant::now();
        let answered = loop {
            let answer = self.send(&case.request);
            let good = self
                .here
                .answers(&case.response, case.accept.as_ref(), &answer)
                || case
                    .also
                    .iter()
                    .any(|also| self.here.answers(also, None, &answer));
            // Only what changes nothing may be asked again.
            if good {
                break Ok(());
            } else if case.step > 0 || began.elapsed() > LATE {
                break Err(format!("{} {}", answer.status, answer.body));
            }
            std::thread::sleep(Duration::from_millis(100));
        };
        answered.and(self.wait(&case.until))
    }
}

/// The state of a connector and those of its tasks.
fn states_of(status: &Value) -> Option<(String, Vec<String>)> {
    let status = status.get("status")?;
    let state = |of: &Value| of["state"].as_str().unwrap_or_default().to_owned();
    let tasks = status["tasks"].as_array()?.iter().map(state);
    Some((state(&status["connector"]), tasks.collect()))
}

/// The same as the recording says it.
fn full(wanted: &Value) -> Option<(String, Vec<String>)> {
    match wanted {
        Value::String(state) if state == "STOPPED" => Some((state.clone(), Vec::new())),
        Value::String(state) => Some((state.clone(), vec![state.clone()])),
        Value::Null => None,
        list => Some(serde_json::from_value(list.clone()).unwrap()),
    }
}

#[test]
fn every_answer_is_that_of_a_real_worker() {
    let cases = include_str!("../../rest/cases.jsonl").lines();
    let cases: Vec<Case> = cases
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let mut stage = Stage::set();
    let mut wrong = Vec::new();
    for case in &cases {
        if let Err(text) = stage.play(case) {
            eprintln!("{}: {text}", case.id);
            wrong.push(case.id.as_str());
        }
    }
    assert_eq!(cases.len(), 127);
    assert!(
        wrong.is_empty(),
        "{} answers differ: {wrong:?}",
        wrong.len()
    );
}
