//! Explains what keeps a cluster with an update window from rolling any release automatically.

use aegis_updates_model::base::ids::ScopeName;
use aegis_updates_model::plans::strategy::Strategy;

use crate::policy::Reason;
use crate::state_machine::state::State;
use crate::state_machine::validation::check_request;
use crate::state_machine::{approvals, attempts, hold_gates};

/// A condition that blocks the automatic roll of every release.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    #[error("the cluster requires approvals, and an automatic roll has none")]
    ClusterApprovals,
    #[error("scope {0} has approvers, and an automatic roll includes its nodes")]
    ScopeApprovers(ScopeName),
    #[error("{0}")]
    Other(Reason),
}

impl Obstacle {
    /// Returns the code of the reason that `policy evaluate` gives for a release.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::ClusterApprovals | Self::ScopeApprovers(_) => "not_approved",
            Self::Other(reason) => reason.code(),
        }
    }
}

/// Returns the obstacles. There are none without a window, because automatic rolls are then off.
pub fn obstacles(state: &State) -> Vec<Obstacle> {
    if state.repositories.values().all(|it| it.window.is_none()) {
        return Vec::new();
    }
    let needs_approvals = approvals::required_count(state) > 0;
    let mut obstacles = Vec::from_iter(needs_approvals.then_some(Obstacle::ClusterApprovals));
    let guarded_scopes = state.scopes.values().filter(|it| !it.approvers.is_empty());
    obstacles.extend(guarded_scopes.map(|it| Obstacle::ScopeApprovers(it.name.clone())));
    let hold = hold_gates::hold(state).err();
    let refusal = check_request(state, None, None, &Strategy::default()).err();
    let reasons = [
        attempts::unconfirmed_policy(state),
        hold.map(|blocked| Reason::Held(blocked.detail)),
        refusal.map(|refusal| Reason::Refused {
            code: refusal.code(),
            detail: refusal.to_string(),
        }),
    ];
    obstacles.extend(reasons.into_iter().flatten().map(Obstacle::Other));
    obstacles
}
