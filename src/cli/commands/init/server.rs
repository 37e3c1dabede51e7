//! Which database, and as whom: from options, from Postgres' own variables, or asked for.

use std::fmt::Write as _;
use std::path::PathBuf;

use super::InitRequest;
use super::dialogue::Dialogue;
use crate::common::decoding::check_variable;
use crate::common::error::Failure;
use crate::config::{Database, Host, Secret, database_at, url_query};
use crate::outbound::http_client::encode_component;
use crate::postgres::Session;

/// What the properties that messages name are called on the command line.
const WORDS: [(&str, &str); 7] = [
    ("database.port", "--port"),
    ("database.user", "--user"),
    (
        "database.password",
        "the password (PGPASSWORD or --password-env)",
    ),
    ("database.hostname", "--host"),
    ("database.dbname", "--dbname"),
    ("database.sslmode", "sslmode (in --url, or PGSSLMODE)"),
    (
        "database.sslrootcert",
        "sslrootcert (in --url, or PGSSLROOTCERT)",
    ),
];

/// How the connector will log in.
#[derive(Debug, Clone)]
pub(super) struct Login {
    pub(super) database: Database,
    /// The variable that the password came from; any other password has to be kept in a file.
    pub(super) variable: Option<String>,
}

const LOGIN_VARIABLES: [&str; 5] = ["PGHOST", "PGPORT", "PGDATABASE", "PGUSER", "PGPASSWORD"];

impl InitRequest {
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let mut variables = self.environment.iter();
        let found = variables.find(|(known, _)| known == name);
        found
            .map(|(_, value)| &**value)
            .filter(|value| !value.is_empty() && check_variable(name, value).is_ok())
    }

    /// Whether anything says which database is meant.
    pub(super) fn names_database(&self) -> bool {
        self.url.is_some()
            || self.host.is_some()
            || self.dbname.is_some()
            || ["PGHOST", "PGDATABASE"]
                .iter()
                .any(|name| self.variable(name).is_some())
    }

    /// `bootstrap.servers`, where something says it.
    pub(super) fn brokers(&self) -> Option<&str> {
        let given = self.bootstrap_servers.as_deref();
        given.or_else(|| self.variable("CONNECT_BOOTSTRAP_SERVERS"))
    }

    /// The database at `url`; without one it is where `psql` would go. Options win over both.
    fn database(&self, url: Option<&str>) -> Result<Database, Failure> {
        for (name, value) in &self.environment {
            let is_used = LOGIN_VARIABLES.contains(&name.as_str())
                || PSQL_VARIABLES.iter().any(|(variable, _)| variable == name)
                || self.password_env.as_ref() == Some(name);
            if is_used {
                check_variable(name, value).map_err(Failure::config)?;
            }
        }
        let user = self.variable("PGUSER").or_else(|| self.variable("USER"));
        let user = self.user.as_deref().or(user).unwrap_or("postgres");
        let secured = self.with_psql_variables(url.unwrap_or("postgresql://localhost"));
        let mut database = database_at(&secured, user)
            .map_err(|text| Failure::config(format!("the database's address {text}")))?;
        let of_psql = |name| self.variable(name).filter(|_| url.is_none());
        let port = of_psql("PGPORT").and_then(|port| port.parse().ok());
        for host in &mut database.hosts {
            if let Some(name) = self.host.as_deref().or(of_psql("PGHOST")) {
                name.clone_into(&mut host.name);
            }
            host.port = self.port.or(port).unwrap_or(host.port);
        }
        if let Some(dbname) = self.dbname.as_deref().or(of_psql("PGDATABASE")) {
            dbname.clone_into(&mut database.dbname);
        }
        if let Some(user) = &self.user {
            user.clone_into(&mut database.user);
        }
        Ok(database)
    }

    /// As in libpq, the variables apply to a URL that does not set their parameters. pgjdbc reads none.
    fn with_psql_variables(&self, url: &str) -> String {
        let mut url = url.trim().to_owned();
        for (variable, name) in PSQL_VARIABLES {
            let query = url_query(&url);
            let mut given = query.unwrap_or_default().split('&');
            let is_given = given.any(|it| {
                it.split('=').next() == Some(name) || (it, name) == ("ssl=true", "sslmode")
            });
            if let Some(value) = self.variable(variable)
                && !is_given
                && !url.starts_with("jdbc:")
            {
                let separator = if query.is_some() { '&' } else { '?' };
                let _ = write!(url, "{separator}{name}={}", encode_component(value));
            }
        }
        url
    }

    /// The database that is meant, without a password that only somebody could type.
    fn wanted(&self, dialogue: &mut Dialogue) -> Result<Database, Failure> {
        let guess = self.database(self.url.as_deref())?;
        if self.names_database() || !dialogue.asks() {
            return Ok(guess);
        }
        let shown = address(&guess, Some(&guess.user));
        let answer = dialogue.ask("Database (URL, or a name on this server)", &shown)?;
        if !answer.contains(':') {
            Ok(Database {
                dbname: answer,
                ..guess
            })
        } else if answer == shown {
            Ok(guess)
        } else {
            self.database(Some(&answer))
        }
    }

    fn login(&self, dialogue: &mut Dialogue) -> Result<Login, Failure> {
        let mut database = self.wanted(dialogue)?;
        let name = self.password_env.as_deref().unwrap_or("PGPASSWORD");
        let variable = self.variable(name).filter(|_| database.password.is_none());
        if let Some(password) = variable {
            database.password = Some(Secret::new(password));
        } else if self.password_env.is_some() && database.password.is_none() {
            return Err(Failure::config(format!("the variable {name} is not set")));
        } else if database.password.is_none() && !database.hosts.iter().all(Host::is_socket) {
            let question = format!("Password of {}", database.user);
            database.password = dialogue.password(&question)?.map(Secret::new);
        }
        Ok(Login {
            variable: variable.map(|_| name.to_owned()),
            database,
        })
    }

    async fn try_to_connect(&self, dialogue: &mut Dialogue) -> Result<(Session, Login), Failure> {
        let login = self.login(dialogue)?;
        let session = Session::open(&login.database, "init").await;
        Ok((session.map_err(|failure| failure.in_words(&WORDS))?, login))
    }

    /// A session with the database; where somebody answers, they may correct themselves.
    pub(super) async fn connect(
        &self,
        dialogue: &mut Dialogue,
    ) -> Result<(Session, Login), Failure> {
        loop {
            let before = dialogue.asked();
            let done = self.try_to_connect(dialogue).await;
            match done {
                Err(failure) if dialogue.asked() > before => dialogue.reject(&failure),
                done => return done,
            }
        }
    }
}

/// The database as libpq writes it, without a password.
pub(super) fn address(database: &Database, user: Option<&str>) -> String {
    let mut url = "postgresql://".to_owned();
    if let Some(user) = user {
        url.push_str(&encode_component(user));
        url.push('@');
    }
    let place = |host: &Host| {
        if host.name.contains(':') {
            host.to_string()
        } else {
            format!("{}:{}", encode_component(&host.name), host.port)
        }
    };
    let places: Vec<String> = database.hosts.iter().map(place).collect();
    let _ = write!(
        url,
        "{}/{}",
        places.join(","),
        encode_component(&database.dbname)
    );
    let tls = &database.tls;
    let text =
        |path: &Option<PathBuf>| Some(encode_component(&path.as_ref()?.display().to_string()));
    let parameters = [
        ("sslmode", tls.mode.word().map(str::to_owned)),
        ("sslrootcert", text(&tls.root_cert)),
        ("sslcert", text(&tls.cert)),
        ("sslkey", text(&tls.key)),
    ];
    let given = parameters
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let required = database.requirements.settings().into_iter();
    let required = required.map(|(name, value)| format!("{name}={}", encode_component(&value)));
    let given: Vec<String> = given.chain(required).collect();
    if !given.is_empty() {
        let _ = write!(url, "?{}", given.join("&"));
    }
    url
}

/// libpq's variables that secure a connection, and their parameters in a URL.
const PSQL_VARIABLES: [(&str, &str); 4] = [
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGREQUIREAUTH", "require_auth"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_leads_back_to_its_database() {
        for url in [
            "postgresql://me@db:5433/my%20db?sslmode=require",
            "postgresql://me@db:5432/shop?sslmode=prefer&sslrootcert=%2Fca.pem",
            "postgresql://me@%2Frun%2Fpg:5432/shop",
            "postgresql://me@[::1]:5432/shop",
            "postgresql://me@a:1,b:2/shop?sslmode=verify-full&sslrootcert=%2Fca.pem",
        ] {
            let database = database_at(url, "nobody").unwrap();
            assert_eq!(address(&database, Some(&database.user)), url);
        }
    }

    #[test]
    fn an_undecodable_password_in_the_url_is_an_error() {
        let url = "postgresql://me:planted%FF@db/shop";
        let error = InitRequest::default().database(Some(url)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the database's address is not valid: its percent-encoded bytes are not UTF-8"
        );
    }

    #[test]
    fn an_undecodable_password_variable_is_an_error() {
        for (name, is_used) in [("PGPASSWORD", true), ("OWN", true), ("PGDATA", false)] {
            let request = InitRequest {
                environment: vec![(name.to_owned(), "planted\0".to_owned())],
                password_env: Some("OWN".to_owned()),
                ..InitRequest::default()
            };
            let error = request.database(None).err().map(|error| error.to_string());
            let expected = format!("the variable {name} is not UTF-8; set it in UTF-8");
            assert_eq!(error, is_used.then_some(expected));
        }
    }

    #[test]
    fn the_database_is_where_psql_would_go_and_options_win() {
        let variables = [
            ("PGHOST", "db"),
            ("PGPORT", "5433"),
            ("PGUSER", "me"),
            ("PGDATABASE", "shop"),
        ];
        let variables = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let mut request = InitRequest {
            environment: variables.collect(),
            ..InitRequest::default()
        };
        let shown = |request: &InitRequest| {
            let database = request.database(request.url.as_deref()).unwrap();
            address(&database, Some(&database.user))
        };
        assert_eq!(shown(&request), "postgresql://me@db:5433/shop");
        request.port = Some(1);
        assert_eq!(shown(&request), "postgresql://me@db:1/shop");
        request.url = Some("postgresql://you@other/reports".to_owned());
        request.port = None;
        assert_eq!(shown(&request), "postgresql://you@other:5432/reports");
        request.url = Some("postgresql://you:a?b@other/reports".to_owned());
        let mode = ("PGSSLMODE".to_owned(), "require".to_owned());
        request.environment.push(mode);
        assert_eq!(
            shown(&request),
            "postgresql://you@other:5432/reports?sslmode=require"
        );
    }
}
