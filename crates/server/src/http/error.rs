//! `Problem`, the error type of all handlers, and its conversions from rejected commands and from
//! an unavailable cluster.

use aegis_updates_api::problem;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};
use serde_json::{Value, json};

use super::error_kind::Kind;
use super::{call, rejection_status};
use crate::control::service::{JournalError, Unavailable, WriteError};

const OUTCOME_UNKNOWN: &str = "outcome_unknown";

/// An error response: its HTTP status, JSON body and optional `Retry-After` delay.
#[derive(Debug, Clone, PartialEq)]
pub struct Problem {
    pub status: StatusCode,
    pub body: Box<problem::Problem>,
    pub retry_after_s: Option<u64>,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        code: &str,
        error: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let body = problem::Problem {
            success: false,
            error: error.into(),
            code: code.to_owned(),
            details: json!({}),
            remedy: remedy.into(),
        };
        Self {
            status,
            body: Box::new(body),
            retry_after_s: None,
        }
    }

    /// Replaces the error code's default remedy with a more specific one.
    pub(crate) fn help(mut self, remedy: impl Into<String>) -> Self {
        self.body.remedy = remedy.into();
        self
    }

    pub(crate) fn retry_after(self, seconds: u64) -> Self {
        Self {
            retry_after_s: Some(seconds),
            ..self
        }
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let mut response = call::json(self.status, &self.body);
        let headers = response.headers_mut();
        if let Some(seconds) = self.retry_after_s {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer");
            headers.insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}

/// Lists every error code with its HTTP status, the fields of its `details` and its usual remedy.
///
/// The OpenAPI document and `docs/reference/error-codes.md` are built from it.
pub fn catalog() -> Value {
    let mut catalog = json!({});
    let mut add = |code: &str, status: StatusCode, fields: &[&str], remedy: &str| {
        catalog[code] = json!({ "status": status.as_u16(), "details": fields, "remedy": remedy });
    };
    // Commands that the state machine rejects.
    for (code, kind, fields, remedy) in Refusal::CODES {
        add(code, rejection_status::status(*kind), fields, remedy);
    }
    // Errors from the HTTP layer and from an unavailable cluster. These have no `details`.
    let unavailable = [
        Unavailable::QuorumLost,
        Unavailable::NoLeader,
        Unavailable::ShuttingDown,
    ];
    let problems = Kind::ALL.iter().map(|kind| kind.problem(""));
    let problems = problems.chain(unavailable.map(Problem::from));
    for Problem { status, body, .. } in problems.chain([WriteError::OutcomeUnknown.into()]) {
        add(&body.code, status, &[], &body.remedy);
    }
    catalog
}

pub const fn unavailable_code(unavailable: Unavailable) -> &'static str {
    match unavailable {
        Unavailable::QuorumLost => "quorum_lost",
        Unavailable::NoLeader => "no_leader",
        Unavailable::ShuttingDown => "shutting_down",
    }
}

impl From<Unavailable> for Problem {
    fn from(unavailable: Unavailable) -> Self {
        let remedy = match unavailable {
            Unavailable::QuorumLost => {
                "restore a majority of the members; until then, read this member's state with `--consistency local` (`?consistency=local` in the API); for more than status, use this host's control socket without a token"
            }
            Unavailable::NoLeader => {
                "retry in a second, after the leader election; if this lasts, run `aegis-updates status`, which names the cause and the next step"
            }
            Unavailable::ShuttingDown => "send the request to another member",
        };
        let (code, message) = (unavailable_code(unavailable), unavailable.to_string());
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code, message, remedy).retry_after(1)
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let status = rejection_status::status(refusal.kind());
        let problem = Self {
            status,
            body: Box::new(refusal.into()),
            retry_after_s: None,
        };
        match status {
            StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::LOCKED => problem.retry_after(1),
            _ => problem,
        }
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Refused(refusal) => refusal.into(),
            WriteError::NotWritten(unavailable) => unavailable.into(),
            WriteError::OutcomeUnknown => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                OUTCOME_UNKNOWN,
                error.to_string(),
                "retry with the same Idempotency-Key within 24 hours; the request takes effect at most once",
            )
            .retry_after(1),
        }
    }
}

impl From<JournalError> for Problem {
    fn from(error: JournalError) -> Self {
        if error.0.kind() == std::io::ErrorKind::NotConnected {
            return Unavailable::ShuttingDown.into();
        }
        Kind::JournalUnreadable.problem(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn journal_read_is_retried_only_after_a_shutdown() {
        let damaged = Problem::from(JournalError(io::Error::other("bad checksum")));
        assert_eq!(damaged.status, StatusCode::INTERNAL_SERVER_ERROR);
        assert!(damaged.body.error.contains("bad checksum"));
        let stopped = Problem::from(JournalError(io::ErrorKind::NotConnected.into()));
        assert_eq!(stopped.body.code, "shutting_down");
    }
}
