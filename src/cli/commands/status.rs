//! `walpost status`: prints the verdict of a running process.

use std::fmt::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::{Method, Request, StatusCode, header};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::process::Process;
use crate::cli::OutputFormat;
use crate::common::diagnostic::{ConnectorFiles, Layout, Step};
use crate::common::error::{Class, Failure};
use crate::common::url::{split_credentials, split_scheme};
use crate::config::EditedFile;
use crate::observability::Severity;
use crate::outbound::http_client::{HttpClient, encode_component};
use crate::worker::verdict::{ConnectorVerdict, ProblemNote, Verdict};

/// The exit code if something waits for a person, as for a failed `verify`.
pub(super) const NOT_WELL: u8 = 3;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the output and the exit code. With a time limit to `wait`, the code says whether the connectors are ready.
pub(crate) async fn status(
    process: &Process,
    format: OutputFormat,
    wait: Option<Duration>,
) -> Result<(String, u8), Failure> {
    let answers = match wait {
        Some(limit) => wait_until_ready(process, limit).await?,
        None => ask_processes(process).await?,
    };
    verify_connectors(process, &answers.verdicts)?;
    let is_good = answers.verdicts.iter().all(|verdict| match wait {
        Some(_) => verdict.is_ready_for_events(),
        None => verdict.level == Severity::Well,
    });
    let rendered: String = answers.verdicts.iter().map(render).collect();
    let text = match format {
        OutputFormat::Text if wait.is_some() && !is_good => {
            format!("Not ready for events.\n{rendered}")
        }
        OutputFormat::Text => rendered,
        OutputFormat::Json => answers.json_lines,
    };
    Ok((text, if is_good { 0 } else { NOT_WELL }))
}

/// The verdict of each process that was asked.
#[derive(Default)]
struct Answers {
    verdicts: Vec<Verdict>,
    json_lines: String,
}

/// Asks one address after the other until all connectors are found. Files may share a process whatever their
/// `listeners`, so an address that fails matters only if a connector is missing.
async fn ask_processes(process: &Process) -> Result<Answers, Failure> {
    let mut answers = Answers::default();
    let mut first_failure = None;
    for url in &process.urls {
        match fetch_from(url, process).await {
            Ok((verdict, _))
                if process.urls.len() > 1
                    && verdict.connectors.is_empty()
                    && !is_starting(&verdict) => {}
            Ok((verdict, json)) => {
                answers.verdicts.push(verdict);
                let _ = writeln!(answers.json_lines, "{json}");
                if process.verify_runs(&running(&answers.verdicts)).is_ok() {
                    return Ok(answers);
                }
            }
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    first_failure.map_or(Ok(answers), Err)
}

fn running(verdicts: &[Verdict]) -> Vec<&str> {
    let connectors = verdicts.iter().flat_map(|verdict| &verdict.connectors);
    Vec::from_iter(connectors.map(|connector| connector.name.as_str()))
}

/// Returns the last result once the connectors are ready, waiting cannot help, or the `limit` is reached. The process
/// may not listen yet, and a cluster may not have the connector yet.
async fn wait_until_ready(process: &Process, limit: Duration) -> Result<Answers, Failure> {
    let mut last = Err(unreachable(
        &Failure::retriable("timed out"),
        process.files.as_ref(),
    ));
    let polling = async {
        loop {
            last = ask_processes(process).await;
            let is_final = match &last {
                Ok(Answers { verdicts, .. }) => {
                    verify_connectors(process, verdicts).is_ok()
                        && (verdicts.iter().all(Verdict::is_ready_for_events)
                            || verdicts
                                .iter()
                                .any(|verdict| verdict.level == Severity::Failed))
                }
                Err(failure) => failure.class() != Class::Retriable,
            };
            if is_final {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(limit, polling).await;
    last
}

/// A worker that is starting does not know its connectors yet.
fn is_starting(verdict: &Verdict) -> bool {
    verdict.connectors.is_empty() && verdict.level != Severity::Well
}

/// The health of other connectors says nothing about those that the command names.
pub(super) fn verify_connectors(process: &Process, verdicts: &[Verdict]) -> Result<(), Failure> {
    if verdicts.iter().any(is_starting) {
        return Ok(());
    }
    process
        .verify_runs(&running(verdicts))
        .map_err(|mut failure| {
            // The connector may have been renamed in its file, or added to it.
            for edit in verdicts.iter().flat_map(|verdict| &verdict.edited_files) {
                failure = failure.detail(format!(
                    "{}. {}",
                    edit.title(),
                    edit.message.details.join(" ")
                ));
            }
            failure
        })
}

fn request(url: &str, connectors: &[String]) -> Result<Request<Bytes>, Failure> {
    let mut path = "status?probe=kafka".to_owned();
    for name in connectors {
        let _ = write!(path, "&connector={}", encode_component(name));
    }
    request_to(url, Method::GET, &path, Bytes::new())
}

/// Errors never quote `url`, which may have a password.
pub(super) fn request_to(
    url: &str,
    method: Method,
    path: &str,
    json: Bytes,
) -> Result<Request<Bytes>, Failure> {
    let (scheme, rest) = split_scheme(url);
    let (credentials, address) = split_credentials(rest);
    let base = address.trim_end_matches('/');
    let base = base.strip_suffix("/status").unwrap_or(base);
    // A bare host name means walpost's port.
    let is_bare = scheme.is_none() && !base.contains([':', '/']);
    let port = if is_bare { ":8083" } else { "" };
    let scheme = scheme.unwrap_or("http");
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{scheme}://{base}{port}/{path}"));
    if !json.is_empty() {
        request = request.header(header::CONTENT_TYPE, "application/json");
    }
    if let Some(credentials) = credentials {
        let encoded = BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(credentials)));
        request = request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
    }
    let invalid = |_| Failure::config("invalid URL; use one like http://localhost:8083");
    request.body(json).map_err(invalid)
}

/// Reads the verdict from the body of `/status`. Its JSON keeps the members that only a later
/// release knows.
fn parse(body: &[u8]) -> Option<(Verdict, Value)> {
    #[derive(Deserialize)]
    struct Status {
        verdict: Value,
    }
    let Status { verdict: json } = serde_json::from_slice(body).ok()?;
    Some((Verdict::deserialize(&json).ok()?, json))
}

fn unreachable(failure: &Failure, files: Option<&ConnectorFiles>) -> Failure {
    let mut check = Step::walpost("Test whether the connector can start", &["check"]);
    if let Some(files) = files {
        check.complete(files);
    }
    let mut parts = failure.diagnostic();
    let cause = std::mem::replace(
        &mut parts.summary,
        "cannot reach a running walpost".to_owned(),
    );
    let cause = format!("The request has failed: {}.", cause.trim_end_matches('.'));
    parts.details.insert(0, cause);
    Failure::of(failure.class(), parts)
        .coded_like(failure)
        .detail("If the process has exited, its log has the cause.")
        .step(check)
}

pub(super) async fn fetch(process: &Process) -> Result<(Verdict, Value), Failure> {
    fetch_from(process.url(), process).await
}

async fn fetch_from(url: &str, process: &Process) -> Result<(Verdict, Value), Failure> {
    let client = HttpClient::for_walpost(Duration::from_secs(10))?;
    let response = client.send(request(url, &process.connectors)?).await;
    let response = match response {
        Ok(response) => response,
        Err(failure) => {
            let failure = unreachable(&failure, process.files.as_ref());
            return Err(process.explain(failure).await);
        }
    };
    match (response.status(), parse(response.body())) {
        (StatusCode::OK, Some(verdict)) => Ok(verdict),
        (StatusCode::UNAUTHORIZED, _) => Err(Failure::config(
            "authentication failed; put the credentials into the URL, as http://user:password@host:8083",
        )),
        (status, _) if status.is_server_error() => Err(Failure::retriable(format!(
            "request the status: HTTP {status}"
        ))),
        (status, _) => Err(Failure::config(format!(
            "the response (HTTP {status}) has no verdict; the URL must be that of a walpost process"
        ))),
    }
}

/// Names and causes contain users' text, which must not control the terminal.
fn one_line(text: &str) -> String {
    let escaped = |character: char| {
        if character.is_control() {
            character.escape_default().to_string()
        } else {
            character.to_string()
        }
    };
    text.chars().map(escaped).collect()
}

pub(super) fn render(verdict: &Verdict) -> String {
    let layout = Layout::stdout();
    let mut headline = format!("{}.", verdict.headline);
    if !verdict.is_summary_redundant() {
        let _ = write!(headline, " {}", verdict.summary);
    }
    layout.paragraph(0, &headline) + &render_connectors(verdict)
}

/// The shared problems and the edited files, and then a line for each connector with its own problems.
pub(super) fn render_connectors(verdict: &Verdict) -> String {
    let layout = Layout::stdout();
    let mut output = String::new();
    for note in verdict.common_notes() {
        output += &render_note(layout, note);
    }
    for edit in &verdict.edited_files {
        output += &render_edit(layout, edit);
    }
    let width = |column: fn(&ConnectorVerdict) -> &String| {
        let texts = verdict.connectors.iter().map(|it| one_line(column(it)));
        texts.map(|text| text.chars().count()).max().unwrap_or(0)
    };
    let names = width(|it| &it.name);
    let states = width(|it| &it.state);
    for connector in &verdict.connectors {
        let name = one_line(&connector.name);
        let state = one_line(&connector.state);
        let mut line = format!("{name:names$}  {state:states$}  {}", connector.progress);
        if let Some(verification) = &connector.verification {
            let _ = write!(line, "; {}", verification.text);
        }
        output += &layout.item(0, line.trim_end());
        if let Some(verification) = &connector.verification {
            for remark in &verification.remarks {
                output += &layout.item(2, remark);
            }
            output += &layout.steps(2, &verification.steps);
        }
        if let Some(recovery) = &connector.recovery {
            output += &layout.item(2, recovery);
        }
        for note in connector.own_notes() {
            output += &render_note(layout, note);
        }
    }
    output
}

fn render_edit(layout: Layout, edit: &EditedFile) -> String {
    const INDENT: usize = 4;
    let mut output = layout.item(2, &edit.title());
    for detail in &edit.message.details {
        output += &layout.paragraph(INDENT, detail);
    }
    output += &layout.steps(INDENT, &edit.message.steps);
    if let Some(page) = &edit.message.page {
        output += &layout.item(INDENT, &format!("See: {page}"));
    }
    output
}

fn render_note(layout: Layout, note: &ProblemNote) -> String {
    const INDENT: usize = 4;
    let mut title = note.title.clone();
    if let Some(lasting) = &note.lasting {
        let _ = write!(title, " for {lasting}");
    }
    if !note.connectors.is_empty() {
        let _ = write!(title, " (affects {})", note.connectors.join(", "));
    }
    let labelled = |label: &str, text: &str| match text {
        "" => String::new(),
        text => layout.item(INDENT, &format!("{label}: {text}")),
    };
    let mut output = layout.item(2, &title);
    output += &labelled("Cause", note.cause_summary().unwrap_or_default());
    for detail in note.details() {
        output += &layout.paragraph(INDENT + 2, detail);
    }
    output += &labelled("Next step", note.advice());
    if note.advice().is_empty() && !note.steps.is_empty() {
        output += &layout.paragraph(INDENT, "Next step:");
    }
    output += &layout.steps(INDENT + 2, &note.steps);
    if let Some(closing) = note.closing() {
        output += &layout.paragraph(INDENT + 2, closing);
    }
    output += &labelled("See", note.page().unwrap_or_default());
    output += &labelled("Runbook", &note.runbook);
    output + &labelled("Code", note.code.name())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_url_may_be_abbreviated_and_have_credentials() {
        for (url, base, authorization) in [
            ("http://db:8083/", "http://db:8083", None),
            ("db", "http://db:8083", None),
            ("db:9", "http://db:9", None),
            ("https://db/relay/status", "https://db/relay", None),
            ("https://u:p%40@db", "https://db", Some("Basic dTpwQA==")),
            ("u:p@@db:9", "http://db:9", Some("Basic dTpwQA==")),
        ] {
            let request = request(url, &[]).unwrap();
            assert_eq!(
                request.uri().to_string(),
                format!("{base}/status?probe=kafka")
            );
            let sent = request.headers().get(header::AUTHORIZATION);
            assert_eq!(sent.map(|it| it.to_str().unwrap()), authorization, "{url}");
        }
        let error = request("http://u:secret@d b", &[]).unwrap_err().to_string();
        assert!(error.contains("invalid URL") && !error.contains("secret"));
    }

    #[test]
    fn an_unreachable_process_is_reported_in_parts() {
        let refused = Failure::retriable("GET a:1").caused_by("refused");
        let failure = unreachable(&refused, None);
        assert_eq!(failure.class(), refused.class());
        let parts = failure.diagnostic();
        assert_eq!(parts.summary, "cannot reach a running walpost");
        assert_eq!(
            parts.details[0],
            "The request has failed: GET a:1: refused."
        );
        assert_eq!(parts.steps.len(), 1);
    }

    #[test]
    fn each_connector_has_a_line_and_its_text_cannot_control_the_terminal() {
        let verdict = json!({ "level": "stalled", "headline": "a is stalled", "summary": "Repeated.", "connectors": [
            { "name": "a\u{1b}[2J", "state": "stalled", "progress": "0 events/s", "problems": [
                { "title": "Waiting", "lasting": "9 s", "prose": { "cause": "one\ntwo", "advice": "Fix it." } }] },
            { "name": "b", "state": "reconciling", "progress": "", "problems": [] },
        ]});
        let expected = "a is stalled.\n\
            a\\u{1b}[2J  stalled      0 events/s\n  Waiting for 9 s\n    Cause: one\\u000atwo\n    Next step: Fix it.\n\
            b           reconciling\n";
        assert_eq!(render(&Verdict::deserialize(verdict).unwrap()), expected);
    }

    #[test]
    fn steps_stand_alone_and_are_not_repeated_in_a_sentence() {
        let verdict = json!({ "level": "failed", "headline": "a was stopped", "summary": "Restart: `x`.",
            "connectors": [{ "name": "a", "state": "failed", "progress": "lag 0 s",
                "verification": { "state": "later", "text": "not compared yet", "remarks": ["A remark."] },
                "problems": [{ "title": "Stopped", "cause": "denied. Grant: `GRANT;`.", "next_step": "Grant: `GRANT;`.",
                    "prose": { "cause": "denied", "details": ["A fact."], "closing": "The end." },
                    "steps": [{ "kind": "sql", "instruction": "Grant", "text": "GRANT;" }] }] }] });
        let expected = [
            "a was stopped.",
            "a  failed  lag 0 s; not compared yet",
            "  A remark.",
            "  Stopped",
            "    Cause: denied",
            "      A fact.",
            "    Next step:",
            "      Grant:",
            "        GRANT;",
            "      The end.\n",
        ];
        assert_eq!(
            render(&Verdict::deserialize(verdict).unwrap()),
            expected.join("\n")
        );
    }

    #[test]
    fn the_verdict_of_a_later_release_is_shown_and_passed_on_whole() {
        let sent = json!({ "level": "new", "headline": "a is new", "new": 1, "connectors": [
            { "name": "a", "level": "new", "state": "new", "new": [], "problems": [
                { "level": "new", "title": "New", "code": "new_code", "new": {} }] },
        ]});
        let body = json!({ "verdict": sent }).to_string();
        let (verdict, json) = parse(body.as_bytes()).unwrap();
        assert_eq!(json, sent);
        assert_eq!(verdict.level, Severity::Attention);
        let expected = "a is new.\na  new\n  New\n    Code: new_code\n";
        assert_eq!(render(&verdict), expected);
        assert!(parse(br#"{"verdict": {"headline": "no level"}}"#).is_none());
    }
}
