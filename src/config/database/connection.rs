//! How to reach a read model's Postgres: `connection.url`, as JDBC or as libpq writes it.

use std::net::Ipv6Addr;
use std::time::Duration;

use super::{driver, hosts, restrictions};
use crate::config::problem::Findings;
use crate::config::properties::SINK;
use crate::config::secret::Secret;
use crate::config::settings::{Setting, Settings, View};
use crate::config::validated::{Database, Host, SessionTarget, SslMode, Tls};
use crate::config::value;

const URL: &str = "connection.url";
const PORT: u16 = 5432;
const EXPECTED: &str = "jdbc:postgresql://host:port/database or postgresql://host:port/database is \
    expected";

const UNENCODED: &str =
    "an @ follows the host; in a password, database or parameter, write / as %2F and @ as %40";

/// Parameters whose value may contain an `@` that is not percent-encoded.
const FREE_TEXT: [&str; 13] = [
    "user",
    "password",
    "host",
    "dbname",
    "options",
    "currentSchema",
    "application_name",
    "ApplicationName",
    "sslcert",
    "sslkey",
    "sslpassword",
    "sslrootcert",
    "awsProfile",
];

/// Longest time of an attempt to connect, unless the URL says otherwise.
const CONNECT: Duration = Duration::from_secs(30);

/// Longest time of a statement, unless the URL says otherwise: what stands between us and the server may
/// have forgotten the connection, and still acknowledge what we send.
const ANSWER: Duration = Duration::from_secs(600);

/// Parameters of a URL's query that decide how its database is reached. Others tune a driver.
#[derive(Debug, Default)]
struct Url {
    /// Written for pgjdbc, not for libpq.
    jdbc: bool,
    hosts: Vec<Host>,
    dbname: Option<String>,
    query: Vec<(String, String)>,
}

impl Url {
    /// The last value given for the first of these names that has one.
    fn get(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| {
            let mut given = self.query.iter().rev();
            given
                .find(|(known, _)| known == name)
                .map(|(_, value)| &**value)
        })
    }
}

/// Reads `connection.*`.
pub(in crate::config) fn read(view: &View<'_>, findings: &mut Findings) -> Database {
    let url = view.required(URL, findings).unwrap_or_default();
    let url = parse(url.trim()).unwrap_or_else(|expected| {
        if view.optional(URL).is_some() {
            view.problem(URL, format!("is not valid: {expected}"), findings);
        }
        Url::default()
    });
    note_unknown(&url, view, findings);
    let user = view.optional("connection.username");
    let user = user.or_else(|| url.get(&["user"]).map(str::to_owned));
    if user.is_none() {
        view.problem("connection.username", "is required", findings);
    }
    let password = view.configured("connection.password");
    let password = password.or(url.get(&["password"])).map(str::to_owned);
    let user = user.unwrap_or_default();
    let seconds = |names: &[&str]| Some(Duration::from_secs(url.get(names)?.parse().ok()?));
    let connect_timeout = seconds(&["connect_timeout", "connectTimeout", "loginTimeout"]);
    let tls = tls(&url, view, findings);
    let requirements = restrictions::read(&tls, &|name| url.get(&[name]).map(str::to_owned))
        .unwrap_or_else(|(name, text)| {
            view.problem(URL, format!("is not valid: {name} {text}"), findings);
            Default::default()
        });
    Database {
        target: target(&url, view, findings),
        iam: driver::iam(false, &|name| url.get(&[name]).map(str::to_owned)),
        tls,
        dbname: url.dbname.clone().unwrap_or_else(|| user.clone()),
        hosts: url.hosts.clone(),
        user,
        password: password
            .filter(|password| !password.is_empty())
            .map(Secret::new),
        tcp_keepalive: true,
        initial_statements: settings(&url, view, findings),
        query_timeout: seconds(&["socketTimeout"]).unwrap_or(ANSWER),
        by_url: true,
        connect_timeout: connect_timeout
            .filter(|limit| !limit.is_zero())
            .unwrap_or(CONNECT),
        requirements,
    }
}

/// The statements that apply `options` and `currentSchema`.
fn settings(url: &Url, view: &View<'_>, findings: &mut Findings) -> Vec<String> {
    let text = url.get(&["options"]).unwrap_or_default();
    let mut settings = options(text).unwrap_or_else(|| {
        const SUPPORTED: &str = "only -c name=value and --name=value are supported";
        // A setting among them may restrict the session, as role does.
        if text
            .split([' ', '+'])
            .any(|word| word.starts_with("-c") || word.starts_with("--"))
        {
            view.problem(
                URL,
                format!("is not valid: in options, {SUPPORTED}"),
                findings,
            );
        } else {
            view.notice(URL, format!("options has no effect: {SUPPORTED}"), findings);
        }
        Vec::new()
    });
    settings.extend(
        url.get(&["currentSchema"])
            .map(|it| ("search_path".to_owned(), it.to_owned())),
    );
    settings
        .iter()
        .map(|(name, value)| Database::session_setting(name, value))
        .collect()
}

/// The settings in libpq's `options`: words divided by spaces, with backslash escapes.
fn options(text: &str) -> Option<Vec<(String, String)>> {
    // Java encodes a space as a plus sign, which a value such as Etc/GMT+9 also contains.
    let text = text.replace("-c+", "-c ").replace("+-", " -");
    let mut words = vec![String::new()];
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        match next {
            '\\' => words.last_mut()?.extend(chars.next()),
            _ if next.is_ascii_whitespace() => words.push(String::new()),
            _ => words.last_mut()?.push(next),
        }
    }
    let mut words = words.iter().filter(|word| !word.is_empty());
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("-c").or(word.strip_prefix("--"))? {
            "" => words.next()?,
            attached => attached,
        };
        let (name, value) = setting.split_once('=')?;
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    // The driver speaks only UTF-8.
    settings.retain(|(name, _)| !name.eq_ignore_ascii_case("client_encoding"));
    Some(settings)
}

/// The database at `url`, of which no file speaks yet. Where it names no user, `user` comes.
///
/// # Errors
/// What is wrong with the URL, as the rest of a sentence whose subject is the URL.
pub(crate) fn database_at(url: &str, user: &str) -> Result<Database, String> {
    let mut settings = Settings::new("");
    let mut put = |name: &str, value: &str| {
        settings.put(Setting::plain("", name.to_owned(), value.to_owned()));
    };
    put(URL, url);
    let parsed = parse(url.trim()).map_err(|expected| format!("is not valid: {expected}"))?;
    if parsed.get(&["user"]).is_none() {
        put("connection.username", user);
    }
    let mut findings = Findings::default();
    let database = read(&settings.view("", &SINK), &mut findings);
    match findings.problems.into_iter().next() {
        None if database.requirements.tls_version.is_some() => {
            Err("restricts the TLS version, for which a source has no property".to_owned())
        }
        None => Ok(Database {
            by_url: false,
            ..database
        }),
        Some(problem) => Err(problem.text),
    }
}

fn parse(text: &str) -> Result<Url, String> {
    let mut url = split(text)?;
    url.query.retain(|(name, value)| {
        !value.is_empty() || !["host", "port", "dbname"].contains(&&**name)
    });
    // Errors quote the user and the database.
    let values = url
        .query
        .iter()
        .filter(|(name, _)| !name.ends_with("password") && name != "options");
    let mut values = values.map(|(_, value)| value).chain(&url.dbname);
    if values.any(|value| value.to_ascii_lowercase().contains("password=")) {
        return Err("parameters start with ? and are separated by &".to_owned());
    }
    let port = url.get(&["port"]).map(value::port).transpose()?;
    let [host, dbname] = ["host", "dbname"].map(|name| url.get(&[name]).map(str::to_owned));
    if url.hosts.is_empty() {
        let name = host.as_deref().unwrap_or("localhost");
        url.hosts = vec![Host::new(name, port.unwrap_or(PORT))];
    }
    url.dbname = url.dbname.or_else(|| dbname.clone());
    // The drivers would prefer the parameter.
    let is_contradicted =
        |it: &Host| *it != Host::new(host.as_deref().unwrap_or(&it.name), port.unwrap_or(it.port));
    if url.hosts.iter().any(is_contradicted) || (dbname.is_some() && dbname != url.dbname) {
        return Err(
            "a host, port or dbname parameter differs from the part before the ?".to_owned(),
        );
    }
    Ok(url)
}

fn split(text: &str) -> Result<Url, String> {
    let (jdbc, rest) = match text
        .strip_prefix("jdbc:postgresql:")
        .or(text.strip_prefix("jdbc:aws-wrapper:postgresql:"))
    {
        Some(rest) => (true, rest),
        None => {
            let schemes = ["postgresql:", "postgres:"];
            let rest = schemes.iter().find_map(|scheme| text.strip_prefix(scheme));
            (false, rest.ok_or(EXPECTED)?)
        }
    };
    let (user_info, place) = split_user_info(rest);
    // Such an `@` ends a password that contains a slash, whose parts errors would quote as the host,
    // the port and the database.
    let is_stray = |at: &usize| *at >= rest.len() - place.len() && rest[..*at].contains(':');
    if user_info_ends(rest).any(|at| is_stray(&at)) && !has_plain_database(place) {
        return Err(UNENCODED.to_owned());
    }
    let (place, query) = place.split_once('?').unwrap_or((place, ""));
    let mut url = Url {
        jdbc,
        ..Url::default()
    };
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        url.query.push((decoded(name)?, decoded(value)?));
    }
    if !rest.starts_with("//") {
        // JDBC's `jdbc:postgresql:database`, on this machine.
        let dbname = place.trim_start_matches('/');
        if !jdbc || dbname.contains(['/', ':']) {
            return Err(EXPECTED.to_owned());
        }
        url.dbname = Some(decoded(dbname)?).filter(|name| !name.is_empty());
        return Ok(url);
    }
    let (place, dbname) = place.split_once('/').unwrap_or((place, ""));
    url.dbname = Some(decoded(dbname)?).filter(|name| !name.is_empty());
    if let Some(user_info) = user_info {
        let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
        // In front, since the query wins.
        for (name, value) in [("password", password), ("user", user)] {
            url.query.insert(0, (name.to_owned(), decoded(value)?));
        }
    }
    for host in place.split(',').filter(|host| !host.is_empty()) {
        // Before it is decoded: the folder of a socket has its port behind it, too.
        let (name, port) = hosts::host_and_port(host)?;
        let name = decoded(name)?;
        if !is_host(&name) {
            return Err(EXPECTED.to_owned());
        }
        url.hosts.push(Host::new(name, port.unwrap_or(PORT)));
    }
    Ok(url)
}

/// Whether `place` is valid hosts and a database name, as in `db:5432/a@b`, and the name cannot end
/// with a host and its port or database.
fn has_plain_database(place: &str) -> bool {
    let (place, query) = place.split_once('?').unwrap_or((place, ""));
    place.split_once('/').is_some_and(|(hosts, dbname)| {
        hosts
            .split(',')
            .all(|host| hosts::host_and_port(host).is_ok_and(|it| is_host(it.0)))
            && !dbname.contains(['/', ':'])
            && user_info_ends(&format!("?{query}")).next().is_none()
    })
}

/// Splits `//user:password@rest`. As in libpq, only a slash ends the search for the `@`, so a
/// password may contain `?`, `:` and `#`. Of several the last one counts, since no host contains one.
fn split_user_info(text: &str) -> (Option<&str>, &str) {
    let Some(text) = text.strip_prefix("//") else {
        return (None, text);
    };
    let authority = text.split('/').next().unwrap_or_default();
    match user_info_ends(authority).last() {
        Some(at) => (Some(&text[..at]), &text[at + 1..]),
        None => (None, text),
    }
}

/// The position of each `@` that is not in the value of a parameter, as in `//db?password=a@b`.
fn user_info_ends(text: &str) -> impl Iterator<Item = usize> {
    let is_free_text = |pair: &str| {
        pair.split_once('=')
            .is_some_and(|(name, _)| FREE_TEXT.contains(&name))
    };
    let mut start = 0;
    let mut in_query = false;
    let mut in_value = false;
    text.match_indices(['?', '&', '@'])
        .filter_map(move |(at, delimiter)| {
            in_value |= in_query && is_free_text(&text[start..at]);
            in_value &= delimiter != "&";
            in_query |= delimiter == "?";
            start = at + 1;
            (delimiter == "@" && !in_value).then_some(at)
        })
}

/// What follows the `?` of a database URL.
pub(crate) fn url_query(url: &str) -> Option<&str> {
    let (_, rest) = split_user_info(&url[url.find("//").unwrap_or(0)..]);
    rest.split_once('?').map(|(_, query)| query)
}

/// Errors quote the host, and anything else in its place may contain a password.
fn is_host(name: &str) -> bool {
    let address = name.split('%').next().unwrap_or_default();
    name.starts_with('/')
        || address.parse::<Ipv6Addr>().is_ok()
        || name
            .chars()
            .all(|c| c.is_alphanumeric() || "._-".contains(c))
}

/// Percent-decodes `text`. Like libpq, rejects a `%` that starts no escape.
fn decoded(text: &str) -> Result<String, String> {
    let bytes: Vec<u8> = percent_encoding::percent_decode_str(text).collect();
    // Each valid escape shortens the text by two bytes.
    if bytes.len() + 2 * text.matches('%').count() != text.len() {
        return Err("two hexadecimal digits are expected after each %".to_owned());
    }
    String::from_utf8(bytes).map_err(|_| "its percent-encoded bytes are not UTF-8".to_owned())
}

fn tls(url: &Url, view: &View<'_>, findings: &mut Findings) -> Tls {
    let get = |name: &str| url.get(&[name]).map(str::to_owned);
    let mut invalid = |text: &str| view.problem(URL, format!("is not valid: {text}"), findings);
    let ssl = match get("ssl").map(|word| word.to_ascii_lowercase()).as_deref() {
        None | Some("false") => false,
        Some("" | "true") => true,
        Some(_) => {
            invalid("ssl is true or false");
            true
        }
    };
    let factory = get("sslfactory").unwrap_or_default();
    let builtin = [
        "LibPQFactory",
        "jdbc4.LibPQFactory",
        "DefaultJavaSSLFactory",
        "NonValidatingFactory",
    ];
    let class = factory.strip_prefix("org.postgresql.ssl.");
    if !factory.is_empty() && !class.is_some_and(|class| builtin.contains(&class)) {
        invalid("sslfactory names a Java class that cannot be used; use sslmode and sslrootcert");
    }
    let mode = match get("sslmode").map(|word| SslMode::of_word(&word)) {
        None => driver::with_factory(driver::default_mode(ssl, &get), &get),
        // A factory never lowers an explicit mode.
        Some(Some(mode @ (SslMode::VerifyCa | SslMode::VerifyFull))) => mode,
        Some(Some(mode)) => driver::with_factory(mode, &get),
        Some(None) => {
            invalid("sslmode is one of disable, allow, prefer, require, verify-ca, verify-full");
            SslMode::VerifyFull
        }
    };
    let mut tls = driver::tls(mode, &get);
    // Unlike pgjdbc, libpq verifies the server as soon as it has CA certificates.
    if !url.jdbc && mode == SslMode::Require && tls.root_cert.as_ref().is_some_and(|it| it.exists())
    {
        tls.mode = SslMode::VerifyCa;
    }
    if tls.cert.is_some() != tls.key.is_some() {
        view.problem(URL, "needs sslcert and sslkey together", findings);
    }
    tls
}

/// Events are written, so of several hosts only one that takes writes will do.
fn target(url: &Url, view: &View<'_>, findings: &mut Findings) -> SessionTarget {
    match url.get(&["target_session_attrs", "targetServerType"]) {
        None if url.hosts.len() > 1 => SessionTarget::ReadWrite,
        None | Some("any") => SessionTarget::Any,
        Some("read-write") => SessionTarget::ReadWrite,
        Some("primary" | "master") => SessionTarget::Primary,
        Some(_) => {
            let text = "allows a standby, which is read-only; use primary";
            view.problem(URL, text, findings);
            SessionTarget::Primary
        }
    }
}

fn note_unknown(url: &Url, view: &View<'_>, findings: &mut Findings) {
    const KNOWN: &[&str] = &[
        "user",
        "password",
        "host",
        "port",
        "dbname",
        "sslcert",
        "sslkey",
        "currentSchema",
        "options",
        "connect_timeout",
        "connectTimeout",
        "loginTimeout",
        "socketTimeout",
        "sslpassword",
        "wrapperPlugins",
        "iamRegion",
        "iamHost",
        "iamDefaultPort",
        "awsProfile",
    ];
    let mut follows_password = false;
    for (name, value) in &url.query {
        follows_password |= name.to_ascii_lowercase().ends_with("password");
        if KNOWN.contains(&&**name) || restrictions::ENFORCED.contains(&&**name) {
            continue;
        }
        let objection = restrictions::of_ignored(name, value);
        // A name that nobody knows may be the rest of a password that contains an ampersand.
        let is_word = name.len() < 40 && name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
        let harmless = is_word && (objection.is_some() || !follows_password);
        let shown = if harmless {
            name
        } else {
            "a parameter of its query"
        };
        match objection {
            Some(text) => view.problem(URL, format!("is not valid: {shown} {text}"), findings),
            None => view.notice(
                URL,
                format!("{shown} has no effect: there is no JDBC driver"),
                findings,
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(text: &str) -> (Vec<String>, Option<String>) {
        let url = parse(text).unwrap();
        let hosts = url.hosts.iter().map(ToString::to_string);
        (hosts.collect(), url.dbname)
    }

    #[test]
    fn options_are_read_in_every_spelling() {
        let expected = [("TimeZone", "Etc/GMT+9"), ("search_path", "a, b")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        for text in [
            r"-c TimeZone=Etc/GMT+9  -c search_path=a,\ b",
            r"-cTimeZone=Etc/GMT+9 --search-path=a,\ b",
            r"-c+TimeZone=Etc/GMT+9+-c+search_path=a,\ b",
        ] {
            assert_eq!(options(text).unwrap(), expected, "{text}");
        }
        assert_eq!(options("endpoint=a"), None);
    }

    #[test]
    fn both_ways_to_write_a_url_are_read() {
        for (text, hosts, dbname) in [
            (
                "jdbc:postgresql://reports/library",
                vec!["reports:5432"],
                Some("library"),
            ),
            (
                "jdbc:postgresql:library",
                vec!["localhost:5432"],
                Some("library"),
            ),
            (
                "jdbc:postgresql://a:1,[::1]:2/l?ssl=true",
                vec!["a:1", "[::1]:2"],
                Some("l"),
            ),
            (
                "postgres://u:p%40@db/my%20db",
                vec!["db:5432"],
                Some("my db"),
            ),
            (
                "postgresql://%2Frun%2Fpg/l",
                vec!["/run/pg/.s.PGSQL.5432"],
                Some("l"),
            ),
            (
                "postgresql://%2Frun%2Fpg:1/l",
                vec!["/run/pg/.s.PGSQL.1"],
                Some("l"),
            ),
            (
                "postgresql:///l?host=/run/pg&port=1",
                vec!["/run/pg/.s.PGSQL.1"],
                Some("l"),
            ),
            ("postgresql://db", vec!["db:5432"], None),
        ] {
            let hosts = hosts.into_iter().map(str::to_owned).collect();
            assert_eq!(places(text), (hosts, dbname.map(str::to_owned)), "{text}");
        }
        for text in [
            "",
            "mysql://db/l",
            "jdbc:postgresql://db:x/l",
            "postgresql://a%zz/l",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn user_info_is_split_as_in_libpq() {
        for password in [
            "ab?cd",
            "a:b?x",
            "a#b",
            "a@b",
            "1?a=b&c",
            "a?sslmode=disable",
        ] {
            for rest in [
                "db/l",
                "db",
                "db?user=a@b",
                "db:5432/l?application_name=a@b",
            ] {
                let text = format!("postgresql://u:{password}@{rest}");
                assert_eq!(parse(&text).unwrap().get(&["password"]), Some(password));
                assert_eq!(places(&text).0, ["db:5432"], "{text}");
                assert_eq!(url_query(&text), rest.split_once('?').map(|it| it.1));
            }
        }
        for (text, name, value) in [
            ("postgresql://db:5432?password=a?b@c", "password", "a?b@c"),
            ("jdbc:postgresql://db:5432/l?user=a@b", "user", "a@b"),
            ("postgresql://a@b:p@db/l", "user", "a@b"),
        ] {
            assert_eq!(parse(text).unwrap().get(&[name]), Some(value));
            assert_eq!(places(text).0, ["db:5432"], "{text}");
        }
        for text in ["db/a@b", "db:5432/a@b", "u:p@db/a@b?user=c@d"] {
            assert_eq!(places(&format!("postgresql://{text}")).1.unwrap(), "a@b");
        }
        assert_eq!(parse("postgresql://u:a/b@db").unwrap_err(), UNENCODED);
        for text in ["postgresql://u:a:b/l", "postgresql://db&password=p"] {
            assert_eq!(parse(text).unwrap_err(), EXPECTED);
        }
    }

    #[test]
    fn a_password_is_read_whole_or_rejected() {
        let pieces = ["", "7", "Z", ":", "/", "?", "@", "#", "&", "=", ","];
        let mut passwords = vec![String::new()];
        for _ in 0..4 {
            let longer = |start: &String| pieces.map(|piece| format!("{start}{piece}"));
            passwords = passwords.iter().flat_map(longer).collect();
        }
        for password in passwords {
            for (scheme, rest) in [
                ("", "db:5432"),
                ("", "db:5432/l?ssl=true"),
                ("jdbc:", "db/l"),
            ] {
                let text = format!("{scheme}postgresql://u:{password}@{rest}");
                match parse(&text) {
                    Ok(url) => {
                        assert_eq!(url.get(&["password"]), Some(&*password), "{text}");
                        assert_eq!(url.hosts, [Host::new("db", PORT)], "{text}");
                    }
                    Err(error) => assert!(password.contains('/') && error == UNENCODED, "{text}"),
                }
            }
        }
    }

    #[test]
    fn a_login_may_stand_in_the_url_and_the_query_wins() {
        let url = parse("postgresql://me:a%3Ab@db/l?user=you").unwrap();
        assert_eq!(url.get(&["user"]), Some("you"));
        assert_eq!(url.get(&["password"]), Some("a:b"));
    }
}
