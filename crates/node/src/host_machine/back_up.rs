//! The `BackingUp` step, the last before the swap. It saves the binary that a rollback would return to, writes
//! the target beside the install path, and has the data checks shut clients out and count the records.
//!
//! A failure in this step returns the node to rotation unchanged.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::plans::progress::Step;

use super::action::{BinarySource, Effect};
use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::Work;
use super::part::FilesPart;
use super::{data_checks, failure, work};

pub(super) fn drive_backing_up(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Flow {
    // Retry a failed data check first, because `prepare_files` fails the work on any stored failure.
    if let Some(flow) = data_checks::retry_protection(context, work) {
        return flow;
    }
    if let Some(flow) = prepare_files(context, work, probe) {
        return flow;
    }
    if let Some(flow) = data_checks::protect_data(context, work) {
        return flow;
    }
    work::enter(context, Step::Swapping)
}

/// Saves the binary that a rollback would return to (the rollback target), and writes the new binary
/// beside the install path. Returns `None` when both are in place.
///
/// Copying large files is slow, so an update first calls this while the node still serves. Its call in
/// `BackingUp` then has work to do only if the daemon has restarted since.
pub(super) fn prepare_files(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<Flow> {
    let target_digest = work.target_digest()?;
    if let Some(failure) = &work.progress.failure {
        return Some(failure::fail_with_effect_error(
            context,
            Step::BackingUp,
            Class::ApplyFailed,
            failure,
        ));
    }
    // `memory` does not survive a restart of the daemon, so the file is then prepared and verified again.
    let is_prepared = context.memory.verified_binary == Some(target_digest);
    // `part` is the progress within this step: `BackUp`, then `Prepare`, then `Done`.
    let part = FilesPart::from(work.progress.part);
    if part == FilesPart::BackUp
        && let Goal::Update {
            rollback_target, ..
        } = &work.intent.goal
    {
        let is_saved = context.ledger.binaries.backed_up == Some(rollback_target.digest);
        // Skip the effect only if both files are ready. It copies nothing if the binary is saved already.
        if !(is_saved && is_prepared) {
            return Some(context.run_for_work(Effect::BackUp {
                digest: rollback_target.digest,
                timeout: work.intent.deadlines.backup,
            }));
        }
    }
    let is_installed = probe.database.installed == Some(target_digest);
    if part == FilesPart::Done || is_prepared || is_installed {
        return None;
    }
    Some(prepare(context, work, target_digest))
}

/// Writes the binary with `target_digest` beside the install path. The ledger records the file
/// first, so that it is cleaned up even after a crash.
pub(super) fn prepare(context: &mut StepContext, work: &Work, target_digest: Digest) -> Flow {
    context.ledger.binaries.prepared = Some(target_digest);
    context.run_for_work(Effect::Prepare {
        digest: target_digest,
        from: match work.intent.goal {
            Goal::Rollback { .. } => BinarySource::Backup,
            Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain | Goal::Revert => {
                BinarySource::Staged
            }
        },
        timeout: work.intent.deadlines.backup,
    })
}
