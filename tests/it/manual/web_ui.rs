//! The web UI serves the manual: every runbook that walpost names, and whatever those pages link to.

use std::collections::{BTreeMap, BTreeSet};

use fancy_regex::Regex;

use super::{captures, files, read};
use crate::support::{Scene, Walpost};

/// The elements that Markdown has syntax for.
const ELEMENTS: &str = "a blockquote br code del div em h1 h2 h3 h4 h5 h6 hr img li ol p pre strong \
                        sup table tbody td th thead tr ul";

/// The pages and sections that the source names at the end of a string, or in a template's link.
fn runbooks() -> BTreeSet<String> {
    let pattern = Regex::new(r#"(?:"|docs/)([a-z0-9-]+\.md(?:#[a-z0-9_-]+)?)""#).unwrap();
    let mut runbooks = BTreeSet::new();
    for file in files("src") {
        let source = read(file);
        runbooks.extend(captures(&pattern, &source).into_iter().map(str::to_owned));
    }
    runbooks
}

/// The rendered Markdown of a page, or the text of a picture.
#[track_caller]
fn request(walpost: &mut Walpost, name: &str) -> String {
    let answer = walpost.get(&format!("/page/docs/{name}"));
    assert_eq!(answer.status, 200, "{name}");
    if name.ends_with(".svg") {
        assert_eq!(answer.content_type, "image/svg+xml");
        return answer.body;
    }
    let (_, main) = answer.body.split_once("<main").unwrap();
    main.split_once("</main>").unwrap().0.to_owned()
}

#[test]
fn every_runbook_and_every_link_in_the_manual_is_served() {
    let scene = Scene::new("manual");
    let mut walpost = scene.start();
    let runbooks = runbooks();
    assert!(runbooks.len() > 20, "only {runbooks:?}");
    let mut missing = runbooks.clone();
    missing.retain(|link| {
        let name = link.split('#').next().unwrap();
        walpost.get(&format!("/page/docs/{name}")).status != 200
    });
    assert!(missing.is_empty(), "not served: {missing:#?}");

    let mut served = BTreeMap::new();
    for path in files("docs") {
        let name = path.file_name().unwrap().to_str().unwrap();
        if name.ends_with(".md") || name.ends_with(".svg") {
            served.insert(name.to_owned(), request(&mut walpost, name));
        }
    }
    let target = Regex::new(r#"<(?:a href|img src)="([^"]*)""#).unwrap();
    let element = Regex::new(r"<([^/][^\s>]*)").unwrap();
    let mut links = Vec::from_iter(runbooks.iter().map(|link| ("src", link.as_str())));
    for (page, html) in served.iter().filter(|(name, _)| name.ends_with(".md")) {
        for link in captures(&target, html) {
            links.push((page, link));
        }
        for name in captures(&element, html) {
            let is_markdown = ELEMENTS.split(' ').any(|known| known == name);
            assert!(is_markdown, "raw HTML in {page}: <{name}>");
        }
    }
    assert!(links.len() > 200, "only {} links found", links.len());
    assert!(links.iter().any(|(_, link)| link.ends_with(".svg")));
    links.retain(|(page, link)| {
        let (name, anchor) = link.split_once('#').unwrap_or((link, ""));
        let html = served.get(if name.is_empty() { *page } else { name });
        let id = format!(" id=\"{anchor}\"");
        let resolves = html.is_some_and(|html| anchor.is_empty() || html.contains(&id));
        !resolves && !link.starts_with("https://")
    });
    assert!(links.is_empty(), "broken links: {links:#?}");

    // A placeholder in angle brackets stays text.
    assert!(served["configuration.md"].contains("column.mask.with.&lt;n&gt;.chars"));
    for name in [
        "missing.md",
        "cluster.json",
        "%23",
        "..%2FCargo.toml",
        "%3Cb%3E.md",
    ] {
        let answer = walpost.get(&format!("/page/docs/{name}"));
        assert!(answer.status == 404 && !answer.body.contains("<b>"));
    }
}
