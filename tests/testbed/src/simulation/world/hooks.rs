//! Simulates the commands that an operator configures on a host: the plan's hooks, which run before
//! and after the restart, and the checks that run after the soak.
//!
//! They fail at random during the fault phase, the first part of a simulation run. Each outcome is
//! stored in `self.truth` with the generation, so that the invariant checks can compare it with
//! what the host does next.

use aegis_updates_model::base::ids::{HookName, MemberId};
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_node::host_machine::{EffectOutput, Failure, FailureKind};

use super::World;
use crate::simulation::invariants::checks_and_hooks;
use crate::simulation::invariants::checks_and_hooks::{CHECK_FAILURE, CheckOutcome};

impl World {
    /// Runs the hooks that follow the drain. They occasionally fail during the fault phase.
    pub fn run_pre_stop_hooks(
        &mut self,
        id: MemberId,
        hooks: &[HookName],
    ) -> Result<EffectOutput, Failure> {
        self.check_hook_list(id, hooks);
        let fails = !hooks.is_empty() && self.in_fault_phase() && self.actor_random.percent(4);
        let generation = self.member(id).agent.disk.newest_generation;
        let is_healthy = self.member(id).host.is_healthy(self.now);
        // A failed hook forbids stopping the database only if the database is healthy.
        self.truth.host(id).hook_failed = (fails && is_healthy).then_some(generation);
        if !fails {
            return Ok(EffectOutput::Nothing);
        }
        self.coverage.record_situation("a hook fails");
        Err(Failure::new(FailureKind::Permanent, "its hook failed"))
    }

    /// Runs the post-soak checks. They may fail or give no result, either once or for a long period
    /// on one host.
    pub fn run_host_checks(
        &mut self,
        id: MemberId,
        hooks: &[HookName],
    ) -> Result<EffectOutput, Failure> {
        self.check_hook_list(id, hooks);
        let fails_once = self.in_fault_phase() && self.random.percent(20);
        // A one-off problem is equally likely to be a failure or a missing result.
        let transient = match (self.random.percent(50), fails_once) {
            (_, false) => CheckOutcome::Passed,
            (true, true) => CheckOutcome::Failed,
            (false, true) => CheckOutcome::NoResult,
        };
        // The run's configuration can fix the verdict on one host until a given time.
        let persistent = self
            .config
            .failing_check
            .filter(|(host, _, until_ms)| *host == self.index_of(id) && self.now < *until_ms);
        let verdict = persistent.map_or(transient, |(_, verdict, _)| verdict);
        let generation = self.member(id).agent.disk.newest_generation;
        self.truth.host(id).last_check = Some((generation, verdict));
        let (situation, kind) = match verdict {
            CheckOutcome::Passed => return Ok(EffectOutput::Nothing),
            CheckOutcome::Failed => ("a check says no", FailureKind::Permanent),
            CheckOutcome::NoResult => ("a check gives no answer", FailureKind::Transient),
        };
        self.coverage.record_situation(situation);
        let host = &mut self.member_mut(id).host;
        host.disturbed
            .extend((verdict == CheckOutcome::Failed).then_some(host.model.installed));
        Err(Failure::new(kind, CHECK_FAILURE))
    }

    /// Checks that the host runs the hooks that the plan and its direction require.
    fn check_hook_list(&mut self, id: MemberId, hooks: &[HookName]) {
        let Some(work) = &self.member(id).agent.disk.work else {
            return;
        };
        let is_rollback = matches!(
            work.intent.goal,
            Goal::Rollback { .. }
                | Goal::Update {
                    is_rollback_plan: true,
                    ..
                }
        );
        let result = checks_and_hooks::check_hooks(hooks, &self.config.strategy.hooks, is_rollback);
        self.truth.record_check("hooks", id, result);
    }
}
