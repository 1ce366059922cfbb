//! Quarantines releases that failed, were revoked, or were blocked by an operator.
//!
//! No plan can start with a quarantined release. `settle`, which runs after every command, stops or
//! rolls back a plan that is installing one.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::version::is_same;
use aegis_updates_model::releases::quarantine::{Cause, Quarantine, Revocation};

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use crate::journal::fact::Fact;

/// Returns an error if the release is quarantined or revoked.
pub(crate) fn check(state: &State, release: &Release) -> Result<(), Refusal> {
    let Some(existing) = state.quarantine.get(&release.sha256) else {
        return Ok(());
    };
    let (version, why) = (release.version.to_string(), existing.to_string());
    Err(if existing.is_revoked() {
        Refusal::Revoked { version, why }
    } else {
        let why = match distinguishing_digest(state, release) {
            Some(digest) => format!(
                "{why}; another build of {version} is quarantined too, so to unquarantine this one, replace the version with {digest}"
            ),
            None => why,
        };
        Refusal::Quarantined { version, why }
    })
}

/// Returns the release's digest if `release unquarantine VERSION` could select another build.
pub fn distinguishing_digest(state: &State, release: &Release) -> Option<Digest> {
    let version = release.version.to_string();
    let mut entries = state.quarantine.values();
    entries
        .any(|it| it.sha256 != release.sha256 && is_same(&it.version, &version))
        .then_some(release.sha256)
}

/// Quarantines a release, and returns whether anything changed.
///
/// A revocation replaces any other cause and is never replaced. Otherwise an operator could lift it
/// as an ordinary quarantine.
pub(crate) fn put(state: &mut State, context: &mut Context<'_>, quarantine: Quarantine) -> bool {
    let existing = state.quarantine.get(&quarantine.sha256);
    if existing.is_some_and(|existing| existing.is_revoked() || !quarantine.is_revoked()) {
        return false;
    }
    context.facts.push(Fact::Quarantined {
        version: quarantine.version.clone(),
        sha256: quarantine.sha256,
        why: stored_reason(&quarantine),
    });
    state.quarantine.insert(quarantine);
    true
}

/// Quarantines every release that the repository has revoked.
pub(crate) fn revoke(
    state: &mut State,
    context: &mut Context<'_>,
    revoked: &BTreeMap<Digest, Revocation>,
) {
    for (sha256, revocation) in revoked {
        let quarantine = Quarantine {
            sha256: *sha256,
            version: revocation.version.clone(),
            cause: Cause::Revoked,
            reason: revocation.reason.clone(),
            since_wall_ms: state.head.clock.wall_ms,
        };
        put(state, context, quarantine);
    }
}

/// Quarantines the release of an update that has just ended, if the release itself failed on a
/// node.
///
/// This keeps an automatic update, or an operator who is unaware of the failure, from rolling it
/// again. A release that was already running before the plan is exempt, so that the cluster can
/// always return to it.
pub(crate) fn quarantine_if_failed(state: &mut State, context: &mut Context<'_>, id: PlanId) {
    let Some(plan) = state.plans.get(&id) else {
        return;
    };
    let Some(release) = plan.release.as_ref().filter(|_| plan.is_update()) else {
        return;
    };
    let mut rollback_targets = plan
        .nodes
        .values()
        .map(|node| node.rollback_target.as_ref());
    let ran_before =
        rollback_targets.any(|target| target.map(|old| old.digest) == Some(release.sha256));
    let Some(reason) = release_failure(plan).filter(|_| !ran_before) else {
        return;
    };
    let quarantine = Quarantine {
        sha256: release.sha256,
        version: release.version.to_string(),
        cause: Cause::Failed { plan: id },
        reason,
        since_wall_ms: state.head.clock.wall_ms,
    };
    put(state, context, quarantine);
}

/// Attributes the failure that began the plan's rollback to the host.
pub(crate) fn spare_release(plan: &mut Plan) {
    if let Some(cause) = plan
        .rollback
        .as_mut()
        .filter(|it| is_release_fault(it.class))
    {
        cause.class = Class::ApplyFailed;
    }
}

/// Whether the database was unhealthy on the new binary, or failed to start.
const fn is_release_fault(class: Class) -> bool {
    matches!(
        class,
        Class::HealthGateFailed | Class::LauncherActivationFailed
    )
}

/// Describes the failure if the release caused it, and not the host, the network, an operator or
/// the rollback target.
fn release_failure(plan: &Plan) -> Option<String> {
    let caused_rollback = plan
        .rollback
        .as_ref()
        .is_some_and(|cause| is_release_fault(cause.class));
    let node_failure = plan
        .nodes
        .iter()
        .find_map(|(name, node)| match &node.status {
            Status::Failed { class, detail } if is_release_fault(*class) => {
                Some(format!("{name}: {detail}"))
            }
            _ => None,
        });
    let rollback_reason = plan.detail.clone().filter(|_| caused_rollback);
    rollback_reason.or(node_failure)
}

/// Returns why a release is quarantined, in the wording that `apply` stores.
pub(crate) fn stored_reason(quarantine: &Quarantine) -> String {
    let reason = &quarantine.reason;
    match &quarantine.cause {
        Cause::Failed { plan } => format!("it failed in plan {plan}: {reason}"),
        Cause::Revoked => format!("its publisher has revoked it: {reason}"),
        Cause::Operator { name } => format!("{name} quarantined it: {reason}"),
    }
}
