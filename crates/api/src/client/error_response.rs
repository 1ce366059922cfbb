//! Error responses from the API, and which of them are worth retrying.

use reqwest::Response;
use serde_json::json;

use crate::problem::Problem;

/// An error response from the API.
#[derive(Debug, Clone, PartialEq)]
pub struct ErrorResponse {
    pub status: u16,
    pub body: Problem,
}

impl ErrorResponse {
    /// Returns true if the member could not reach a leader. Nothing was changed.
    pub fn is_leaderless(&self) -> bool {
        matches!(self.body.code.as_str(), "no_leader" | "quorum_lost")
    }

    /// Returns true if another member may succeed: this one may be cut off, or dead behind a proxy.
    pub(super) fn is_members_own(&self) -> bool {
        self.is_leaderless() || self.is_from_proxy()
    }

    /// Returns true if a proxy got no response from the member, which may have received the request.
    pub(super) fn is_from_proxy(&self) -> bool {
        self.body.code == "unknown_answer" && matches!(self.status, 502..=504)
    }

    /// Returns true if the write may or may not have been committed.
    pub fn is_outcome_unknown(&self) -> bool {
        self.body.code == "outcome_unknown"
    }

    /// Returns true if the plan still needs approvals.
    pub fn is_not_approved(&self) -> bool {
        self.body.code == "not_approved"
    }

    /// Returns true if a host is still working on its node, or a membership change is in progress.
    pub fn is_not_ready(&self) -> bool {
        self.body.code == "cluster_not_ready"
    }

    /// Returns true if another membership change must finish first.
    pub fn is_membership_changing(&self) -> bool {
        self.body.code == "membership_changing"
    }

    /// Returns true if the plan's revision has changed since the caller read it.
    pub fn is_revision_mismatch(&self) -> bool {
        self.body.code == "revision_mismatch"
    }

    /// Returns true if the member is still downloading the release's archive.
    pub fn is_being_fetched(&self) -> bool {
        self.body.code == "being_fetched"
    }

    /// Returns true if the same request may succeed later or on another member.
    pub fn is_retryable(&self) -> bool {
        // HTTP 429 is a rate limit. `term_not_open` means that a new leader is not ready yet, and
        // `writer_fenced` that a state snapshot briefly blocks writes.
        matches!(self.status, 429)
            || self.is_being_fetched()
            || matches!(
                self.body.code.as_str(),
                "no_leader"
                    | "outcome_unknown"
                    | "shutting_down"
                    | "term_not_open"
                    | "not_the_leader"
                    | "writer_fenced"
            )
    }
}

/// Reads an error response.
pub(crate) async fn read_error_response(response: Response) -> ErrorResponse {
    let status = response.status();
    // A proxy may have responded with a body in its own format.
    let body = response.json().await.unwrap_or_else(|_| Problem {
        success: false,
        error: format!("unexpected response: HTTP {status}"),
        code: "unknown_answer".to_owned(),
        details: json!({}),
        remedy: String::new(),
    });
    ErrorResponse {
        status: status.as_u16(),
        body,
    }
}
