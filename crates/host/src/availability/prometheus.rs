//! Runs the Prometheus queries of the host checks, and parses their results.

use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::files::{read_pem, read_text};
use aegis_updates_http_client::{TlsTrust, TrustedCertificates, builder, root_cause};
use anyhow::{Context as _, anyhow, bail, ensure};
use reqwest::header::{HeaderMap, HeaderName};
use reqwest::redirect::Policy;
use serde_json::Value;
use url::Url;

/// One value in a query's result.
pub(super) struct Series {
    /// `name=value` pairs, for messages. Empty for a scalar.
    pub(super) labels: String,
    pub(super) value: f64,
}

/// Builds the HTTP client, from the files that a check names. Blocking.
pub(super) fn client(
    ca_file: Option<&Path>,
    headers_file: Option<&Path>,
    time_limit: Duration,
) -> anyhow::Result<reqwest::Client> {
    let name = |key: &str, path: &Path| format!("{key}: {}", path.display());
    let trust = match ca_file {
        None => TlsTrust::System,
        Some(path) => {
            let pem = read_pem(path).with_context(|| name("ca_file", path))?;
            let trusted = TrustedCertificates::with_system_roots(pem.as_bytes());
            TlsTrust::Custom(trusted.map_err(|error| anyhow!("ca_file: {error}"))?)
        }
    };
    let text = match headers_file {
        None => String::new(),
        Some(path) => read_text(path).with_context(|| name("headers_file", path))?,
    };
    let headers = parse_headers(&text)?;
    // The headers can hold credentials, and a redirect could send them to another host.
    let redirects = if headers.is_empty() {
        Policy::default()
    } else {
        Policy::none()
    };
    let client = builder(trust)
        .default_headers(headers)
        .redirect(redirects)
        .timeout(time_limit);
    client.build().map_err(|error| anyhow!(root_cause(&error)))
}

/// Parses `Name: value` lines, and skips blank lines and comments.
fn parse_headers(text: &str) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let header = line.split_once(':').and_then(|(name, value)| {
            let name: HeaderName = name.trim().parse().ok()?;
            Some((name, value.trim().parse().ok()?))
        });
        let (name, value) = header
            .with_context(|| format!("headers_file: line {}: expected `Name: value`", index + 1))?;
        headers.append(name, value);
    }
    Ok(headers)
}

/// Runs an instant query, and returns the response's JSON body. Fails if Prometheus reports an error.
pub(super) async fn query(
    client: &reqwest::Client,
    server: &str,
    query: &str,
) -> anyhow::Result<Value> {
    let url = format!("{}/api/v1/query", server.trim_end_matches('/'));
    let url = Url::parse_with_params(&url, [("query", query)])?;
    let send_result = client.get(url).send().await;
    let response = send_result.map_err(|error| anyhow!(root_cause(&error.without_url())))?;
    let status = response.status();
    let body: Value = response
        .json()
        .await
        .map_err(|_| anyhow!("not a Prometheus response (HTTP status {status})"))?;
    match body["error"].as_str() {
        Some(error) => bail!("{error}"),
        None => Ok(body),
    }
}

/// Extracts the labels and values of an instant vector or a scalar. See "Expression query result
/// formats" in the Prometheus HTTP API documentation. An empty result is an error, because a query that
/// matches no series would otherwise pass every bound.
pub(super) fn values(response: &Value) -> anyhow::Result<Vec<Series>> {
    let kind = response["data"]["resultType"].as_str();
    let result = &response["data"]["result"];
    let values: Option<Vec<Series>> = match kind {
        Some("scalar") => parse_series(String::new(), result).map(|series| vec![series]),
        Some("vector") => {
            let rows = result.as_array().into_iter().flatten();
            rows.map(|row| parse_series(format_labels(&row["metric"]), &row["value"]))
                .collect()
        }
        _ => bail!("the query must return a scalar or an instant vector"),
    };
    let values = values.context("the query returned a value that is not a number")?;
    ensure!(!values.is_empty(), "the query returned no data");
    Ok(values)
}

/// Parses a sample of the form `[TIME, "VALUE"]`.
fn parse_series(labels: String, sample: &Value) -> Option<Series> {
    let value = sample[1].as_str()?.parse().ok()?;
    Some(Series { labels, value })
}

/// Formats a series' labels as `name=value` pairs, without the metric name.
fn format_labels(metric: &Value) -> String {
    let pairs = metric.as_object().into_iter().flatten();
    let pairs = pairs.filter(|(name, _)| *name != "__name__");
    let pairs = pairs.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or("?")));
    pairs.collect::<Vec<_>>().join(" ")
}
