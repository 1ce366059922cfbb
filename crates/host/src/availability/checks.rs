//! Host checks: Prometheus queries and local commands that must pass before a new release is
//! accepted on this host.
//!
//! They are defined only in the host's configuration file, never in a plan.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_os::{SubprocessError, program_error, run_subprocess};
use aegis_updates_model::base::address::redact_url;
use serde::{Deserialize, Serialize};
use url::Url;

use super::prometheus::{self, Series};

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
        let has_prometheus = self.prometheus.is_some();
        let has_command = !self.command.is_empty();
        let has_query = self.query.is_some();
        let has_bound = self.most.is_some() || self.least.is_some();
        match (has_prometheus, has_command) {
            (true, true) => Some("has both `prometheus` and `command`; split it into two checks"),
            (false, false) => Some("needs `prometheus` or `command`"),
            (true, false) if !has_query => Some("needs a `query`"),
            (true, false) if !has_bound => Some("needs `most` or `least`"),
            (false, true) if has_bound || has_query => {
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
        if let Some(least) = self.least
            && let Some(most) = self.most
            && least > most
        {
            return Some("least: is above `most`, so no value can pass".to_owned());
        }
        self.client(Duration::MAX)
            .err()
            .map(|why| format!("{why:#}"))
    }

    fn client(&self, time_limit: Duration) -> anyhow::Result<reqwest::Client> {
        prometheus::client(
            self.ca_file.as_deref(),
            self.headers_file.as_deref(),
            time_limit,
        )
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
        let values = self.fetch_values(server, time_limit).await.map_err(|why| {
            let server = redact_url(server);
            CheckFailure::Unknown(format!("{server}: {why:#}"))
        })?;
        values.iter().try_for_each(|value| self.check_bounds(value))
    }

    async fn fetch_values(
        &self,
        server: &str,
        time_limit: Duration,
    ) -> anyhow::Result<Vec<Series>> {
        let client = self.client(time_limit)?;
        let query = self.query.as_deref().unwrap_or_default();
        let response = prometheus::query(&client, server, query).await?;
        prometheus::values(&response)
    }

    fn check_bounds(&self, Series { labels, value }: &Series) -> Result<(), CheckFailure> {
        let series = if labels.is_empty() {
            String::new()
        } else {
            format!(" ({labels})")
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check_result(check: &Check, result: &Value) -> Result<(), CheckFailure> {
        let response = json!({ "status": "success", "data": result });
        let values = prometheus::values(&response)
            .map_err(|why| CheckFailure::Unknown(format!("{why:#}")))?;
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
