//! Lets a one-shot command fail without waiting for its timeout if no bootstrap server is listening.
//!
//! The evidence is librdkafka's own errors, so no additional connection is opened. A broker that accepts
//! a connection and then throttles or closes it is not unreachable.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};

use super::Address;

/// Unset in a process that runs connectors.
static ATTEMPTS: OnceLock<Mutex<Attempts>> = OnceLock::new();

/// The outcomes of the connection attempts of all clients.
#[derive(Debug, Default, Clone)]
struct Attempts {
    refused: BTreeSet<SocketAddr>,
    /// As `host:port`.
    unresolved: BTreeSet<String>,
    /// Values of `bootstrap.servers` that have led to a response. A later outage of these is retried.
    reached: BTreeSet<String>,
}

/// Makes the requests of this process fail after one try if all bootstrap servers are unreachable.
pub(crate) fn fail_fast_if_unreachable() {
    ATTEMPTS.get_or_init(Mutex::default);
}

fn attempts() -> Option<MutexGuard<'static, Attempts>> {
    ATTEMPTS.get().map(Mutex::lock)
}

pub(super) fn record_error(reason: &str) {
    if let Some(mut attempts) = attempts() {
        attempts.record_error(reason);
    }
}

pub(super) fn record_response(servers: &str) {
    if let Some(mut attempts) = attempts() {
        attempts.reached.insert(servers.to_owned());
    }
}

/// Why each of `servers` is unreachable. `None` if a request should be retried.
pub(super) fn causes(servers: &str) -> Option<String> {
    // A copy, so that the lock is not held during DNS lookups.
    let attempts = attempts()?.clone();
    attempts.causes(servers, |server| {
        Vec::from_iter(server.to_socket_addrs().into_iter().flatten())
    })
}

impl Attempts {
    fn record_error(&mut self, reason: &str) {
        let between = |start: &str, end: &str| Some(reason.split_once(start)?.1.split_once(end)?.0);
        let refused = between("#", " failed: Connection refused");
        let refused = refused.and_then(|address| address.parse::<SocketAddr>().ok());
        self.refused.extend(refused);
        let unresolved = between("Failed to resolve '", "'");
        self.unresolved.extend(unresolved.map(str::to_owned));
    }

    fn causes(&self, servers: &str, resolve: impl Fn(&str) -> Vec<SocketAddr>) -> Option<String> {
        if self.reached.contains(servers) {
            return None;
        }
        let cause = |address: Option<Address>| {
            let server = address?.to_string();
            if self.unresolved.contains(&server) {
                return Some(format!("{server}: the host name does not resolve"));
            }
            // Without any refusal, the lookup is unnecessary.
            self.refused.first()?;
            let mut addresses = resolve(&server);
            // librdkafka skips the IPv6 addresses of a name on a host without IPv6.
            if addresses.iter().any(SocketAddr::is_ipv4) {
                addresses.retain(SocketAddr::is_ipv4);
            }
            (!addresses.is_empty() && addresses.iter().all(|it| self.refused.contains(it)))
                .then(|| format!("{server}: Connection refused"))
        };
        let causes: Vec<String> = Address::parse_list(servers)
            .map(cause)
            .collect::<Option<_>>()?;
        (!causes.is_empty()).then(|| causes.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_fails_early_only_if_every_address_of_every_server_is_unreachable() {
        let mut attempts = Attempts::default();
        for reason in [
            "a:1/bootstrap: Connect to ipv4#10.0.0.1:1 failed: Connection refused (after 0ms in state CONNECT)",
            "ssl://a:9092/bootstrap: Connect to ipv4#10.0.0.1:9092 failed: Connection refused",
            "[::1]:1/bootstrap: Connect to ipv6#[::1]:1 failed: Connection refused",
            "typo:1/bootstrap: Failed to resolve 'typo:1': Name or service not known",
            "b:1/bootstrap: SASL authentication error: Too many connects",
            "b:1/bootstrap: Connect to ipv4#10.0.0.2:1 failed: Connection reset by peer",
        ] {
            attempts.record_error(reason);
        }
        attempts.reached.insert("a:1,a:1".to_owned());
        let resolve = |server: &str| -> Vec<SocketAddr> {
            let addresses = match server {
                "a:1" => "10.0.0.1:1 [::2]:1",
                "a:9092" => "10.0.0.1:9092",
                "b:1" => "10.0.0.2:1 [::1]:1",
                "both:1" => "10.0.0.1:1 10.0.0.2:1",
                literal => literal,
            };
            addresses.split(' ').flat_map(str::parse).collect()
        };
        for (servers, expected) in [
            ("a:1", Some("a:1: Connection refused")),
            ("SSL://a", Some("a:9092: Connection refused")),
            (
                "[::1]:1, typo:1",
                Some("[::1]:1: Connection refused, typo:1: the host name does not resolve"),
            ),
            ("a:1,b:1", None),
            ("typo:1,untried:1", None),
            ("both:1", None),
            ("a:1,a:1", None),
            ("", None),
        ] {
            let causes = attempts.causes(servers, resolve);
            assert_eq!(causes.as_deref(), expected, "{servers}");
        }
    }
}
