//! Records what a finished effect (an operation on the host) has changed. This applies to every effect,
//! whether an update, a cleanup or a recovery started it.
//!
//! The host compares each health probe with `ledger.expected`, the process and binaries that it
//! expects, to detect changes by others. That field is updated here, so that the host's own change does
//! not look external. The last probe is updated too, because reports include it until the next probe
//! arrives.
//!
//! The *prepared* binary is a verified file beside the install path, which a *swap* renames over the
//! installed binary.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::StepContext;
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, Process};
use super::runs::{Cause, Starter};
use super::{binaries, data_checks, drain};

/// Records the result of `effect`. Most failures change nothing here, and are handled by the effect's
/// caller.
pub(super) fn record(
    context: &mut StepContext,
    effect: &Effect,
    result: &Result<EffectOutput, Failure>,
) {
    // These effects can replace or remove the prepared binary, even if they fail.
    if matches!(
        effect,
        Effect::Stage { .. } | Effect::CheckBackup { .. } | Effect::Prepare { .. }
    ) {
        context.memory.verified_binary = None;
    }
    match (effect, result) {
        (_, Ok(output)) => record_success(context, effect, output),
        (Effect::Data(DataEffect::Compare), Err(failure)) => {
            data_checks::comparison_failed(context, failure);
        }
        (
            Effect::Flush {
                for_reboot: true, ..
            },
            Err(failure),
        ) => drain::export_failed(context, failure),
        (_, Err(_)) => {}
    }
}

fn record_success(context: &mut StepContext, effect: &Effect, output: &EffectOutput) {
    match (effect, output) {
        (Effect::Prepare { digest, .. }, _) => set_prepared(context, Some(*digest)),
        (Effect::RemovePrepared, _) => set_prepared(context, None),
        (Effect::BackUp { digest, .. }, _) => context.ledger.binaries.backed_up = Some(*digest),
        (Effect::Undrain, _) => record_undrain(context),
        (Effect::Swap { digest, .. }, _) => record_swap(context, *digest),
        (Effect::Data(effect), _) => data_checks::data_effect_done(context, effect, output),
        // Before a reboot, `Flush` also exports the secrets that the database holds only in memory.
        (Effect::Flush { .. }, EffectOutput::Data(outcome)) => drain::export_done(context, outcome),
        (Effect::Stop { .. }, output) => {
            context.ledger.runs.record_end(Cause::Host, context.now.ms);
            set_process(context, None, None);
            // A stop returns a finding for the operator only if the host had to kill a hung database.
            if let EffectOutput::Data(outcome) = output {
                data_checks::report_outcome(context, outcome.clone());
            }
        }
        (Effect::Start { .. }, EffectOutput::Started { process, digest }) => {
            record_start(context, *process, *digest);
        }
        _ => {}
    }
}

/// Records which verified binary waits beside the install path.
const fn set_prepared(context: &mut StepContext, digest: Option<Digest>) {
    context.ledger.binaries.prepared = digest;
    context.memory.verified_binary = digest;
}

const fn record_undrain(context: &mut StepContext) {
    context.ledger.rotation.drained = false;
    if let Some(probe) = &mut context.memory.probe {
        probe.database.drained = false;
    }
}

/// Records that the prepared binary was renamed over the installed one.
fn record_swap(context: &mut StepContext, digest: Digest) {
    // An irreversible release counts as the last good binary from now on, because the previous one
    // could corrupt the migrated data.
    binaries::record_irreversible_install(context, digest);
    set_prepared(context, None);
    context.ledger.expected.installed = Some(digest);
    context.ledger.binaries.external = None;
    if let Some(probe) = &mut context.memory.probe {
        probe.database.installed = Some(digest);
    }
}

/// Records that this host has started `process` from the binary `digest`.
fn record_start(context: &mut StepContext, process: Process, digest: Digest) {
    set_process(context, Some(process), Some(digest));
    // The process manager's restart count is read again, so that this start does not look like a crash.
    context.memory.exits.restart_count_baseline = None;
    let ledger = &mut *context.ledger;
    let starter = match ledger.step() {
        // If a rollback's binary keeps exiting, the host starts it once more without the firewall rules
        // (see `fence`). That start happens in `Verifying`, and belongs to the plan too.
        Some(Step::Restarting | Step::Verifying) => Starter::Plan,
        _ => Starter::Recovery,
    };
    ledger
        .runs
        .record_start(process, digest, starter, context.now.ms);
    ledger.binaries.swapped = false;
    ledger.binaries.awaiting_restore = None;
    // `missing_data` is set if the data checks found records missing in the previous process. That
    // result does not apply to the new process, whose data must be checked again.
    if ledger.data.missing_data.take().is_some() {
        ledger.data.is_unverified = true;
    }
}

/// Replaces the running process. Its health and version are unknown until the next probe.
fn set_process(context: &mut StepContext, process: Option<Process>, digest: Option<Digest>) {
    context.ledger.expected.process = process;
    context.ledger.expected.digest = digest;
    if let Some(probe) = &mut context.memory.probe {
        probe.process = process;
        probe.database.digest = digest;
        probe.database.version = None;
        probe.database.healthy = false;
        probe.has_response = false;
    }
}
