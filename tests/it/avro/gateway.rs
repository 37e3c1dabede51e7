//! An HTTP server in front of the real registry. It imitates what that registry lacks without
//! Keycloak: authentication, a token endpoint, and the error pages of a proxy.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use openssl::ssl::SslAcceptor;

use crate::support::registry::Registry;

/// Takes the text of a request. `None` forwards it.
type Handler = dyn Fn(&str) -> Option<(u16, String)> + Send;

/// Returns the port.
pub(super) fn start(
    tls: Option<SslAcceptor>,
    handler: impl Fn(&str) -> Option<(u16, String)> + Send + 'static,
) -> u16 {
    start_for(Arc::new(Registry::shared().port.into()), tls, handler)
}

/// As [`start`], in front of the registry whose port is in `upstream` at the time.
pub(super) fn start_for(
    upstream: Arc<AtomicU16>,
    tls: Option<SslAcceptor>,
    handler: impl Fn(&str) -> Option<(u16, String)> + Send + 'static,
) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let registry = upstream.load(Ordering::SeqCst);
            // A client may hang up at any point.
            let _ = match &tls {
                Some(tls) => match tls.accept(&socket) {
                    Ok(stream) => serve(stream, registry, &handler),
                    // Closing with unread bytes would reset the connection before the client has the alert.
                    Err(_) => (socket.shutdown(Shutdown::Write))
                        .and_then(|()| io::copy(&mut &socket, &mut io::sink()).map(drop)),
                },
                None => serve(socket, registry, &handler),
            };
        }
    });
    port
}

fn serve(client: impl Read + Write, registry: u16, handler: &Handler) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        if reader.read_line(&mut request)? == 0 {
            return Ok(());
        }
    }
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    (&mut reader)
        .take(length.unwrap_or(0))
        .read_to_string(&mut request)?;
    let mut client = reader.into_inner();
    if let Some((status, body)) = handler(&request) {
        write!(
            client,
            "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?;
    } else {
        let mut upstream = TcpStream::connect(("127.0.0.1", registry))?;
        let request = request.replacen("\r\n", "\r\nconnection: close\r\n", 1);
        upstream.write_all(
            request
                .replace("\nauthorization:", "\nx-verified:")
                .as_bytes(),
        )?;
        io::copy(&mut upstream, &mut client)?;
    }
    client.flush()
}
