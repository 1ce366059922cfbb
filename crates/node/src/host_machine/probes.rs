//! Updates the host state machine's view of the database from health probes and from the results of
//! operations on the host (effects).
//!
//! This module also detects external changes to the process or the binary. It only reports them;
//! `isolation` decides whether to react.
//!
//! The last good binary is the one to which recovery returns.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::{ISOLATED_AFTER, PROBE_AGE_MAX};
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Report};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use super::action::Effect;
use super::context::StepContext;
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, HealthProbe, Process};
use super::ledger::{Phase, Work};
use super::runs::{Cause, Starter};
use super::{data_checks, drain, exits, reports, requested_stop};

/// Handles a probe result.
pub(super) fn handle_probe(context: &mut StepContext, probe: HealthProbe) {
    let stored_probe_ms = context
        .memory
        .probe
        .as_ref()
        .map_or(0, |stored| stored.at_ms);
    context.memory.probe_requested = false;
    // Ignore a probe that started before the last effect ended, or before the stored probe. It
    // would overwrite newer information.
    if probe.at_ms < context.memory.changed_ms || probe.at_ms < stored_probe_ms {
        return;
    }
    let mut external_change = None;
    if context.ledger.in_flight.is_none() {
        exits::record(context, &probe);
        external_change = detect_external_change(context, &probe);
    }
    let probe = context.memory.flag_crash_loop(probe);
    update_health_counters(context, &probe);
    record_good_binary(context, &probe);
    context.memory.probe = Some(probe);
    // A report includes the stored probe, and this one must show the state after the change.
    if let Some(detail) = external_change {
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    requested_stop::track(context);
    exits::report_recovery(context);
}

/// Updates the health counters. From `Verifying` on, a probe counts as good only if it shows
/// the target.
fn update_health_counters(context: &mut StepContext, probe: &HealthProbe) {
    let expected_binary = context.work().and_then(|work| match work.phase {
        Phase::At(step) if step >= Step::Verifying => work.intent.goal.target_binary().cloned(),
        _ => None,
    });
    let is_good = expected_binary
        .as_ref()
        .map_or(probe.database.healthy, |target| probe.serves(target));
    if probe.is_access_refused {
        return reset_health_counters(context);
    }
    let memory = &mut *context.memory;
    if is_good {
        memory.good_probes = memory.good_probes.saturating_add(1);
        memory.healthy_since_ms.get_or_insert(probe.at_ms);
        memory.unhealthy_since_ms = None;
    } else {
        memory.good_probes = 0;
        memory.healthy_since_ms = None;
        memory.unhealthy_since_ms.get_or_insert(probe.at_ms);
    }
    // The right binary is running and healthy, so the mismatch must be its version.
    let is_wrong_version = expected_binary.is_some_and(|target| {
        !is_good && probe.database.healthy && probe.database.digest == Some(target.digest)
    });
    memory.wrong_versions = if is_wrong_version {
        memory.wrong_versions.saturating_add(1)
    } else {
        0
    };
}

/// Resets the health counters, so that probes of the old process cannot verify the new one.
pub(super) const fn reset_health_counters(context: &mut StepContext) {
    context.memory.good_probes = 0;
    context.memory.wrong_versions = 0;
    context.memory.healthy_since_ms = None;
    context.memory.unhealthy_since_ms = None;
}

/// Describes, once, a change of the process, running binary or installed binary that this agent
/// did not make.
fn detect_external_change(context: &mut StepContext, probe: &HealthProbe) -> Option<String> {
    let baseline = context.ledger.expected.clone();
    let observed = &probe.database;
    let mut changes = Vec::new();
    // The process changed. That is expected under the built-in supervisor, or during an
    // operator's drain.
    if let (Some(process), Some(before)) = (probe.process, baseline.process)
        && !process.is_same_process(&before)
    {
        // An operator's restart is no crash, but it does interrupt a plan's verification.
        let is_by_operator = context.work().is_some_and(Work::is_drained)
            || context.ledger.is_stopped_on_request()
            || probe.manager.started_on_request && context.ledger.step().is_none();
        if !is_by_operator {
            context.memory.record_restart(probe);
        }
        if !process.supervised && !context.work().is_some_and(Work::is_drained) {
            let (new_pid, before) = (process.pid, before.pid);
            changes.push(format!(
                "the database was restarted (PID changed from {before} to {new_pid})"
            ));
        }
    }
    // The running binary changed.
    if let (Some(running_now), Some(running_before)) = (observed.digest, baseline.digest)
        && running_now != running_before
        // After a crash, the built-in supervisor starts the installed binary. That is expected.
        && !(probe.process.is_some_and(|process| process.supervised)
            && baseline.installed.is_none_or(|installed| installed == running_now))
    {
        let (running_now, running_before) = (running_now.short(), running_before.short());
        changes.push(format!(
            "the running binary changed from {running_before} to {running_now}"
        ));
    }
    // The installed binary changed.
    if let (Some(installed_now), Some(installed_before)) = (observed.installed, baseline.installed)
        && installed_now != installed_before
    {
        context.ledger.external_binary = Some(installed_now);
        let (installed_now, installed_before) = (installed_now.short(), installed_before.short());
        changes.push(format!(
            "the installed binary changed from {installed_before} to {installed_now}"
        ));
    }
    // Expect the new state from now on, so that each change is reported only once.
    let baseline = &mut context.ledger.expected;
    baseline.process = probe.process.or(baseline.process);
    baseline.digest = observed.digest.or(baseline.digest);
    baseline.installed = observed.installed.or(baseline.installed);
    (!changes.is_empty()).then(|| changes.join("; "))
}

/// Records a healthy binary as the last good one. A binary that is still being verified or has
/// failed is excluded, because recovery could otherwise restore a bad release.
fn record_good_binary(context: &mut StepContext, probe: &HealthProbe) {
    let is_unverified = context.work().is_some_and(|work| match &work.phase {
        Phase::At(step) => *step != Step::Staging,
        Phase::Answered { answer, .. } => {
            // Only the binary that failed is excluded, not one that an operator installed
            // instead.
            let target_digest = work.intent.goal.target_binary().map(|binary| binary.digest);
            matches!(answer, IntentResult::Failed { .. })
                && work.past_commit_point
                && target_digest == probe.database.digest
        }
        Phase::Accepted | Phase::Reverting(_) => false,
    });
    // The old process ignored the stop during an irreversible update. The next start runs the
    // new binary, so the old one must not become a recovery target again.
    let is_replaced = context.work().is_some_and(|work| match &work.intent.goal {
        Goal::Update {
            target,
            irreversible: true,
            ..
        } => {
            let observed = &probe.database;
            observed.installed == Some(target.digest) && observed.digest != observed.installed
        }
        _ => false,
    });
    let previous_good = context.ledger.last_good.as_ref();
    if let Some(binary) = probe.healthy_binary()
        && !is_unverified
        && !data_checks::is_comparison_due(context)
        && !is_replaced
        && previous_good != Some(&binary)
    {
        // If this binary was waiting for a database restore, being healthy ends that wait.
        context
            .ledger
            .awaiting_restore
            .take_if(|digest| *digest == binary.digest);
        context.ledger.last_good = Some(binary);
    }
}

/// Makes an irreversible release the last good binary as soon as it is installed, even if it is
/// unhealthy.
///
/// Recovery and later rollbacks on this host return to the last good binary, and the previous
/// one could corrupt the migrated data.
pub(super) fn record_irreversible_install(context: &mut StepContext, installed: Digest) {
    if let Some(Goal::Update {
        target,
        rollback_target,
        irreversible: true,
        ..
    }) = context.work().map(|work| &work.intent.goal)
    {
        let candidates = [target.clone(), rollback_target.clone()];
        let binary = candidates
            .into_iter()
            .find(|binary| binary.digest == installed);
        context.ledger.last_good = binary.or(context.ledger.last_good.take());
    }
}

/// Updates the ledger and the stored probe with what a successful effect guarantees.
pub(super) fn record_effect_result(
    context: &mut StepContext,
    completed_effect: &Effect,
    result: &Result<EffectOutput, Failure>,
) {
    // These effects can replace or remove the prepared file, even if they fail.
    if matches!(
        completed_effect,
        Effect::Stage { .. } | Effect::CheckBackup { .. } | Effect::Prepare { .. }
    ) {
        context.memory.verified_binary = None;
    }
    let output = match (result, completed_effect) {
        (Ok(output), _) => output,
        (Err(failure), Effect::Data(DataEffect::Compare)) => {
            return data_checks::comparison_failed(context, failure);
        }
        (
            Err(failure),
            Effect::Flush {
                for_reboot: true, ..
            },
        ) => return drain::export_failed(context, failure),
        (Err(_), _) => return,
    };
    match (completed_effect, output) {
        (Effect::Prepare { digest, .. }, _) => {
            context.ledger.prepared = Some(*digest);
            context.memory.verified_binary = Some(*digest);
        }
        (Effect::BackUp { digest, .. }, _) => context.ledger.backed_up = Some(*digest),
        (Effect::RemovePrepared, _) => {
            context.ledger.prepared = None;
            context.memory.verified_binary = None;
        }
        (Effect::Undrain, _) => {
            context.ledger.drained = false;
            if let Some(probe) = &mut context.memory.probe {
                probe.database.drained = false;
            }
        }
        (Effect::Swap { digest, .. }, _) => {
            record_irreversible_install(context, *digest);
            context.ledger.prepared = None;
            context.memory.verified_binary = None;
            context.ledger.expected.installed = Some(*digest);
            context.ledger.external_binary = None;
            if let Some(probe) = &mut context.memory.probe {
                probe.database.installed = Some(*digest);
            }
        }
        (Effect::Data(effect), _) => data_checks::data_effect_done(context, effect, output),
        (Effect::Flush { .. }, EffectOutput::Data(outcome)) => drain::export_done(context, outcome),
        (Effect::Stop { .. }, _) => {
            context.ledger.runs.record_end(Cause::Host, context.now.ms);
            forget_process(context);
        }
        (Effect::Start { .. }, EffectOutput::Started { process, digest }) => {
            forget_process(context);
            context.memory.restart_count_baseline = None;
            let starter = match context.ledger.step() {
                // A rollback's last attempt (see `fence`) can start in `Verifying`.
                Some(Step::Restarting | Step::Verifying) => Starter::Plan,
                _ => Starter::Recovery,
            };
            let runs = &mut context.ledger.runs;
            runs.record_start(*process, *digest, starter, context.now.ms);
            context.ledger.swapped = false;
            context.ledger.awaiting_restore = None;
            // The last comparison was of another process.
            context.ledger.is_unverified |= context.ledger.missing_data.take().is_some();
            context.ledger.expected.process = Some(*process);
            context.ledger.expected.digest = Some(*digest);
            if let Some(probe) = &mut context.memory.probe {
                probe.process = Some(*process);
                probe.database.digest = Some(*digest);
            }
        }
        _ => {}
    }
}

/// Clears everything that is known about the running process.
fn forget_process(context: &mut StepContext) {
    context.ledger.expected.process = None;
    context.ledger.expected.digest = None;
    if let Some(probe) = &mut context.memory.probe {
        probe.process = None;
        probe.database.digest = None;
        probe.database.version = None;
        probe.database.healthy = false;
        probe.has_response = false;
    }
}

/// Returns a probe that is recent enough to justify a disruptive step. Otherwise requests a new
/// one.
pub(super) fn recent_probe(context: &mut StepContext) -> Option<HealthProbe> {
    let now_ms = context.now.ms;
    let recent = context
        .fresh_probe()
        .filter(|probe| probe.age_ms(now_ms) <= PROBE_AGE_MAX.0);
    if recent.is_none() {
        context.request_probe();
    }
    recent
}

/// Whether the node is in rotation, and only the daemon's own settings keep it from being probed.
pub(super) const fn serves_unobserved(context: &StepContext, probe: &HealthProbe) -> bool {
    probe.is_access_refused && context.ledger.ready
}

/// Whether this host has seen the cluster commit a Raft entry since this daemon started.
pub(super) fn has_contact_since_start(context: &StepContext) -> bool {
    context.memory.contact_ms > Some(context.memory.started_ms)
}

/// Whether the host has seen no commit for `ISOLATED_AFTER`.
pub(super) fn is_isolated(context: &StepContext) -> bool {
    context
        .memory
        .contact_ms
        .is_some_and(|at_ms| context.elapsed(at_ms) >= ISOLATED_AFTER.0)
}

impl HealthProbe {
    /// Whether the database is healthy and runs `wanted`, by both digest and version.
    pub(crate) fn serves(&self, binary: &Binary) -> bool {
        self.database.serves(binary)
    }

    /// Returns the age of the result. The waits for the process manager and for the response do not
    /// count. Otherwise, if either were slow, every probe would be too old to act on.
    pub(crate) const fn age_ms(&self, now_ms: u64) -> u64 {
        let asked_ms = self.at_ms.saturating_add(self.inspected_ms);
        now_ms.saturating_sub(asked_ms.saturating_add(self.waited_ms))
    }

    /// Whether the database responds, healthy or not.
    pub const fn responds(&self) -> bool {
        self.database.healthy || self.has_response
    }

    pub(crate) const fn is_down(&self) -> bool {
        self.process.is_none()
    }

    /// Returns the running binary if the database is healthy.
    pub(crate) fn healthy_binary(&self) -> Option<Binary> {
        let database = &self.database;
        match (&database.version, database.digest) {
            (Some(version), Some(digest)) if database.healthy => Some(Binary {
                version: version.clone(),
                digest,
            }),
            _ => None,
        }
    }

    /// Summarizes the probe for an error message.
    pub(crate) fn describe(&self) -> String {
        let reason = self.detail.as_deref().unwrap_or("no reason was given");
        match &self.database {
            _ if self.is_down() => format!("the database is not running ({reason})"),
            _ if self.is_access_refused => format!("the database's health is unknown ({reason})"),
            observed if observed.healthy => {
                let version = observed.version.as_deref().unwrap_or("none");
                format!("the database is healthy with version {version}")
            }
            _ => format!("the database is not healthy ({reason})"),
        }
    }
}

impl Process {
    pub const fn is_same_process(&self, other: &Self) -> bool {
        self.pid == other.pid && self.start_time == other.start_time
    }
}
