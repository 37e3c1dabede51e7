//! Postgres hosts, and which of several to connect to.

use std::fmt;
use std::net::SocketAddr;

/// One server of `database.hostname`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    /// Name or address, or the folder of a Unix socket (starts with `/`).
    pub(crate) name: String,
    /// Port.
    pub(crate) port: u16,
    /// Where the name led when an attempt began. All connections of the attempt go there: a name
    /// can lead to another server a moment later.
    pub(crate) address: Option<SocketAddr>,
}

impl Host {
    /// A server whose address is not known yet.
    pub(crate) fn new(name: impl Into<String>, port: u16) -> Self {
        Self {
            name: name.into(),
            port,
            address: None,
        }
    }

    /// Whether it is the folder of a Unix socket.
    pub(crate) fn is_socket(&self) -> bool {
        self.name.starts_with('/')
    }

    /// Whether a connection stays on this machine. The resolved address decides, not the name.
    pub(crate) fn is_local(&self) -> bool {
        match self.address {
            Some(address) => {
                let ip = address.ip().to_canonical();
                // The kernel connects `0.0.0.0` and `::` to loopback.
                ip.is_loopback() || ip.is_unspecified()
            }
            None => self.is_socket(),
        }
    }
}

/// `host:port`, `[host]:port` for an IPv6 address, or the path of the socket.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, port, .. } = self;
        if self.is_socket() {
            write!(f, "{name}/.s.PGSQL.{port}")
        } else if name.contains(':') {
            write!(f, "[{name}]:{port}")
        } else {
            write!(f, "{name}:{port}")
        }
    }
}

/// libpq's `target_session_attrs`: which of several servers will do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionTarget {
    /// The first that lets us in.
    Any,
    /// One that takes writes.
    ReadWrite,
    /// One that takes none.
    ReadOnly,
    /// One that is no standby.
    Primary,
    /// A standby.
    Standby,
    /// A standby, or else any.
    PreferStandby,
}

impl SessionTarget {
    /// libpq's word.
    pub(crate) fn word(self) -> &'static str {
        match self {
            SessionTarget::Any => "any",
            SessionTarget::ReadWrite => "read-write",
            SessionTarget::ReadOnly => "read-only",
            SessionTarget::Primary => "primary",
            SessionTarget::Standby => "standby",
            SessionTarget::PreferStandby => "prefer-standby",
        }
    }
}
