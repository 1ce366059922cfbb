//! One request or command of the `http` adapter, and the test that its response must pass.

use std::fmt;

use aegis_updates_model::base::address::{host_of, port_of, redact_url};
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::condition::Condition;
use super::output::Output;
use crate::adapter::Error;

/// An HTTP request or a command, and the response that means success. `Debug` redacts the URL,
/// which can contain a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// Empty if the endpoint is a command.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// A program and its arguments. It must exit with 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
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

/// Fills in the placeholders `address`, `host` and `port`, each with `prefix` before its name.
pub(super) fn fill_address(text: &str, prefix: &str, address: &str) -> String {
    let port = port_of(address).map_or_else(String::new, |port| port.to_string());
    text.replace(&format!("{{{prefix}address}}"), address)
        .replace(&format!("{{{prefix}host}}"), &host_of(address))
        .replace(&format!("{{{prefix}port}}"), &port)
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.command.first() {
            Some(program) => write!(f, "`{program}`"),
            None => f.write_str(&redact_url(&self.url)),
        }
    }
}

impl Endpoint {
    /// Returns a GET request that must return 200.
    pub fn get(url: String) -> Self {
        Self {
            url,
            command: Vec::new(),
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
        if !self.command.is_empty() {
            let has_defaults =
                self.method == default_method() && self.statuses == default_statuses();
            if !self.url.is_empty() || self.body.is_some() || !has_defaults {
                return Err(Error::BadSetting {
                    setting: "command",
                    why: "cannot be combined with `url`, `method`, `statuses` or `body`".to_owned(),
                });
            }
        } else if !is_http || self.statuses.is_empty() {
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

    pub(super) fn is_same_request(&self, other: &Self) -> bool {
        (&self.url, &self.method, &self.body, &self.command)
            == (&other.url, &other.method, &other.body, &other.command)
    }

    /// A command that is given no address would probe this host's database instead of a peer's.
    pub(super) fn can_reach_peers(&self) -> bool {
        self.command.is_empty() || self.contains("{address}") || self.contains("{host}")
    }

    pub(super) fn names_successor(&self) -> bool {
        self.contains("{successor")
    }

    pub(super) fn with_successor(&self, id: &str, address: &str) -> Self {
        self.with_address("successor_", address)
            .map_texts(|text| text.replace("{successor}", id))
    }

    pub(super) fn with_address(&self, prefix: &str, address: &str) -> Self {
        self.clone()
            .map_texts(|text| fill_address(text, prefix, address))
    }

    pub(super) fn without_condition(&self) -> Self {
        Self {
            condition: None,
            ..self.clone()
        }
    }

    fn contains(&self, placeholder: &str) -> bool {
        let mut texts = self
            .command
            .iter()
            .skip(1)
            .chain([&self.url])
            .chain(&self.body);
        texts.any(|text| text.contains(placeholder))
    }

    /// Never changes the program, so that only the configuration decides what runs.
    fn map_texts(mut self, change: impl Fn(&str) -> String) -> Self {
        let arguments = self.command.iter_mut().skip(1);
        for text in arguments.chain([&mut self.url]).chain(&mut self.body) {
            *text = change(text);
        }
        self
    }

    /// Fails unless the response has an expected status and meets the condition.
    pub(super) fn check(&self, output: &Output) -> Result<(), Error> {
        let url = output.origin.clone();
        if let Some(status) = output.status.filter(|it| !self.statuses.contains(it)) {
            let quote = output.keep();
            return Err(Error::UnexpectedStatus { url, status, quote });
        }
        let Some(condition) = &self.condition else {
            return Ok(());
        };
        let pointer = &condition.pointer;
        match condition.holds(output.document(pointer)) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let mut found = output.quote_at(pointer);
                if found.is_empty() {
                    found.push_str("nothing");
                } else if pointer.is_empty() {
                    found = format!("an unexpected text; {}", output.keep());
                }
                if !pointer.is_empty() {
                    found = format!("{found} at {pointer}");
                }
                Err(Error::ConditionNotMet { url, found })
            }
            Err(why) => Err(output.invalid(why)),
        }
    }
}
