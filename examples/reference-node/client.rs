//! A minimal HTTP client with which the reference node calls its peers. It uses one connection per
//! request.

use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;

/// The largest response is a join's list of nodes, and a megabyte holds thousands.
const RESPONSE_LEN_MAX: usize = 1024 * 1024;

/// Posts `body` and returns the JSON response. Any status other than 2xx is an error.
pub async fn post(
    address: &str,
    path: &str,
    body: &Value,
    timeout: Duration,
) -> Result<Value, String> {
    tokio::time::timeout(timeout, exchange(address, path, body))
        .await
        .map_err(|_| format!("no response within {} ms", timeout.as_millis()))?
}

async fn exchange(address: &str, path: &str, body: &Value) -> Result<Value, String> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(|source| source.to_string())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|source| source.to_string())?;
    // The task ends after this request, which sets `connection: close` and drops `sender`.
    tokio::spawn(connection);
    let request = hyper::Request::post(path)
        .header("host", address)
        .header("content-type", "application/json")
        .header("connection", "close")
        .body(Full::new(Bytes::from(body.to_string())))
        .map_err(|source| source.to_string())?;
    let response = sender
        .send_request(request)
        .await
        .map_err(|source| source.to_string())?;
    let status = response.status();
    let bytes = Limited::new(response.into_body(), RESPONSE_LEN_MAX)
        .collect()
        .await
        .map_err(|source| source.to_string())?
        .to_bytes();
    if !status.is_success() {
        return Err(format!("HTTP {status}"));
    }
    serde_json::from_slice(&bytes).map_err(|source| format!("the response is not JSON: {source}"))
}
