//! Host checks: Prometheus queries and local commands that must pass before a new release is
//! accepted on this host.
//!
//! They are defined only in the host's configuration file, never in a plan.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_os::files::{read_pem, read_text};
use aegis_updates_host_os::{SubprocessError, program_error, run_subprocess};
use aegis_updates_http_client::{TlsTrust, TrustedCertificates, builder, root_cause};
use aegis_updates_model::base::address::redact_url;
use anyhow::{Context as _, anyhow, bail, ensure};
use reqwest::header::{HeaderMap, HeaderName};
use reqwest::redirect::Policy;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

/// The configured checks, by name.
pub type Checks = BTreeMap<String, Check>;

/// One check. It has either `prometheus` with a `query` and at least one bound, or a `command`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Check {
    /// The server's URL, such as `http://host:9090`.
    pub prometheus: Option<String>,
    /// A PromQL query. Every value in its result must be within the bounds.
    pub query: Option<String>,
    /// A file of `Name: value` lines, such as `Authorization` or a tenant header, to send with the
    /// query.
    pub headers_file: Option<PathBuf>,
    /// Certificates to trust in addition to the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// The maximum allowed value.
    pub most: Option<f64>,
    /// The minimum allowed value.
    pub least: Option<f64>,
    /// A program and its arguments. The check passes if it exits with 0.
    pub command: Vec<String>,
}

/// Why a check did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckFailure {
    /// The check ran, and its result counts against the release.
    Failed(String),
    /// The check produced no result, so it neither passes nor fails the release.
    Unknown(String),
}

impl Check {
    /// Returns why the check's configuration is invalid, if it is.
    pub fn config_error(&self) -> Option<&'static str> {
        let uses_prometheus = self.prometheus.is_some();
        let bounded = self.most.is_some() || self.least.is_some();
        match (uses_prometheus, self.command.is_empty()) {
            (true, false) => Some("has both `prometheus` and `command`; split it into two checks"),
            (false, true) => Some("needs `prometheus` or `command`"),
            (true, true) if self.query.is_none() => Some("needs a `query`"),
            (true, true) if !bounded => Some("needs `most` or `least`"),
            (false, false) if bounded || self.query.is_some() => {
                Some("sets `query`, `most` or `least`, which require `prometheus`")
            }
            _ => None,
        }
    }

    /// Returns why the check can never pass on this host, for example because a program is missing or a
    /// file is unreadable. Call it only for a check without a `config_error`. Reads files, so it may block.
    pub fn host_error(&self) -> Option<String> {
        let Some(server) = &self.prometheus else {
            return program_error(&self.command).map(|why| format!("command: {why}"));
        };
        if !Url::parse(server).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Some("prometheus: must have the form http://host:port".to_owned());
        }
        if self
            .least
            .zip(self.most)
            .is_some_and(|(least, most)| least > most)
        {
            return Some("least: is above `most`, so no value can pass".to_owned());
        }
        self.client(Duration::MAX)
            .err()
            .map(|why| format!("{why:#}"))
    }

    /// Builds the HTTP client for Prometheus, from `ca_file` and `headers_file`. Blocking.
    fn client(&self, time_limit: Duration) -> anyhow::Result<reqwest::Client> {
        let name = |key: &str, path: &PathBuf| format!("{key}: {}", path.display());
        let trust = match &self.ca_file {
            None => TlsTrust::System,
            Some(path) => {
                let pem = read_pem(path).with_context(|| name("ca_file", path))?;
                let trusted = TrustedCertificates::with_system_roots(pem.as_bytes());
                TlsTrust::Custom(trusted.map_err(|error| anyhow!("ca_file: {error}"))?)
            }
        };
        let text = match &self.headers_file {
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

    /// Runs the check once. `node` is this node's name, which is passed to a command.
    pub async fn run(&self, node: &str, time_limit: Duration) -> Result<(), CheckFailure> {
        let Some(server) = &self.prometheus else {
            let result = run_subprocess(&self.command, node, "", time_limit).await;
            return result.map_err(|error| match error {
                SubprocessError::Failed { .. } => CheckFailure::Failed(error.to_string()),
                SubprocessError::NoResult { .. } => CheckFailure::Unknown(error.to_string()),
            });
        };
        let query = self.query.as_deref().unwrap_or_default();
        let response =
            async { query_prometheus(&self.client(time_limit)?, server, query).await }.await;
        let values = response.and_then(|response| values(&response));
        let values = values.map_err(|why| {
            let server = redact_url(server);
            CheckFailure::Unknown(format!("{server}: {why:#}"))
        })?;
        values.iter().try_for_each(|value| self.check_bounds(value))
    }

    /// Checks one value against the bounds. `series` holds its labels, for the error message.
    fn check_bounds(&self, (series, value): &(String, f64)) -> Result<(), CheckFailure> {
        let series = if series.is_empty() {
            String::new()
        } else {
            format!(" ({series})")
        };
        match (self.most, self.least) {
            // NaN, the result of a query such as 0 / 0, is neither inside nor outside the bounds.
            _ if value.is_nan() => Err(CheckFailure::Unknown(format!("the result is NaN{series}"))),
            (Some(most), _) if *value > most => Err(CheckFailure::Failed(format!(
                "{value}{series} is above the maximum of {most}"
            ))),
            (_, Some(least)) if *value < least => Err(CheckFailure::Failed(format!(
                "{value}{series} is below the minimum of {least}"
            ))),
            _ => Ok(()),
        }
    }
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
async fn query_prometheus(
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
fn values(response: &Value) -> anyhow::Result<Vec<(String, f64)>> {
    let kind = response["data"]["resultType"].as_str();
    let result = &response["data"]["result"];
    let parse_value = |sample: &Value| sample[1].as_str().and_then(|text| text.parse().ok());
    let values: Option<Vec<_>> = match kind {
        Some("scalar") => parse_value(result).map(|value| vec![(String::new(), value)]),
        Some("vector") => {
            let rows = result.as_array().into_iter().flatten();
            rows.map(|row| Some((format_labels(&row["metric"]), parse_value(&row["value"])?)))
                .collect()
        }
        _ => bail!("the query must return a scalar or an instant vector"),
    };
    let values = values.context("the query returned a value that is not a number")?;
    ensure!(!values.is_empty(), "the query returned no data");
    Ok(values)
}

/// Formats a series' labels as `name=value` pairs, without the metric name.
fn format_labels(metric: &Value) -> String {
    let pairs = metric.as_object().into_iter().flatten();
    let pairs = pairs.filter(|(name, _)| *name != "__name__");
    let pairs = pairs.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or("?")));
    pairs.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check_result(check: &Check, result: &Value) -> Result<(), CheckFailure> {
        let response = json!({ "status": "success", "data": result });
        let values = values(&response).map_err(|why| CheckFailure::Unknown(format!("{why:#}")))?;
        values
            .iter()
            .try_for_each(|value| check.check_bounds(value))
    }

    #[test]
    fn all_values_are_checked_and_no_data_is_unknown() {
        let check = Check {
            most: Some(0.5),
            least: Some(0.0),
            ..Check::default()
        };
        let row = |value: &str| json!({ "metric": { "__name__": "errors", "job": "db" }, "value": [1.0, value] });
        let vector = |rows: &[Value]| json!({ "resultType": "vector", "result": rows });
        assert_eq!(
            check_result(&check, &vector(&[row("0"), row("0.5")])),
            Ok(())
        );
        let failed = |text: &str| Err(CheckFailure::Failed(text.to_owned()));
        let high = check_result(&check, &vector(&[row("0"), row("0.7")]));
        assert_eq!(high, failed("0.7 (job=db) is above the maximum of 0.5"));
        let low = json!({ "resultType": "scalar", "result": [1.0, "-1"] });
        assert_eq!(
            check_result(&check, &low),
            failed("-1 is below the minimum of 0")
        );
        for unknown in [
            vector(&[]),
            vector(&[row("NaN")]),
            vector(&[row("x")]),
            json!({}),
        ] {
            let outcome = check_result(&check, &unknown);
            assert!(
                matches!(outcome, Err(CheckFailure::Unknown(_))),
                "{outcome:?}"
            );
        }
    }
}
