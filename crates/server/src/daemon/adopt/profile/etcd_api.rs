//! Tests whether a running etcd serves its JSON API without a login.
//!
//! The flags do not show this: user authentication is stored in etcd's data, and the defaults of
//! the JSON API depend on the version.

use std::path::Path;
use std::time::Duration;

use aegis_updates_http_client::{TlsTrust, builder, root_cause};
use anyhow::anyhow;
use reqwest::StatusCode;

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
    let run = || -> anyhow::Result<JsonApi> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let result = runtime?.block_on(read(url, trust));
        result.map_err(|error| anyhow!(root_cause(&error)))
    };
    // A runtime cannot start on a thread that already runs one.
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn read(url: &str, trust: TlsTrust) -> Result<JsonApi, reqwest::Error> {
    let client = builder(trust).timeout(TIMEOUT).build()?;
    for prefix in PREFIXES {
        let request = client.post(format!("{url}{prefix}kv/range")).body(READ);
        let response = request.send().await?;
        if response.status() == StatusCode::NOT_FOUND {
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
