//! Reports releases that are revoked, disputed or newly available.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::quarantine::Quarantine;

use super::versions::running_digests;
use crate::advice::wait_reasons::Wait;
use crate::advice::{mixed_versions, wait_reasons};
use crate::decision::automatic;
use crate::state_machine::approvals;
use crate::state_machine::commands::release::{roll_back_revoked, roll_newest};
use crate::state_machine::state::State;

/// Reports nodes that run a revoked release. They are not stopped, because that would cause an
/// outage.
pub(super) fn revoked_release_waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let running_digests = running_digests(state, view);
    let wait = |quarantine: &Quarantine| {
        let affected = running_digests
            .iter()
            .filter(|(_, digest)| **digest == quarantine.sha256);
        let nodes: Vec<&NodeName> = affected.map(|(name, _)| *name).collect();
        let scheduled_rollbacks: Vec<_> = roll_back_revoked::pending_rollbacks(state)
            .filter(|(_, node, _)| nodes.contains(&node))
            .collect();
        let mut wait = wait_reasons::revoked(quarantine, &nodes, &scheduled_rollbacks);
        wait.help = mixed_versions::suggest(state, &running_digests, Some(nodes.first()?));
        let purpose = "to list other releases";
        Some(if wait.help.is_empty() {
            wait.help(purpose, "aegis-updates release list")
        } else {
            wait
        })
    };
    let quarantined = state.quarantine.values();
    let quarantined =
        quarantined.filter(|quarantined| quarantined.is_revoked() && state.active_plan().is_none());
    quarantined.filter_map(wait).collect()
}

/// Reports releases that a builder could not reproduce, until they are quarantined. Either the
/// release or the builder may be compromised.
pub(super) fn disputed_release_waits(state: &State) -> impl Iterator<Item = Wait> {
    let disputes = state
        .repositories
        .values()
        .flat_map(|repository| &repository.metadata.disputed);
    let unresolved = disputes.filter(|(sha256, _)| !state.quarantine.contains_key(*sha256));
    unresolved.map(|(_, dispute)| wait_reasons::disputed(dispute))
}

/// Reports a release in the repository that is newer than what every node runs.
pub(super) fn new_release_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    // The table holds at most one repository, under the key `()`.
    let repository = state.repositories.get(&())?;
    let newest = roll_newest::newest_installable(state)?;
    let is_older = |node: &Node| {
        let running = node.database.version.as_deref();
        running.is_some_and(|running| version::is_newer(&newest.version, running))
    };
    let is_new = !state.nodes.is_empty()
        && state.nodes.values().all(is_older)
        && state.active_plan().is_none()
        && !state.quarantine.contains_key(&newest.sha256)
        && !has_pending_plan(state, newest.sha256)
        && !was_rolled_back(state, newest.sha256);
    let blockers = automatic::blockers(state, view);
    let window = repository.window.as_ref();
    let mut wait =
        is_new.then(|| wait_reasons::release_available(&newest.version, window, &blockers))?;
    for help in &mut wait.help {
        mixed_versions::add_breaking_flags(state, newest, help);
        if approvals::are_required(state) {
            help.command += " --token-file FILE";
        }
    }
    Some(wait)
}

/// Returns whether a plan for this release waits to start. That plan has a wait of its own.
fn has_pending_plan(state: &State, release: Digest) -> bool {
    let plans = state.plans.open();
    let pending = plans.filter(|plan| plan.status == Status::Pending);
    let mut releases = pending.filter_map(|plan| plan.release.as_ref());
    releases.any(|it| it.sha256 == release)
}

/// Returns whether a rollback plan undid this release. Such a release is not advertised again, but
/// can still be rolled by version.
fn was_rolled_back(state: &State, release: Digest) -> bool {
    let mut undone = state.plans.values().filter_map(|plan| plan.rolls_back);
    let past_attempt = state.attempts.get(&release);
    past_attempt.is_some_and(|it| it.was_undone)
        || undone.any(|plan| {
            let undone = state
                .plans
                .get(&plan)
                .and_then(|plan| plan.release.as_ref());
            undone.is_some_and(|undone| undone.sha256 == release)
        })
}
