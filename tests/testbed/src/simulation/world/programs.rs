//! Models the commands configured on a host: the plan's hooks, which run before and after the
//! restart, and the checks that run after the soak.

use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::fleet::intent::Goal;
use aegis_updates_core::host_machine::{Failure, FailureKind, Gave};

use super::World;
use crate::simulation::invariants::programs;
use crate::simulation::invariants::programs::{OBJECTION, Verdict};

impl World {
    /// Runs the hooks that follow the drain. They occasionally fail during the fault phase.
    pub fn hooks_before(&mut self, id: MemberId, hooks: &[NodeName]) -> Result<Gave, Failure> {
        self.runs_hooks(id, hooks);
        let fails = !hooks.is_empty() && self.faulty() && self.chance.percent(4);
        let generation = self.member(id).agent.disk.newest;
        let is_healthy = self.member(id).host.is_healthy(self.now);
        self.truth.host(id).hook_failed = (fails && is_healthy).then_some(generation);
        if !fails {
            return Ok(Gave::Nothing);
        }
        self.coverage.meets("a hook fails");
        Err(Failure::new(FailureKind::Lasting, "its hook failed"))
    }

    /// Runs the post-soak checks. They may fail or give no result, either once or for a long period
    /// on one host.
    pub fn check(&mut self, id: MemberId, hooks: &[NodeName]) -> Result<Gave, Failure> {
        self.runs_hooks(id, hooks);
        let objects = self.faulty() && self.random.percent(20);
        let passing = match (self.random.percent(50), objects) {
            (_, false) => Verdict::Yes,
            (true, true) => Verdict::No,
            (false, true) => Verdict::Silence,
        };
        let lasting = self
            .setting
            .objection
            .filter(|(host, _, until_ms)| *host == self.at(id) && self.now < *until_ms);
        let verdict = lasting.map_or(passing, |(_, verdict, _)| verdict);
        let generation = self.member(id).agent.disk.newest;
        self.truth.host(id).checked = Some((generation, verdict));
        let (met, kind) = match verdict {
            Verdict::Yes => return Ok(Gave::Nothing),
            Verdict::No => ("a check says no", FailureKind::Lasting),
            Verdict::Silence => ("a check gives no answer", FailureKind::Passing),
        };
        self.coverage.meets(met);
        Err(Failure::new(kind, OBJECTION))
    }

    /// Checks that the host runs the hooks that the plan and its direction require.
    fn runs_hooks(&mut self, id: MemberId, hooks: &[NodeName]) {
        let Some(work) = &self.member(id).agent.disk.work else {
            return;
        };
        let goes_back = matches!(
            work.intent.goal,
            Goal::Rollback { .. } | Goal::Update { returns: true, .. }
        );
        let judged = programs::hooks(hooks, &self.setting.strategy.hooks, goes_back);
        self.truth.judged("hooks", id, judged);
    }
}
