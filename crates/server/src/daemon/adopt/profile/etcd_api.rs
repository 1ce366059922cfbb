//! Tests whether a running etcd serves its JSON API without a login.
//!
//! The flags do not show this: user authentication is stored in etcd's data, and the defaults of
//! the JSON API depend on the version.

use std::path::Path;
use std::time::Duration;

use aegis_updates_http_client::TlsTrust;
use reqwest::{Client, StatusCode};

use crate::daemon::adopt::http;
use crate::daemon::login::read_trust;

const TIMEOUT: Duration = Duration::from_secs(5);
/// etcd 3.3 serves only the second.
const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];
/// A serializable read needs no quorum, and a learner also serves it.
const READ: &str = r#"{"key": "AA==", "count_only": true, "serializable": true}"#;

pub(crate) enum JsonApi {
    Open { prefix: &'static str },
    NeedsLogin,
    Disabled,
}

/// Reads one key from the member at `url`. Blocking.
pub(crate) fn detect(url: &str, ca_file: Option<&Path>) -> anyhow::Result<JsonApi> {
    let trust = match ca_file {
        Some(path) => read_trust(path, None)?,
        None if url.starts_with("https:") => TlsTrust::System,
        None => TlsTrust::NoCertificates,
    };
    let requests = async |client| read(&client, url).await.map_err(http::Error::Request);
    Ok(http::with_client(trust, TIMEOUT, requests)?)
}

async fn read(client: &Client, url: &str) -> Result<JsonApi, reqwest::Error> {
    for prefix in PREFIXES {
        let request = client.post(format!("{url}{prefix}kv/range")).body(READ);
        let response = request.send().await?;
        if response.status() == StatusCode::NOT_FOUND || response.status().is_redirection() {
            continue;
        }
        let Err(error) = response.error_for_status_ref() else {
            return Ok(JsonApi::Open { prefix });
        };
        let needs_login = response.text().await?.contains("user name is empty");
        return needs_login.then_some(JsonApi::NeedsLogin).ok_or(error);
    }
    Ok(JsonApi::Disabled)
}
