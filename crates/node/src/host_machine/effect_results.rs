//! Records what a finished effect (an operation on the host) has changed. This applies to every effect,
//! whether an update, a cleanup or a recovery started it.
//!
//! The host detects changes by others by comparing each health probe with `ledger.expected`, the process
//! and binaries that it expects. That field is updated here, so that the host's own change does not look
//! external. The cached result of the last probe (`memory.probe`) is updated too, because the host's
//! reports to the cluster use it until the next probe arrives.
//!
//! The *prepared* binary is a verified file beside the install path, which a *swap* renames over the
//! installed binary.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::StepContext;
use super::data_effect::DataEffect;
use super::input::{EffectOutput, Failure, Process};
use super::runs::{Cause, Starter};
use super::{binaries, data_checks, export};

/// Records the result of `effect`. The code that started an effect handles its failure. Only two failures
/// are also recorded here, for the operator: that of the data check after a start (`Compare`), and that of
/// the export of the database's secrets before a reboot (`Flush`).
pub(super) fn record(
    context: &mut StepContext,
    effect: &Effect,
    result: &Result<EffectOutput, Failure>,
) {
    // These effects can replace or remove the prepared binary, even if they fail. Forget that its digest
    // was verified, so that the host checks the file again before a swap.
    if matches!(
        effect,
        Effect::Stage { .. } | Effect::CheckBackup { .. } | Effect::Prepare { .. }
    ) {
        context.memory.verified_binary = None;
    }
    match (effect, result) {
        (_, Ok(output)) => record_success(context, effect, output),
        (Effect::Data(DataEffect::Compare), Err(failure)) => {
            data_checks::record_failed_comparison(context, failure);
        }
        (
            Effect::Flush {
                for_reboot: true, ..
            },
            Err(failure),
        ) => export::report_failure(context, failure),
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
        (Effect::Data(effect), _) => data_checks::record_success(context, effect, output),
        // Before a reboot, `Flush` also exports the secrets that the database holds only in memory.
        (Effect::Flush { .. }, EffectOutput::Data(outcome)) => {
            export::record_success(context, outcome)
        }
        (Effect::Stop { .. }, output) => {
            context.ledger.runs.record_end(Cause::Host, context.now.ms);
            set_process(context, None, None);
            // A stop returns a note for the operator only if the host had to kill a hung database.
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
    // Automatic recovery returns to the last good binary. In an update that cannot be rolled back, the new
    // binary takes that role at once, because the previous one could corrupt the migrated data.
    binaries::record_irreversible_install(context, digest);
    set_prepared(context, None);
    context.ledger.expected.installed = Some(digest);
    // The swap has overwritten any binary that was installed outside aegis-updates.
    context.ledger.binaries.external = None;
    if let Some(probe) = &mut context.memory.probe {
        probe.database.installed = Some(digest);
    }
}

/// Records that this host has started `process` from the binary `digest`.
fn record_start(context: &mut StepContext, process: Process, digest: Digest) {
    set_process(context, Some(process), Some(digest));
    // The host detects crashes by a rise in the process manager's restart count. Forget the earlier count,
    // so that this start does not look like a crash.
    context.memory.exits.restart_count_baseline = None;
    let ledger = &mut *context.ledger;
    let starter = match ledger.step() {
        // A plan normally starts the database in `Restarting`. It starts it in `Verifying` if a rollback's
        // binary keeps exiting, to try once more without the firewall rules that shut clients out.
        Some(Step::Restarting | Step::Verifying) => Starter::Plan,
        _ => Starter::Recovery,
    };
    ledger
        .runs
        .record_start(process, digest, starter, context.now.ms);
    // The installed binary has now run, so it no longer waits for its first start or for a restore.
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
