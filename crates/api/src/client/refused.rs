//! What the API said instead of success, and whether asking again may help.

use reqwest::Response;
use serde_json::json;

use crate::problem::Problem;

/// What the API said instead of success.
#[derive(Debug, Clone, PartialEq)]
pub struct Refused {
    pub status: u16,
    pub body: Problem,
}

impl Refused {
    /// No leader to be seen from that member, and nothing was changed.
    pub fn is_leaderless(&self) -> bool {
        matches!(self.body.code.as_str(), "no_leader" | "quorum_lost")
    }

    pub fn is_unknown(&self) -> bool {
        self.body.code == "outcome_unknown"
    }

    /// Other people must say yes first.
    pub fn is_not_approved(&self) -> bool {
        self.body.code == "not_approved"
    }

    /// A node is still in the hands of its host, or the members change.
    pub fn is_not_ready(&self) -> bool {
        self.body.code == "cluster_not_ready"
    }

    /// The plan has another revision by now.
    pub fn is_outdated(&self) -> bool {
        self.body.code == "revision_mismatch"
    }

    pub fn is_under_way(&self) -> bool {
        self.body.code == "being_fetched"
    }

    pub fn is_worth_retrying(&self) -> bool {
        matches!(self.status, 429)
            || self.is_under_way()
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

pub async fn refused(response: Response) -> Refused {
    let status = response.status();
    // Something between here and the member may have answered in its own words.
    let body = response.json().await.unwrap_or_else(|_| Problem {
        success: false,
        error: format!("unexpected response: HTTP {status}"),
        code: "unknown_answer".to_owned(),
        details: json!({}),
        remedy: String::new(),
    });
    Refused {
        status: status.as_u16(),
        body,
    }
}
