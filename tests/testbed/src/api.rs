//! The testbed's client for the daemons' public HTTP API, authenticated with an operator's token.
//!
//! `get` and `post` try each cluster member in turn. Writes carry an idempotency key, so they can
//! be retried safely on another member.

use std::time::Duration;

use aegis_updates_api::problem::Problem;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::error::Error;
use crate::http_client;
use crate::http_client::Connection;

const PREFIX: &str = "/api/v1/updates";
/// The timeout of one request. It exceeds the time after which a member reports a write as "outcome
/// unknown".
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after every member has been tried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// An API client that fails over between the members of a cluster.
#[derive(Debug, Clone)]
pub struct Api {
    /// `host:port` of every member's API.
    pub members: Vec<String>,
    pub token: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ApiResponse {
    pub status: StatusCode,
    pub body: Value,
}

/// Deserializes a response body into one of the API's types.
pub fn parse<T: DeserializeOwned>(body: Value) -> Result<T, Error> {
    serde_json::from_value(body)
        .map_err(|why| Error(format!("failed to parse the response: {why}")))
}

impl ApiResponse {
    /// Returns the body of a successful response, or an error that names the request `what`.
    pub fn into_success(self, request_name: &str) -> Result<Value, Error> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        let status = self.status.as_u16();
        let problem: Problem = parse(self.body)?;
        Err(Error(format!(
            "{request_name} returned {status}: {problem}"
        )))
    }

    /// Returns whether the request may succeed later or on another member.
    fn is_retryable(&self) -> bool {
        matches!(
            self.status,
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        )
    }
}

impl Api {
    pub async fn get(&self, path: &str, timeout: Duration) -> Result<Value, Error> {
        let response = self
            .request_with_failover("GET", path, None, None, timeout)
            .await?;
        response.into_success(&format!("GET {path}"))
    }

    /// Sends a POST with the idempotency key `key`, so it takes effect once even if it is retried.
    pub async fn post(
        &self,
        path: &str,
        body: &Value,
        key: &str,
        timeout: Duration,
    ) -> Result<Value, Error> {
        let response = self
            .request_with_failover("POST", path, Some(body), Some(key), timeout)
            .await?;
        response.into_success(&format!("POST {path}"))
    }

    /// Sends one request to one member, without retrying. `key` is the idempotency key.
    pub async fn request(
        &self,
        member: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
        key: Option<&str>,
    ) -> Result<ApiResponse, http_client::Error> {
        self.request_within(member, method, path, body, key, REQUEST_TIMEOUT)
            .await
    }

    /// Like `request`, but waits for the response for up to `timeout`.
    pub async fn request_within(
        &self,
        member: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
        key: Option<&str>,
        timeout: Duration,
    ) -> Result<ApiResponse, http_client::Error> {
        let request_error = |why: String| http_client::Error::Exchange {
            to: member.to_owned(),
            why,
        };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{PREFIX}{path}"))
            .header("host", member)
            .header("connection", "close")
            .header("authorization", format!("Bearer {}", self.token));
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        if body.is_some() {
            request = request.header("content-type", "application/json");
        }
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = request
            .body(Full::new(Bytes::from(body)))
            .map_err(|why| request_error(why.to_string()))?;
        let mut connection = Connection::connect(member, REQUEST_TIMEOUT).await?;
        let response = connection.send(request, timeout).await?;
        Ok(ApiResponse {
            status: response.status(),
            body: serde_json::from_slice(response.body()).unwrap_or_default(),
        })
    }

    /// Tries the members in turn until one returns a non-retryable response or `timeout` expires.
    async fn request_with_failover(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        key: Option<&str>,
        timeout: Duration,
    ) -> Result<ApiResponse, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            let mut last_error = "no member is configured".to_owned();
            for member in &self.members {
                match self.request(member, method, path, body, key).await {
                    Ok(response) if !response.is_retryable() => return Ok(response),
                    Ok(response) => last_error = format!("{member} returned {}", response.status),
                    Err(error) => last_error = error.to_string(),
                }
            }
            if Instant::now() >= deadline {
                return Err(Error(format!(
                    "{method} {path}: no member responded within {timeout:?}; last error: {last_error}"
                )));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
