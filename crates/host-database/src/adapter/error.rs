//! Errors from configuring a database adapter or calling the database's API.

use std::path::PathBuf;
use std::process::ExitStatus;

use aegis_updates_http_client::root_cause;
use aegis_updates_model::data::error::DataError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to create the HTTP client for the database")]
    Client(#[source] reqwest::Error),
    #[error("{url} {}", silence(.source))]
    NoResponse { url: String, source: reqwest::Error },
    #[error("{url} returned HTTP status {status}{}", suffix(.quote))]
    UnexpectedStatus {
        url: String,
        status: u16,
        /// Advice, or a pointer to the response. Never the response itself.
        quote: String,
    },
    #[error("{origin} failed ({status}){}", suffix(.quote))]
    CommandFailed {
        origin: String,
        status: ExitStatus,
        /// A pointer to the output, if there was any.
        quote: String,
        /// The output reports a refused login or certificate.
        is_refusal: bool,
    },
    #[error("{origin} timed out")]
    CommandTimedOut { origin: String },
    /// The command gave no verdict, which implies nothing about the database.
    #[error("failed to run {origin}: {why}; check the command in [database.http]")]
    CommandNotRun { origin: String, why: String },
    #[error("invalid response from {url}: {why}")]
    InvalidResponse { url: String, why: String },
    /// The response is valid, but does not meet the endpoint's condition.
    #[error("{url} reports {found}")]
    ConditionNotMet { url: String, found: String },
    #[error("failed to transfer the database's leadership: {why}")]
    TransferFailed { why: String },
    /// The response body reports a failure, even if the status is 200. `message` is not displayed,
    /// because it can contain records.
    #[error("{url} rejected the request; see `node logs`")]
    Rejected { url: String, message: String },
    #[error(
        "{url} rejected the login with HTTP status {status}; check the configured database credentials"
    )]
    LoginRefused { url: String, status: u16 },
    #[error("{url} refused the request: {}", DataError::Banned)]
    Banned { url: String },
    /// A peer has refused an anonymous request.
    #[error(
        "{url} needs a login, which is not sent to another host over plain HTTP; use https:// or a `command` in [database.http]"
    )]
    LoginWithheld { url: String },
    #[error(
        "{origin} was not run, because it would send the password to another host unencrypted; enable TLS in \
         the database and in the commands in [database.http]"
    )]
    PasswordWithheld { origin: String },
    #[error("the database credentials file {} {why}", .path.display())]
    Credentials { path: PathBuf, why: String },
    #[error("the setting `{setting}` {why}")]
    BadSetting { setting: &'static str, why: String },
    #[error("adapter_cannot: this database cannot {what}")]
    Unsupported { what: &'static str },
}

impl Error {
    pub(super) fn is_timeout(&self) -> bool {
        match self {
            Self::NoResponse { source, .. } => source.is_timeout(),
            _ => matches!(self, Self::CommandTimedOut { .. }),
        }
    }

    /// Classifies the failure of a request that counts data.
    pub(super) fn into_unknown(self, has_credentials: bool) -> DataError {
        let detail = self.to_string();
        match self {
            Self::UnexpectedStatus { status: 404, .. } => DataError::NotCountable,
            Self::Banned { .. } => DataError::Banned,
            // The server is busy, which says nothing about the route or the login.
            Self::NoResponse { .. }
            | Self::UnexpectedStatus {
                status: 408 | 429, ..
            }
            | Self::LoginRefused {
                status: 408 | 429 | 500..,
                ..
            } => DataError::NoResponse { detail },
            Self::UnexpectedStatus {
                status: 401 | 403, ..
            } if !has_credentials => DataError::LoginRequired,
            Self::UnexpectedStatus {
                status: 401 | 403, ..
            }
            | Self::LoginRefused { .. } => DataError::LoginRefused,
            _ => DataError::BadResponse { detail },
        }
    }
}

/// Formats a remark, if there is one, for the end of a message.
fn suffix(quote: &str) -> String {
    if quote.is_empty() {
        String::new()
    } else {
        format!(": {quote}")
    }
}

/// Describes why no response arrived, worded to follow the URL.
fn silence(source: &reqwest::Error) -> String {
    if source.is_timeout() {
        "timed out".to_owned()
    } else {
        format!("is unreachable: {}", root_cause(source))
    }
}
