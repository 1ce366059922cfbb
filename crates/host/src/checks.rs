//! Host checks: Prometheus queries and local commands that must pass before a new release is
//! accepted on this host.
//!
//! They are defined only in the host's configuration file, never in a plan.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_core::base::address::without_secrets;
use aegis_updates_http_client::{Trust, builder, cause};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use super::program;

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
    /// The maximum allowed value.
    pub most: Option<f64>,
    /// The minimum allowed value.
    pub least: Option<f64>,
    /// A program and its arguments. The check passes if it exits with 0.
    pub command: Vec<String>,
}

/// Why a check did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Objection {
    /// The check ran, and its result counts against the release.
    Failed(String),
    /// The check produced no result, so it neither passes nor fails the release.
    Unknown(String),
}

impl Check {
    /// Returns why the check's configuration is invalid, if it is.
    pub fn problem(&self) -> Option<&'static str> {
        let asks = self.prometheus.is_some();
        let bounded = self.most.is_some() || self.least.is_some();
        match (asks, self.command.is_empty()) {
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

    /// Runs the check once.
    pub async fn ask(&self, node: &str, within: Duration) -> Result<(), Objection> {
        let Some(server) = &self.prometheus else {
            let ran = program::run(&self.command, node, "", within).await;
            return ran.map_err(|error| match error {
                program::Error::Refused { .. } => Objection::Failed(error.to_string()),
                program::Error::NotRun { .. } => Objection::Unknown(error.to_string()),
            });
        };
        let query = self.query.as_deref().unwrap_or_default();
        let answer = answered(server, query, within).await;
        let values = answer.and_then(|answer| values(&answer));
        let values = values.map_err(|why| {
            let server = without_secrets(server);
            Objection::Unknown(format!("{server}: {why}"))
        })?;
        values.iter().try_for_each(|value| self.judge(value))
    }

    fn judge(&self, (of, value): &(String, f64)) -> Result<(), Objection> {
        let of = if of.is_empty() {
            String::new()
        } else {
            format!(" ({of})")
        };
        match (self.most, self.least) {
            _ if value.is_nan() => Err(Objection::Unknown(format!("the result is NaN{of}"))),
            (Some(most), _) if *value > most => Err(Objection::Failed(format!(
                "{value}{of} is above the maximum of {most}"
            ))),
            (_, Some(least)) if *value < least => Err(Objection::Failed(format!(
                "{value}{of} is below the minimum of {least}"
            ))),
            _ => Ok(()),
        }
    }
}

async fn answered(server: &str, query: &str, within: Duration) -> Result<Value, String> {
    let client = builder(Trust::System).timeout(within).build();
    let client = client.map_err(|error| cause(&error))?;
    let url = format!("{}/api/v1/query", server.trim_end_matches('/'));
    let url =
        Url::parse_with_params(&url, [("query", query)]).map_err(|error| error.to_string())?;
    let asked = client.get(url).send().await;
    let answer = asked.map_err(|error| cause(&error.without_url()))?;
    let status = answer.status();
    let body: Value = answer
        .json()
        .await
        .map_err(|_| format!("not a Prometheus response (HTTP status {status})"))?;
    match body["error"].as_str() {
        Some(error) => Err(error.to_owned()),
        None => Ok(body),
    }
}

/// Extracts the labels and values of an instant vector or a scalar. See "Expression query result
/// formats" in the Prometheus HTTP API documentation.
fn values(answer: &Value) -> Result<Vec<(String, f64)>, String> {
    let (kind, result) = (
        answer["data"]["resultType"].as_str(),
        &answer["data"]["result"],
    );
    let number = |sample: &Value| sample[1].as_str().and_then(|text| text.parse().ok());
    let values: Option<Vec<_>> = match kind {
        Some("scalar") => number(result).map(|value| vec![(String::new(), value)]),
        Some("vector") => {
            let rows = result.as_array().into_iter().flatten();
            rows.map(|row| Some((labels(&row["metric"]), number(&row["value"])?)))
                .collect()
        }
        _ => return Err("the query must return a scalar or an instant vector".to_owned()),
    };
    match values {
        Some(values) if values.is_empty() => Err("the query returned no data".to_owned()),
        Some(values) => Ok(values),
        None => Err("the query returned a value that is not a number".to_owned()),
    }
}

fn labels(metric: &Value) -> String {
    let pairs = metric.as_object().into_iter().flatten();
    let pairs = pairs.filter(|(name, _)| *name != "__name__");
    let pairs = pairs.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or("?")));
    pairs.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn judged(check: &Check, result: &Value) -> Result<(), Objection> {
        let answer = json!({ "status": "success", "data": result });
        let values = values(&answer).map_err(Objection::Unknown)?;
        values.iter().try_for_each(|value| check.judge(value))
    }

    #[test]
    fn every_value_is_compared_and_none_is_no_verdict() {
        let check = Check {
            most: Some(0.5),
            least: Some(0.0),
            ..Check::default()
        };
        let row = |value: &str| json!({ "metric": { "__name__": "errors", "job": "db" }, "value": [1.0, value] });
        let vector = |rows: &[Value]| json!({ "resultType": "vector", "result": rows });
        assert_eq!(judged(&check, &vector(&[row("0"), row("0.5")])), Ok(()));
        let failed = |text: &str| Err(Objection::Failed(text.to_owned()));
        let high = judged(&check, &vector(&[row("0"), row("0.7")]));
        assert_eq!(high, failed("0.7 (job=db) is above the maximum of 0.5"));
        let low = json!({ "resultType": "scalar", "result": [1.0, "-1"] });
        assert_eq!(judged(&check, &low), failed("-1 is below the minimum of 0"));
        for unknown in [
            vector(&[]),
            vector(&[row("NaN")]),
            vector(&[row("x")]),
            json!({}),
        ] {
            let judged = judged(&check, &unknown);
            assert!(matches!(judged, Err(Objection::Unknown(_))), "{judged:?}");
        }
    }
}
