//! Explains failed connections to the addresses that brokers advertise. A stopped broker looks the same as a wrong
//! `advertised.listeners`, so the messages name both.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::metadata::Metadata;

use super::Address;

pub(super) const SETTING: &str = "advertised.listeners";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// For each value of `bootstrap.servers`, the advertised addresses while none of them has responded. An address that
/// drops packets causes no client error before a request times out.
static UNCONFIRMED: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());

pub(crate) fn hint(addresses: &str) -> String {
    format!(
        "the cluster advertises {addresses}: either the broker is down, or its {SETTING} is not \
         reachable from this host"
    )
}

/// The user has chosen such an address, so the broker's setting is not at fault.
fn is_bootstrap(address: &str, servers: &str) -> bool {
    Address::parse_list(servers)
        .flatten()
        .any(|server| server.to_string() == address)
}

/// Appends the hint to librdkafka's error, if that is a failed connection to an advertised address.
pub(super) fn explain<'a>(reason: &'a str, servers: &str) -> Cow<'a, str> {
    const FAILURES: [&str; 3] = ["Connect to ", "Failed to connect", "Failed to resolve"];
    let address = || {
        let (connection, text) = reason.split_once(": ")?;
        let (address, broker) = connection.rsplit("://").next()?.rsplit_once('/')?;
        let is_failure = FAILURES.iter().any(|start| text.starts_with(start));
        (is_failure && broker.parse::<u32>().is_ok() && !is_bootstrap(address, servers))
            .then_some(address)
    };
    address().map_or(reason.into(), |it| format!("{reason}; {}", hint(it)).into())
}

/// The advertised addresses, except bootstrap servers and the broker that has responded.
pub(super) fn untried(metadata: &Metadata, servers: &str) -> Vec<String> {
    let brokers = metadata.brokers().iter();
    let others = brokers.filter(|broker| broker.id() != metadata.orig_broker_id());
    let addresses = others.filter_map(|broker| {
        let address = Address {
            host: broker.host().to_owned(),
            port: broker.port().try_into().ok()?,
        };
        Some(address.to_string())
    });
    addresses.filter(|it| !is_bootstrap(it, servers)).collect()
}

pub(super) fn record_response(metadata: &Metadata, servers: &str) {
    let addresses = untried(metadata, servers);
    if !addresses.is_empty() && addresses.len() == metadata.brokers().len() {
        UNCONFIRMED.lock().insert(servers.to_owned(), addresses);
    } else {
        UNCONFIRMED.lock().remove(servers);
    }
}

/// The hint for a timeout, if only a bootstrap server has responded.
pub(super) fn timeout_hint(servers: &str) -> Option<String> {
    Some(hint(&UNCONFIRMED.lock().get(servers)?.join(", ")))
}

/// Those of `addresses` that accept no TCP connection. Blocks.
pub(super) fn unreachable(addresses: &[String]) -> Vec<String> {
    let accepts = |address: &str| {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        resolved.any(|it| TcpStream::connect_timeout(&it, CONNECT_TIMEOUT).is_ok())
    };
    std::thread::scope(|scope| {
        let tries: Vec<_> = addresses
            .iter()
            .map(|it| scope.spawn(move || (!accepts(it)).then(|| it.clone())))
            .collect();
        tries.into_iter().filter_map(|it| it.join().ok()?).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_connection_to_an_advertised_address_gets_the_hint() {
        let refused = "Connect to ipv4#10.0.0.1:1 failed: Connection refused";
        for (connection, text, address) in [
            ("b:1/1", refused, Some("b:1")),
            ("ssl://b:1/0", "Failed to resolve 'b:1'", Some("b:1")),
            ("ssl://a:1/1", refused, None),
            ("d:9092/1", refused, None),
            ("b:1/bootstrap", refused, None),
            ("GroupCoordinator: b:1", refused, None),
            ("b:1/1", "SASL authentication error", None),
        ] {
            let reason = format!("{connection}: {text}");
            let expected = address.map_or(reason.clone(), |it| format!("{reason}; {}", hint(it)));
            assert_eq!(explain(&reason, "c:1, SSL://a:1,d"), expected);
        }
    }
}
