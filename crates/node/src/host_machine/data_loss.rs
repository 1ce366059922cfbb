//! Prevents an automatic rollback from discarding client writes.
//!
//! With `--back-up-data`, the host copies the data directory before the new release starts. Whenever the
//! host starts the old binary again, it first restores that copy, which discards every write since the copy
//! was made. If clients may have written, only an operator may request such a rollback, and must pass
//! `--accept-loss`. The host's durable state (the ledger) records the copy, and whether clients may have
//! written since.
//!
//! The leader pauses a plan instead of rolling it back if it knows of such writes. The host checks too,
//! because the leader may not know that the node has served clients, for example if the host was
//! unreachable.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::Goal;
use serde::{Deserialize, Serialize};

use super::action::DataCopy;
use super::context::StepContext;
use super::ledger::Work;

/// Describes the newest data-directory copy. The copy holds the files of the old `binary`, and `plan` made
/// it. The host restores the copy whenever it starts that binary again, even in a later plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataCopyRecord {
    #[serde(rename = "of")]
    pub binary: Digest,
    pub plan: PlanId,
    /// A different binary has served clients since the copy was made.
    pub is_outdated: bool,
}

impl Work {
    /// Returns the copy of the data directory that `roll --back-up-data` makes before the start, or
    /// `None` if the plan does not ask for one.
    ///
    /// The copy is labeled with the binary whose data it holds, and a rollback to that binary restores it.
    /// The label must not be the update's target, or a later return to the target would restore the old
    /// data and discard all writes since.
    pub fn data_copy(&self) -> Option<DataCopy> {
        let Goal::Update {
            target,
            rollback_target,
            back_up_data: true,
            ..
        } = &self.intent.goal
        else {
            return None;
        };
        // If the target is its own rollback target, the data may still be another binary's: the one that
        // was using it at the commit point. If that is the target too, no copy is made.
        let binary = if rollback_target.digest == target.digest {
            let previous = self.restart.previous_binary;
            previous.filter(|previous| *previous != target.digest)?
        } else {
            rollback_target.digest
        };
        Some(DataCopy {
            binary,
            plan: self.intent.plan,
            timeout: self.intent.deadlines.backup,
        })
    }
}

/// Records in the ledger the copy that the update in progress makes, if any. If a copy of the same old
/// binary's files exists, for example from an earlier attempt, the host keeps it instead of making another.
/// The existing record then stays too, including its `is_outdated`.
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

/// Marks the copy as outdated once another binary can serve clients. Forgets the copy once the old binary
/// is both installed and running again, because its start has then restored the copy.
///
/// This runs in the same call of `advance` that returns the node to rotation. `is_outdated` is therefore
/// persisted before any client can write, and a crash cannot hide those writes.
pub(super) fn track_client_writes(context: &mut StepContext) {
    let (Some(record), Some(probe)) = (&mut context.ledger.data_copy, &context.memory.probe) else {
        return;
    };
    let running = probe.database.digest;
    let installed = probe.database.installed;
    // Forgetting the copy needs an up-to-date probe: one taken after the host's last action, and not while
    // a newly installed binary is waiting for its first start (`swapped`).
    let is_fresh = probe.at_ms >= context.memory.changed_ms && !context.ledger.binaries.swapped;
    let is_another_binary = running.or(installed) != Some(record.binary);
    if is_another_binary {
        // Clients can write to it once it is healthy and in rotation.
        record.is_outdated |= context.ledger.rotation.ready && probe.reports_healthy;
    } else if is_fresh && running == installed {
        context.ledger.data_copy = None;
    }
}

/// Whether rolling back to `target` would discard client writes without an operator having
/// requested it.
pub(super) fn rollback_loses_writes(context: &StepContext, target: Digest) -> bool {
    // The leader sets `must_keep_writes` in an automatic rollback, and clears it in an operator's.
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
/// The host never starts such a binary automatically, even to recover from a crash. For example, a rollback
/// can install the old binary and then fail to stop the new process, which keeps serving. If that process
/// crashes a day later, starting the installed binary would discard the day's writes.
pub(super) fn start_loses_writes(context: &StepContext, binary: Digest) -> bool {
    let loses_writes = |record: DataCopyRecord| record.is_outdated && record.binary == binary;
    context.ledger.data_copy.is_some_and(loses_writes)
}
