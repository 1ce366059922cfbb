//! One API request, serialized once so that every retry sends the same bytes.

use std::time::Duration;

use reqwest::Method;
use serde::Serialize;

pub(super) struct Request<'a> {
    pub method: Method,
    pub path: &'a str,
    pub body: Option<Vec<u8>>,
    /// The idempotency key. Set only for writes.
    pub key: Option<String>,
}

impl<'a> Request<'a> {
    pub(crate) const fn get(path: &'a str) -> Self {
        Self {
            method: Method::GET,
            path,
            body: None,
            key: None,
        }
    }

    pub(crate) fn post(path: &'a str, body: &impl Serialize, key: Option<String>) -> Self {
        Self {
            method: Method::POST,
            path,
            // Requests are plain data with string keys, so serialization cannot fail.
            body: Some(serde_json::to_vec(body).unwrap_or_default()),
            key,
        }
    }

    /// How long a working member may take. A plan's preview waits up to 3 s for each host's checks.
    pub(crate) fn time_needed(&self) -> Duration {
        match self.path {
            "/plans/preview" => Duration::from_secs(4),
            _ => Duration::ZERO,
        }
    }
}
