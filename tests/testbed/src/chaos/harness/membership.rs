//! Changes the membership during a chaos round. One member joins and another is removed, sometimes
//! after it was restored from an old copy of its directory.

use std::path::Path;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{
    CloseMembership, Command, ResumePlan, RollBackPlan, SkipNode,
};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::plan::{Direction, Plan};
use aegis_updates_raft::view::Participation;
use aegis_updates_server::testing::{MembershipAction, MembershipService as _};
use tokio::time::{Instant, sleep_until, timeout};

use super::backup::{Backup, wait_until_store_closed};
use super::clients::Client;
use super::cluster::REQUEST_TIMEOUT;
use super::faults::{FaultInjector, restart};
use super::helpers::admin_call;
use super::round::SETTLE_TIMEOUT;

/// The minimum age of a backup before it is restored.
///
/// The other members learn within ten seconds what a member has acknowledged, and a partition can
/// add several more. They could not tell a younger copy from the current one, and real backups are
/// older.
const BACKUP_AGE_MIN: Duration = Duration::from_secs(20);

impl FaultInjector {
    /// Adds a member and then removes another, which is sometimes restored from a backup first. The
    /// founder is never removed, because it holds the CA's key.
    pub async fn replace_member(&mut self) {
        self.changes_membership = false;
        let Some(leaving) = self.pick_removable_member() else {
            return;
        };
        let backup = if self.random.percent(50) {
            self.back_up(&leaving).await
        } else {
            None
        };
        // Always finish the join. An admitted member without a daemon would be a permanent fault.
        self.cluster.clone().join().await;
        self.cluster.coverage.count("join");
        // An outdated member (one whose store is older than what it acknowledged) no longer
        // participates, so it must be removed even after the fault phase.
        let outdated = match backup {
            Some((backup, backed_up_at)) => {
                sleep_until(backed_up_at + BACKUP_AGE_MIN).await;
                self.restore_member(&leaving, backup).await
            }
            None => false,
        };
        // Retry, because removal is rejected while a node is being updated, and temporarily while a
        // plan depends on the member.
        let mut fault_phase_end = None;
        while outdated || !self.is_over() {
            // The command is never sent. It only provides an administrator's identity.
            let actor = admin_call(Command::CloseMembership(CloseMembership { done: true })).actor;
            let (target, node_to_remove) = (self.cluster.pick_member(), leaving.clone());
            let removal = self.cluster.call(&target, async move |member_service| {
                let action = MembershipAction::Remove;
                member_service
                    .change_member(actor, None, node_to_remove, action)
                    .await
            });
            let removal = removal.await;
            if removal == Some(Ok(Reply::Done)) || self.has_left(&leaving) {
                self.cluster.coverage.count("remove");
                return;
            }
            tracing::warn!(%leaving, ?removal, "not removed yet");
            // After the fault phase, act as an operator to unblock the removal, up to a deadline.
            if self.is_over() {
                let fault_phase_end = fault_phase_end.get_or_insert_with(Instant::now);
                if fault_phase_end.elapsed() > SETTLE_TIMEOUT {
                    let violation = format!("{leaving} was never removed: {removal:?}");
                    return self.cluster.checker.report_violation(violation);
                }
                self.roll_back_blocking_plans(&leaving).await;
            }
            self.sleep_random(200, 600).await;
        }
    }

    /// Returns whether the node has been removed. This covers a lost response, after which a retry
    /// fails because the node is unknown.
    fn has_left(&self, leaving: &NodeName) -> bool {
        let states = self.cluster.states();
        let newest = states.iter().max_by_key(|(_, state)| state.head.applied);
        newest.is_some_and(|(_, state)| {
            let mut voters = state.head.membership.voters.iter();
            !state.nodes.contains_key(leaving)
                && voters.all(|voter| state.node_of_member(*voter).is_some())
        })
    }

    /// Rolls back the plans that block the removal, skipping the node to be removed, as `status`
    /// advises. No member can be removed while a node is being updated or is down because of a
    /// plan's release.
    async fn roll_back_blocking_plans(&self, leaving: &NodeName) {
        let states = self.cluster.states();
        let newest = states.iter().max_by_key(|(_, state)| state.head.applied);
        let Some((_, state)) = newest else { return };
        // This client only submits the commands below, so its other settings are unused.
        let operator = Client {
            cluster: self.cluster.clone(),
            random: self.cluster.random(),
            plan_command_percent: 0,
            pause_ms: (0, 0),
            tokens_written: 0,
            number: u64::MAX,
        };
        // Ignore failures, because the caller retries.
        if let Some(plan) = state.active_plan().map(|plan| plan.id) {
            let node = leaving.clone();
            let skip = Command::SkipNode(SkipNode { plan, node });
            operator.submit_plan_command(plan, "skip", skip).await;
            let direction = Some(Direction::Back);
            let command = Command::ResumePlan(ResumePlan { plan, direction });
            operator.submit_plan_command(plan, "resume", command).await;
        }
        // An earlier plan may also have installed a bad release, so try each. Only one rollback can
        // start.
        // `permitted` means that the plan was allowed to take the node out of rotation.
        let needs_rollback = |plan: &&Plan| {
            plan.status.is_active() || plan.nodes.values().any(|node| node.permitted)
        };
        for plan in state.plans.values().rev().filter(needs_rollback) {
            let (plan, nodes) = (plan.id, None);
            let command = Command::RollBackPlan(RollBackPlan {
                plan,
                nodes,
                data: Default::default(),
            });
            operator
                .submit_plan_command(plan, "rollback", command)
                .await;
        }
    }

    fn pick_removable_member(&mut self) -> Option<NodeName> {
        let members = self.cluster.members.lock().unwrap();
        let others = members.iter();
        let others = others.filter(|(_, entry)| entry.host.authority.is_none());
        let names: Vec<NodeName> = others.map(|(name, _)| name.clone()).collect();
        self.random.pick(&names).cloned()
    }

    async fn back_up(&mut self, name: &NodeName) -> Option<(Backup, Instant)> {
        let backup = self.while_dead(name, Backup::create).await?;
        Some((backup, Instant::now()))
    }

    /// Restores the member from `backup`. Returns true if it is now outdated, which means that the
    /// other members have seen it acknowledge more than its store holds.
    async fn restore_member(&mut self, name: &NodeName, backup: Backup) -> bool {
        let fleet = self.cluster.fleet.clone();
        let restoration = self.while_dead(name, |dir| {
            backup.restore(dir);
            fleet.with(|hosts| hosts.record_restore(name));
        });
        if restoration.await.is_none() {
            return false;
        }
        self.cluster.coverage.count("put_back");
        // Wait while the member asks the others whether its store is current. A timeout counts as
        // outdated.
        let participation = {
            let members = self.cluster.members.lock().unwrap();
            let daemon = members.get(name).and_then(|entry| entry.daemon.as_ref());
            daemon.map(|daemon| daemon.member_service.replica().member().participation())
        };
        let Some(mut participation) = participation else {
            return false;
        };
        let is_decided = |current: &Participation| *current != Participation::Verifying;
        let decision = timeout(REQUEST_TIMEOUT, participation.wait_for(is_decided)).await;
        let is_outdated = !matches!(decision, Ok(Ok(current)) if *current == Participation::Full);
        if is_outdated {
            self.cluster.fleet.with(|hosts| hosts.mark_outdated(name));
        }
        is_outdated
    }

    /// Kills the daemon, runs `action` on its directory and restarts it. Returns `None` if another
    /// fault is already affecting the member.
    async fn while_dead<T>(&self, name: &NodeName, action: impl FnOnce(&Path) -> T) -> Option<T> {
        let member_host = {
            let mut members = self.cluster.members.lock().unwrap();
            let entry = members.get_mut(name).filter(|entry| !entry.has_fault)?;
            entry.has_fault = true;
            entry.host.clone()
        };
        let mut output = None;
        let downtime = async {
            wait_until_store_closed(member_host.dir.path()).await;
            output = Some(action(member_host.dir.path()));
        };
        restart(&self.cluster, name, downtime).await;
        self.release_member(name);
        output
    }
}
