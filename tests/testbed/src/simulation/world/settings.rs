//! Models an operator's edit of the database's settings, and checks R16. It takes the place of the
//! host crate's `protection::settings`, and draws no random numbers.
//!
//! The product cannot tell what a setting means, so every edit is treated like a passphrase: a start
//! without it hides what clients wrote with it.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::data::fence::Fence;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::edit_phase::{Direction, EditPhase, Moment};
use aegis_updates_node::host_machine::{DataEffect, Effect, Work};

use super::World;
use super::host::Behaviour;

/// How often a healthy probe advances the edit's phase.
const HEALTHY_INTERVAL_MS: u64 = 1_000;

/// What an edit does to the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditKind {
    Harmless,
    /// Only the initial binary starts without it.
    Needed,
    /// Passes the rehearsal, and gives every binary this behaviour on the live node.
    Fatal(Behaviour),
}

/// The settings of one host. They survive a crash and a power cut.
#[derive(Debug, Clone, Default)]
pub struct HostSettings {
    /// The edit in the operator's file.
    pub edit: Option<EditKind>,
    /// The process manager's next start has the edit.
    pub is_configured: bool,
    /// The newest process has the edit.
    pub is_in_effect: bool,
    /// A client has written to a process that had the edit.
    pub has_writes: bool,
    /// The times at which a process exits because of its settings.
    pub exits_ms: BTreeSet<u64>,
    /// What the daemon stores: the plan that staged the edit, and its phase.
    record: Option<(PlanId, EditPhase)>,
    /// The fence at the time that the process manager got the edit.
    configured_under: Option<Fence>,
    next_healthy_ms: u64,
}

impl HostSettings {
    fn stage(&mut self, plan: PlanId) {
        match &mut self.record {
            Some((owner, EditPhase::Applied { .. })) => *owner = plan,
            // The file no longer differs from the process manager's settings.
            _ if self.is_configured => {}
            record => *record = Some((plan, EditPhase::Staged)),
        }
    }

    /// Whether `work` belongs to the plan that staged the edit.
    fn is_staged_for(&self, work: Option<&Work>) -> bool {
        let both = self.record.as_ref().zip(work);
        both.is_some_and(|((plan, _), work)| work.intent.plan == *plan)
    }
}

impl World {
    /// Does what an effect does to the settings. Called before the rest of the effect.
    pub(super) fn apply_to_settings(&mut self, id: MemberId, effect: &Effect) {
        let member = self.member_mut(id);
        if member.host.data.settings.edit.is_none() {
            return;
        }
        match effect {
            Effect::Data(DataEffect::Rehearse(task)) if !task.is_rollback => {
                if let Some(work) = &member.agent.disk.work {
                    member.host.data.settings.stage(work.intent.plan);
                }
            }
            &Effect::Stop { stays_down, .. } => {
                self.choose_settings(id, Moment::Stop { stays_down })
            }
            Effect::Start { .. } => {
                let is_running = member.host.model.running.is_some();
                self.choose_settings(id, Moment::Start { is_running });
                if !is_running {
                    self.check_settings_restored(id);
                }
            }
            _ => {}
        }
    }

    /// Gives the process manager the settings for its next start.
    fn choose_settings(&mut self, id: MemberId, moment: Moment) {
        let index = self.index_of(id);
        let member = &mut self.members[index];
        let (settings, fence) = (&mut member.host.data.settings, &member.host.data.fence);
        let Some((plan, phase)) = &mut settings.record else {
            return;
        };
        let work = member.agent.disk.work.as_ref();
        let direction = Direction::of(work, *plan, member.host.model.installed);
        if !direction.is_due(moment) {
            return;
        }
        *phase = phase.at_restart(direction, fence.clone());
        self.trace.record(
            self.now,
            format_args!(
                "{} settings: {direction:?} under {fence:?}: {phase:?}",
                member.name
            ),
        );
        if direction == Direction::Forward && !settings.is_configured {
            (settings.is_configured, settings.configured_under) = (true, fence.clone());
            self.coverage.record_situation("a setting is applied");
        } else if *phase == EditPhase::Restoring {
            settings.is_configured = false;
            self.coverage.record_situation("a setting is restored");
        } else if direction == Direction::Back && settings.is_configured {
            self.coverage.record_situation("a setting is kept");
        }
    }

    /// If clients have been shut out since the edit, the previous binary gets its previous settings.
    fn check_settings_restored(&mut self, id: MemberId) {
        let member = self.member(id);
        let data = &member.host.data;
        let is_undoing = member.agent.disk.work.as_ref().is_some_and(|work| {
            let target = work.intent.goal.target_binary();
            work.is_rollback() || target.is_some_and(|it| it.digest != member.host.model.installed)
        });
        let is_fenced = data.fence.is_some() && data.fence == data.settings.configured_under;
        if is_undoing && is_fenced && data.settings.is_configured {
            let detail = "rolls back with the edited settings, although clients were shut out";
            self.truth.record_check("R16", id, Err(detail.to_owned()));
        }
    }

    /// Gives a new process the process manager's settings, and checks that they hide no write.
    pub(super) fn start_with_settings(&mut self, id: MemberId) {
        let index = self.index_of(id);
        let member = &mut self.members[index];
        let settings = &mut member.host.data.settings;
        let (Some(edit), Some(process)) = (settings.edit, &mut member.host.model.running) else {
            return;
        };
        settings.is_in_effect = settings.is_configured;
        if settings.has_writes && !settings.is_in_effect {
            let detail = "starts without the settings under which clients have written";
            self.truth.record_check("R16", id, Err(detail.to_owned()));
        }
        process.behaviour = match (edit, settings.is_in_effect) {
            (EditKind::Fatal(behaviour), true) => behaviour,
            (EditKind::Needed, false) if process.digest != self.config.initial_binary => {
                Behaviour::CrashesAtStart
            }
            _ => return,
        };
        settings.exits_ms.extend(process.dies_at_ms());
        // To a later plan, a setting that was kept is a fault of the host like any other.
        if !settings.is_staged_for(member.agent.disk.work.as_ref()) {
            member.host.disturbed.insert(process.digest);
        }
    }

    /// Advances the edit's phase at a probe, and returns the probe's `changed_settings`.
    pub(super) fn probe_settings(&mut self, id: MemberId, is_healthy: bool) -> Option<String> {
        let now = self.now;
        let member = self.member_mut(id);
        let ledger = &member.agent.machine.as_ref()?.ledger;
        let (settings, fence) = (&mut member.host.data.settings, &member.host.data.fence);
        let (_, phase) = settings.record.as_mut()?;
        if is_healthy && now >= settings.next_healthy_ms && ledger.step() != Some(Step::Restarting)
        {
            settings.next_healthy_ms = now + HEALTHY_INTERVAL_MS;
            *phase = phase.when_healthy(fence.as_ref());
        }
        let work = ledger.work.as_ref();
        let is_restoring = *phase == EditPhase::Restoring && work.is_some_and(Work::is_rollback);
        (settings.is_staged_for(work) && !is_restoring).then(|| "the settings changed".to_owned())
    }
}
