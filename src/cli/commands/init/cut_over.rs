//! Compares the new connector's records with the old relay's, before anything is installed or written.
//!
//! Different values end the command, and any other difference is a warning. The user is asked if Kafka has none
//! of the recent rows that count as sent, if the marker's columns disagree and nothing is proven, or if the
//! topics have the relay's records while no row has the marker. If Kafka lacks only some sent rows, the result
//! is `not proven`, and names a column that separates those rows.

use super::dialogue::Dialogue;
use super::files::Pairs;
use super::polled::{Polled, RelayOptions};
use super::server::Login;
use super::{InitRequest, Probe, probe_kafka};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::dry_run::relay::{Comparison, Likeness, MarkerDoubt, RelaySample};
use crate::postgres::sqlstate;

/// `pairs` are those of the new file, without a password. Fails if they are invalid. Also returns whether
/// Kafka responds.
pub(super) async fn sample(
    request: &InitRequest,
    pairs: Pairs,
    login: &Login,
    polled: &Polled,
) -> Result<(RelaySample, Probe), Failure> {
    let unwritten = request.unwritten(pairs, login);
    let (worker, source) = unwritten.map_err(|failure| failure.within("nothing was changed"))?;
    let probe = probe_kafka(&worker, &source).await;
    if let Err(failure) = &probe {
        let reason = format!("Kafka is unreachable ({failure})");
        return Ok((RelaySample::unavailable(reason), probe));
    }
    let sample = RelaySample::read(&source, &polled.rows, &polled.topics).await;
    Ok((sample, probe))
}

/// Explains an installation that failed because a row filter allows less than a query.
pub(super) fn explain(options: &RelayOptions, failure: Failure) -> Failure {
    const FEATURE_NOT_SUPPORTED: &str = "0A000";
    if options.filter.is_none() || sqlstate(&failure) != Some(FEATURE_NOT_SUPPORTED) {
        return failure;
    }
    Failure::config("nothing was changed")
            .caused_by(failure)
            .detail(
                "--where may use only columns of built-in types (no enums or domains), constants, and immutable \
                 built-in operators and functions.",
            )
            .detail("For a varchar column, write v = 'a' OR v = 'b' instead of IN.")
}

/// Reports the comparison and the warnings. Fails if `init` must not go on.
pub(super) fn decide(
    options: &RelayOptions,
    comparison: &Comparison,
    polled: &Polled,
    dialogue: &mut Dialogue,
) -> Result<(), Failure> {
    dialogue.list(&format!("records   {}", comparison.likeness));
    for warning in comparison.warnings() {
        dialogue.warn(warning.clone());
    }
    let mut warnings: Vec<Diagnostic> = polled.warnings.clone();
    if !comparison.is_conclusive {
        warnings.extend_from_slice(&polled.guesses);
    }
    for warning in warnings {
        dialogue.warn(warning);
    }
    if comparison.rejects_sent_rows && !options.accept_differences {
        return Err(Failure::config(
                "nothing was changed: rows that the old relay has sent would be poison events",
            )
            .detail("Correct --computed, or give --accept-differences if the application no longer writes such rows."));
    }
    if comparison.changes_values() && !options.accept_differences {
        return Err(Failure::config(
            "nothing was changed: consumers would get other values than from the old relay",
        )
        .detail("If they can read both, give --accept-differences."));
    }
    let is_unproven = matches!(comparison.likeness, Likeness::NotProven(_));
    let (doubt, remedy, is_answered) = match comparison.marker {
        Some(doubt @ MarkerDoubt::Lacking(_)) => (
            doubt.to_string(),
            "--sent-value, --sent-column, --delete-sent, --topic or --computed to correct \
                 that, or --accept-differences",
            options.accept_differences,
        ),
        _ if polled.is_marker_ambiguous && is_unproven => (
            "the marker's columns disagree, and Kafka does not show which is right".to_owned(),
            "--sent-column or --sent-value to correct that, or --accept-differences",
            options.accept_differences,
        ),
        Some(doubt @ MarkerDoubt::Unused) => (
            doubt.to_string(),
            "--delete-sent if it does, or else --sent-column",
            polled.is_marker_given,
        ),
        None => return Ok(()),
    };
    let doubt = format!("{doubt} (marker: {})", polled.marker);
    if is_answered || dialogue.asks() {
        dialogue.warn(doubt.as_str());
    }
    let answers = ["stop".to_owned(), "keep this marker".to_owned()];
    if is_answered || dialogue.choose("What now", &answers)? == Some(1) {
        Ok(())
    } else {
        Err(Failure::config(format!("nothing was changed: {doubt}"))
            .detail(format!("Give {remedy}.")))
    }
}
