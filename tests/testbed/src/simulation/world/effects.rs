//! Simulates the effects that a daemon's agent runs on its host. It adds durations, faults and data
//! to `HostModel`. It also checks the related invariants, which `docs/internals/invariants.md`
//! lists by number or name. `self.truth` records what really happened, and any violations.
//!
//! An effect is started, applied and finished in three separate events. A daemon crash can
//! therefore come before it is applied, come after it, or leave it running as an orphan.
//! `incarnation` counts the daemon's starts, and identifies the one that began the effect.
//!
//! `agent.disk` is the host's durable record of its progress. It holds the intent and that intent's
//! number, the generation. Its `recovery` field is set while the host acts without a quorum. A
//! permit is a short lease from the leader for one disruptive step.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::data::procedure;
use aegis_updates_node::host_machine::{
    DataEffect, DataOutcome, Effect, EffectDone, EffectOutput, Failure, FailureKind, Input,
};

use super::agent::RunningEffect;
use super::{Event, World};
use crate::simulation::data::host::complete;
use crate::simulation::invariants::{hosts, permits, reversibility};

impl World {
    /// Starts an effect and schedules the moment at which it is applied.
    pub fn start_effect(&mut self, id: MemberId, action_id: u64, operation: Effect) {
        let (now, name) = (self.now, self.member(id).name.clone());
        self.trace.record(
            now,
            format_args!("{name} runs {action_id} {}", operation.name()),
        );
        self.check_still_unhealthy(id, &operation);
        let generation = self.member(id).agent.disk.newest_generation;
        self.truth.record_effect_start(
            id,
            generation,
            self.member(id)
                .agent
                .running
                .as_ref()
                .map(|running| running.id),
        );
        let incarnation = self.member(id).agent.incarnation;
        let apply_at_ms = now + self.random.between(1, 60);
        let process = self.member(id).host.model.running.as_ref();
        let process = process.map(|process| process.digest);
        self.member_mut(id).agent.running = Some(RunningEffect {
            id: action_id,
            effect: operation,
            process,
            incarnation,
            effect_done: false,
            orphan: false,
        });
        self.schedule(
            apply_at_ms,
            Event::ApplyEffect {
                member: id,
                effect_id: action_id,
                incarnation,
            },
        );
    }

    /// If a node is rolled back for being unhealthy, checks that it is drained only while its
    /// host's health probe still shows that.
    fn check_still_unhealthy(&mut self, id: MemberId, effect: &Effect) {
        let member = self.member(id);
        let disk = &member.agent.disk;
        let goal = disk.work.as_ref().map(|work| &work.intent.goal);
        if !matches!(effect, Effect::Drain { .. })
            || !matches!(
                goal,
                Some(Goal::Rollback {
                    is_unhealthy: true,
                    ..
                })
            )
            || disk.recovery.is_some()
            // Such a node does not serve, however healthy its database is.
            || disk.data.missing_data.is_some()
        {
            return;
        }
        let machine = member.agent.machine.as_ref();
        let probe = machine.and_then(|machine| machine.memory.probe.as_ref());
        let unhealthy = probe.filter(|probe| !probe.database.healthy);
        let probe_age_ms = unhealthy.map(|probe| member.boot_ms(self.now) - probe.at_ms);
        self.truth
            .record_check("drains", id, hosts::check_still_unhealthy(probe_age_ms));
    }

    /// Applies a running effect to the host and schedules its completion.
    pub fn apply_effect(&mut self, id: MemberId, action_id: u64, incarnation: u64) {
        let Some(running) = self.in_flight(id, action_id, incarnation) else {
            return;
        };
        let operation = running.effect.clone();
        let (mut min_ms, mut max_ms) = duration_ms(&operation);
        if self.now < self.slow_disk_until_ms {
            min_ms *= 4;
            max_ms *= 4;
        }
        let mut ends_ms = self.now + self.random.between(min_ms, max_ms);
        self.apply_to_settings(id, &operation);
        let result = self.execute_effect(id, &operation, &mut ends_ms);
        if let Some(running) = &mut self.member_mut(id).agent.running {
            running.effect_done = true;
        }
        self.results.insert((id, action_id, incarnation), result);
        self.schedule(
            ends_ms,
            Event::FinishEffect {
                member: id,
                effect_id: action_id,
                incarnation,
                cancelled: false,
            },
        );
    }

    /// Completes or cancels an effect and reports the result to the agent. An orphaned effect only
    /// releases the executor's lock.
    pub fn finish_effect(
        &mut self,
        id: MemberId,
        action_id: u64,
        incarnation: u64,
        cancelled: bool,
    ) {
        let Some(running) = self.in_flight(id, action_id, incarnation) else {
            return;
        };
        let (orphan, was_applied) = (running.orphan, running.effect_done);
        if cancelled
            && was_applied
            && !matches!(
                running.effect,
                Effect::WaitDrained { .. } | Effect::Stage { .. }
            )
        {
            // It is too late to cancel, so the effect completes normally.
            return;
        }
        self.member_mut(id).agent.running = None;
        let result = self.results.remove(&(id, action_id, incarnation));
        let result = match (cancelled, result) {
            (false, Some(result)) => result,
            _ => Err(Failure::new(FailureKind::Cancelled, "cancelled")),
        };
        let (now, name) = (self.now, self.member(id).name.clone());
        self.trace.record(
            now,
            format_args!(
                "{name} ended {action_id}: {}",
                match &result {
                    Ok(_) => "ok".to_owned(),
                    Err(failure) => format!("{:?} {}", failure.kind, failure.detail),
                }
            ),
        );
        if orphan {
            self.take_lock(id);
        } else {
            self.send_input(
                id,
                Input::EffectDone(EffectDone {
                    id: action_id,
                    result,
                }),
            );
        }
    }

    /// Returns the effect if it is still running.
    fn in_flight(&self, id: MemberId, effect_id: u64, incarnation: u64) -> Option<&RunningEffect> {
        let running = self.member(id).agent.running.as_ref();
        running.filter(|running| running.id == effect_id && running.incarnation == incarnation)
    }

    /// Changes the model host and returns the effect's result. May move `ends_ms`, its completion
    /// time.
    fn execute_effect(
        &mut self,
        id: MemberId,
        operation: &Effect,
        ends_ms: &mut u64,
    ) -> Result<EffectOutput, Failure> {
        let now = self.now;
        match operation {
            Effect::Stage {
                target, timeout, ..
            } => {
                self.download(id, target.digest, timeout.0, ends_ms)?;
                self.apply_to_model(id, operation)
            }
            Effect::Drain { hooks, .. } => {
                self.check_clients_drained(id);
                self.hand_over(id)?;
                let was_in_rotation =
                    self.member(id).host.ready && !self.member(id).host.model.drained;
                self.apply_to_model(id, operation)?;
                self.truth
                    .record_effect_traffic(id, &self.members, now, was_in_rotation);
                self.run_pre_stop_hooks(id, hooks)
            }
            Effect::Undrain => {
                self.apply_to_model(id, operation)?;
                self.truth
                    // `false`: the database is no longer out of rotation.
                    .record_effect_traffic(id, &self.members, now, false);
                Ok(EffectOutput::Nothing)
            }
            Effect::WaitDrained { timeout, .. } => {
                if self.random.percent(10) {
                    *ends_ms = now + timeout.0;
                    return Err(Failure::new(FailureKind::TimedOut, "connections are left"));
                }
                self.apply_to_model(id, operation)
            }
            Effect::Flush {
                for_reboot: true, ..
            } => {
                let exported =
                    self.with_data(id, |host| complete(procedure::export_for_reboot(host)));
                exported
                    .transpose()
                    .map_err(|why| Failure::new(FailureKind::Transient, why.to_string()))?;
                Ok(EffectOutput::Data(DataOutcome::default()))
            }
            Effect::Flush { .. } => {
                self.hand_over(id)?;
                self.apply_to_model(id, operation)
            }
            Effect::CheckBackup { .. } | Effect::RemovePrepared | Effect::SetStartLock { .. } => {
                self.apply_to_model(id, operation)
            }
            Effect::BackUp { digest, .. } => {
                self.retire_copies(id, *digest)?;
                self.apply_to_model(id, operation)
            }
            Effect::Prepare { digest, .. } => {
                let result = self.apply_to_model(id, operation);
                let is_corrupt = self.member(id).host.corrupt_downloads.contains(digest);
                let check = hosts::check_download_verified(result.is_ok() || !is_corrupt, *digest);
                self.truth.record_check("I6", id, check);
                result
            }
            Effect::Swap {
                digest,
                not_after_ms,
                locked,
            } => self.swap(id, *digest, *not_after_ms, *locked),
            Effect::Stop { timeout, .. } => {
                // `true`: this is a stop.
                self.check_data_invariant(id, true);
                self.apply_to_model(id, operation)?;
                self.stop(id, timeout.0, ends_ms)
            }
            Effect::Start { .. } => self.start(id, operation),
            Effect::Check { hooks, .. } => self.run_host_checks(id, hooks),
            Effect::Data(effect) => {
                let result = self.data_effect(id, effect);
                if *effect == DataEffect::Compare {
                    self.prolong_verification(id, ends_ms);
                }
                result
            }
            Effect::AskPeers { .. } => Ok(EffectOutput::Peers(self.peer_reports(id))),
        }
    }

    /// Applies an effect to the host's model. After a `Stop`, the process has yet to exit.
    fn apply_to_model(&mut self, id: MemberId, effect: &Effect) -> Result<EffectOutput, Failure> {
        let boot_clock_ms = self.member(id).boot_ms(self.now);
        self.member_mut(id)
            .host
            .model
            .begin(effect, boot_clock_ms)?;
        if matches!(effect, Effect::Start { .. }) {
            self.start_database(id);
        }
        self.member(id).host.model.finish(effect)
    }

    /// Downloads and verifies a release. Fails if the download server (the origin) is down, and
    /// occasionally with a corrupt download while faults are being injected.
    fn download(
        &mut self,
        id: MemberId,
        digest: Digest,
        timeout_ms: u64,
        ends_ms: &mut u64,
    ) -> Result<(), Failure> {
        if self.member(id).host.model.staged.contains(&digest) {
            return Ok(());
        }
        if self.now < self.origin_down_until_ms {
            *ends_ms = self.now + self.random.between(1, timeout_ms.clamp(1, 1_000));
            return Err(Failure::new(
                FailureKind::Transient,
                "the origin does not answer",
            ));
        }
        if self.in_fault_phase() && self.random.percent(3) {
            self.coverage.bad_downloads += 1;
            self.member_mut(id).host.corrupt_downloads.insert(digest);
            return Err(Failure::new(FailureKind::Permanent, "wrong digest"));
        }
        self.member_mut(id).host.corrupt_downloads.remove(&digest);
        Ok(())
    }

    /// Moves the prepared file to the install path. `not_after_ms` is the end of the permit's lease
    /// on the host's boot clock. `locked` installs the file so that it cannot be started yet.
    fn swap(
        &mut self,
        id: MemberId,
        digest: Digest,
        not_after_ms: Option<u64>,
        locked: bool,
    ) -> Result<EffectOutput, Failure> {
        let (now, name) = (self.now, self.member(id).name.clone());
        let generation = self.member(id).agent.disk.newest_generation;
        let host = &self.member(id).host;
        let was_installed = host.model.installed == digest;
        // If a copy of this binary's data exists, it must be restored before the binary starts.
        let awaits_data = host.copied_binaries().any(|binary| binary == digest);
        let is_delayed = host.data.records.delays_start_of(digest);
        let effect = Effect::Swap {
            digest,
            not_after_ms,
            locked: locked || is_delayed || (awaits_data && not_after_ms.is_some()),
        };
        self.apply_to_model(id, &effect)?;
        if was_installed {
            return Ok(EffectOutput::Nothing);
        }
        self.check_swap_permitted(id, digest);
        self.maybe_cut_power_before_start(id, digest);
        self.trace
            .record(now, format_args!("{name} swapped to {}", digest.short()));
        let isolated = self.member(id).agent.disk.recovery.is_some();
        self.truth.record_swap(id, generation, digest, isolated);
        // With an irreversible release, check that a rollback installs only a binary that can read
        // the current data format (I21).
        let member = self.member(id);
        let is_rollback =
            isolated
                || member.agent.disk.work.as_ref().is_some_and(|work| {
                    work.is_rollback() && work.intent.backup_to_restore.is_none()
                });
        if is_rollback
            && self
                .config
                .releases
                .iter()
                .any(|requested_release| requested_release.irreversible)
        {
            let max_format = self
                .config
                .catalog
                .get(&digest)
                .map_or(0, |release| release.data_format);
            let result = reversibility::check_data_format(max_format, member.host.data_format);
            self.truth.record_check("I21", id, result);
        }
        Ok(EffectOutput::Nothing)
    }

    /// Checks that a permit covers the swap of an update or rollback, and that an update has saved
    /// its rollback target. Swaps that only revert an abandoned update are exempt.
    fn check_swap_permitted(&mut self, id: MemberId, digest: Digest) {
        let member = self.member(id);
        let disk = &member.agent.disk;
        let Some(intent) = disk.work.as_ref().map(|work| &work.intent) else {
            return;
        };
        let target_digest = intent.goal.target_binary().map(|binary| binary.digest);
        // A revert reinstalls the running binary, whose process may have exited since the effect
        // began.
        let digest_at_start = member
            .agent
            .running
            .as_ref()
            .and_then(|effect| effect.process);
        if disk.recovery.is_some()
            || target_digest != Some(digest)
            || digest_at_start == Some(digest)
        {
            return;
        }
        let state = &self.oracle.state;
        let permit_valid = permits::check_swap(
            state,
            &member.name,
            intent.generation,
            disk.last_permit_attempt,
        );
        let target_saved = match &intent.goal {
            Goal::Update {
                rollback_target, ..
            } => reversibility::check_rollback_target_saved(
                &member.host.model.backups,
                rollback_target.digest,
            ),
            _ => Ok(()),
        };
        let requested_ms = self
            .truth
            .hosts
            .get(&id)
            .map_or(0, |host| host.restart_requested_ms);
        let permit_fresh = hosts::check_permit_lease(self.now - requested_ms);
        self.truth
            .record_check("begins", id, permit_valid.and(permit_fresh));
        self.truth.record_check("I21", id, target_saved);
    }

    /// Checks a host's first reported result for a generation against what actually happened. Later
    /// results are not checked, because the database may have become unhealthy and recovered since.
    pub fn check_reported_result(&mut self, id: MemberId, report: &Report) {
        let Report::Finished {
            outcome: reported_outcome,
            used_restart_permit: has_used_permit,
        } = report
        else {
            return;
        };
        let generation = self.member(id).agent.disk.newest_generation;
        let history = self.truth.hosts.entry(id).or_default();
        if std::mem::replace(&mut history.reported_generation, generation) == generation {
            return;
        }
        let (ready_ms, soak) = (history.ready_ms, history.soak);
        let member = self.member(id);
        let host = &member.host;
        let running_digest = host.model.running_digest();
        let result = match reported_outcome {
            IntentResult::Updated { .. } => hosts::check_soaked(self.now - ready_ms, soak),
            IntentResult::GrantReturned { .. }
            | IntentResult::Reverted
            | IntentResult::Failed { .. }
                if !has_used_permit =>
            {
                hosts::check_unchanged(Some(host.model.installed), running_digest)
            }
            _ => Ok(()),
        };
        self.truth.record_check("answers", id, result);
    }

    /// Stops the database, after checking that it was drained and that the target binary is
    /// installed. While faults are being injected, the process occasionally ignores the signal.
    fn stop(
        &mut self,
        id: MemberId,
        timeout_ms: u64,
        ends_ms: &mut u64,
    ) -> Result<EffectOutput, Failure> {
        let now = self.now;
        let generation = self.member(id).agent.disk.newest_generation;
        self.check_clients_drained(id);
        let ignores_stop = self.in_fault_phase() && self.random.percent(4);
        let duration_ms = self.random.between(100, 900);
        let disk = &self.member(id).agent.disk;
        let restarts = disk.recovery.is_none() && disk.step() == Some(Step::Restarting);
        let restarts = disk.work.as_ref().filter(|_| restarts);
        if let Some(target) = restarts.and_then(|work| work.intent.goal.target_binary()) {
            let result = hosts::check_installed_before_stop(
                Some(self.member(id).host.model.installed),
                target.digest,
            );
            self.truth.record_check("restarts", id, result);
        }
        let host = &mut self.member_mut(id).host;
        host.model.locked |= host.data.records.delays_start_of(host.model.installed);
        let Some(process) = &mut host.model.running else {
            return Ok(EffectOutput::Nothing);
        };
        if ignores_stop {
            host.disturbed.insert(host.model.installed);
            *ends_ms = now + timeout_ms;
            self.coverage.ignored_stops += 1;
            return Err(Failure {
                is_own: true,
                ..Failure::new(FailureKind::TimedOut, "it ignores SIGTERM")
            });
        }
        process.stopping = true;
        let run = process.run;
        self.run_stop_command(id);
        self.with_data(id, |it| it.shut_down());
        self.check_quorum_at_stop(id);
        self.record_primary_stop(id);
        let isolated = self.member(id).agent.disk.recovery.is_some();
        let retries = self.config.strategy.deadlines.restart_retries;
        self.truth
            .record_stop(id, now, generation, 1 + retries, isolated);
        // `true`: the stop takes the database out of rotation.
        self.truth
            .record_effect_traffic(id, &self.members, now, true);
        self.schedule(now + duration_ms, Event::DatabaseExits { member: id, run });
        // The effect completes just after the process exits.
        *ends_ms = now + duration_ms + 5;
        Ok(EffectOutput::Nothing)
    }

    /// Copies or restores the data if the effect requests it, then starts the installed binary.
    fn start(&mut self, id: MemberId, effect: &Effect) -> Result<EffectOutput, Failure> {
        let Effect::Start {
            digest,
            launch_config: launch,
            copy,
            restore,
            steps_aside,
            ..
        } = effect
        else {
            return Ok(EffectOutput::Nothing);
        };
        let digest = *digest;
        if *steps_aside {
            self.step_aside(id, digest);
        }
        if self.member(id).host.model.running.is_none() {
            self.prepare_files(id, digest, *launch, copy.as_ref())?;
            self.run_start_command(id)?;
        }
        // In a run with data, the product has made the copy.
        let copy = copy.as_ref().filter(|_| self.config.data.is_none());
        let restore_fails = restore.is_some() && self.in_fault_phase() && self.random.percent(40);
        let host = &mut self.member_mut(id).host;
        let lost_writes = host.prepare_data(digest, *launch, copy);
        self.check_lost_writes(id, lost_writes);
        let host = &mut self.member_mut(id).host;
        if let Some(restore) = restore.as_ref().filter(|_| host.model.running.is_none()) {
            if restore_fails {
                return Err(Failure::new(
                    FailureKind::Permanent,
                    "its backup was not restored",
                ));
            }
            // A simulated backup is named `form-N`, where N is its data format.
            host.data_format = restore.backup.trim_start_matches("form-").parse().unwrap();
            let lost_writes = std::mem::take(&mut host.writes);
            self.check_lost_writes(id, lost_writes);
        }
        self.apply_to_model(id, effect)
    }
}

/// Returns the minimum and maximum milliseconds from applying an effect to its completion.
const fn duration_ms(effect: &Effect) -> (u64, u64) {
    match effect {
        Effect::Stage { .. } => (50, 800),
        Effect::WaitDrained { .. } => (10, 500),
        Effect::BackUp { .. } | Effect::Prepare { .. } => (5, 150),
        Effect::Start { .. } => (20, 200),
        _ => (1, 40),
    }
}
