//! Runs the operator's *checks*, which test whether a new release works on this host.
//!
//! They run at the end of the soak, the time for which an updated node must stay healthy, and must pass
//! before the roll moves on.

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{EffectOutput, Failure, FailureKind};

use super::{HookPhase, HookRunner};
use crate::availability::checks::CheckFailure;

impl HookRunner {
    /// Runs the `after` commands of the plan's named `hooks`, unless they have already succeeded. Then runs
    /// the checks, and stores their result for `problem`.
    pub(crate) async fn check(
        &self,
        hooks: &[HookName],
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        if !*self.after_hooks_done.locked() {
            self.run_named(hooks, HookPhase::After).await?;
            *self.after_hooks_done.locked() = true;
        }
        match self.run_checks(time_limit).await {
            Ok(()) => {
                *self.check_failure.locked() = None;
                Ok(EffectOutput::Nothing)
            }
            Err((kind, problem)) => {
                *self.check_failure.locked() = Some(problem.clone());
                Err(Failure::new(kind, problem.text))
            }
        }
    }

    /// Runs the configured checks and returns the first failure. The failure is `Permanent` only if a check
    /// has rejected the release. An inconclusive check, an unreadable configuration and a failed
    /// `after_undrain` hook are `Transient`, because a retry may succeed.
    async fn run_checks(&self, time_limit: Millis) -> Result<(), (FailureKind, HostProblem)> {
        if let Some(problem) = self.undrain_problem() {
            return Err((FailureKind::Transient, problem));
        }
        let (checks, _) = self.load_config().await.map_err(|why| {
            let problem = HostProblem::other(format!("{why:#}"));
            (FailureKind::Transient, problem)
        })?;
        for (name, check) in &checks {
            match check.run(&self.node, time_limit.as_duration()).await {
                Ok(()) => {}
                Err(CheckFailure::Failed(why)) => {
                    let check = name.clone();
                    let problem = ProblemKind::CheckFailed { check }.because(&why);
                    return Err((FailureKind::Permanent, problem));
                }
                Err(CheckFailure::Unknown(why)) => {
                    let check = name.clone();
                    let problem = ProblemKind::CheckInconclusive { check }.because(&why);
                    return Err((FailureKind::Transient, problem));
                }
            }
        }
        Ok(())
    }

    /// Returns a problem to report to the operator: a failed check while the node is soaking, or else a
    /// failed `after_undrain` hook. `step` is the current step of the node's update.
    pub(crate) fn problem(&self, step: Option<Step>) -> Option<HostProblem> {
        if step == Some(Step::Soaking)
            && let Some(problem) = self.check_failure.locked().clone()
        {
            return Some(problem);
        }
        self.undrain_problem()
    }

    fn undrain_problem(&self) -> Option<HostProblem> {
        let (_, problem) = self.undrain_failure.locked().clone()?;
        Some(problem)
    }
}
