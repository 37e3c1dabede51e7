//! The manual's runbooks, compiled in: they then match the version, and need no internet access.
//!
//! Renders only these files, and only the Markdown that they use.

macro_rules! manual {
    ($($file:literal),*) => { &[$(($file, include_str!(concat!("../../../../docs/", $file)))),*] };
}

/// `build.rs` and `.dockerignore` list the directory as an input.
const FILES: &[(&str, &str)] = manual![
    "alerts.md",
    "dead-letter-queue.md",
    "marking.md",
    "recovery.md",
    "security.md",
    "troubleshooting.md",
    "wal-retention.md"
];

fn markdown(target: &str) -> Option<&'static str> {
    let file = target.split('#').next()?;
    FILES
        .iter()
        .find(|(name, _)| *name == file)
        .map(|(_, text)| *text)
}

/// The title and the HTML of a file.
pub(super) fn render(file: &str) -> Option<(&'static str, String)> {
    let text = markdown(file)?;
    let title = text.lines().next()?.trim_start_matches(['#', ' ']);
    let escaped = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('"', "&quot;");
    let fenced = escaped
        .split("```")
        .enumerate()
        .map(|(index, part)| match index % 2 {
            0 => part.split("\n\n").map(block).collect(),
            _ => format!(
                "<pre>{}</pre>",
                part.split_once('\n').map_or("", |(_, code)| code)
            ),
        });
    Some((title, fenced.collect::<String>()))
}

fn block(text: &str) -> String {
    let text = text.trim_matches('\n');
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let (marker, content) = first.split_once(' ').unwrap_or((first, ""));
    match marker {
        _ if text.trim().is_empty() => String::new(),
        _ if first.starts_with("    ") => {
            let lines: Vec<_> = text
                .lines()
                .map(|line| line.get(4..).unwrap_or(line))
                .collect();
            format!("<pre>{}</pre>", lines.join("\n"))
        }
        // A paragraph or table within a step.
        "" => block(&Vec::from_iter(text.lines().map(str::trim_start)).join("\n")),
        "#" | "##" | "###" | "####" => {
            let id = content.to_lowercase().replace(' ', "-");
            let id = id.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "");
            let level = marker.len();
            let title = inline(content);
            format!("<h{level} id=\"{id}\">{title}</h{level}>{}", block(rest))
        }
        "|" => {
            let row = |line: &str, tag: &str| {
                let cells = line.trim_matches('|').split(" | ");
                let cells = cells.map(|cell| format!("<{tag}>{}</{tag}>", inline(cell)));
                format!("<tr>{}</tr>", cells.collect::<String>())
            };
            let rows: String = rest.lines().skip(1).map(|line| row(line, "td")).collect();
            format!("<table>{}{rows}</table>", row(first, "th"))
        }
        "-" => {
            let items = text[2..]
                .split("\n- ")
                .map(|item| format!("<li>{}</li>", inline(item)));
            format!("<ul>{}</ul>", items.collect::<String>())
        }
        // Numbered steps keep their numbers as text.
        _ => {
            let is_step = |line: &str| {
                line.split_once(". ")
                    .is_some_and(|(n, _)| n.parse::<u8>().is_ok())
            };
            let lines = text
                .lines()
                .map(|line| [if is_step(line) { "</p><p>" } else { "\n" }, line].concat());
            format!("<p>{}</p>", inline(&lines.collect::<String>()))
        }
    }
}

fn inline(text: &str) -> String {
    let mut html = String::new();
    let mut bold = ["<b>", "</b>"].into_iter().cycle();
    for (index, part) in text.split('`').enumerate() {
        if index % 2 == 1 {
            html += &format!("<code>{}</code>", part.replace("\\|", "|"));
            continue;
        }
        for (index, words) in part.split("**").enumerate() {
            html.extend((index > 0).then(|| bold.next()).flatten());
            html += words;
        }
    }
    while let Some((before, after)) = html.split_once("](")
        && let Some((before, label)) = before.rsplit_once('[')
        && let Some((target, after)) = after.split_once(')')
    {
        html = if target.starts_with('#') || markdown(target).is_some() {
            format!("{before}<a href=\"{target}\">{label}</a>{after}")
        } else if target.contains("://") {
            format!("{before}{label} ({target}){after}")
        } else {
            format!("{before}{label} (docs/{target}){after}").replace("docs/../", "")
        };
    }
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_link_between_the_runbooks_has_its_heading_and_no_markdown_remains() {
        for &(file, _) in FILES {
            let (_, html) = render(file).unwrap();
            for markup in ["](", "`", "|---", "\n#"] {
                let mut prose = html
                    .split("<pre>")
                    .map(|part| part.rsplit("</pre>").next().unwrap());
                assert!(
                    !prose.any(|part| part.contains(markup)),
                    "{markup:?} in {file}"
                );
            }
            for link in html.split("href=\"").skip(1) {
                let target = link.split('"').next().unwrap();
                let Some((page, id)) = target.split_once('#') else {
                    continue;
                };
                let (_, page) = render(if page.is_empty() { file } else { page }).unwrap();
                assert!(page.contains(&format!("id=\"{id}\"")), "{target} in {file}");
            }
        }
        assert!(render("../Cargo.toml").is_none());
    }
}
