//! A real browser, driven by its WebDriver, and what it and an accessibility checker have to say of a page.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::support::cleanup::{self, Service};
use crate::support::plain::plain;
use crate::support::{http, ports, services, wait};

/// Without a sandbox root cannot start it; the rest keeps it from asking anybody but us.
const OPTIONS: [&str; 7] = [
    "--headless=new",
    "--no-sandbox",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-first-run",
    "--hide-scrollbars",
];

/// One window.
pub(crate) struct Browser {
    /// Ends the browser with itself.
    _driver: Service,
    session: String,
}

impl Browser {
    pub(crate) fn start() -> Self {
        let installed = checker().exists() && PathBuf::from("/usr/bin/chromedriver").exists();
        assert!(
            installed,
            "no browser: run `tests/services/install.sh browser`"
        );
        let port = ports::free();
        let mut command = plain("chromedriver");
        command.arg(format!("--port={port}"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let driver = Service::start(&mut command, "TERM");
        let base = format!("http://127.0.0.1:{port}/session");
        let profile = cleanup::folder("browser");
        let mut options = OPTIONS.map(str::to_owned).to_vec();
        options.push(format!("--user-data-dir={}", profile.display()));
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": options },
            "goog:loggingPrefs": { "browser": "ALL" },
        }}});
        let opened = wait::value("a browser starts", wait::SOON, || {
            send("POST", &base, &wanted).ok()
        });
        let session = opened["sessionId"].as_str().expect("a session");
        Self {
            _driver: driver,
            session: format!("{base}/{session}"),
        }
    }

    #[track_caller]
    fn command(&self, path: &str, body: &Value) -> Value {
        let url = format!("{}/{path}", self.session);
        send("POST", &url, body).unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    #[track_caller]
    pub(crate) fn open(&self, url: &str) {
        self.command("url", &json!({ "url": url }));
    }

    /// What `script` returns.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> Value {
        self.command("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// The text that people see in the first element that `selector` takes; empty without one.
    #[track_caller]
    pub(crate) fn text(&self, selector: &str) -> String {
        let text = self.run(&format!(
            "return document.querySelector({selector:?})?.innerText ?? ''"
        ));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the text there contains `wanted`, and returns it.
    #[track_caller]
    pub(crate) fn wait_text(&self, selector: &str, wanted: &str, limit: Duration) -> String {
        let what = format!("{selector} says {wanted:?}");
        wait::value(&what, limit, || {
            Some(self.text(selector)).filter(|text| text.contains(wanted))
        })
    }

    /// The first element that `selector` takes.
    #[track_caller]
    fn find(&self, selector: &str) -> Value {
        self.command(
            "element",
            &json!({ "using": "css selector", "value": selector }),
        )
    }

    fn try_act(&self, element: &Value, action: &str, body: &Value) -> Result<Value, String> {
        let id = element
            .as_object()
            .and_then(|it| it.values().next()?.as_str())
            .expect("an element");
        let url = format!("{}/element/{id}/{action}", self.session);
        send("POST", &url, body)
    }

    #[track_caller]
    fn act(&self, element: &Value, action: &str, body: &Value) {
        if let Err(error) = self.try_act(element, action, body) {
            panic!("{action} {body}: {error}");
        }
    }

    /// Clicks as a mouse would, so the element must be visible.
    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        // A refresh of the page can replace the element between the search and the click.
        wait::until(&format!("a click on {selector}"), wait::SOON, || {
            let clicked = self.try_act(&self.find(selector), "click", &json!({}));
            if let Err(error) = &clicked {
                assert!(error.contains("stale element"), "{selector}: {error}");
            }
            clicked.is_ok()
        });
    }

    /// Follows a link with the keyboard. A mouse can miss a link in the list of connectors, which is sorted again
    /// when the state of one changes.
    #[track_caller]
    pub(crate) fn follow(&self, selector: &str) {
        const ENTER: &str = "\u{e007}";
        self.act(&self.find(selector), "value", &json!({ "text": ENTER }));
    }

    /// Clicks an element that [`Browser::run`] has returned.
    #[track_caller]
    pub(crate) fn click_element(&self, element: &Value) {
        self.act(element, "click", &json!({}));
    }

    /// Replaces the text of an input by typing.
    #[track_caller]
    pub(crate) fn fill(&self, selector: &str, text: &str) {
        let element = self.find(selector);
        self.act(&element, "clear", &json!({}));
        self.act(&element, "value", &json!({ "text": text }));
    }

    /// The window's size, and whether its user likes it dark.
    #[track_caller]
    pub(crate) fn look(&self, (width, height): (u32, u32), dark: bool) {
        let scheme = if dark { "dark" } else { "light" };
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.devtools(
            "Emulation.setEmulatedMedia",
            &json!({ "features": features }),
        );
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 640 });
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.command(
            "goog/cdp/execute",
            &json!({ "cmd": command, "params": parameters }),
        )
    }

    /// The whole page as PNG.
    pub(crate) fn picture(&self) -> Vec<u8> {
        let all = json!({ "captureBeyondViewport": true });
        let taken = self.devtools("Page.captureScreenshot", &all);
        let data = taken["data"].as_str().expect("a picture");
        BASE64_STANDARD.decode(data).expect("base64")
    }

    /// What the browser complained about since it was asked last: errors of the script, what the page's
    /// policy forbids, requests that failed.
    pub(crate) fn complaints(&self) -> Vec<String> {
        let said = self.command("se/log", &json!({ "type": "browser" }));
        let said = said.as_array().cloned().unwrap_or_default();
        said.iter()
            .map(|entry| entry["message"].to_string())
            .collect()
    }

    /// What keeps people from using the page, in the words of axe-core.
    pub(crate) fn barriers(&self) -> Vec<String> {
        let checker = std::fs::read_to_string(checker()).unwrap();
        self.run(&checker);
        let script = "const done = arguments[arguments.length - 1];
            axe.run().then(({ violations }) => done(violations.flatMap(({ id, nodes }) =>
                nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`))))";
        let found = self.command("execute/async", &json!({ "script": script, "args": [] }));
        let found = found.as_array().expect("a list").iter();
        found
            .map(|barrier| barrier.as_str().unwrap_or_default().to_owned())
            .collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver's end would leave the browser behind.
        let _ = send("DELETE", &self.session, &Value::Null);
    }
}

fn checker() -> PathBuf {
    services::cache().join("axe-core/axe.min.js")
}

/// The value of the answer.
fn send(method: &str, url: &str, body: &Value) -> Result<Value, String> {
    let request = ureq::http::Request::builder().method(method).uri(url);
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let request = request.body(body).map_err(|error| error.to_string())?;
    let answer = http::agent(Duration::from_secs(60)).run(request);
    let mut answer = answer.map_err(|error| error.to_string())?;
    let text = answer
        .body_mut()
        .with_config()
        .limit(64 * 1024 * 1024)
        .read_to_string();
    let text = text.map_err(|error| error.to_string())?;
    let mut said: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    if answer.status().is_success() {
        Ok(said["value"].take())
    } else {
        Err(said["value"]["message"].to_string())
    }
}
