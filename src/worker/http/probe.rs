//! A health check from the command line, for images that have no shell and no `curl`.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, StatusCode};

use crate::common::error::Failure;
use crate::outbound::http_client::HttpClient;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Requests `url` (`http://host:port/path`) and succeeds on status 200 only.
///
/// # Errors
/// `Config`: the URL is not of that form. `Retriable`: no response, or another status.
pub(crate) fn probe(url: &str) -> Result<(), Failure> {
    let request = Request::get(url).body(Bytes::new()).ok();
    let request =
        request.filter(|request| url.starts_with("http://") && request.uri().port().is_some());
    let outcome = match request {
        // The caller may be inside a runtime, where no other can be started.
        Some(request) => std::thread::spawn(|| check(request))
            .join()
            .unwrap_or_else(|_| Err(Failure::internal("the request panicked"))),
        None => Err(Failure::config(
            "use a URL like http://127.0.0.1:8083/health/live",
        )),
    };
    outcome.map_err(|failure| failure.within(&format!("probe {url}")))
}

fn check(request: Request<Bytes>) -> Result<(), Failure> {
    let client = HttpClient::for_walpost(TIMEOUT)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal("start the runtime").caused_by(error))?;
    match runtime.block_on(client.send(request))?.status() {
        StatusCode::OK => Ok(()),
        status => Err(Failure::retriable(format!("HTTP status {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;
    use crate::common::error::Class;

    /// Starts a server that responds to one request with `status`, and returns its URL.
    fn answering(status: &'static str) -> String {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let url = format!("http://{}/health/live", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                stream.read_exact(&mut byte).unwrap();
                request.extend(byte);
            }
            assert!(request.starts_with(b"GET /health/live HTTP/1.1\r\n"));
            let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(answer.as_bytes()).unwrap();
        });
        url
    }

    #[test]
    fn only_200_is_good() {
        probe(&answering("200 OK")).unwrap();
        let error = probe(&answering("503 Service Unavailable")).unwrap_err();
        assert!(error.to_string().contains("503"), "{error}");
    }

    #[test]
    fn nobody_there_is_an_error() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let error = probe(&format!("http://{address}/")).unwrap_err();
        assert_eq!(error.class(), Class::Retriable);
    }

    #[test]
    fn a_url_of_another_form_is_refused_before_anything_is_opened() {
        for url in [
            "",
            "localhost:8083",
            "https://localhost:8083/",
            "http://localhost/",
            "http://:8083/",
            "http://localhost:80830/",
            "http://localhost:8083/ HTTP/1.1\r\nX: y",
        ] {
            assert_eq!(probe(url).unwrap_err().class(), Class::Config, "{url:?}");
        }
    }
}
