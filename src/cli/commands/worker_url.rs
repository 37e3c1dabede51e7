//! Where commands reach the running walpost.

use std::net::IpAddr;

use crate::common::decoding::{check_variable, variable_text};
use crate::common::error::Failure;
use crate::config::{Listener, Worker, Writers};

/// The URL on the command line, or else in `WALPOST_URL`.
pub(super) fn named(argument: Option<&str>) -> Result<Option<String>, Failure> {
    if let Some(url) = argument {
        return Ok(Some(url.to_owned()));
    }
    let url = variable_text(std::env::var_os("WALPOST_URL").unwrap_or_default());
    check_variable("WALPOST_URL", &url).map_err(Failure::config)?;
    Ok((!url.is_empty()).then_some(url))
}

/// For a command that reads no configuration.
pub(super) fn or_default(argument: Option<&str>) -> Result<String, Failure> {
    Ok(named(argument)?.unwrap_or_else(|| "http://localhost:8083".to_owned()))
}

/// Fails if no URL is named and no listener has a fixed port.
pub(super) fn or_listener(argument: Option<&str>, worker: &Worker) -> Result<String, Failure> {
    let all_accept_writes = worker.writers == Writers::All || worker.login.is_some();
    named(argument)?
        .or_else(|| local_url(&worker.listeners, all_accept_writes))
        .ok_or_else(no_fixed_port)
}

pub(super) fn no_fixed_port() -> Failure {
    Failure::config("listeners is empty, or has no fixed port; name the running walpost with --url")
}

/// The address of a process that runs with these listeners on this machine.
pub(super) fn local_url(listeners: &[Listener], all_accept_writes: bool) -> Option<String> {
    let is_read_only = |it: &Listener| !all_accept_writes && !is_loopback(&it.host);
    let fixed = listeners.iter().filter(|it| it.port != 0);
    let listener = fixed.min_by_key(|it| (is_read_only(it), it.tls))?;
    let scheme = if listener.tls { "https" } else { "http" };
    let host = match listener.host.as_str() {
        "" | "0.0.0.0" | "::" => "localhost".to_owned(),
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    Some(format!("{scheme}://{host}:{}", listener.port))
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(listeners: &[(&str, u16, bool)], all_accept_writes: bool) -> Option<String> {
        let listeners = listeners.iter().map(|&(host, port, tls)| Listener {
            host: host.to_owned(),
            port,
            tls,
        });
        local_url(&Vec::from_iter(listeners), all_accept_writes)
    }

    #[test]
    fn the_default_url_prefers_a_listener_without_tls() {
        let listeners = [("localhost", 1, true), ("", 2, false)];
        assert_eq!(url(&listeners, true).unwrap(), "http://localhost:2");
        assert_eq!(url(&[("a", 0, false)], true), None);
    }

    #[test]
    fn the_default_url_avoids_a_read_only_listener() {
        for (host, tls, expected) in [
            ("127.0.0.1", false, "http://127.0.0.1:2"),
            ("localhost", false, "http://localhost:2"),
            ("::1", true, "https://[::1]:2"),
            ("a", false, "http://localhost:1"),
        ] {
            let listeners = [("", 1, false), (host, 2, tls)];
            assert_eq!(url(&listeners, false).unwrap(), expected);
        }
    }
}
