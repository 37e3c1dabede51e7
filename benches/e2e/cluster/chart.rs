//! An SVG bar chart of the saved latency rows.

use std::fmt::Write as _;
use std::path::Path;

use super::results::{BATCHING, DEBEZIUM, LIBRDKAFKA, Results, WALPOST};

const CONTENDERS: [(&str, &str); 4] = [
    (WALPOST, "#0072b2"),
    (BATCHING, "#009e73"),
    (LIBRDKAFKA, "#cc79a7"),
    (DEBEZIUM, "#d55e00"),
];

/// Length of the longest bar, in pixels.
const WIDTH: f64 = 450.0;

/// Draws the results in `file` into an SVG file beside it.
pub(crate) fn draw(file: &Path) {
    let mut rows = Results::load(file);
    rows.retain(|row| row.median(WALPOST, "p50_ms").is_some());
    let tails = rows
        .iter()
        .flat_map(|row| CONTENDERS.map(|(name, _)| row.median(name, "p99_ms")));
    let Some(longest) = tails.flatten().max_by(f64::total_cmp) else {
        return println!("no chart: {} has no latency rows", file.display());
    };
    let (mut body, mut y) = (String::new(), 30);
    for row in &rows {
        y += 30;
        let warning = if CONTENDERS.iter().any(|(name, _)| row.has_warning(name)) {
            " (a run missed this rate)"
        } else {
            ""
        };
        writeln!(
            body,
            r#"<text x="16" y="{y}" font-weight="bold">{}{warning}</text>"#,
            row.title
        )
        .unwrap();
        for (name, color) in CONTENDERS {
            let Some((p50, p99)) = row.median(name, "p50_ms").zip(row.median(name, "p99_ms"))
            else {
                continue;
            };
            y += 20;
            let (median, tail) = (p50 / longest * WIDTH, p99 / longest * WIDTH);
            writeln!(
                body,
                r#"<g transform="translate(140 {y})"><text x="-124">{name}</text>
<rect y="-12" height="15" width="{tail:.1}" fill="{color}" opacity="0.25"/>
<rect y="-12" height="15" width="{median:.1}" fill="{color}"/>
<text x="{tail:.1}" dx="6">{p50:.0} / {p99:.0} ms</text></g>"#
            )
            .unwrap();
        }
    }
    let (height, title) = (
        y + 20,
        "Latency from commit to consumer: p50 (solid) / p99 (light)",
    );
    let svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{height}" viewBox="0 0 720 {height}" font-family="sans-serif" font-size="13" role="img">
<title>{title}</title>
<rect width="100%" height="100%" fill="white"/>
<text x="16" y="28" font-size="16">{title}</text>
{body}</svg>
"#
    );
    let chart = file.with_extension("svg");
    std::fs::write(&chart, svg).unwrap();
    println!("\nresults: {}, chart: {}", file.display(), chart.display());
}
