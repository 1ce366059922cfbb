//! Records what a finished effect (an operation on the host) has changed, whoever started it.
//!
//! The ledger's expectation is updated, so that the next probe does not take the host's own change for
//! an external one. The stored probe is updated too, because reports include it until the next one
//! arrives.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::StepContext;
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, Process};
use super::runs::{Cause, Starter};
use super::{binaries, data_checks, drain};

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
        (Effect::Flush { .. }, EffectOutput::Data(outcome)) => drain::export_done(context, outcome),
        (Effect::Stop { .. }, output) => {
            context.ledger.runs.record_end(Cause::Host, context.now.ms);
            set_process(context, None, None);
            // The stop has a finding if the host has killed a hung database.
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
    binaries::record_irreversible_install(context, digest);
    set_prepared(context, None);
    context.ledger.expected.installed = Some(digest);
    context.ledger.binaries.external = None;
    if let Some(probe) = &mut context.memory.probe {
        probe.database.installed = Some(digest);
    }
}

fn record_start(context: &mut StepContext, process: Process, digest: Digest) {
    set_process(context, Some(process), Some(digest));
    context.memory.exits.restart_count_baseline = None;
    let ledger = &mut *context.ledger;
    let starter = match ledger.step() {
        // A rollback's last attempt (see `fence`) can start in `Verifying`.
        Some(Step::Restarting | Step::Verifying) => Starter::Plan,
        _ => Starter::Recovery,
    };
    ledger
        .runs
        .record_start(process, digest, starter, context.now.ms);
    ledger.binaries.swapped = false;
    ledger.binaries.awaiting_restore = None;
    // The failed comparison was of another process, so the data must be compared again.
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
