//! A minimal HTTP/1.1 client without pooling, redirects or retries. A client library that retries
//! requests would hide the failures that the tests count.

use std::fmt;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// A larger response is treated as an error.
const RESPONSE_LEN_MAX: usize = aegis_updates_model::base::limits::BACKUP_SIZE_MAX;

/// The reason that a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The connection could not be established, so nothing was sent.
    Connect {
        to: String,
        why: String,
    },
    /// The connection broke or the response was invalid. The request may have been sent.
    Exchange {
        to: String,
        why: String,
    },
    Timeout {
        to: String,
        after_ms: u64,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect { to, why } => write!(f, "failed to connect to {to}: {why}"),
            Self::Exchange { to, why } => write!(f, "the request to {to} failed: {why}"),
            Self::Timeout { to, after_ms } => {
                write!(f, "{to} did not respond within {after_ms} ms")
            }
        }
    }
}

impl std::error::Error for Error {}

/// One HTTP connection. Dropping it closes the socket, even while a response is pending.
#[derive(Debug)]
pub struct Connection {
    /// The server's `host:port`.
    to: String,
    sender: SendRequest<Full<Bytes>>,
    /// The task that performs the connection's I/O.
    driver: JoinHandle<()>,
}

impl Connection {
    pub async fn connect(to: &str, timeout: Duration) -> Result<Self, Error> {
        with_timeout(to, timeout, Self::connect_unbounded(to)).await
    }

    /// Returns false if the peer is known to have closed the connection. A close may still be in
    /// transit when this returns true.
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends one request and reads the whole response. Discard the connection after an error.
    pub async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, Error> {
        let to = self.to.clone();
        with_timeout(&to, timeout, self.send_unbounded(request)).await
    }

    async fn connect_unbounded(to: &str) -> Result<Self, Error> {
        let failed = |why: String| Error::Connect {
            to: to.to_owned(),
            why,
        };
        let stream = TcpStream::connect(to)
            .await
            .map_err(|error| failed(error.to_string()))?;
        // Requests and responses are small, so Nagle's algorithm would only add latency.
        stream
            .set_nodelay(true)
            .map_err(|error| failed(error.to_string()))?;
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|error| failed(describe_error(&error)))?;
        let driver = tokio::spawn(async move {
            // Any error is also returned to the caller that awaits a response.
            let _ = connection.await;
        });
        Ok(Self {
            to: to.to_owned(),
            sender,
            driver,
        })
    }

    async fn send_unbounded(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, Error> {
        let request_error = |why: String| Error::Exchange {
            to: self.to.clone(),
            why,
        };
        self.sender
            .ready()
            .await
            .map_err(|error| request_error(describe_error(&error)))?;
        let response = self
            .sender
            .send_request(request)
            .await
            .map_err(|error| request_error(describe_error(&error)))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_LEN_MAX)
            .collect()
            .await
            .map_err(|error| request_error(error.to_string()))?
            .to_bytes();
        Ok(Response::from_parts(head, body))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Sends a GET on a new connection.
pub async fn get(to: &str, path: &str, timeout: Duration) -> Result<(StatusCode, Bytes), Error> {
    let request = Request::get(path)
        .header("host", to)
        .header("connection", "close")
        .body(Full::default())
        .map_err(|error| Error::Exchange {
            to: to.to_owned(),
            why: error.to_string(),
        })?;
    let exchange = async {
        let mut connection = Connection::connect_unbounded(to).await?;
        connection.send_unbounded(request).await
    };
    let response = with_timeout(to, timeout, exchange).await?;
    Ok((response.status(), response.into_body()))
}

async fn with_timeout<T>(
    to: &str,
    timeout: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(timeout, work)
        .await
        .unwrap_or_else(|_| {
            Err(Error::Timeout {
                to: to.to_owned(),
                after_ms: timeout.as_millis() as u64,
            })
        })
}

/// Formats a hyper error with its source, which holds the useful detail such as "connection reset".
fn describe_error(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
