//! Sends the HTTP requests with which `adopt` examines a database on this host. They use no proxy and
//! follow no redirect, because only that database's own response describes it. All functions block.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aegis_updates_http_client::{TlsTrust, builder, root_cause};
use reqwest::header::HOST;
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode};

const BODY_SIZE_MAX: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Runtime(io::Error),
    #[error("{}", root_cause(.0))]
    Request(reqwest::Error),
    #[error("the response exceeds the limit of {} MiB", BODY_SIZE_MAX >> 20)]
    TooLarge,
}

/// Runs `requests` with a new client. `timeout` limits each request.
pub(super) fn with_client<T: Send>(
    trust: TlsTrust,
    timeout: Duration,
    requests: impl AsyncFnOnce(Client) -> Result<T, Error> + Send,
) -> Result<T, Error> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(Error::Runtime)?;
        let client = builder(trust).redirect(Policy::none()).timeout(timeout);
        runtime.block_on(requests(client.build().map_err(Error::Request)?))
    };
    // A runtime cannot start on a thread that already runs one.
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Sends a request without TLS or a login, and returns the response's status and body.
pub(super) fn get(
    address: SocketAddr,
    path: &str,
    timeout: Duration,
) -> Result<(StatusCode, Vec<u8>), Error> {
    with_client(TlsTrust::NoCertificates, timeout, async |client| {
        let request = client.get(format!("http://{address}{path}"));
        let response = request.header(HOST, "localhost").send().await;
        let mut response = response.map_err(Error::Request)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(Error::Request)? {
            body.extend_from_slice(&chunk);
            if body.len() > BODY_SIZE_MAX {
                return Err(Error::TooLarge);
            }
        }
        Ok((response.status(), body))
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    /// Requests a path from a server that sends `response` once.
    fn get_from(response: &str) -> Result<(StatusCode, Vec<u8>), Error> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let response = format!("HTTP/1.1 {response}");
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
            lines.find(String::is_empty);
            let _ = stream.write_all(response.as_bytes());
        });
        get(address, "/health", Duration::from_secs(10))
    }

    #[test]
    fn body_is_whole_and_limited() {
        let chunked = "200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n[]\r\n0\r\n\r\n";
        assert_eq!(get_from(chunked).unwrap().1, b"[]");
        get_from("200 OK\r\ncontent-length: 3\r\n\r\n[]").unwrap_err();
        let large = format!("200 OK\r\n\r\n{}", " ".repeat(BODY_SIZE_MAX + 1));
        assert!(matches!(get_from(&large), Err(Error::TooLarge)));
    }

    #[test]
    fn redirect_is_not_followed() {
        let (status, _) = get_from("302 Found\r\nlocation: /other\r\n\r\n").unwrap();
        assert_eq!(status, StatusCode::FOUND);
    }

    #[test]
    fn proxy_variables_are_ignored() {
        // This proxy never responds, so a request through it would time out.
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", proxy.local_addr().unwrap());
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("adopt::http::tests::redirect_is_not_followed")
            .envs([("HTTP_PROXY", url.as_str()), ("NO_PROXY", "")])
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains("ok. 1 passed"), "{stdout}");
    }
}
