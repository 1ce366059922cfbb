//! Sends HTTP requests to a database, with a timeout and a limit on the response size. Redirects
//! are not followed.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use aegis_updates_http_client as http_client;
use aegis_updates_http_client::{TlsTrust, TrustError};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde_json::Value;

use super::Error;

/// The maximum size of a response body. A list of a thousand peers is a few hundred kilobytes.
const BODY_MAX: usize = 4 << 20;

/// A response whose body has been read into memory.
pub(crate) struct BufferedResponse {
    pub url: String,
    pub status: StatusCode,
    pub body: Vec<u8>,
}

impl BufferedResponse {
    pub(crate) fn json(&self) -> Result<Value, Error> {
        serde_json::from_slice(&self.body).map_err(|error| Error::InvalidResponse {
            url: self.url.clone(),
            why: error.to_string(),
        })
    }

    /// Returns an error unless the status is 2xx. It omits the body, which can hold records or secrets.
    pub(crate) fn require_success(self) -> Result<Self, Error> {
        if self.status.is_success() {
            Ok(self)
        } else {
            Err(Error::UnexpectedStatus {
                status: self.status.as_u16(),
                url: self.url,
                quote: String::new(),
            })
        }
    }
}

pub(crate) fn client(timeout: Duration, trust: TlsTrust) -> Result<Client, Error> {
    client_from(None, timeout, trust)
}

/// Returns a client whose connections have this source address.
pub(crate) fn client_from(
    source: Option<IpAddr>,
    timeout: Duration,
    trust: TlsTrust,
) -> Result<Client, Error> {
    builder(source, timeout, trust)
        // Do not pool connections. An idle one would count as a client while the database is being
        // drained.
        .pool_max_idle_per_host(0)
        .build()
        .map_err(Error::Client)
}

pub(crate) fn builder(
    source: Option<IpAddr>,
    timeout: Duration,
    trust: TlsTrust,
) -> reqwest::ClientBuilder {
    http_client::builder(trust)
        .local_address(source)
        .redirect(Policy::none())
        .timeout(timeout)
}

/// Sends `request` and reads the whole response. `url` is used only in errors.
pub(crate) async fn send(request: RequestBuilder, url: &str) -> Result<BufferedResponse, Error> {
    read(request.send().await.map_err(no_response(url))?, url).await
}

pub(super) fn no_response(url: &str) -> impl Fn(reqwest::Error) -> Error {
    move |source| Error::NoResponse {
        url: url.to_owned(),
        // The error message already includes the URL.
        source: source.without_url(),
    }
}

/// Reads the body of a response. `url` is used only in errors.
pub(super) async fn read(mut response: Response, url: &str) -> Result<BufferedResponse, Error> {
    let status = response.status();
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(no_response(url))? {
        if body.len() + chunk.len() > BODY_MAX {
            return Err(Error::InvalidResponse {
                url: url.to_owned(),
                why: format!("the body exceeds {BODY_MAX} bytes"),
            });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(BufferedResponse {
        url: url.to_owned(),
        status,
        body,
    })
}

/// Reads and parses the PEM file that `setting` names. Blocking.
pub(crate) fn load_pem<T>(
    setting: &'static str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, TrustError>,
) -> Result<T, Error> {
    let invalid = |why: String| Error::BadSetting {
        setting,
        why: format!("points to an unusable file, {}: {why}", path.display()),
    };
    let pem = aegis_updates_host_os::files::read_pem(path)
        .map(String::into_bytes)
        .map_err(|error| invalid(error.to_string()))?;
    parse(&pem).map_err(|error| invalid(error.to_string()))
}
