//! Explains the differences that a reconciliation has found, with the repairs that its file allows.

use super::words::many;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::LogCode;
use crate::observability::{ConnectorStatus, Problem};
use crate::reconcile::FindingClass;

pub(super) fn note(figures: &ConnectorStatus) -> Option<Problem> {
    let last = figures.reconciliation.as_ref()?;
    let differences = figures.differences();
    if differences == 0 {
        return None;
    }
    let mut command = vec!["reconcile"];
    let mut cause = Diagnostic::new("the last run has compared the recently changed rows");
    if last.scope.all_rows {
        command.push("--all");
        cause = Diagnostic::new("the last run has compared all rows");
    }
    let mut steps = vec![Step::walpost("List the keys", &command)];
    for class in FindingClass::ALL {
        let Some(keys @ 1..) = last.findings.get(class.label()).copied() else {
            continue;
        };
        let mut detail = format!(
            "{} ({}): {}",
            class.label(),
            many(keys, "key"),
            class.meaning()
        );
        let repair = match class {
            FindingClass::MissingEvent => {
                Some(("log", last.scope.repairs_log, "Insert the missing events"))
            }
            FindingClass::MismatchRead => {
                Some(("read", last.scope.repairs_read, "Correct the read model"))
            }
            _ => None,
        };
        match repair {
            Some((side, true, instruction)) => {
                let words = [&command[..], &["--repair", side]].concat();
                steps.push(Step::walpost(instruction, &words));
            }
            Some((side, false, _)) => {
                detail += &format!(" A repair needs your statement in reconcile.repair.{side}.")
            }
            None => {}
        }
        cause = cause.detail(detail);
    }
    let title = format!("Reconciliation found {}", many(differences, "difference"));
    let note = Problem::new(&title, "", LogCode::ReconcileFoundDifferences)
        .with_caveat("After a repair, the next run clears this.")
        .caused_by(Some(cause.see("docs/reconcile.md#repairs")));
    Some(steps.into_iter().fold(note, Problem::step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observability::Direction;
    use crate::worker::verdict::tests::working;

    #[test]
    fn a_repair_is_a_step_only_for_a_class_that_was_found_and_has_a_statement() {
        let mut figures = working(Direction::Reconciliation);
        let last = figures.reconciliation.as_mut().unwrap();
        for (class, keys) in [
            ("MISSING_EVENT", 2),
            ("MISMATCH_READ", 1),
            ("ORPHAN_EVENT", 0),
        ] {
            last.findings.insert(class.to_owned(), keys);
        }
        last.scope.all_rows = true;
        last.scope.repairs_read = true;
        let note = note(&figures).unwrap();
        let steps: Vec<&str> = note.steps.iter().map(|step| step.text.as_str()).collect();
        assert_eq!(
            steps,
            [
                "walpost reconcile --all FILE",
                "walpost reconcile --all --repair read FILE"
            ]
        );
        let cause = note.cause.unwrap();
        assert!(cause.contains("MISSING_EVENT (2 keys)"), "{cause}");
        assert!(cause.contains("reconcile.repair.log"), "{cause}");
        assert!(!cause.contains("ORPHAN_EVENT"), "{cause}");
    }
}
