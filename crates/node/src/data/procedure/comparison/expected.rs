//! Works out what a restarted database should hold, and which losses do not keep it out of rotation.
//! `Check::compare` then judges the database's actual record counts against both.
//!
//! A model that was restored from a copy should hold what that copy held. Any other model should hold what
//! it held at the origin. Each expected count has a `Basis`, which determines what it means if the
//! restarted database has fewer records:
//!
//! | Basis | Since the expected count was taken | Fewer records |
//! |---|---|---|
//! | `Exact` | Clients were shut out throughout | Are a loss |
//! | `Drained` | The node was out of rotation, but reachable | May have been deleted by a client that bypassed the load balancer |
//! | `Old` | The node has served | Prove nothing, because clients may have deleted them |

use std::collections::BTreeSet;

use aegis_updates_model::data::{Fence, PATH_PREFIX, Reading, Storage, is_same_hold};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::{Check, Counted};
use crate::data::decision::{Basis, Expected, Tolerance};
use crate::data::procedure::host::DataHost;
use crate::data::records::Restart;

impl<H: DataHost> Check<'_, H> {
    /// Returns what the database should hold, in *parts*. Each part (`Expected`) has the counts of a
    /// group of models, their basis, and the copy and the binary that should reproduce those counts
    /// (`source`). Its `control`, the result of running that binary on that copy, is still `None` here.
    ///
    /// `before` is the origin's count with the fence in which it was taken, if there is such a count.
    /// `is_live_count` is false if the restarted process could not be counted, so that its files were
    /// counted instead. Call this only after counting the restarted database: `Exact` requires that the
    /// fence lasted through that count, and this function reads the current fence.
    pub(super) fn expected(
        &mut self,
        before: Option<&Counted>,
        is_live_count: bool,
    ) -> Vec<Expected> {
        let fence = self.host.fence();
        let mut parts = self.expected_of_restores(fence.as_ref());
        parts.extend(self.expected_of_origin(before, fence.as_ref()));
        // The host exports the secrets before a restart, and imports them into the new process's memory.
        // If only the files were counted, that count cannot include them, so do not expect the models
        // that exist only in memory.
        if !is_live_count && self.records.carry().export().secrets > 0 {
            let in_memory = self.host.layout().in_memory;
            for part in &mut parts {
                part.reading = part.reading.only(|model| !in_memory.contains(model));
            }
        }
        parts
    }

    /// Returns one part for each restore that replaced selected models, with the counts of the copy that
    /// it restored. A restore whose copy was never counted gets no part.
    fn expected_of_restores(&self, fence: Option<&Fence>) -> Vec<Expected> {
        let mut parts = Vec::new();
        // If several attempts have restored a model, only the newest restore counts.
        let mut restored_later = BTreeSet::new();
        for restore in self.restart.restores().iter().rev() {
            // A restore of all files returns to the origin, which `expected_of_origin` covers.
            let Some(models) = &restore.models else {
                continue;
            };
            if let Some(in_copy) = &restore.expected {
                let current = models - &restored_later;
                parts.push(Expected {
                    reading: in_copy.only(|model| current.contains(model)),
                    basis: basis_between(self.restart.start_fence(), fence),
                    source: Some((restore.copy.clone(), self.restart.task().target)),
                    control: None,
                });
            }
            restored_later.extend(models.iter().cloned());
        }
        parts
    }

    /// Returns the parts for the models that were not restored. If the origin was not counted, they hold
    /// the last earlier count, with the basis `Old`.
    fn expected_of_origin(&self, before: Option<&Counted>, fence: Option<&Fence>) -> Vec<Expected> {
        let restart = self.restart;
        let origin = restart.origin();
        // A client's request that was still running when the origin was counted may have deleted records
        // afterwards. Normally, counting the origin's copy tells such a deletion from a loss. An
        // irreversible update makes no copy, so the count gets the weaker basis `Drained`.
        let lacks_copy = restart.task().is_irreversible && origin.copy.is_none();
        let (reading, basis) = match (before, self.records.last_reading()) {
            (Some((reading, _)), _) if reading.has_running_request && lacks_copy => {
                (reading, Basis::Drained)
            }
            (Some((reading, then)), _) => (reading, basis_between(then.as_ref(), fence)),
            (None, Some(older)) => (older, Basis::Old),
            (None, None) => return Vec::new(),
        };
        let restored = restored_models(restart);
        let restorable = self.host.layout().restorable;
        // `restorable` has the models whose files are known. Any other model is restored together with
        // `OTHER_FILES`, the files that belong to no known model.
        let is_restored = |model: &str| {
            restored.contains(model)
                || (restored.contains(OTHER_FILES) && !restorable.contains(model))
        };
        let part = |reading: Reading, basis| Expected {
            reading,
            basis,
            source: origin.copy.clone().map(|(copy, _)| (copy, origin.binary)),
            control: None,
        };
        // A model is *suspect* if an earlier attempt lost some of its records. A lower count in such a
        // model is never attributed to a client, because a retry could otherwise pass with the same
        // loss.
        let strict_basis = match basis {
            Basis::Exact | Basis::Drained => Basis::Exact,
            Basis::Old => Basis::Old,
        };
        let kept = reading.only(|model| !is_restored(model));
        let is_suspect = |model: &str| restart.suspect().contains(model);
        vec![
            part(kept.only(|model| !is_suspect(model)), basis),
            part(kept.only(is_suspect), strict_basis),
        ]
    }

    /// Returns the models whose loss does not keep the node out of rotation.
    pub(super) fn tolerance(&self, before: Option<&Counted>) -> Tolerance {
        Tolerance {
            accepted: self.accepted_models(),
            accepted_earlier: self.restart.accepted().clone(),
            unrecoverable: self.unrecoverable_models(before),
        }
    }

    /// Returns the models whose records were in no file, so that no rollback could bring them back.
    fn unrecoverable_models(&self, before: Option<&Counted>) -> BTreeSet<String> {
        let layout = self.host.layout();
        let mut models = layout.in_memory;
        // Without a data directory, every model is in memory.
        if layout.storage == Storage::Memory {
            models.extend(layout.restorable);
        }
        // A model that is presumed to be only in memory may still be there after a trial restart of this
        // binary on a copy. The real restart must keep these `survivors` too, so their loss is not
        // excused.
        if let Some(survivors) = self.records.survivors(self.binary) {
            models.retain(|model| !survivors.contains(model));
        }
        // `unsaved` lists the models that the origin's process failed to write to their files.
        if let Some((reading, _)) = before {
            models.extend(reading.unsaved.iter().cloned());
        }
        models
    }

    /// Returns the models in which the operator's `--accept-loss` excuses a lower count.
    fn accepted_models(&self) -> BTreeSet<String> {
        let restart = self.restart;
        let layout = self.host.layout();
        let mut accepted = restart
            .policy_for(self.binary)
            .accepted(&layout.in_other_files);
        // `OTHER_FILES`, the files of no known model, may include a write-ahead log, whose records the
        // earlier counts included. If the operator accepted the loss of those files and a restore has
        // replaced them, any model may therefore have fewer records.
        if accepted.contains(OTHER_FILES) && may_discard_log(restart) {
            accepted.extend(layout.restorable);
        }
        // A restored model must have every record of its copy. The operator accepted only the loss of
        // the changes since that copy.
        if restart.task().is_rollback || restart.task().policy.restore_copy.is_some() {
            accepted = &accepted - &restored_models(restart);
        }
        accepted
    }
}

/// Returns the basis of a count that was taken during the fence `then`, if the current fence is `now`.
/// The count is exact only if clients were shut out for the whole time in between.
fn basis_between(then: Option<&Fence>, now: Option<&Fence>) -> Basis {
    if is_same_hold(then, now) {
        Basis::Exact
    } else {
        Basis::Drained
    }
}

fn restored_models(restart: &Restart) -> BTreeSet<String> {
    let restores = restart.restores().iter();
    let selections = restores.filter_map(|restore| restore.models.as_ref());
    selections.flatten().cloned().collect()
}

/// Whether a restore may have discarded a write-ahead log, because it replaced files of no known model. A
/// restore lists such files among its `models`, as paths that begin with `PATH_PREFIX`. A restore from
/// the origin's own copy is ignored, because it discards nothing that the origin counted.
fn may_discard_log(restart: &Restart) -> bool {
    let own_copy = restart.origin().copy.as_ref().map(|(copy, _)| copy);
    restart.restores().iter().any(|restore| {
        let mut models = restore.models.iter().flatten();
        Some(&restore.copy) != own_copy && models.any(|it| it.starts_with(PATH_PREFIX))
    })
}
