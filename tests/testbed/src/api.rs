//! A client for the public HTTP API, authenticated with an operator's token.
//!
//! `get` and `post` try each member in turn. Writes carry an idempotency key, so they can be
//! retried safely on another member.

use std::time::Duration;

use aegis_updates_api::problem::Problem;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::error::Error;
use super::wire::{self, Link};

const PREFIX: &str = "/api/v1/updates";
/// The timeout of one request. It exceeds the time after which a member reports a write as "outcome
/// unknown".
const LIMIT: Duration = Duration::from_secs(5);
/// The pause after every member has been tried.
const AGAIN: Duration = Duration::from_millis(100);

/// An API client that fails over between the members of a cluster.
#[derive(Debug, Clone)]
pub struct Api {
    /// `host:port` of every member's API.
    pub members: Vec<String>,
    pub token: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    pub status: StatusCode,
    pub body: Value,
}

/// Deserializes a response body into one of the API's types.
pub fn read<T: DeserializeOwned>(body: Value) -> Result<T, Error> {
    serde_json::from_value(body)
        .map_err(|why| Error(format!("failed to parse the response: {why}")))
}

impl Answer {
    /// Returns the body of a successful response, or an error that names the request `what`.
    pub fn good(self, what: &str) -> Result<Value, Error> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        let status = self.status.as_u16();
        let problem: Problem = read(self.body)?;
        Err(Error(format!("{what} returned {status}: {problem}")))
    }

    /// Returns whether the request may succeed later or on another member.
    fn is_passing(&self) -> bool {
        matches!(
            self.status,
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        )
    }
}

impl Api {
    pub async fn get(&self, path: &str, patience: Duration) -> Result<Value, Error> {
        let answer = self.anywhere("GET", path, None, None, patience).await?;
        answer.good(&format!("GET {path}"))
    }

    /// Sends a POST with the idempotency key `key`, so it takes effect once even if it is retried.
    pub async fn post(
        &self,
        path: &str,
        body: &Value,
        key: &str,
        patience: Duration,
    ) -> Result<Value, Error> {
        let answer = self
            .anywhere("POST", path, Some(body), Some(key), patience)
            .await?;
        answer.good(&format!("POST {path}"))
    }

    /// Sends one request to one member, without retrying.
    pub async fn at(
        &self,
        member: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
        key: Option<&str>,
    ) -> Result<Answer, wire::Error> {
        let broke = |why: String| wire::Error::Exchange {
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
            .map_err(|why| broke(why.to_string()))?;
        let mut link = Link::connect(member, LIMIT).await?;
        let answer = link.exchange(request, LIMIT).await?;
        Ok(Answer {
            status: answer.status(),
            body: serde_json::from_slice(answer.body()).unwrap_or_default(),
        })
    }

    /// Tries the members in turn until one returns a non-retryable response or `timeout` expires.
    async fn anywhere(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        key: Option<&str>,
        patience: Duration,
    ) -> Result<Answer, Error> {
        let deadline = Instant::now() + patience;
        loop {
            let mut last = "no member is configured".to_owned();
            for member in &self.members {
                match self.at(member, method, path, body, key).await {
                    Ok(answer) if !answer.is_passing() => return Ok(answer),
                    Ok(answer) => last = format!("{member} returned {}", answer.status),
                    Err(error) => last = error.to_string(),
                }
            }
            if Instant::now() >= deadline {
                return Err(Error(format!(
                    "{method} {path}: no member responded within {patience:?}; last error: {last}"
                )));
            }
            tokio::time::sleep(AGAIN).await;
        }
    }
}
