//! The files that `init` writes: small ones, and never a secret beside a setting.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use super::polled::Polled;
use super::server::Login;
use super::survey::{PUBLICATION, Stream};
use crate::common::diagnostic::Layout;
use crate::common::error::Failure;
use crate::config::{Database, Host};
use crate::source::OutboxTable;

/// Names and values in the order in which they are written.
pub(super) type Pairs = Vec<(String, String)>;

/// Where the connector and its secret go.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) connector: PathBuf,
    secret: PathBuf,
    force: bool,
}

impl Place {
    /// Refuses files that are there, `others` beside the connector's too, unless told to replace them.
    pub(super) fn new(connector: PathBuf, others: &[&str], force: bool) -> Result<Self, Failure> {
        let secret = std::path::absolute(connector.with_extension("secret"))
            .map_err(|error| Failure::config("find the current directory").caused_by(error))?;
        let place = Self {
            connector,
            secret,
            force,
        };
        let mut files = vec![place.connector.clone(), place.secret.clone()];
        files.extend(others.iter().map(|name| place.beside(name)));
        match files.iter().find(|file| file.exists()) {
            Some(file) if !force => Err(Failure::config(format!(
                "{} already exists; give --output another name, or replace it with --force",
                file.display()
            ))),
            _ => {
                place.try_out()?;
                Ok(place)
            }
        }
    }

    /// Whether files can be written there is better known before the database is changed.
    fn try_out(&self) -> Result<(), Failure> {
        let path = self.secret.with_extension("try");
        self.write_as(&path, "", 0o600)?;
        let removed = fs::remove_file(&path);
        removed
            .map_err(|error| Failure::config(format!("remove {}", path.display())).caused_by(error))
    }

    /// Another file beside the connector's.
    pub(super) fn beside(&self, name: &str) -> PathBuf {
        self.connector.with_file_name(name)
    }

    /// Keeps the password where only its owner can read it, unless a variable has it; returns what stands
    /// for it in a connector's file.
    pub(super) fn keep_secret(&self, login: &Login) -> Result<Option<String>, Failure> {
        let Some(password) = &login.database.password else {
            return Ok(None);
        };
        if let Some(variable) = &login.variable {
            return Ok(Some(format!("${{env:{variable}}}")));
        }
        let path = self.secret.display().to_string();
        if path.contains([':', '}']) {
            return Err(Failure::config(format!(
                "{path} cannot be named in a placeholder; choose a directory without : and }}"
            )));
        }
        // As in any .properties file.
        let text = password.reveal().replace('\\', "\\\\");
        let first = if text.starts_with(' ') { "\\" } else { "" };
        self.write_as(&self.secret, &format!("password={first}{text}\n"), 0o600)?;
        share(&self.secret)
            .map_err(|error| Failure::config(format!("chown or chmod {path}")).caused_by(error))?;
        Ok(Some(format!("${{file:{path}:password}}")))
    }

    /// The line of output that names the file of [`Place::keep_secret`]. It is empty if there is no such file.
    pub(super) fn secret_notice(&self, login: &Login) -> String {
        if login.database.password.is_none() || login.variable.is_some() {
            return String::new();
        }
        let notice = format!(
            "wrote the password of role {} to {}; do not commit this file",
            login.database.user,
            self.connector.with_extension("secret").display()
        );
        Layout::stdout().item(0, &notice)
    }

    /// The file with the password, once it is there.
    pub(super) fn secret(&self) -> &Path {
        &self.secret
    }

    pub(super) fn write(&self, path: &Path, text: &str) -> Result<(), Failure> {
        self.write_as(path, text, 0o666)
    }

    fn write_as(&self, path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
        let attempt = |error| Failure::config(format!("write {}", path.display())).caused_by(error);
        if let Some(folder) = path
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
        {
            fs::create_dir_all(folder).map_err(attempt)?;
        }
        // An unchanged file keeps the owner and mode that a running connector depends on.
        if self.force && crate::common::file::read(path).is_ok_and(|it| it == text.as_bytes()) {
            return Ok(());
        }
        if self.force && path.exists() {
            // The mode counts only for a new file.
            fs::remove_file(path).map_err(attempt)?;
        }
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).mode(mode).open(path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(attempt)
    }
}

/// In a folder that root keeps for a service's group, as /etc/walpost, that group has to read it.
fn share(secret: &Path) -> io::Result<()> {
    let file = fs::metadata(secret)?;
    let folder = fs::metadata(secret.parent().unwrap_or(Path::new("/")))?;
    let for_group = folder.uid() == 0 && folder.gid() != 0 && folder.mode() & 0o077 == 0o050;
    if file.uid() == 0 && for_group {
        chown(secret, None, Some(folder.gid()))?;
        fs::set_permissions(secret, fs::Permissions::from_mode(0o640))?;
    }
    Ok(())
}

/// A connector's file.
pub(super) fn connector(name: &str, pairs: Pairs) -> String {
    let pairs = pairs
        .into_iter()
        .map(|(name, value)| (name, Value::String(value)));
    let config: Map<String, Value> = pairs.collect();
    format!("{:#}\n", json!({ "name": name, "config": config }))
}

pub(super) const TYPE_PROPERTY: &str = "transforms.outbox.table.fields.additional.placement";

/// The value of [`TYPE_PROPERTY`] that sends a column as the header that a sink reads as `:type`.
pub(super) fn type_header(column: &str) -> String {
    format!("{column}:header:eventType")
}

/// The values of `database.hostname` and, unless it is the default, `database.port`.
pub(super) fn hostname_and_port(database: &Database) -> (String, Option<String>) {
    match &database.hosts[..] {
        [host] => (
            host.name.clone(),
            (host.port != 5432).then(|| host.port.to_string()),
        ),
        several => {
            let places: Vec<String> = several.iter().map(Host::to_string).collect();
            (places.join(","), None)
        }
    }
}

/// The properties that lead to the stream, without those whose default fits.
pub(super) fn connection(login: &Login, secret: Option<&str>, stream: &Stream) -> Pairs {
    let database = &login.database;
    let (hostname, port) = hostname_and_port(database);
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let tls = &database.tls;
    let required = database.requirements.settings();
    let required = |name: &str| Some(required.iter().find(|(it, _)| *it == name)?.1.clone());
    given(vec![
        ("database.hostname", Some(hostname)),
        ("database.port", port),
        ("database.user", Some(database.user.clone())),
        ("database.password", secret.map(str::to_owned)),
        ("database.dbname", Some(database.dbname.clone())),
        ("database.sslmode", tls.mode.word().map(str::to_owned)),
        ("database.sslrootcert", path(&tls.root_cert)),
        ("database.sslcert", path(&tls.cert)),
        ("database.sslkey", path(&tls.key)),
        ("database.channelBinding", required("channel_binding")),
        ("database.requireAuth", required("require_auth")),
        ("slot.name", Some(stream.slot.clone())),
        ("publication.name", unless(&stream.publication, PUBLICATION)),
    ])
}

fn unless(value: &str, usual: &str) -> Option<String> {
    (value != usual).then(|| value.to_owned())
}

pub(super) fn given(pairs: Vec<(&str, Option<String>)>) -> Pairs {
    let pairs = pairs.into_iter();
    pairs
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

/// The properties of an outbox's source, without those whose default fits.
pub(super) fn source(
    login: &Login,
    secret: Option<&str>,
    table: &OutboxTable,
    stream: &Stream,
    polled: Option<&Polled>,
    type_column: Option<&str>,
) -> Pairs {
    let columns = &table.columns;
    let mut pairs = vec![
        ("table.include.list", Some(expression(&table.label()))),
        ("offset.gap.strategy", Some("recover".to_owned())),
    ];
    let named: Vec<_> = [
        (
            "transforms.outbox.table.field.event.id",
            unless(&columns.id, "id"),
        ),
        (
            "transforms.outbox.table.field.event.key",
            unless(&columns.aggregate_id, "aggregateid"),
        ),
        (
            "transforms.outbox.table.field.event.payload",
            unless(&columns.payload, "payload"),
        ),
        (
            "transforms.outbox.route.by.field",
            unless(&columns.aggregate_type, "aggregatetype"),
        ),
        (TYPE_PROPERTY, type_column.map(type_header)),
    ]
    .into_iter()
    .filter(|(_, value)| value.is_some())
    .collect();
    if !named.is_empty() || polled.is_some() {
        let router = "io.debezium.transforms.outbox.EventRouter";
        pairs.push(("transforms", Some("outbox".to_owned())));
        pairs.push(("transforms.outbox.type", Some(router.to_owned())));
        pairs.extend(named);
    }
    let more = polled.map_or(Pairs::new(), |polled| polled.properties.clone());
    [connection(login, secret, stream), given(pairs), more].concat()
}

/// A name as the expressions of `table.include.list` take it; the dot is left alone, as everybody writes
/// it.
pub(super) fn expression(name: &str) -> String {
    let mut expression = String::with_capacity(name.len());
    for c in name.chars() {
        match c {
            // It would part two expressions.
            ',' => expression.push_str("\\x2C"),
            c if "\\+*?()|[]{}^$".contains(c) => expression.extend(['\\', c]),
            c => expression.push(c),
        }
    }
    expression
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Pattern;

    /// As /etc/walpost is after the package is installed.
    #[test]
    fn a_service_can_read_the_secret_that_root_writes_for_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("shop.secret");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let mode = || fs::metadata(&file).unwrap().mode() & 0o777;
        share(&file).unwrap();
        assert_eq!(mode(), 0o600, "nobody else has to");
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o750)).unwrap();
        // Only root can give files away.
        let is_root = chown(folder.path(), None, Some(12345)).is_ok();
        share(&file).unwrap();
        assert_eq!(mode(), if is_root { 0o640 } else { 0o600 });
    }

    #[test]
    fn a_table_of_any_name_is_taken() {
        assert_eq!(expression("public.outbox"), "public.outbox");
        for name in ["public.Out-box (new)", "a.$b,c", "ü.ö ä"] {
            assert!(
                Pattern::new(&expression(name)).unwrap().matches(name),
                "{name}"
            );
        }
    }
}
