//! Decides what a host may do without instructions from the leader.
//!
//! A host is isolated if it has seen no commit for `ISOLATED_AFTER`. It then does only the
//! following, so that a quorum loss does not leave the node out of service:
//!
//! - It reverts work that has not reached its commit point (the swap of the binary).
//! - It starts a database that is down.
//! - It restores the rollback target, once, if that start does not help or the update failed.
//!
//! With a quorum, it also restores the last good binary, once, if an externally installed one never
//! becomes healthy.
//!
//! Recovery never stops a healthy database. It runs outside the disruption budget, so several hosts
//! could otherwise go down together. `restore` performs the restore.
//!
//! A *generation* is the increasing number of an *intent*, the work that the leader assigns to a
//! node. The *ledger* is the host's durable state. An *answer* is the reported result of that work.
//! The *rollback target* is the binary that ran before the update.

use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::{EffectOwner, IsolatedRecovery, Phase, Work};
use crate::base::limits::ISOLATED_AFTER;
use crate::fleet::intent::Goal;
use crate::fleet::observation::IntentResult;
use crate::plans::progress::Step;
use crate::plans::spec::Binary;

impl StepContext<'_> {
    /// Makes one recovery transition. Returns `None` if none is needed and the normal work should
    /// continue.
    pub fn drive_recovery(&mut self) -> Option<Flow> {
        match self.ledger.recovery {
            Some(IsolatedRecovery::Restoring { part, digest }) => {
                return Some(self.drive_restore(part, digest));
            }
            Some(IsolatedRecovery::Undoing { part, digest }) => {
                return Some(self.undo_restore(part, digest));
            }
            None
            | Some(
                IsolatedRecovery::Started { .. }
                | IsolatedRecovery::Healed
                | IsolatedRecovery::Restored,
            ) => {}
        }
        let applied = self.memory.applied.as_ref();
        let observe_only = applied.is_some_and(|applied| applied.observe_only);
        if !self.is_isolated() {
            return (!observe_only)
                .then(|| self.replace_external_binary())
                .flatten();
        }
        let probe = self.memory.probe.clone()?;
        // The host is isolated. What it may do depends on the current work.
        match self.ledger.work.clone() {
            // An operator drained the node for maintenance, so leave it alone.
            Some(work) if work.is_drained() => None,
            // Work past its commit point and a revert run to their end, even without a quorum.
            Some(work) if work.must_finish() => None,
            // Abandon the update and return the node to rotation. The leader can grant it again.
            Some(work) if self.keeps_out_of_rotation(&work) => {
                Some(self.revert_and_answer(IntentResult::GrantReturned {
                    reason: format!("the host saw no Raft commit for {ISOLATED_AFTER}"),
                }))
            }
            _ => self.recover_database(&probe),
        }
    }

    /// Whether work before its commit point keeps the node out of rotation, or is about to.
    fn keeps_out_of_rotation(&self, work: &Work) -> bool {
        let has_started = matches!(work.phase, Phase::At(step) if step != Step::Staging);
        let out_of_rotation = self.ledger.drained || !self.ledger.ready;
        has_started || (work.phase == Phase::Accepted && out_of_rotation)
    }

    /// Recovers an unhealthy database on an isolated host.
    fn recover_database(&mut self, probe: &HealthProbe) -> Option<Flow> {
        if probe.database.healthy {
            return None;
        }
        match self.ledger.recovery {
            // Starting either binary would be unsafe.
            _ if self.is_in_unresolved_hard_fork() || self.awaits_restore(probe) => None,
            // The update failed, so restore the previous binary.
            None if self.failed_after_commit_point() => {
                Some(self.begin_restore(probe, self.rollback_target()))
            }
            // The first remedy for a stopped database is to start it.
            None if probe.is_down() => self.start_installed_binary(probe),
            // If that start does not make it healthy in time, restore the previous binary.
            Some(IsolatedRecovery::Started { at_ms }) => {
                let timed_out = self.startup_timed_out(at_ms);
                let target = self.rollback_target();
                timed_out.then(|| self.begin_restore(probe, target))
            }
            // The database recovered earlier. Start over only if the new outage is not brief.
            Some(IsolatedRecovery::Healed) => (probe.is_down() || self.is_persistently_unhealthy())
                .then(|| {
                    self.ledger.recovery = None;
                    Flow::Continue
                }),
            None
            | Some(
                IsolatedRecovery::Restoring { .. }
                | IsolatedRecovery::Undoing { .. }
                | IsolatedRecovery::Restored,
            ) => None,
        }
    }

    /// Whether the start and verify timeouts together have elapsed since `since_ms`.
    fn startup_timed_out(&self, since_ms: u64) -> bool {
        let deadlines = self.deadlines();
        self.elapsed(since_ms) >= deadlines.start.0.saturating_add(deadlines.verify.0)
    }

    fn is_persistently_unhealthy(&self) -> bool {
        let since_ms = self.memory.unhealthy_since_ms;
        since_ms.is_some_and(|since_ms| self.startup_timed_out(since_ms))
    }

    /// Starts the installed binary, provided that a plan verified it or it ran here before. Does
    /// nothing if an operator stopped the database or the start would discard client writes.
    fn start_installed_binary(&mut self, probe: &HealthProbe) -> Option<Flow> {
        let digest = probe
            .database
            .installed
            .filter(|_| !probe.manager.stopped_by_operator)?;
        let is_trusted = self.ledger.startable_binaries().contains(&digest)
            || self.ledger.expected.digest == Some(digest);
        if !is_trusted || self.start_loses_writes(digest) {
            return None;
        }
        self.ledger.recovery = Some(IsolatedRecovery::Started { at_ms: self.now.ms });
        Some(self.run_effect(EffectOwner::IsolatedRecovery, self.unplanned_start(digest)))
    }

    /// Restores the last good binary if an externally installed one stays unhealthy and no operator
    /// accepted it.
    ///
    /// systemd and PM2 start whatever is installed. A bad package upgrade followed by a reboot
    /// could otherwise keep the whole cluster down.
    fn replace_external_binary(&mut self) -> Option<Flow> {
        let probe = self.memory.probe.clone()?;
        let installed = probe.database.installed;
        let external = self
            .ledger
            .external_binary
            .filter(|external| Some(*external) == installed);
        // Nothing to repair: the database is healthy, or the binary is not an unaccepted external
        // one.
        let is_healthy = probe.database.healthy;
        if is_healthy || external.is_none() || external == self.ledger.accepted {
            self.ledger.recovery = None;
            return None;
        }
        // Restore only once, and not during planned work, an operator's stop or a slow startup.
        let in_progress = self.work().is_some_and(|work| !work.is_answered());
        let already_restored = self.ledger.recovery == Some(IsolatedRecovery::Restored);
        let must_wait =
            in_progress || probe.manager.stopped_by_operator || !self.is_persistently_unhealthy();
        if already_restored || must_wait {
            return None;
        }
        let last_good = self.ledger.last_good.clone();
        Some(self.begin_restore(&probe, last_good))
    }

    /// Whether the node is past the commit point of a hard fork (an update of all nodes together)
    /// whose outcome this host does not know.
    ///
    /// The host must then neither start the database nor return it to rotation, because other nodes
    /// may run the incompatible version. During a rollback, this applies only while the new release
    /// is still running here.
    pub fn is_in_unresolved_hard_fork(&self) -> bool {
        let probe = self.memory.probe.as_ref();
        let running_digest = probe.and_then(|probe| probe.database.digest);
        self.work().is_some_and(|work| {
            let ended_without_failure = match &work.phase {
                Phase::Answered { answer, .. } => !matches!(answer, IntentResult::Failed { .. }),
                _ => false,
            };
            let target_digest = work.intent.goal.target_binary().map(|binary| binary.digest);
            let is_compatible =
                work.is_rollback() && (running_digest.is_none() || running_digest == target_digest);
            work.intent.hard_fork
                && work.past_commit_point
                && !ended_without_failure
                && !is_compatible
        })
    }

    /// Whether a restore from a database backup is incomplete. The data may then be a mix of two
    /// releases, and starting either binary could corrupt it.
    pub fn awaits_restore(&self, probe: &HealthProbe) -> bool {
        self.ledger.awaiting_restore.is_some()
            && self.ledger.awaiting_restore == probe.database.installed
    }

    pub fn failed_after_commit_point(&self) -> bool {
        self.work().is_some_and(|work| {
            work.past_commit_point
                && matches!(
                    work.phase,
                    Phase::Answered {
                        answer: IntentResult::Failed { .. },
                        ..
                    }
                )
        })
    }

    /// Returns the binary that recovery may restore, or `None` if there is none or only an operator
    /// may decide.
    fn rollback_target(&self) -> Option<Binary> {
        match self.work().map(|work| &work.intent.goal) {
            // The other binary would migrate the restored data again.
            _ if self
                .work()
                .is_some_and(|work| work.intent.backup_to_restore.is_some()) =>
            {
                None
            }
            // The other nodes may already run an incompatible version.
            _ if self.is_in_unresolved_hard_fork() => None,
            // The previous binary could corrupt the data. `last_good` becomes the new release as
            // soon as that is installed.
            Some(Goal::Update {
                irreversible: true, ..
            }) => self.ledger.last_good.clone(),
            Some(
                Goal::Update {
                    rollback_target: target,
                    ..
                }
                | Goal::Rollback { target, .. },
            ) => Some(target.clone()),
            Some(Goal::Stage { .. } | Goal::Drain | Goal::Revert) | None => {
                self.ledger.last_good.clone()
            }
        }
    }
}

impl Work {
    /// Whether an operator has drained the node for maintenance.
    pub fn is_drained(&self) -> bool {
        self.phase == Phase::At(Step::Drained)
    }

    /// Whether the work is past its commit point or is reverting, and so must not be interrupted.
    fn must_finish(&self) -> bool {
        let is_committed = self.past_commit_point && !self.is_answered();
        is_committed || matches!(self.phase, Phase::Reverting(_))
    }
}
