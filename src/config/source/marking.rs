//! `mark.sent.statement` and `mark.unsent.condition`.

use crate::config::problem::Findings;
use crate::config::settings::View;
use crate::config::syntax::statement::{Parameter, SqlType, Statement};

const STATEMENT: &str = "mark.sent.statement";
const CONDITION: &str = "mark.unsent.condition";

/// The declared type is not sent: the server infers it from the id column.
const IDS: Parameter = Parameter::new("ids", SqlType::Texts);

/// Reports the problems of both properties. Returns whether the source marks rows.
pub(super) fn validate(own: &View<'_>, findings: &mut Findings) -> bool {
    if let Err(problem) = unsent_condition(own) {
        own.problem(CONDITION, problem, findings);
    }
    match statement(own) {
        Ok(statement) => statement.is_some(),
        Err(problem) => {
            own.problem(STATEMENT, problem, findings);
            false
        }
    }
}

pub(super) fn statement(own: &View<'_>) -> Result<Option<Statement>, String> {
    let Some(text) = own.optional(STATEMENT) else {
        return Ok(None);
    };
    let statement = Statement::new(&text, &[IDS])?;
    if statement.parameters.is_empty() {
        return Err(
            "must select its rows by :ids, such as WHERE id = ANY (:ids); otherwise it would mark \
             rows that were not delivered"
                .to_owned(),
        );
    }
    Ok(Some(statement))
}

/// The condition as an expression that can be embedded in a query.
pub(super) fn unsent_condition(own: &View<'_>) -> Result<Option<String>, String> {
    let Some(text) = own.optional(CONDITION) else {
        return Ok(None);
    };
    let text = text.trim().trim_end_matches(';');
    let first_word = text.split_whitespace().next().unwrap_or_default();
    if first_word.is_empty() || first_word.eq_ignore_ascii_case("where") {
        return Err("must be a condition without WHERE, such as sent_at IS NULL".to_owned());
    }
    // The line break ends a trailing comment.
    Ok(Some(format!("({text}\n)")))
}
