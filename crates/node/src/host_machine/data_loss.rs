//! Prevents an automatic rollback from discarding client writes.
//!
//! With `--back-up-data`, the host copies the data directory before the new release starts, and
//! starting the old binary restores that copy. Any writes since the copy are then lost, so only an
//! operator may request such a rollback, and the data checks then require `--accept-loss`. The host's
//! durable state (the ledger) records the copy.
//!
//! The cluster pauses a plan if it knows of such writes. The host checks too, because the cluster
//! can miss them if the host was unreachable or returned its node to rotation in the meantime.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::Database;
use serde::{Deserialize, Serialize};

use super::action::DataCopy;
use super::context::StepContext;
use super::ledger::Work;

/// The newest data-directory copy. Starting `binary` restores it, in any plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataCopyRecord {
    #[serde(rename = "of")]
    pub binary: Digest,
    pub plan: PlanId,
    /// A different binary has served clients since the copy was made.
    pub is_outdated: bool,
}

/// Records the copy that the current work makes. A retry or a later plan keeps this binary's
/// earlier copy, so `is_outdated` is not reset.
pub(super) fn record_data_copy(context: &mut StepContext) {
    if let Some(DataCopy { binary, plan, .. }) = context.work().and_then(Work::data_copy) {
        let is_same = |record: &DataCopyRecord| record.binary == binary;
        let existing = context.ledger.data_copy.filter(is_same);
        context.ledger.data_copy = existing.or(Some(DataCopyRecord {
            binary,
            plan,
            is_outdated: false,
        }));
    }
}

/// Marks the copy as outdated once another binary can serve clients, and forgets it once its
/// own binary is running again.
///
/// This runs in the same call that makes the node ready. The flag is therefore persisted before
/// any client can write, and a crash cannot hide those writes.
pub(super) fn track_client_writes(context: &mut StepContext) {
    let (Some(record), Some(probe)) = (&mut context.ledger.data_copy, &context.memory.probe) else {
        return;
    };
    let Database {
        digest, installed, ..
    } = probe.database;
    // Forget the copy only on a probe taken after the last change to the host, with no binary
    // swap outstanding.
    let is_fresh = probe.at_ms >= context.memory.changed_ms && !context.ledger.binaries.swapped;
    if digest.or(installed) != Some(record.binary) {
        record.is_outdated |= context.ledger.rotation.ready && probe.reports_healthy;
    } else if is_fresh && digest == installed {
        context.ledger.data_copy = None;
    }
}

/// Whether rolling back to `target` would discard client writes without an operator having
/// requested it.
pub(super) fn rollback_loses_writes(context: &StepContext, target: Digest) -> bool {
    let is_requested = matches!(
        context.work().map(|work| &work.intent.goal),
        Some(Goal::Rollback {
            must_keep_writes: false,
            ..
        })
    );
    start_loses_writes(context, target) && !is_requested
}

/// Whether starting `binary` would restore a copy that lacks later client writes.
///
/// The host never starts such a binary automatically. For example, a rollback can install the
/// old binary and then fail to stop the new process. If that process crashes a day later,
/// starting the installed file would discard the day's writes.
pub(super) fn start_loses_writes(context: &StepContext, binary: Digest) -> bool {
    let loses_writes = |record: DataCopyRecord| record.is_outdated && record.binary == binary;
    context.ledger.data_copy.is_some_and(loses_writes)
}
