//! Updates the host state machine's view of the database from health probes and from the results of
//! operations on the host (effects).
//!
//! This module also detects external changes to the process or the binary. It only reports them;
//! `isolation` decides whether to react.

use aegis_updates_model::base::limits::PROBE_AGE_MAX;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use super::action::Effect;
use super::context::StepContext;
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, HealthProbe, Process};
use super::ledger::Work;
use super::runs::{Cause, Starter};
use super::{binaries, data_checks, drain, exits, reports, requested_stop};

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
    context.memory.health = context
        .memory
        .health
        .after(&probe, required_binary(context));
    binaries::record_good_binary(context, &probe);
    context.memory.probe = Some(probe);
    // A report includes the stored probe, and this one must show the state after the change.
    if let Some(detail) = external_change {
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    requested_stop::track(context);
    exits::report_recovery(context);
}

/// Returns the binary that must be running for a probe to count as good: the work's target, from
/// `Verifying` on.
fn required_binary<'a>(context: &'a StepContext) -> Option<&'a Binary> {
    let is_restarted = context.ledger.step() >= Some(Step::Verifying);
    let work = context.work().filter(|_| is_restarted)?;
    work.intent.goal.target_binary()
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
        context.ledger.binaries.external = Some(installed_now);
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
            context.ledger.binaries.prepared = Some(*digest);
            context.memory.verified_binary = Some(*digest);
        }
        (Effect::BackUp { digest, .. }, _) => context.ledger.binaries.backed_up = Some(*digest),
        (Effect::RemovePrepared, _) => {
            context.ledger.binaries.prepared = None;
            context.memory.verified_binary = None;
        }
        (Effect::Undrain, _) => {
            context.ledger.rotation.drained = false;
            if let Some(probe) = &mut context.memory.probe {
                probe.database.drained = false;
            }
        }
        (Effect::Swap { digest, .. }, _) => {
            binaries::record_irreversible_install(context, *digest);
            context.ledger.binaries.prepared = None;
            context.memory.verified_binary = None;
            context.ledger.expected.installed = Some(*digest);
            context.ledger.binaries.external = None;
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
            context.memory.exits.restart_count_baseline = None;
            let starter = match context.ledger.step() {
                // A rollback's last attempt (see `fence`) can start in `Verifying`.
                Some(Step::Restarting | Step::Verifying) => Starter::Plan,
                _ => Starter::Recovery,
            };
            let runs = &mut context.ledger.runs;
            runs.record_start(*process, *digest, starter, context.now.ms);
            context.ledger.binaries.swapped = false;
            context.ledger.binaries.awaiting_restore = None;
            // The last comparison was of another process.
            context.ledger.data.is_unverified |= context.ledger.data.missing_data.take().is_some();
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
    probe.is_access_refused && context.ledger.rotation.ready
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
