//! Remembers the releases that have had a plan, because none of them is rolled automatically again.
//!
//! A plan is its own record. An `Attempt` takes its place when it is pruned
//! or left behind by a restore, so that an operator's rejection of a release holds (R27), and so does
//! a point of no return.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Release;
use semver::Version;
use serde::{Deserialize, Serialize};

use super::state::State;
use super::table::Row;
use crate::policy::Reason;

/// The code of the reason and the wait for `ClusterMeta::is_policy_unconfirmed`.
pub(crate) const POLICY_UNCONFIRMED: &str = "policy_unconfirmed";

/// What remains of a release's plans.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub sha256: Digest,
    pub version: Version,
    /// The release's newest plan.
    pub plan: PlanId,
    /// Whether a rollback plan undid the release.
    pub was_undone: bool,
    /// The release, if one of its plans passed the point of no return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub past_no_return: Option<Release>,
}

impl Row for Attempt {
    type Key = Digest;
    const KIND: &'static str = "attempt";

    fn key(&self) -> Digest {
        self.sha256
    }

    fn name(sha256: &Digest) -> String {
        sha256.to_string()
    }
}

/// Returns the newest plan that attempted this release. That plan may no longer be stored.
pub(crate) fn plan_of(state: &State, sha256: &Digest) -> Option<PlanId> {
    let mut plans = state.plans.values().rev();
    let stored = plans.find(|plan| attempted_release(plan) == Some(*sha256));
    let past = state.attempts.get(sha256);
    stored.map(|it| it.id).max(past.map(|it| it.plan))
}

/// Returns one attempt for each release that has had a plan, in the order of their digests.
pub(crate) fn all(state: &State) -> Vec<Attempt> {
    let undone: BTreeSet<PlanId> = state
        .plans
        .values()
        .filter_map(|it| it.rolls_back)
        .collect();
    let stored = state.plans.values().filter_map(|plan| {
        Some(Attempt {
            sha256: attempted_release(plan)?,
            version: plan.release.as_ref()?.version.clone(),
            plan: plan.id,
            was_undone: undone.contains(&plan.id),
            past_no_return: plan
                .release
                .clone()
                .filter(|_| plan.past_point_of_no_return),
        })
    });
    let mut attempts = BTreeMap::new();
    for attempt in state.attempts.values().cloned().chain(stored) {
        let merged = attempts
            .entry(attempt.sha256)
            .or_insert_with(|| attempt.clone());
        merged.plan = merged.plan.max(attempt.plan);
        merged.was_undone |= attempt.was_undone;
        if attempt.past_no_return.is_some() {
            merged.past_no_return = attempt.past_no_return;
        }
    }
    attempts.into_values().collect()
}

/// Deletes the plans that `should_keep` rejects, and keeps the attempts that only they recorded.
pub(crate) fn prune_plans(state: &mut State, should_keep: impl Fn(&Plan) -> bool) {
    let pruned = state.plans.values().filter(|plan| !should_keep(plan));
    let releases: BTreeSet<Digest> = pruned.filter_map(attempted_release).collect();
    let attempts = (!releases.is_empty()).then(|| all(state));
    for attempt in attempts.into_iter().flatten() {
        if releases.contains(&attempt.sha256) {
            state.attempts.insert(attempt);
        }
    }
    state.plans.retain(should_keep);
}

/// Returns the reason that holds back automatic rolls after the restore of an older backup.
pub(crate) fn unconfirmed_policy(state: &State) -> Option<Reason> {
    state.head.is_policy_unconfirmed.then(|| Reason::Refused {
        code: POLICY_UNCONFIRMED,
        detail: "automatic rolls wait until `policy set` is repeated, because the \
                 restored backup is too old to carry over the rejected releases"
            .to_owned(),
    })
}

/// A rehearsal that finds no fault ends as `Cancelled`, and leaves the release its automatic attempt.
fn attempted_release(plan: &Plan) -> Option<Digest> {
    let is_rehearsal = plan.data.as_ref().is_some_and(|it| it.rehearse_only);
    let is_exempt = is_rehearsal && plan.status == Status::Cancelled;
    let release = plan.release.as_ref().filter(|_| !is_exempt)?;
    Some(release.sha256)
}
