//! Keeps `init --force` from replacing a connector with one of another name, which would have its own slot, offset
//! and topics.

use std::path::Path;

use serde_json::Value;

use super::access::{Access, Comparison};
use super::loading::ExistingFile;
use super::{ADD_A_TABLE, command_line};
use crate::cli::commands::init::InitRequest;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::file;
use crate::config::Database;
use crate::postgres::Session;

/// The connector that `init` is about to write.
pub(crate) struct NewFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) name: &'a str,
    pub(crate) has_change_events: bool,
    /// The names that an earlier `init` may have given to a connector for the same database.
    pub(crate) earlier_names: &'a [String],
}

/// Fails if writing the `new` file would leave an earlier connector's slot behind unnoticed. Returns a note if the
/// new connector is a second one for the database of `session`.
pub(crate) async fn check_new_file(
    request: &InitRequest,
    new: NewFile<'_>,
    session: &Session,
    database: &Database,
) -> Result<Option<Diagnostic>, Failure> {
    let admin = Access {
        session: session.clone(),
        database: database.clone(),
    };
    refuse_renaming(request, new.path, new.name, &admin).await?;
    look_for_earlier_file(request, new, &admin).await
}

/// Fails if the file at `path` has a connector for the database of `admin`, and not under the `new_name`.
async fn refuse_renaming(
    request: &InitRequest,
    path: &Path,
    new_name: &str,
    admin: &Access,
) -> Result<(), Failure> {
    let old = read_connector(request, path, admin).await?;
    let Some(old) = old.filter(|old| old.name != new_name) else {
        return Ok(());
    };
    let old_name = old.name;
    let file = path.display();
    Err(Failure::config(format!(
        "nothing was changed: --force would replace connector {old_name:?} in {file} with {new_name:?}"
    ))
    .detail("That connector would have another slot and offset, and the old slot would retain WAL. Change events would also get other topics.")
    .detail(format!(
        "For a second connector, give --output another name. If you no longer want the old one, delete {file} first."
    ))
    .step(add_a_table(request, path, &admin.database))
    .see(ADD_A_TABLE))
}

/// Looks beside a new file for one that an earlier `init` has named after one of its `earlier_names`, with a
/// connector of the same mode and database.
///
/// Without `--output`, `--force` was meant to replace that file, so this fails. Otherwise it returns a note.
async fn look_for_earlier_file(
    request: &InitRequest,
    new: NewFile<'_>,
    admin: &Access,
) -> Result<Option<Diagnostic>, Failure> {
    if new.path.exists() {
        return Ok(None);
    }
    for name in new.earlier_names {
        let path = new.path.with_file_name(format!("{name}.json"));
        let Some(old) = read_connector(request, &path, admin).await? else {
            continue;
        };
        if old.name == new.name || old.has_change_events != new.has_change_events {
            continue;
        }
        let found = format!(
            "{} already has connector {:?} for this database",
            path.display(),
            old.name
        );
        let second = format!(
            "{:?} as a second connector, with its own slot and offset",
            new.name
        );
        let step = add_a_table(request, &path, &admin.database);
        if request.force && request.output.is_none() {
            return Err(Failure::config(format!("nothing was changed: {found}"))
                .detail(format!("--force would not replace it, but write {second}."))
                .detail("If you want a second connector, leave out --force, or give --output.")
                .step(step)
                .see(ADD_A_TABLE));
        }
        let note = Diagnostic::new(found).detail(format!("This command writes {second}."));
        return Ok(Some(note.step(step.manual()).see(ADD_A_TABLE)));
    }
    Ok(None)
}

fn add_a_table(request: &InitRequest, path: &Path, database: &Database) -> Step {
    let file = path.display();
    Step::shell_line(
        format!(
            "To add a table, put it into table.include.list in {file}, run this, and restart the walpost process"
        ),
        command_line(request, path, database),
    )
}

struct OldConnector {
    name: String,
    has_change_events: bool,
}

/// The connector in the file at `path`, if there is one for the database of `admin`.
async fn read_connector(
    request: &InitRequest,
    path: &Path,
    admin: &Access,
) -> Result<Option<OldConnector>, Failure> {
    if !path.exists() {
        return Ok(None);
    }
    let Ok(old) = ExistingFile::load(request, path).await else {
        return Ok(written_connector(path, &admin.database.dbname));
    };
    // An address that does not work from here may be another name of this server.
    if let Comparison::Other = admin.compare(&old.source.database).await? {
        return Ok(None);
    }
    Ok(Some(OldConnector {
        has_change_events: old.source.change_events.is_some(),
        name: old.source.name,
    }))
}

/// The connector in a JSON file for a database of this name. It serves for a file that needs its own environment to
/// load.
fn written_connector(path: &Path, dbname: &str) -> Option<OldConnector> {
    let connector: Value = serde_json::from_slice(&file::read(path).ok()?).ok()?;
    let config = &connector["config"];
    if config["database.dbname"] != dbname {
        return None;
    }
    let mode = &config["change.events"];
    Some(OldConnector {
        name: connector["name"].as_str()?.to_owned(),
        has_change_events: mode.as_str() == Some("true") || mode.as_bool() == Some(true),
    })
}
