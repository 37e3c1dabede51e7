//! `walpost resend`: its result as text or JSON.

use serde_json::json;

use super::delivery::id_lines;
use crate::admin::resend::Resent;
use crate::cli::OutputFormat;
use crate::common::error::{Class, Failure};
use crate::common::text::counted;
use crate::config::Config;

/// Publishes the rows with these ids again. Returns what to print, and the exit code.
pub(crate) async fn resend(
    config: &Config,
    ids: &[String],
    format: OutputFormat,
) -> Result<(String, u8), Failure> {
    let resent = crate::admin::resend::resend(config, ids).await?;
    let output = if format == OutputFormat::Json {
        let object = json!({
            "resent": resent.published,
            "out_of_order_ids": resent.overtaken,
            "withheld_ids": resent.conflicts.withheld,
            "overwriting_ids": resent.conflicts.overwriting,
        });
        format!("{object}\n")
    } else {
        text(&resent)
    };
    Ok((output, exit_code(&resent)))
}

fn text(resent: &Resent) -> String {
    let lines = |what: &str, ids: &[String]| id_lines(what, ids, ids.len() as u64);
    let mut text = lines("may be behind a later event of its key", &resent.overtaken);
    if resent.has_compacted_topic && !resent.overtaken.is_empty() {
        text += "compaction keeps the resent event; unless it is its key's newest, resend the newest now\n";
    }
    text += &lines(
        "not resent, because a newer record of its key has just arrived",
        &resent.conflicts.withheld,
    );
    text += &lines(
        "has overwritten a newer record of its key; resend that record",
        &resent.conflicts.overwriting,
    );
    text + &format!("resent {}\n", counted(resent.published, "event", "events"))
}

fn exit_code(resent: &Resent) -> u8 {
    if !resent.conflicts.withheld.is_empty() || !resent.conflicts.overwriting.is_empty() {
        Class::Gap.exit_code()
    } else if resent.published < resent.requested {
        Class::Poison.exit_code()
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_or_overwriting_resend_fails() {
        let mut resent = Resent {
            requested: 2,
            published: 1,
            ..Resent::default()
        };
        assert_eq!(exit_code(&resent), 4);
        resent.conflicts.withheld.push("7".to_owned());
        assert_eq!(exit_code(&resent), 3);
        assert!(text(&resent).ends_with("has just arrived: 7\nresent 1 event\n"));
        resent.published = 2;
        resent.conflicts.withheld.clear();
        assert_eq!(exit_code(&resent), 0);
        resent.conflicts.overwriting.push("7".to_owned());
        assert_eq!(exit_code(&resent), 3);
    }
}
