//! Renders the pages of the manual for the web UI.

use std::collections::HashSet;

use pulldown_cmark::{Alignment, Event, Options, Parser, Tag, TagEnd, html};

use super::manual_files::file;

/// The extensions of Markdown that both GitHub and mdBook have.
const EXTENSIONS: Options = Options::ENABLE_TABLES
    .union(Options::ENABLE_FOOTNOTES)
    .union(Options::ENABLE_STRIKETHROUGH)
    .union(Options::ENABLE_GFM);

/// A page of the manual, rendered as HTML.
#[derive(Default)]
pub(super) struct Page {
    /// The text of the first heading.
    pub(super) title: String,
    pub(super) html: String,
}

/// Renders a page. Raw HTML loses its tags. A link or image whose file is not served becomes text.
pub(super) fn render(markdown: &str) -> Page {
    let mut page = Page::default();
    let mut anchors = HashSet::new();
    let mut events = Vec::new();
    // The indexes in `events` of the elements that have not ended yet.
    let mut open = Vec::new();
    for event in Parser::new_ext(markdown, EXTENSIONS) {
        match event {
            Event::Start(_) => {
                open.push(events.len());
                events.push(event);
            }
            Event::End(_) => {
                let content = events.split_off(open.pop().unwrap_or_default());
                if page.title.is_empty() && matches!(event, Event::End(TagEnd::Heading(_))) {
                    page.title = text(&content);
                }
                events.extend(element(content, &mut anchors));
            }
            Event::InlineHtml(tag) if tag.starts_with("<br") => events.push(Event::HardBreak),
            Event::InlineHtml(_) => {}
            Event::Html(line) => events.push(Event::Text(line)),
            _ => events.push(event),
        }
    }
    html::push_html(&mut page.html, events.into_iter());
    page
}

/// Adapts a Markdown element to the web UI, and appends its end tag. `content` begins with the
/// element's start tag.
fn element<'a>(mut content: Vec<Event<'a>>, anchors: &mut HashSet<String>) -> Vec<Event<'a>> {
    let Event::Start(mut tag) = content.remove(0) else {
        return content;
    };
    match &mut tag {
        Tag::Heading { id, .. } => *id = Some(anchor(&text(&content), anchors).into()),
        // An alignment is an inline style, which the content security policy forbids.
        Tag::Table(columns) => columns.fill(Alignment::None),
        Tag::HtmlBlock => {
            content = vec![Event::Text(without_tags(&text(&content)).into())];
            tag = Tag::Paragraph;
        }
        Tag::Image { dest_url, .. } if file(dest_url).is_none() => return content,
        Tag::Link { dest_url, .. } if !is_reachable(dest_url) => {
            let path = repository_path(dest_url);
            if !text(&content).contains(&path) {
                content.push(Event::Text(format!(" ({path})").into()));
            }
            return content;
        }
        _ => {}
    }
    content.push(Event::End(tag.to_end()));
    content.insert(0, Event::Start(tag));
    content
}

fn text(events: &[Event<'_>]) -> String {
    let parts = events.iter().filter_map(|event| match event {
        Event::Text(part) | Event::Code(part) => Some(&**part),
        _ => None,
    });
    parts.collect()
}

/// Returns the HTML anchor that GitHub and mdBook derive from `heading`. An anchor that is already
/// `taken` gets a number.
fn anchor(heading: &str, taken: &mut HashSet<String>) -> String {
    let mut stem = heading.trim().to_lowercase().replace(' ', "-");
    stem.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    let mut anchor = stem.clone();
    let mut repetition = 0;
    while !taken.insert(anchor.clone()) {
        repetition += 1;
        anchor = format!("{stem}-{repetition}");
    }
    anchor
}

fn without_tags(mut html: &str) -> String {
    let mut text = String::new();
    while let Some((before, tag)) = html.split_once('<') {
        text.push_str(before);
        let end = if tag.starts_with("!--") { "-->" } else { ">" };
        html = tag.split_once(end).map_or("", |(_, after)| after);
    }
    text + html
}

fn is_reachable(target: &str) -> bool {
    let name = target.split_once('#').map_or(target, |(name, _)| name);
    name.is_empty() || file(name).is_some() || name.starts_with("https://")
}

/// Where a reader finds the target of a link that the web UI cannot serve.
fn repository_path(target: &str) -> String {
    match target.strip_prefix("../") {
        Some(path) => path.to_owned(),
        None if target.contains(':') => target.to_owned(),
        None => format!("docs/{target}"),
    }
}

#[cfg(test)]
mod tests {
    use super::render;

    #[test]
    fn a_heading_gets_an_anchor_and_is_the_title() {
        let page = render("## New name\n");
        assert_eq!(page.html, "<h2 id=\"new-name\">New name</h2>\n");
        assert_eq!(page.title, "New name");
    }

    #[test]
    fn html_loses_its_tags() {
        for html in [
            r#"<a id="old"></a>"#,
            r#"<a id="a>b"></a>"#,
            r#"<a id='old'></a>"#,
            r#"<a name="old"></a>"#,
            r#"<a id="old" class="note"></a>"#,
            r#"<a id="old">"#,
            r#"<a id="old"><b></b></a>"#,
            r#"<span id="old"></span>"#,
        ] {
            let page = render(&format!("Text{html}"));
            assert_eq!(page.html, "<p>Text</p>\n", "{html}");
        }
    }
}
