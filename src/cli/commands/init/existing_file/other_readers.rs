//! Asks before a table with hidden columns is added to a publication that another slot may use.

use super::{Preparation, command_line};
use crate::cli::commands::init::dialogue::Dialogue;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};

/// `--yes` is no answer, because a script gives it without knowing of the `risk`.
pub(super) fn confirm(
    preparation: &Preparation<'_>,
    risk: Diagnostic,
    dialogue: &mut Dialogue,
) -> Result<(), Failure> {
    let request = preparation.request;
    if request.accept_other_readers {
        return Ok(());
    }
    if dialogue.asks() && !request.print_sql {
        dialogue.warn(risk);
        if dialogue.agrees("Add the tables anyway?")? {
            return Ok(());
        }
        return Err(Failure::config("the tables were not added"));
    }
    let mut command = command_line(request, preparation.path, &preparation.admin.database);
    for (is_given, option) in [
        (request.start_over, " --start-over"),
        (request.print_sql, " --print-sql"),
        (request.yes, " --yes"),
    ] {
        if is_given {
            command += option;
        }
    }
    let step = Step::shell_line(
        "Only once no other reader can publish those columns, continue",
        format!("{command} --accept-other-readers"),
    );
    Err(Failure::of(Class::Config, risk.step(step.manual())))
}
