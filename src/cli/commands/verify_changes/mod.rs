//! `walpost verify` for change events.

mod advice;
mod marks;
mod new_topic;
mod output;
mod repair;

use hyper::StatusCode;

use super::connector_api::{ConnectorApi, TableSelection};
use super::printout::Printout;
use super::warning::{Warning, running_connector, with_url_hint};
use crate::cli::OutputFormat;
use crate::cli::delivery::VerifyChanges;
use crate::common::diagnostic::Layout;
use crate::common::error::{Class, Failure};
use crate::config::{Config, SnapshotRequest};
use crate::verify::changes::{Comparison, Report, Selection, Verdict};
use crate::worker::http::snapshot_bodies::KeyLookup;
use advice::Advice;
use marks::Marks;
use output::Outcome;

const OTHER_LISTS: &str = "this file has other table lists than the running connector";

/// Returns the output and the exit code.
pub(crate) async fn verify(
    config: &Config,
    options: &VerifyChanges,
    repairs: bool,
    format: OutputFormat,
) -> Result<(String, u8), Failure> {
    let connector = config.single_source("verify")?;
    let url = options.url.as_deref();
    let api = || running_connector(config, url);
    let selection = match &options.tables[..] {
        [] => Selection::All,
        tables => {
            let request = SnapshotRequest::new(false, tables.to_vec(), None);
            Selection::Matching(request.map_err(|it| Failure::config(format!("--table: {it}")))?)
        }
    };
    let comparison = match Comparison::open(&config.worker, connector).await {
        Err(failure) if failure.class() == Class::Gap => {
            return Ok((output::gap(&failure, format), Class::Gap.exit_code()));
        }
        opened => opened?,
    };
    if repairs {
        comparison.verify_hiding_rules().await?;
        verify_accepts_requests(&api()?)
            .await
            .map_err(with_url_hint)?;
    }
    let report = comparison.compare(&selection).await?;
    let mut outcome = Outcome {
        found: output::Findings::of(&report),
        repaired: None,
        report,
        warning: Warning::None,
        marks: Marks::before(&comparison, connector),
    };
    if let Err(failure) = verify_any_compared(&outcome.report) {
        // The status advises this command, so it must lead to one that clears the marks.
        let advice = Advice {
            outcome: &outcome,
            config,
            connector,
            options,
        };
        let mut remedy = Printout::default();
        advice.marks(&mut remedy);
        if remedy.text.is_empty() || matches!(format, OutputFormat::Json) {
            return Err(failure.steps(remedy.steps));
        }
        let label = format!("error[{}]: ", failure.code().name());
        let text = Layout::stdout().diagnostic(&label, &failure.diagnostic()) + &remedy.text;
        return Ok((text, failure.class().exit_code()));
    }
    if repairs {
        let repaired = repair::repair(&api()?, &comparison, &mut outcome.report, options).await?;
        outcome.repaired = Some(repaired);
    }
    let result = marks::result(&outcome.report, options, repairs);
    let sent = match api() {
        Ok(api) if comparison.has_same_tables => marks::send(&api, &result).await,
        Ok(_) => Err(Failure::config(OTHER_LISTS)),
        Err(failure) => Err(failure),
    };
    match sent {
        Ok(tables) => outcome.marks.tables = tables,
        Err(failure) => outcome.marks.failure = Some(failure),
    }
    let is_proven = outcome.report.verdict() == Verdict::Verified && options.tables.is_empty();
    outcome.warning = match &comparison.mark {
        None => Warning::None,
        Some(_) if !comparison.has_same_tables => {
            Warning::Stays(Some(Failure::config(OTHER_LISTS)))
        }
        Some(id) if is_proven => Warning::clear(config, url, id).await,
        Some(_) => Warning::Stays(None),
    };
    let advice = Advice {
        outcome: &outcome,
        config,
        connector,
        options,
    }
    .all();
    let text = match format {
        OutputFormat::Text => outcome.text(&advice),
        OutputFormat::Json => format!("{}\n", outcome.json(connector, &advice)),
    };
    Ok((text, outcome.exit_code()))
}

/// A wrong URL, a read-only listener or a standby must not show only after hours of reading.
async fn verify_accepts_requests(api: &ConnectorApi) -> Result<(), Failure> {
    let for_no_table = TableSelection {
        tables: vec!["(?!)".to_owned()],
        keys: Some(Vec::new()),
        dry_run: true,
        ..TableSelection::default()
    };
    let answer = api.post("snapshots", &for_no_table).await?;
    match answer.status {
        StatusCode::BAD_REQUEST => Ok(()),
        _ => answer.into_body::<KeyLookup>().map(drop),
    }
}

fn verify_any_compared(report: &Report) -> Result<(), Failure> {
    let refusals = report.tables.iter();
    let refusals = refusals.map(|(name, table)| {
        let mut refusal = table.refusal.as_ref()?.message.clone();
        refusal.steps.clear();
        Some(format!("{name}: {refusal}"))
    });
    match Option::<Vec<_>>::from_iter(refusals) {
        None => Ok(()),
        Some(all) if all.is_empty() => Err(Failure::config("no table is selected")),
        Some(all) => Err(
            Failure::config(format!("no table can be compared: {}", all.join("; ")))
                .steps(advice::refusal_steps(report)),
        ),
    }
}
