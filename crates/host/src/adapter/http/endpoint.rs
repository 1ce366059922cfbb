//! One request that the `http` adapter sends, and the test that its response must pass.

use std::fmt;

use aegis_updates_core::base::address::redact_url;
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::condition::{Condition, text_at};
use crate::adapter::Error;
use crate::adapter::request::BufferedResponse;

/// An HTTP request and the response that means success. `Debug` redacts the URL, which can contain
/// a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    pub url: String,
    #[serde(default = "default_method")]
    pub method: String,
    #[serde(default = "default_statuses")]
    pub statuses: Vec<u16>,
    /// The request body, which is sent as JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
}

fn default_method() -> String {
    "GET".to_owned()
}

fn default_statuses() -> Vec<u16> {
    vec![200]
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_url(&self.url))
    }
}

impl Endpoint {
    /// Returns a GET request that must return 200.
    pub fn get(url: String) -> Self {
        Self {
            url,
            method: default_method(),
            statuses: default_statuses(),
            body: None,
            condition: None,
        }
    }

    pub(super) fn method(&self) -> Result<Method, Error> {
        self.method.parse().map_err(|_| Error::BadSetting {
            setting: "method",
            why: format!("is not a valid HTTP method: {}", self.method),
        })
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        self.method()?;
        let url = url::Url::parse(&self.url).ok();
        let is_http = url.is_some_and(|url| matches!(url.scheme(), "http" | "https"));
        if !is_http || self.statuses.is_empty() {
            return Err(Error::BadSetting {
                setting: "url",
                why: format!(
                    "must be an HTTP or HTTPS URL with at least one expected status (found {self:?})"
                ),
            });
        }
        match self.condition.as_ref().and_then(Condition::problem) {
            Some(problem) => Err(Error::BadSetting {
                setting: "condition",
                why: format!("of {self:?} {problem}"),
            }),
            None => Ok(()),
        }
    }

    /// Returns the same request for the database at `address`, which is `host:port`.
    pub(super) fn at(&self, address: &str) -> Self {
        let url = match url::Url::parse(&self.url) {
            Ok(url) => format!(
                "{}{address}{}",
                &url[..url::Position::BeforeHost],
                &url[url::Position::BeforePath..]
            ),
            Err(_) => self.url.clone(),
        };
        Self {
            url,
            ..self.clone()
        }
    }

    /// Fails unless the response has an expected status and meets the condition.
    pub(super) fn check(&self, response: &BufferedResponse) -> Result<(), Error> {
        let (url, status) = (response.url.clone(), response.status.as_u16());
        if !self.statuses.contains(&status) {
            return Err(Error::UnexpectedStatus { url, status });
        }
        let Some(condition) = &self.condition else {
            return Ok(());
        };
        let (body, pointer) = (response.json()?, &condition.pointer);
        match condition.holds(&body) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let found = format!(
                    "{:.80} at {pointer}",
                    text_at(&body, pointer).unwrap_or_default()
                );
                Err(Error::ConditionNotMet { url, found })
            }
            Err(why) => Err(Error::InvalidResponse { url, why }),
        }
    }
}
