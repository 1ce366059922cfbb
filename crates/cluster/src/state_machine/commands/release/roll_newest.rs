//! Automatic updates: the leader rolls the newest signed release, if an administrator has enabled
//! this with `ScheduleRolls`.
//!
//! The command creates and starts an ordinary plan in one entry. The functions below it determine
//! which release is due, and why one is not.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::spec::{Kind, Release};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::repository::Repository;
use serde::{Deserialize, Serialize};

use crate::policy::{Candidate, Policy, Reason};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::plan_start::{add_plan, check_ready_to_start, start};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::stale_decision;
use crate::state_machine::validation::{check_request, check_upgrade_path};
use crate::state_machine::{approvals, attempts, breaking_changes, hold_gates, no_return};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollNewest {
    /// The digest of the release that the leader chose. The command is rejected if that release is
    /// no longer due.
    pub sha256: Digest,
}

impl Apply for RollNewest {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let due = blockers(state)
            .filter(|(release, it)| release.sha256 == self.sha256 && it.is_empty())
            .map(|(release, _)| release.clone());
        let release = due.ok_or_else(|| stale_decision("no release is due".to_owned()))?;
        // There is at most one repository, so its key is `()`.
        let repository = state.repositories.get(&());
        let strategy = Strategy {
            window: repository.and_then(|repository| repository.window.clone()),
            ..Strategy::default()
        };
        // `None` selects all nodes.
        check_request(state, Some(&release), None, &strategy)?;
        let names = state.nodes.keys().cloned().collect();
        check_ready_to_start(state, &names)?;
        let id = add_plan(state, context, Kind::Update, Some(release), None, strategy);
        start(state, context, id, &names)?;
        Ok(Reply::Plan { id, revision: 1 })
    }
}

/// Returns the signed release that an automatic roll would install next: the newest one that may
/// start now, or else the one that may start soonest.
pub(crate) fn newest_installable(state: &State) -> Option<&Release> {
    let repository = state.repositories.get(&())?;
    let candidates = candidates(state, repository);
    let untried_upgrades = candidates
        .iter()
        .filter(|release| !was_tried(state, release) && is_upgrade(state, release));
    let soonest = untried_upgrades.min_by_key(|release| wait_ms(state, repository, release));
    soonest.or(candidates.first()).copied()
}

/// Returns the offers that every node can upgrade to directly, from the newest down to the first
/// that hides the older ones.
///
/// A release whose earliest start lies ahead hides nothing, so that it does
/// not delay a fix. The search never passes one that was tried, even if that is no longer on offer:
/// an operator decides what follows an attempt.
fn candidates<'a>(state: &State, repository: &'a Repository) -> Vec<&'a Release> {
    let names = state.nodes.keys().cloned().collect();
    let offers = repository.offers();
    let mut candidates = Vec::new();
    for release in offers.filter(|release| check_upgrade_path(state, release, &names).is_ok()) {
        if !candidates.is_empty() && was_newer_tried(state, release) {
            break;
        }
        candidates.push(release);
        let is_skipped = wait_ms(state, repository, release) > 0 && !was_tried(state, release);
        if !is_skipped {
            break;
        }
    }
    candidates
}

/// Returns the time until the earliest start that the release's signer advises.
fn wait_ms(state: &State, repository: &Repository, release: &Release) -> u64 {
    let advice = repository.advice(release);
    let start_ms = advice.and_then(|advice| advice.not_before_wall_ms);
    start_ms.map_or(0, |it| it.saturating_sub(state.head.clock.wall_ms))
}

fn was_tried(state: &State, release: &Release) -> bool {
    attempts::plan_of(state, &release.sha256).is_some()
}

fn was_newer_tried(state: &State, release: &Release) -> bool {
    let attempts = attempts::all(state);
    attempts.iter().any(|it| it.version > release.version)
}

/// Returns whether the release would change a node, and downgrade none.
fn is_upgrade(state: &State, release: &Release) -> bool {
    let databases = || state.nodes.values().map(|node| &node.database);
    let mut running = databases().filter_map(|it| it.version.as_deref());
    databases().any(|it| it.digest != Some(release.sha256))
        && !running.any(|running| version::is_older(&release.version, running))
}

/// Returns the newest release and the reasons that block its automatic update. Returns `None` if
/// automatic updates are disabled or there is nothing to install.
pub fn blockers(state: &State) -> Option<(&Release, Vec<Reason>)> {
    let repository = state.repositories.get(&())?;
    repository.window.as_ref()?;
    let newest = newest_installable(state)?;
    let reasons = reasons(state, repository, newest);
    (!reasons.contains(&Reason::Active)).then_some((newest, reasons))
}

/// Returns the reasons, from the replicated state, why this release cannot be rolled automatically
/// now.
pub fn reasons(state: &State, repository: &Repository, release: &Release) -> Vec<Reason> {
    let nodes = state.nodes.values();
    let nodes_to_update = nodes
        .filter(|node| node.database.digest != Some(release.sha256))
        .count();
    if nodes_to_update == 0 {
        // `Active` means that every node already runs the release.
        return vec![Reason::Active];
    }
    // Collect the reasons from the update policy: cohort, start time, window and approvals.
    let policy = Policy {
        cohorts: repository.cohorts.clone(),
        window: repository.window.clone(),
        // 1 if any approval is required. An automatic update has none, so that blocks it.
        approvals: approvals::are_required(state).into(),
    };
    let (advice, strategy) = (repository.advice(release), Strategy::default());
    let required_ms = policy.window.as_ref().map_or(0, |window| {
        // `false`: the update has not started yet.
        let required = strategy.required_window_time(window, nodes_to_update, false);
        let adjoining_ms = hold_gates::adjoining_ms(state, window);
        required.0.saturating_sub(adjoining_ms)
    });
    let mut reasons = policy.reasons(&Candidate {
        cohort: advice.and_then(|advice| advice.cohort.as_deref()),
        not_before_unix_ms: advice.and_then(|advice| advice.not_before_wall_ms),
        hard_fork: release.hard_fork,
        irreversible: !release.back_up_data
            && (release.irreversible || no_return::is_inherited(state, release, None)),
        approvals: 0,
        takes_ms: required_ms,
        now_unix_ms: state.head.clock.wall_ms,
    });
    // Add the reasons from the cluster state: a newer release, an earlier or active plan, an
    // operator's hold, or an invalid request.
    let request_check = check_request(state, Some(release), None, &strategy)
        .and_then(|()| breaking_changes::check_automatic(state, repository, release));
    let is_candidate = candidates(state, repository)
        .iter()
        .any(|it| it.sha256 == release.sha256);
    let state_reasons = [
        (!is_candidate).then_some(Reason::NotNewest),
        attempts::plan_of(state, &release.sha256).map(Reason::Planned),
        attempts::unconfirmed_policy(state),
        state.active_plan().map(|plan| Reason::Live(plan.id)),
        hold_gates::hold(state)
            .err()
            .map(|blocked| Reason::Held(blocked.detail)),
        request_check.err().map(|refusal| Reason::Refused {
            code: refusal.code(),
            detail: refusal.to_string(),
        }),
    ];
    reasons.extend(state_reasons.into_iter().flatten());
    reasons
}

/// Returns the release that waits only for the update window or its earliest start time. Hosts
/// prefetch it.
pub fn release_to_prefetch(state: &State) -> Option<&Release> {
    let (newest, blockers) = blockers(state)?;
    let is_temporary =
        |reason: &Reason| matches!(reason, Reason::Outside(_) | Reason::TooEarly { .. });
    (!blockers.is_empty() && blockers.iter().all(is_temporary)).then_some(newest)
}

/// Returns the release to roll automatically now. A release that already has a plan is never due,
/// so a failed update does not repeat.
pub(crate) fn due(state: &State) -> Option<Release> {
    let (newest, blockers) = blockers(state)?;
    blockers.is_empty().then(|| newest.clone())
}
