//! Enforces `channel_binding`, `require_auth` and the default of `sslmode` on the server's authentication
//! requests, before the client answers them with a password.
//!
//! tokio-postgres has no hook for `require_auth`, so the server's messages are checked on their way
//! to it.

use std::future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use postgres_protocol::authentication::sasl::SCRAM_SHA_256_PLUS;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

use super::socket::{Opened, Stream};
use super::tls::offer_mode;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{Database, Requirements, SslMode};

/// The server does not authenticate as the configuration requires.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("{0}")]
    Requirement(String),
    #[error("the server asks for a cleartext password on an unencrypted connection")]
    CleartextPassword,
}

impl Violation {
    pub(super) fn failure(&self, db: &Database, attempt: &str) -> Failure {
        let failure = Failure::config(attempt)
            .coded(LogCode::PostgresAuthenticationFailed)
            .about_access()
            .caused_by(self.clone());
        if *self != Self::CleartextPassword {
            return failure;
        }
        let failure = failure.detail(
            "The password was not sent. Let the server accept TLS from this client, or use \
             scram-sha-256 in pg_hba.conf.",
        );
        let purpose = "To send the password unencrypted instead";
        offer_mode(failure, &db.tls, purpose, "prefer")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Start,
    Password,
    Scram,
    ScramFinished,
    Authenticated,
}

/// Follows the messages of one login.
#[derive(Debug)]
pub(super) struct AuthCheck {
    required: Requirements,
    /// The connection has channel binding data, which both of our clients use if the server offers to.
    can_bind: bool,
    /// A cleartext password would cross the network unencrypted, and no `sslmode` allows that.
    rejects_cleartext: bool,
    stage: Stage,
}

impl AuthCheck {
    pub(super) fn new(db: &Database, opened: &Opened) -> Self {
        let is_exposed = matches!(opened.stream, Stream::Tcp(_)) && !opened.host.is_local();
        Self {
            required: db.requirements.clone(),
            can_bind: opened.end_point.is_some(),
            rejects_cleartext: is_exposed && db.tls.mode == SslMode::Unset,
            stage: Stage::Start,
        }
    }

    /// Checks the server's next message.
    pub(super) fn message(&mut self, tag: u8, body: &[u8]) -> Result<(), Violation> {
        if self.stage == Stage::Authenticated && tag == b'R' {
            let text = "the server asks for authentication a second time";
            return Err(Violation::Requirement(text.to_owned()));
        }
        if self.stage == Stage::Authenticated || matches!(tag, b'E' | b'N' | b'v') {
            return Ok(());
        }
        let request = body.split_first_chunk().filter(|_| tag == b'R');
        let request = request.map(|(code, rest)| (u32::from_be_bytes(*code), rest));
        // The codes of AuthenticationOk, CleartextPassword, MD5Password, SASL, SASLContinue, SASLFinal.
        self.stage = match (self.stage, request) {
            (_, Some((3, _))) if self.rejects_cleartext => {
                return Err(Violation::CleartextPassword);
            }
            (Stage::Start, Some((0, _))) => self.allow("none", false, Stage::Authenticated)?,
            (Stage::Start, Some((3, _))) => self.allow("password", false, Stage::Password)?,
            (Stage::Start, Some((5, _))) => self.allow("md5", false, Stage::Password)?,
            (Stage::Start, Some((10, mechanisms))) => {
                let mut offered = mechanisms.split(|byte| *byte == 0);
                let binds =
                    self.can_bind && offered.any(|name| name == SCRAM_SHA_256_PLUS.as_bytes());
                self.allow("scram-sha-256", binds, Stage::Scram)?
            }
            (Stage::Scram, Some((11, _))) => Stage::Scram,
            (Stage::Scram, Some((12, _))) => Stage::ScramFinished,
            (Stage::Password | Stage::ScramFinished, Some((0, _))) => Stage::Authenticated,
            // The client itself rejects other methods, and servers that are not Postgres.
            (stage, Some((2 | 6..=9, _))) => stage,
            (stage, _) if self.required == Requirements::default() => stage,
            _ => {
                let text = "the server did not complete the authentication";
                return Err(Violation::Requirement(text.to_owned()));
            }
        };
        Ok(())
    }

    fn allow(&self, method: &str, binds: bool, next: Stage) -> Result<Stage, Violation> {
        if !self.required.allows(method) {
            return Err(Violation::Requirement(format!(
                "the server's authentication method is {method}, which require_auth (requireAuth) does \
                 not allow"
            )));
        }
        if self.required.channel_binding && !binds {
            return Err(Violation::Requirement(format!(
                "channel binding is required, but the server's authentication method is {method} \
                 without it; it needs TLS and SCRAM-SHA-256"
            )));
        }
        Ok(next)
    }
}

/// The stream that tokio-postgres gets. It applies an [`AuthCheck`] to what the driver reads, since that has no hook
/// for it, and it has the channel binding.
pub(super) struct DriverStream<S> {
    stream: S,
    /// `None` if there is nothing left to check.
    check: Option<AuthCheck>,
    /// The start of an incomplete message.
    pending: Vec<u8>,
    /// Set by [`ReadyTls`].
    end_point: Option<Vec<u8>>,
}

impl<S> DriverStream<S> {
    pub(super) fn new(stream: S, check: Option<AuthCheck>) -> Self {
        Self {
            stream,
            check: check.filter(|check| {
                check.rejects_cleartext || check.required != Requirements::default()
            }),
            pending: Vec::new(),
            end_point: None,
        }
    }

    fn inspect(&mut self, received: &[u8]) -> Result<(), Violation> {
        let Some(check) = &mut self.check else {
            return Ok(());
        };
        self.pending.extend(received);
        while check.stage != Stage::Authenticated
            && let Some((&[tag, length @ ..], rest)) = self.pending.split_first_chunk::<5>()
            && let Some(body) = rest.get(..(u32::from_be_bytes(length) as usize).saturating_sub(4))
        {
            check.message(tag, body)?;
            let end = 5 + body.len();
            self.pending.drain(..end);
        }
        if check.stage == Stage::Authenticated {
            self.check = None;
            self.pending = Vec::new();
        }
        Ok(())
    }
}

/// Hands the driver a stream that is already encrypted.
pub(super) struct ReadyTls {
    pub(super) end_point: Option<Vec<u8>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsConnect<DriverStream<S>> for ReadyTls {
    type Stream = DriverStream<S>;
    type Error = io::Error;
    type Future = future::Ready<io::Result<Self::Stream>>;

    fn connect(self, mut stream: DriverStream<S>) -> Self::Future {
        stream.end_point = self.end_point;
        future::ready(Ok(stream))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream for DriverStream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        match &self.end_point {
            Some(end_point) => ChannelBinding::tls_server_end_point(end_point.clone()),
            None => ChannelBinding::none(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DriverStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        let inspected = this.inspect(&buffer.filled()[before..]);
        if inspected.is_err() {
            buffer.set_filled(before);
        }
        Poll::Ready(inspected.map_err(io::Error::other))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DriverStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn binding_required() -> DriverStream<()> {
        let url = "postgresql://db/l?channel_binding=require";
        let db = crate::config::database_at(url, "u").unwrap();
        let check = AuthCheck {
            required: db.requirements,
            can_bind: true,
            rejects_cleartext: false,
            stage: Stage::Start,
        };
        DriverStream::new((), Some(check))
    }

    /// The replication connection answers every request that passes the check, in whatever order.
    #[test]
    fn no_earlier_request_lets_one_for_a_cleartext_password_pass() {
        for earlier in [&[][..], &[0], &[5], &[5, 0], &[10], &[10, 11, 12, 0]] {
            let mut check = AuthCheck {
                required: Requirements::default(),
                can_bind: false,
                rejects_cleartext: true,
                stage: Stage::Start,
            };
            for code in earlier {
                check.message(b'R', &u32::to_be_bytes(*code)).unwrap();
            }
            let outcome = check.message(b'R', &3_u32.to_be_bytes());
            assert!(outcome.is_err(), "{earlier:?}");
        }
    }

    proptest! {
        /// A real server cannot be made to skip a step. Code 13 stands for ReadyForQuery.
        #[test]
        fn only_a_complete_bound_exchange_authenticates_however_it_is_split(
            codes in prop::collection::vec(prop::sample::select(vec![0_u32, 3, 5, 10, 11, 12, 13]), 0..4),
            prefix in 0_usize..4,
            size in 1_usize..40,
        ) {
            let codes = [&[10, 11, 12][..prefix], &codes].concat();
            let mut bytes = Vec::new();
            for code in &codes {
                bytes.push(if *code == 13 { b'Z' } else { b'R' });
                bytes.extend([&28_u32.to_be_bytes()[..], &code.to_be_bytes(), b"SCRAM-SHA-256-PLUS\0\0"].concat());
            }
            let mut checked = binding_required();
            let outcome = bytes.chunks(size).try_for_each(|chunk| checked.inspect(chunk));
            let continued = codes.iter().skip(1).take_while(|code| **code == 11).count();
            let is_complete = codes.first() == Some(&10) && codes[1 + continued..].starts_with(&[12, 0]);
            prop_assert_eq!(checked.check.is_none(), is_complete);
            prop_assert!(is_complete || outcome.is_err() || !codes.contains(&0) && !codes.contains(&13));
        }
    }
}
