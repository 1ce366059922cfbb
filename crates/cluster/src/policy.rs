//! Decides whether a cluster may start a rolling update to a release automatically, without an
//! operator's command.
//!
//! The result is allow, defer or deny, with every reason that applies. `Policy::reasons` finds the
//! reasons that follow from the policy, and callers add those that depend on the cluster's state.
//! The leader, the API and the library all use this module. It does not check signatures, which
//! each host does in its `trust` module.

use std::collections::BTreeSet;

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::window::Window;

/// The conditions under which a cluster rolls a release automatically.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    /// The cohorts that this cluster belongs to. A release that is signed for another cohort is
    /// denied.
    pub cohorts: BTreeSet<String>,
    /// The update window. `None` disables automatic rolls.
    pub window: Option<Window>,
    /// The number of approvals required.
    pub approvals: usize,
}

/// A release to evaluate: the properties from its manifest, and its current circumstances.
#[derive(Debug, Clone, Copy, Default)]
pub struct Candidate<'a> {
    /// The cohort that the release is limited to, if any.
    pub cohort: Option<&'a str>,
    /// The earliest time at which the release's signer advises rolling it.
    pub not_before_unix_ms: Option<u64>,
    /// Whether the old and new versions must never run at the same time.
    pub hard_fork: bool,
    /// Whether the release changes the data in a way that prevents a rollback.
    pub irreversible: bool,
    /// The number of approvals that the release has received.
    pub approvals: usize,
    /// The estimated duration of the roll. At least this much of the window must remain.
    pub takes_ms: u64,
    /// The time at which to evaluate the release, in milliseconds since the Unix epoch.
    pub now_unix_ms: u64,
}

/// The result of evaluating a release against a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Nothing prevents the roll.
    Allow,
    /// Every reason can clear without an operator.
    Defer(Vec<Reason>),
    /// At least one reason lasts until an operator acts.
    Deny(Vec<Reason>),
}

/// A reason not to roll a release automatically.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error("no update window is set; set one with `aegis-updates policy set --window HOURS`")]
    NotScheduled,
    #[error("the release is limited to clusters in cohort {0}")]
    OtherCohort(String),
    #[error("the update window {} is closed or has too little time left", .0.describe())]
    Outside(Window),
    #[error("the signer advises waiting another {}", format_duration(*left_ms))]
    TooEarly { left_ms: u64 },
    #[error("the release requires approval")]
    Approvals,
    #[error("the release is a hard fork, which causes downtime")]
    HardFork,
    #[error("the release is irreversible")]
    Irreversible,
    #[error("the release is not the newest stable one that every node can upgrade to")]
    NotNewest,
    #[error("every node already runs the release")]
    Active,
    #[error("each release is attempted only once, and this one has had plan {0}")]
    Planned(PlanId),
    #[error("plan {0} is active")]
    Live(PlanId),
    /// An operator has put rolls on hold. The value describes the hold.
    #[error("{0}")]
    Held(String),
    /// Any other reason that needs an operator, such as one that would reject a manual `roll` too.
    #[error("{detail}")]
    Refused { code: &'static str, detail: String },
    #[error("{0} is unhealthy, is not ready or was changed externally")]
    Unwell(NodeName),
}

impl Policy {
    /// Returns every reason why this policy does not allow rolling `candidate`.
    pub fn reasons(&self, candidate: &Candidate<'_>) -> Vec<Reason> {
        let now = candidate.now_unix_ms;
        let window_reason = match &self.window {
            None => Some(Reason::NotScheduled),
            // A closed window returns `None`, which compares less than any `Some`.
            Some(window) if window.left_ms(now) >= Some(candidate.takes_ms) => None,
            Some(window) => Some(Reason::Outside(window.clone())),
        };
        let foreign_cohort = candidate
            .cohort
            .filter(|foreign_cohort| !self.cohorts.contains(*foreign_cohort));
        let future_start = candidate
            .not_before_unix_ms
            .filter(|start_ms| now < *start_ms);
        let possible_reasons = [
            window_reason,
            foreign_cohort.map(|foreign_cohort| Reason::OtherCohort(foreign_cohort.to_owned())),
            future_start.map(|start_ms| Reason::TooEarly {
                left_ms: start_ms - now,
            }),
            (candidate.approvals < self.approvals).then_some(Reason::Approvals),
            candidate.hard_fork.then_some(Reason::HardFork),
            candidate.irreversible.then_some(Reason::Irreversible),
        ];
        possible_reasons.into_iter().flatten().collect()
    }
}

impl From<Vec<Reason>> for Decision {
    fn from(reasons: Vec<Reason>) -> Self {
        match reasons.iter().all(Reason::is_transient) {
            true if reasons.is_empty() => Self::Allow,
            true => Self::Defer(reasons),
            false => Self::Deny(reasons),
        }
    }
}

impl Reason {
    /// Returns a stable identifier in snake_case.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotScheduled => "not_scheduled",
            Self::OtherCohort(_) => "other_cohort",
            Self::Outside(_) => "outside_window",
            Self::TooEarly { .. } => "too_early",
            Self::Approvals => "not_approved",
            Self::HardFork => "hard_fork",
            Self::Irreversible => "irreversible",
            Self::NotNewest => "not_newest",
            Self::Active => "active",
            Self::Planned(_) => "tried",
            Self::Live(_) => "plan_live",
            Self::Held(_) => "held",
            Self::Refused { code, .. } => code,
            Self::Unwell(_) => "node_unwell",
        }
    }

    /// Returns whether the reason can clear without an operator.
    const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Outside(_)
                | Self::TooEarly { .. }
                | Self::Live(_)
                | Self::Held(_)
                | Self::Unwell(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Returns the decision followed by its reason codes, such as `defer too_early`.
    fn evaluate(policy: &Policy, candidate: Candidate<'_>) -> String {
        let (verdict, reasons) = match policy.reasons(&candidate).into() {
            Decision::Allow => ("allow", Vec::new()),
            Decision::Defer(reasons) => ("defer", reasons),
            Decision::Deny(reasons) => ("deny", reasons),
        };
        reasons.iter().fold(verdict.to_owned(), |text, reason| {
            text + " " + reason.code()
        })
    }

    #[test]
    fn all_reasons_are_listed_and_deny_outranks_defer() {
        let policy = Policy {
            window: Some("daily 02:00-04:00".parse().unwrap()),
            cohorts: ["early".to_owned()].into(),
            approvals: 1,
        };
        let eligible = Candidate {
            cohort: Some("early"),
            not_before_unix_ms: Some(3 * HOUR),
            approvals: 1,
            takes_ms: HOUR,
            now_unix_ms: 3 * HOUR,
            ..Candidate::default()
        };
        assert_eq!(evaluate(&policy, eligible), "allow");
        let too_slow = Candidate {
            takes_ms: HOUR + 1,
            ..eligible
        };
        assert_eq!(evaluate(&policy, too_slow), "defer outside_window");
        let early = Candidate {
            now_unix_ms: HOUR,
            ..eligible
        };
        assert_eq!(evaluate(&policy, early), "defer outside_window too_early");
        let ineligible = Candidate {
            cohort: Some("beta"),
            approvals: 0,
            hard_fork: true,
            irreversible: true,
            ..early
        };
        assert_eq!(
            evaluate(&policy, ineligible),
            "deny outside_window other_cohort too_early not_approved hard_fork irreversible"
        );
    }

    #[test]
    fn default_policy_denies() {
        assert_eq!(
            evaluate(&Policy::default(), Candidate::default()),
            "deny not_scheduled"
        );
    }
}
