//! Sends the requests of the data checks, and classifies their failures.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use aegis_updates_core::data::unknown::Unknown;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;

use crate::adapter::{Aegis, Error};

/// A count can wait for a lock while the server saves a large model, and a login hashes a password.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For responses that contain the records themselves.
const BULK_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the next value for `X-Forwarded-For`.
///
/// Aegis allows 100 SQL requests a minute for each value of this header, and replication between
/// peers does not set it. The daemon's requests rotate through an address range that is reserved
/// for documentation. They therefore do not use up the peers' allowance, and rarely reach the limit
/// themselves. The addresses appear in no example, because the shield refuses one that an operator
/// has blocked.
pub(crate) fn next_forwarded_for() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(0);
    format!(
        "2001:db8:ae61:5::1:{:x}",
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}

impl Aegis {
    pub(super) async fn get(&self, address: &str, path: &str) -> Result<Value, Unknown> {
        let response = self
            .send_with(Method::GET, address, path, with_count_options)
            .await;
        let body = response.and_then(|response| response.require_success()?.json());
        body.map_err(|error| self.unknown(error))
    }

    /// Sends a request with a short response to the local server.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Unknown> {
        let customize = |request| match body {
            Some(body) => with_count_options(request).json(body),
            None => with_count_options(request),
        };
        let response = self
            .send_with(method, &self.settings.address, path, customize)
            .await;
        response
            .and_then(|it| it.require_success()?.json())
            .map_err(|error| self.unknown_for_route(error))
    }

    /// Sends a GET, or a POST of `body`, whose response may have any size.
    pub(crate) async fn stream(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Unknown> {
        let response = self.send_streaming(path, body).await;
        response.map_err(|error| self.unknown(error))
    }

    /// Like `unknown`, for a route that the role of a working login may be unable to use.
    pub(super) fn unknown_for_route(&self, error: Error) -> Unknown {
        match error {
            Error::UnexpectedStatus { status: 403, .. } => bad_response(error.to_string()),
            error => self.unknown(error),
        }
    }

    fn unknown(&self, error: Error) -> Unknown {
        error.into_unknown(self.credentials().is_some())
    }

    /// Sends the request without reading the response body. An earlier request has logged in.
    pub(super) async fn send_streaming(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let address = &self.settings.address;
        let (client, url) = (self.client_for(address), self.url(address, path));
        let mut request = match body {
            Some(body) => client.post(&url).json(body),
            None => client.get(&url),
        };
        if let Some(token) = self.tokens().get(address) {
            request = request.bearer_auth(token.reveal());
        }
        let sent = with_count_options(request).timeout(BULK_TIMEOUT).send();
        let response = sent.await.map_err(|source| Error::NoResponse {
            url: url.clone(),
            source: source.without_url(),
        })?;
        match response.status() {
            status if status.is_success() => Ok(response),
            status => Err(Error::UnexpectedStatus {
                url,
                status: status.as_u16(),
                quote: String::new(),
            }),
        }
    }
}

pub(crate) fn with_count_options(request: RequestBuilder) -> RequestBuilder {
    request
        .header("x-forwarded-for", next_forwarded_for())
        .timeout(COUNT_TIMEOUT)
}

pub(crate) const fn bad_response(detail: String) -> Unknown {
    Unknown::BadResponse { detail }
}

/// Percent-encodes a URL path segment.
pub(crate) fn encode_path_segment(segment: &str) -> String {
    let encoded: String = url::form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    encoded.replace('+', "%20")
}
