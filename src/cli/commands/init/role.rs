//! Reuses the role of an earlier run. Only a login with its stored password proves that a role is `init`'s.
//!
//! The password must be in a connector's `.secret` file in the output's directory. Otherwise `init` creates
//! `walpost_2`, or resets the password if the user chooses that at a terminal. A role without a password, as
//! `role.sql` leaves it, gets one without a question.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::dialogue::Dialogue;
use super::files::{Place, hostname_and_port};
use super::install::ROLE;
use super::server::Login;
use super::survey::{Rights, replication_grant};
use crate::common::error::Failure;
use crate::common::file;
use crate::config::Secret;
use crate::postgres::{Session, literal, sqlstate};
use crate::source::OutboxTable;

const INVALID_PASSWORD: &str = "28P01";

/// Enters the connector's role in `rights`. Returns its credentials if it is reused, and otherwise `admin`.
pub(super) async fn choose(
    session: &Session,
    place: &Place,
    table: Option<&OutboxTable>,
    rights: &mut Rights,
    admin: Login,
    dialogue: &mut Dialogue,
) -> Result<Login, Failure> {
    if let Some(login) = earlier_login(session, place, &admin).await? {
        rights.role.clone_from(&login.database.user);
        rights.is_reused = true;
        rights.can_read = can_read(session, &rights.role, table).await?;
        dialogue.tell(format!("reusing role {} and its password", rights.role));
        return Ok(login);
    }
    if rights.can_create_role && may_reset_password(session, table, &rights.role, dialogue).await? {
        ROLE.clone_into(&mut rights.role);
        rights.replication_grant = replication_grant(session, ROLE, true).await?;
    }
    Ok(admin)
}

/// The credentials in the first connector file beside `place` that still work for this database.
async fn earlier_login(
    session: &Session,
    place: &Place,
    admin: &Login,
) -> Result<Option<Login>, Failure> {
    for secret in secrets(place) {
        let (Some(user), Some(password)) = (user_of(&secret, place, admin), password_in(&secret))
        else {
            continue;
        };
        if !role_is(session, &user, "true").await? {
            continue;
        }
        let mut database = admin.database.clone();
        database.user = user;
        database.password = Some(password);
        match Session::open(&database, "init").await {
            Ok(_) => {
                let variable = None;
                return Ok(Some(Login { database, variable }));
            }
            Err(failure) if sqlstate(&failure) == Some(INVALID_PASSWORD) => {}
            // The password may be right, and another role would fail in the same way.
            Err(failure) => {
                let attempt = format!("nothing was changed: test {}", secret.display());
                return Err(failure.within(&attempt));
            }
        }
    }
    Ok(None)
}

/// The password file of `place`, and then the others in its directory.
fn secrets(place: &Place) -> Vec<PathBuf> {
    let own = place.secret();
    let entries = own.parent().and_then(|it| it.read_dir().ok());
    let paths = entries.into_iter().flatten().flatten().map(|it| it.path());
    let mut secrets: Vec<PathBuf> = paths
        .filter(|path| path.extension() == own.extension() && path.is_file())
        .collect();
    secrets.sort_by_key(|path| (path != own, path.clone()));
    secrets
}

/// The role that `secret` is for, if `init` names roles that way. The password of another connector is sent
/// only to that connector's server.
fn user_of(secret: &Path, place: &Place, admin: &Login) -> Option<String> {
    let is_own = secret == place.secret();
    let path = if !is_own {
        secret.with_extension("json")
    } else if !place.connector.exists() {
        return Some(ROLE.to_owned());
    } else {
        place.connector.clone()
    };
    let connector: Value = serde_json::from_slice(&file::read(path).ok()?).ok()?;
    let get = |name: &str| connector["config"][name].as_str();
    let (hostname, port) = hostname_and_port(&admin.database);
    let is_same_server = get("database.hostname") == Some(hostname.as_str())
        && get("database.port") == port.as_deref();
    let user = get("database.user")?;
    let number = user.strip_prefix(ROLE)?;
    let is_numbered = number
        .strip_prefix('_')
        .is_some_and(|it| it.parse::<u32>().is_ok() && !it.starts_with('+'));
    let is_for_database = get("database.dbname") == Some(admin.database.dbname.as_str());
    ((number.is_empty() || is_numbered) && (is_own || is_same_server) && is_for_database)
        .then(|| user.to_owned())
}

fn password_in(secret: &Path) -> Option<Secret> {
    let text = String::from_utf8(file::read(secret).ok()?).ok()?;
    let password = text.lines().find_map(|it| it.strip_prefix("password="))?;
    Some(Secret::new(password))
}

/// Whether the role exists and meets `condition`, which may use the columns of `pg_roles r`.
async fn role_is(session: &Session, role: &str, condition: &str) -> Result<bool, Failure> {
    let name = literal(role);
    let sql = format!("SELECT 1 FROM pg_roles r WHERE rolname = {name} AND {condition}");
    session.has_rows("look up a role", &sql).await
}

async fn can_read(
    session: &Session,
    role: &str,
    table: Option<&OutboxTable>,
) -> Result<bool, Failure> {
    let Some(table) = table else {
        return Ok(false);
    };
    let condition = format!(
        "has_schema_privilege(r.oid, {}, 'USAGE') AND has_table_privilege(r.oid, {}, 'SELECT')",
        literal(&table.name.schema),
        literal(&table.qualified())
    );
    role_is(session, role, &condition).await
}

/// Whether [`ROLE`] is known to have no password. Usually only a superuser can tell.
async fn lacks_password(session: &Session) -> Result<bool, Failure> {
    const IS_VISIBLE: &str = "has_table_privilege('pg_catalog.pg_authid', 'SELECT')";
    const IS_NULL: &str =
        "(SELECT a.rolpassword IS NULL FROM pg_catalog.pg_authid a WHERE a.oid = r.oid)";
    Ok(role_is(session, ROLE, IS_VISIBLE).await? && role_is(session, ROLE, IS_NULL).await?)
}

/// Whether [`ROLE`] gets a new password, if it can read the outbox and has no session. A stopped connector may still
/// need an existing password, so this asks before it replaces one, and `--yes` does not agree to that.
async fn may_reset_password(
    session: &Session,
    table: Option<&OutboxTable>,
    new_role: &str,
    dialogue: &mut Dialogue,
) -> Result<bool, Failure> {
    const IS_IDLE: &str = "rolcanlogin AND NOT rolsuper \
        AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = r.oid)";
    if !can_read(session, ROLE, table).await? {
        return Ok(false);
    }
    let is_idle = role_is(session, ROLE, IS_IDLE).await?;
    if is_idle && lacks_password(session).await? {
        dialogue.tell(format!("found role {ROLE}, which has no password yet"));
        return Ok(true);
    }
    dialogue.tell(format!(
        "role {ROLE} is not reused: no connector file in the output's directory has its password"
    ));
    let options = [
        format!("create role {new_role}"),
        format!("reset the password of {ROLE}; connectors that have the old one will fail"),
    ];
    if is_idle && dialogue.choose("Which role", &options)? == Some(1) {
        return Ok(true);
    }
    dialogue.tell(format!(
        "If a migration grants privileges to role {ROLE}, as role.sql does, let it grant them to {new_role} too."
    ));
    Ok(false)
}
