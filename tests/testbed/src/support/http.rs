//! Sends HTTP requests from tests, each on a new connection. There is no pooling, redirect handling
//! or retrying that could hide a server's behavior.

use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use serde_json::Value;

use crate::http_client::Connection;

/// Longer than any response that a test waits for deliberately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub body: Bytes,
}

impl HttpResponse {
    /// Parses the body as JSON, or returns `Null` if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

pub async fn request(
    method: &str,
    address: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<HttpResponse, String> {
    request_with_headers(method, address, path, body, &[]).await
}

pub async fn request_with_headers(
    method: &str,
    address: &str,
    path: &str,
    body: Option<&Value>,
    headers: &[(&str, &str)],
) -> Result<HttpResponse, String> {
    let response = exchange(REQUEST_TIMEOUT, method, address, path, body, headers).await;
    response.map_err(|error| format!("{method} {address}{path}: {error}"))
}

/// Like `request`, but with a custom timeout for slow servers.
pub async fn request_with_timeout(
    timeout: Duration,
    method: &str,
    address: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<HttpResponse, String> {
    let response = exchange(timeout, method, address, path, body, &[]).await;
    response.map_err(|error| format!("{method} {address}{path}: {error}"))
}

async fn exchange(
    timeout: Duration,
    method: &str,
    address: &str,
    path: &str,
    body: Option<&Value>,
    headers: &[(&str, &str)],
) -> Result<HttpResponse, Box<dyn std::error::Error + Send + Sync>> {
    let mut request = hyper::Request::builder()
        .method(method)
        .uri(path)
        .header("host", address)
        .header("connection", "close")
        .header("content-type", "application/json");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body = body.map(Value::to_string).unwrap_or_default();
    let request = request.body(Full::new(Bytes::from(body)))?;
    let mut connection = Connection::connect(address, timeout).await?;
    let response = connection.send(request, timeout).await?;
    Ok(HttpResponse {
        status: response.status().as_u16(),
        body: response.into_body(),
    })
}
