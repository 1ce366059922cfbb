//! The error of every call to a daemon.

use std::fmt;

use aegis_updates_api::client::{self, UnreachableCause};

use crate::remedies;

/// An error from the daemon or from the library's own validation.
///
/// Every call to the daemon can fail with `no_daemon` if no local daemon can be selected, its control
/// socket is missing or the daemon does not respond. A write can also fail with `outcome_unknown`,
/// which means that it may have been applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// A stable `snake_case` code: one of the HTTP API's, or one that the method documents.
    pub code: String,
    /// A human-readable description.
    pub detail: String,
}

impl Error {
    pub(crate) fn new(code: &str, detail: String) -> Self {
        Self {
            code: code.to_owned(),
            detail,
        }
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        let code = match &error {
            client::Error::Unreachable { .. } => "no_daemon",
            client::Error::OutcomeUnknown { .. } => "outcome_unknown",
            client::Error::Refused(refused) => refused.body.code.as_str(),
            client::Error::Setting { .. } => "internal",
            client::Error::NotUnderstood { .. } => "not_understood",
        };
        let detail = match &error {
            client::Error::Refused(refused) => remedies::describe(&refused.body),
            client::Error::Unreachable {
                cause: UnreachableCause::SocketAccessDenied,
                ..
            } => format!("{error}; run as root, or use `Connection::member` with a token"),
            _ => error.to_string(),
        };
        Self::new(code, detail)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.detail, self.code)
    }
}

impl std::error::Error for Error {}
