//! Sends the requests of the data checks, and classifies their failures.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, AtomicU16, Ordering};
use std::time::Duration;

use aegis_updates_host_os::unix_ms;
use aegis_updates_model::data::error::DataError;
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde_json::Value;

use crate::adapter::aegis::explain_unavailable;
use crate::adapter::aegis::transport::Endpoint;
use crate::adapter::request::{self, BufferedResponse};
use crate::adapter::{Aegis, Error};

/// A count can wait for a lock while the server saves a large model, and a login hashes a password.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For responses that contain the records themselves.
const BULK_TIMEOUT: Duration = Duration::from_secs(300);
/// The start of every address that the daemon sends in `X-Forwarded-For`.
pub(crate) const FORWARDED_PREFIX: &str = "2001:db8:ae61:5::";

/// Returns the next value for `X-Forwarded-For`.
///
/// Aegis allows 100 SQL requests a minute for each value of this header, and replication between
/// peers does not set it. The daemon's requests rotate through an address range that is reserved
/// for documentation. They therefore do not use up the peers' allowance, and rarely reach the limit
/// themselves. The addresses appear in no example, because the shield refuses one that an operator
/// has blocked. After 0.6.0, Aegis honors the header only from a trusted proxy, such as loopback.
pub fn next_forwarded_for() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(0);
    format!(
        "{FORWARDED_PREFIX}1:{:x}",
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}

/// Like `next_forwarded_for`, for a SQL query.
///
/// The shield learns each address's rate of queries. After about 27 widely spaced ones, it takes the next
/// for an anomaly, runs it, and bans the address for an hour. Queries therefore have a range of their own,
/// which is so large that such a ban ends before the address is used again. Each process starts elsewhere.
fn next_query_address() -> String {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new(unix_ms() as u16));
    format!(
        "{FORWARDED_PREFIX}2:{:x}",
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}

impl Aegis {
    pub(super) async fn get(&self, address: &str, path: &str) -> Result<Value, DataError> {
        let response = self
            .send_with(Method::GET, address, path, with_count_options)
            .await;
        let body = response.and_then(parse);
        body.map_err(|error| self.unknown(error))
    }

    /// Sends a GET to a route of the local server that only an admin may use.
    pub(crate) async fn get_as_admin(&self, path: &str) -> Result<Value, DataError> {
        let sent = self.send_with(Method::GET, self.address(), path, with_count_options);
        sent.await.and_then(parse).map_err(|error| match error {
            Error::UnexpectedStatus { status: 403, .. } => DataError::NotAdmin,
            error => self.unknown(error),
        })
    }

    /// Sends a request with a short response to the local server.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, DataError> {
        let endpoint = self.endpoint(&self.settings.address);
        self.call_at(&endpoint, method, path, body).await
    }

    pub(crate) async fn call_at(
        &self,
        endpoint: &Endpoint,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, DataError> {
        let customize = |request| match body {
            Some(body) => with_count_options(request).json(body),
            None => with_count_options(request),
        };
        let response = async {
            let response = self
                .send_logged_in(endpoint, method, path, customize)
                .await?;
            parse(request::read(response, &endpoint.url(path)).await?)
        };
        response
            .await
            .map_err(|error| self.unknown_for_route(error))
    }

    /// Sends a GET, or a POST of `body`, whose response may have any size.
    pub async fn stream(&self, path: &str, body: Option<&Value>) -> Result<Response, DataError> {
        let response = self.send_streaming(path, body).await;
        response.map_err(|error| self.unknown(error))
    }

    /// Like `stream`, for a GET at this endpoint.
    pub(crate) async fn stream_at(
        &self,
        endpoint: &Endpoint,
        path: &str,
    ) -> Result<Response, DataError> {
        let response = self.stream_from(endpoint.clone(), path, None).await;
        response.map_err(|error| self.unknown(error))
    }

    /// Like `unknown`, for a route that the role of a working login may be unable to use.
    pub(super) fn unknown_for_route(&self, error: Error) -> DataError {
        match error {
            Error::UnexpectedStatus { status: 403, .. } => bad_response(error.to_string()),
            error => self.unknown(error),
        }
    }

    pub(super) fn unknown(&self, error: Error) -> DataError {
        error.into_unknown(self.login.has_credentials())
    }

    /// Returns the status of a GET request without a login.
    pub(super) async fn anonymous_status(&self, path: &str) -> Result<StatusCode, Error> {
        let endpoint = self.endpoint(&self.settings.address);
        let response = endpoint
            .send(&Method::GET, path, with_count_options)
            .await?;
        Ok(response.status())
    }

    /// Sends the request without reading the response body.
    pub(super) async fn send_streaming(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        self.stream_from(self.endpoint(&self.settings.address), path, body)
            .await
    }

    /// Like `send_streaming`, but returns a 429 instead of waiting.
    pub(super) async fn send_streaming_once(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let mut endpoint = self.endpoint(&self.settings.address);
        endpoint.pauses_max = 0;
        self.stream_from(endpoint, path, body).await
    }

    pub(super) async fn stream_from(
        &self,
        endpoint: Endpoint,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let customize = |request: RequestBuilder| {
            let address = match path {
                "/api/v1/query" => next_query_address(),
                _ => next_forwarded_for(),
            };
            let request = request
                .header("x-forwarded-for", address)
                .timeout(BULK_TIMEOUT);
            match body {
                Some(body) => request.json(body),
                None => request,
            }
        };
        let method = body.map_or(Method::GET, |_| Method::POST);
        let response = self
            .send_logged_in(&endpoint, method, path, customize)
            .await?;
        if !endpoint.is_peer {
            self.own_statements.record(path, response.status());
        }
        if response.status().is_success() {
            return Ok(response);
        }
        Err(refusal(request::read(response, &endpoint.url(path)).await?))
    }
}

fn parse(response: BufferedResponse) -> Result<Value, Error> {
    if response.status.is_success() {
        response.json()
    } else {
        Err(refusal(response))
    }
}

/// Describes an unsuccessful response. It never quotes the body, which can hold records or secrets.
fn refusal(response: BufferedResponse) -> Error {
    let status = response.status.as_u16();
    let cause = match status {
        403 => Some("check that the user in `database.credentials_file` is an admin"),
        503 => explain_unavailable(&response.body),
        _ => None,
    };
    Error::UnexpectedStatus {
        url: response.url,
        status,
        quote: cause.unwrap_or_default().to_owned(),
    }
}

pub(crate) fn with_count_options(request: RequestBuilder) -> RequestBuilder {
    request
        .header("x-forwarded-for", next_forwarded_for())
        .timeout(COUNT_TIMEOUT)
}

pub(crate) const fn bad_response(detail: String) -> DataError {
    DataError::BadResponse { detail }
}

/// Percent-encodes a URL path segment.
pub(crate) fn encode_path_segment(segment: &str) -> String {
    let encoded: String = url::form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    encoded.replace('+', "%20")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn query_addresses_are_neither_reused_soon_nor_shared_with_other_requests() {
        let addresses = BTreeSet::from_iter((0..10_000).map(|_| next_query_address()));
        assert_eq!(addresses.len(), 10_000);
        assert!((0..=u8::MAX).all(|_| !addresses.contains(&next_forwarded_for())));
    }
}
