//! The address of a broker, as `bootstrap.servers` and librdkafka's messages write it.

use std::fmt;

const DEFAULT_PORT: u16 = 9092;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    /// Parses `[PROTOCOL://]host[:port][/]`. An IPv6 address needs brackets before a port.
    pub(crate) fn parse(entry: &str) -> Option<Self> {
        let server = entry.rsplit("://").next()?.split('/').next()?;
        let (host, port) = match server.rsplit_once(':') {
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
                (host, port.parse().ok()?)
            }
            _ => (server, DEFAULT_PORT),
        };
        let host = match host.trim_matches(['[', ']']) {
            "" => "localhost".to_owned(),
            host => host.to_owned(),
        };
        Some(Self { host, port })
    }

    /// Parses each entry of `bootstrap.servers`. An invalid entry is `None`.
    pub(crate) fn parse_list(servers: &str) -> impl Iterator<Item = Option<Self>> {
        servers
            .split(',')
            .flat_map(str::split_whitespace)
            .map(Self::parse)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(formatter, "[{host}]:{port}")
        } else {
            write!(formatter, "{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_servers_have_librdkafkas_forms() {
        for (entry, host, port) in [
            ("a:1", "a", 1),
            ("a", "a", 9092),
            ("SASL_SSL://a:1/", "a", 1),
            (":1", "localhost", 1),
            ("[::1]:1", "::1", 1),
            ("[::1]", "::1", 9092),
            ("fd00::1", "fd00::1", 9092),
        ] {
            let host = host.to_owned();
            assert_eq!(Address::parse(entry), Some(Address { host, port }));
        }
    }
}
