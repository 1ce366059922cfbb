//! What a node's data checks have found, in the form that reports, plans and the API carry.

use std::collections::BTreeSet;
use std::iter::repeat;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::review::Risk;

/// In `FindingKind::Forgets`, if the database has users.
pub const LOGINS: &str = "logins";

/// One finding of a node's data checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeFinding {
    /// The sentence for operators. Its wording can change.
    pub text: String,
    pub kind: FindingKind,
}

/// What a finding means to a program, with the figures that a plan's summary adds up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum FindingKind {
    /// The data has passed its comparison after the restart.
    Checked,
    /// The secrets were imported after the restart.
    Carried { secrets: u64 },
    /// The host has copied the data directory into a store that matches the shell pattern `location`.
    Copied {
        location: Option<String>,
        /// The copy expires seven days after the plan ends.
        expires: bool,
    },
    /// The replicated writes that arrived during the restart were delivered.
    Replayed { writes: u64 },
    /// Clients waited for at most this long, and none was refused.
    Held { seconds: u64 },
    /// A restart forgets these kinds of data, such as `logins`.
    Forgets { data: Vec<String> },
    /// A load balancer moves clients to a node that lacks their data.
    StrandsWrites,
    /// The plan may pause for this finding.
    NeedsReview { risk: Risk },
    /// The host has refused the plan, and asked for these options. The node's failure has the reason.
    Refused {
        accept_loss: BTreeSet<String>,
        skip_rehearsal: bool,
    },
    /// Only a rehearsal's report and `plan show` list it.
    Detail,
    /// A loss, a risk or a check that did not run. A kind from a later version is read as this one.
    #[serde(other)]
    Notice,
}

impl FindingKind {
    /// Whether a summary adds the finding up or omits it, instead of showing its text.
    pub const fn is_routine(&self) -> bool {
        !matches!(
            self,
            Self::Forgets { .. } | Self::StrandsWrites | Self::NeedsReview { .. } | Self::Notice
        )
    }

    pub const fn risk(&self) -> Option<Risk> {
        match self {
            Self::NeedsReview { risk } => Some(*risk),
            _ => None,
        }
    }
}

impl NodeFinding {
    pub fn new(kind: FindingKind, text: impl ToString) -> Self {
        let text = text.to_string();
        Self { text, kind }
    }

    pub fn notice(text: impl ToString) -> Self {
        Self::new(FindingKind::Notice, text)
    }

    pub fn checked() -> Self {
        Self::new(FindingKind::Checked, "checked after the restart")
    }

    pub fn strands_writes() -> Self {
        Self::new(FindingKind::StrandsWrites, crate::forecast::STRANDED_WRITES)
    }

    pub fn forgets(data: Vec<String>) -> Self {
        let text = format!("a restart forgets: {}", data.join(", "));
        Self::new(FindingKind::Forgets { data }, text)
    }

    pub fn refused(accept_loss: BTreeSet<String>, skip_rehearsal: bool) -> Self {
        let mut text = "the host refused to proceed without".to_owned();
        if !accept_loss.is_empty() {
            text += " --accept-loss ";
            text += &Vec::from_iter(accept_loss.iter().cloned()).join(",");
        }
        if skip_rehearsal {
            text += " --skip-rehearsal";
        }
        let kind = FindingKind::Refused {
            accept_loss,
            skip_rehearsal,
        };
        Self::new(kind, text)
    }

    /// Pairs texts with their kinds. A text without one is shown in full.
    pub fn join(texts: &[String], kinds: &[FindingKind]) -> Vec<Self> {
        let kinds = kinds.iter().cloned().chain(repeat(FindingKind::Notice));
        let pairs = kinds.zip(texts);
        pairs.map(|(kind, text)| Self::new(kind, text)).collect()
    }

    /// Returns the two lists that `join` reads, which is how findings are stored.
    pub fn split(findings: Vec<Self>) -> (Vec<String>, Vec<FindingKind>) {
        findings.into_iter().map(|it| (it.text, it.kind)).unzip()
    }
}
