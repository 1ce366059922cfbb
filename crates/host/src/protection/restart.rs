//! Protects the database's data while it restarts for an update or a rollback.
//!
//! Before the stop, this records the baseline: the record counts of each model, such as `sql` or
//! `documents`. It also starts storing the writes that peers replicate. While the database is down,
//! it copies the data directory. In a rollback, it also restores the models that the old binary
//! cannot read.
//!
//! A recovery is a restart that these checks must not block: an automatic rollback, or a restart of
//! a database that cannot be counted. Its problems are reported as notes.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{DataOutcome, DataTask, Failure, Protection};

use super::copies::{self, Restore, Save};
use super::helper::Job;
use super::state::Restart;
use super::verdict::RollbackDecision;
use super::{Protector, describe, permanent_failure};
use crate::adapter::REPLICATED_MODEL;
use crate::binary::install::start_lock;
use crate::files::run_blocking;
use crate::inventory::Inventory;

/// How long the record counts are sampled. Aegis retries an outgoing replicated write for 0.6 s, so
/// sampling for longer before the stop lets those writes finish.
pub const SAMPLE_DURATION: Duration = Duration::from_secs(1);
/// Allows two consecutive updates to both be rolled back.
const COPIES_KEPT: usize = 2;

impl Protector {
    /// Prepares for the stop: starts storing replicated writes, records the baseline and plans the
    /// copy.
    pub(super) async fn protect(&self, task: &DataTask) -> Result<DataOutcome, String> {
        let mut outcome = DataOutcome::default();
        let mut is_recovery = task.policy.recovery;
        match self
            .prepare_restart(task, &mut outcome, &mut is_recovery)
            .await
        {
            Err(why) if is_recovery => outcome.notes.push(format!("data checks incomplete: {why}")),
            result => result?,
        }
        outcome.protection.holds_writes = self
            .load_state()
            .await
            .is_ok_and(|state| state.hold.is_some());
        Ok(outcome)
    }

    /// Does the work of `protect`. Sets `is_recovery` if no baseline is taken from the running
    /// database.
    async fn prepare_restart(
        &self,
        task: &DataTask,
        outcome: &mut DataOutcome,
        is_recovery: &mut bool,
    ) -> Result<(), String> {
        let state = self.load_state().await?;
        let has_leftover = state.restart.is_some();
        // Detect the rollback of a failed update. The current binary's counts may already lack
        // data, so the baseline from before that update is used instead.
        let failed_restart = state.restart.filter(|failed_restart| {
            task.is_rollback && task.is_quiesced && failed_restart.is_started
        });
        let follows_failure = failed_restart.is_some();
        if has_leftover && !follows_failure {
            self.update_state(|state| state.restart = None).await?;
        }
        let live = if follows_failure {
            None
        } else {
            self.take_baseline().await?
        };
        let is_live = live.is_some();
        // The baseline is exact if no write can have reached the database since it was taken.
        let is_exact = is_live
            || failed_restart.as_ref().is_some_and(|failed_restart| {
                failed_restart.is_exact && state.hold.is_some() == self.is_intercepting_writes()
            });
        // Use the best baseline available. Without any, there is nothing to check.
        let Some(mut baseline) = live
            .or(failed_restart.map(|failed_restart| failed_restart.baseline))
            .or(state.last_known)
        else {
            return Ok(());
        };
        *is_recovery |= !is_live;
        if !is_live && !follows_failure {
            outcome.notes.push(
                "the database could not be counted, so an earlier inventory was used".to_owned(),
            );
        }
        // Intercept the peers' writes, and then count again to find the busy models, which clients
        // are still changing.
        let mut task = task.clone();
        task.policy.recovery = *is_recovery;
        outcome
            .notes
            .extend(self.hold_writes(&task, &baseline).await?);
        if is_live {
            (baseline.inventory, baseline.busy) = self.sample_inventory(SAMPLE_DURATION).await;
        }
        if baseline.replicates && !self.is_intercepting_writes() {
            baseline.busy.insert(REPLICATED_MODEL.to_owned());
        }
        let restart = Restart {
            restore: (!task.is_rollback).then(BTreeSet::new),
            files_done: task.needs_no_copy || self.data_dir_of(&baseline.launch).is_none(),
            task,
            baseline,
            is_exact,
            is_started: follows_failure,
        };
        self.plan_files(restart, is_live, outcome).await
    }

    /// Decides what is copied and restored, and when.
    async fn plan_files(
        &self,
        mut restart: Restart,
        is_live: bool,
        outcome: &mut DataOutcome,
    ) -> Result<(), String> {
        if restart.task.is_rollback {
            self.decide_rollback(&mut restart, is_live, &mut outcome.notes)
                .await?;
        }
        if let Some(data_dir) = self
            .data_dir_of(&restart.baseline.launch)
            .filter(|_| !restart.files_done && !restart.task.policy.recovery)
        {
            self.helper.run::<()>(Job::CheckDiskSpace(data_dir)).await?;
        }
        let can_stay_down = self.process.check_can_stay_stopped().await.is_ok();
        outcome.protection = Protection {
            comparison_due: true,
            stays_down: can_stay_down && !restart.files_done,
            holds_writes: false,
        };
        self.update_state(|state| state.restart = Some(restart.clone()))
            .await?;
        // If the process manager cannot keep the database stopped, copy the data now, while the
        // node is out of rotation. A restore cannot be done early. For that, the binary is
        // installed without execute permission instead.
        if !can_stay_down && is_live && !restart.files_done && !restart.may_restore() {
            self.copy_and_restore(restart).await?;
        }
        Ok(())
    }

    /// Decides which models a rollback restores. If the database could not be counted (`is_live` is
    /// false), `restart.restore` stays `None`, and `before_start` decides once the database is
    /// down.
    async fn decide_rollback(
        &self,
        restart: &mut Restart,
        is_live: bool,
        notes: &mut Vec<String>,
    ) -> Result<(), String> {
        let Restart { task, baseline, .. } = restart;
        if self.restores_whole_directory(task.target).await {
            baseline.inventory = Inventory::default();
            restart.files_done = true;
        } else if is_live && task.policy.skip_rehearsal {
            // Without a rehearsal, restore the models that the operator named in `--accept-loss`.
            // Compared with an empty inventory, every model that has records is a loss.
            let mut accepted = baseline.inventory.losses(&Inventory::default());
            accepted.retain(|loss| task.policy.accepts(&loss.model));
            restart.restore =
                Some(self.restorable_models(&self.load_state().await?, task.target, &accepted));
        } else if is_live {
            let decision = match self.rehearse_rollback(task, baseline).await {
                Err(why) if task.policy.recovery => RollbackDecision {
                    restore: BTreeSet::new(),
                    notes: vec![format!("data checks incomplete: {why}")],
                },
                decided => decided?,
            };
            notes.extend(decision.notes);
            restart.restore = Some(decision.restore);
        }
        Ok(())
    }

    /// Whether this binary must be installed without execute permission (the start lock), because
    /// its data may have to be restored first.
    pub async fn awaits_restore(&self, binary: Digest) -> bool {
        let restart = self.load_state().await.unwrap_or_default().restart;
        restart.is_some_and(|restart| {
            restart.task.target == binary && !restart.files_done && restart.may_restore()
        })
    }

    /// Copies and restores data while the database is down. Safe to repeat.
    pub async fn before_start(&self, binary: Digest, is_running: bool) -> Result<(), Failure> {
        // An unreadable state file already fails the other data checks. It must not also keep the
        // database down.
        let Some(mut restart) = self.load_state().await.unwrap_or_default().restart else {
            return Ok(());
        };
        if binary != restart.task.target {
            // The only other start that matters is of the old binary after the new one has run.
            if binary != restart.baseline.binary || restart.task.is_rollback || !restart.is_started
            {
                return Ok(());
            }
            // A host that lost contact with the cluster is rolling back without a plan.
            restart.task.target = binary;
            restart.task.is_rollback = true;
            restart.task.policy.recovery = true;
            restart.files_done = self.restores_whole_directory(binary).await;
            restart.restore = None;
        }
        let is_recovery = restart.task.policy.recovery;
        restart.is_started = true;
        let prepared = if restart.files_done || is_running {
            self.update_state(|state| state.restart = Some(restart))
                .await
        } else {
            self.copy_and_restore(restart).await
        };
        match prepared {
            Err(why) if is_recovery => {
                tracing::error!(
                    why,
                    "starting the database without a copy or restore of its data"
                );
                let note = format!("data was not copied or restored: {why}");
                // A full disk must not keep the database down.
                let _ = self.update_state(|state| state.notes.push(note)).await;
                Ok(())
            }
            result => result.map_err(permanent_failure),
        }
    }

    /// Saves a copy of the data directory and, in a rollback, restores the chosen models.
    async fn copy_and_restore(&self, mut restart: Restart) -> Result<(), String> {
        let data_dir = self
            .data_dir_of(&restart.baseline.launch)
            .ok_or("the data directory is unknown")?;
        // Decide what to restore if that was not possible before the stop.
        if restart.restore.is_none() {
            let decided = self
                .plan_recovery(&restart.task, &restart.baseline, restart.is_exact)
                .await;
            let decision = decided.unwrap_or_else(|why| RollbackDecision {
                restore: BTreeSet::new(),
                notes: vec![format!("data checks incomplete: {why}")],
            });
            restart.restore = Some(decision.restore);
            self.update_state(|state| {
                state.restart = Some(restart.clone());
                state.notes.extend(decision.notes);
            })
            .await?;
        }
        let Restart { task, baseline, .. } = &restart;
        let models = restart.restore.clone().unwrap_or_default();
        let mut retained_copies = self.load_state().await?.copies;
        // An update adds a copy for the outgoing binary, and drops the oldest ones.
        if !task.is_rollback {
            retained_copies.retain(|copy| copy.binary != baseline.binary);
            retained_copies.push(baseline.clone());
            retained_copies.drain(..retained_copies.len().saturating_sub(COPIES_KEPT));
        }
        let files = models
            .iter()
            .flat_map(|model| self.adapter.model_files(model));
        let save = Save {
            name: if task.is_rollback {
                copies::NEWER.to_owned()
            } else {
                baseline.binary.to_string()
            },
            id: format!("{}-{}", task.generation, task.target),
            keep: retained_copies.iter().map(|copy| copy.binary).collect(),
            restore: Restore {
                from: task.target,
                files: files.collect(),
            },
            data_dir: data_dir.clone(),
        };
        if !save.restore.files.is_empty() {
            // Remove the binary's execute permission, so that nothing starts the database on
            // half-restored files. The start restores it.
            let install = self.install.clone();
            run_blocking(move || start_lock::lock(&install))
                .await
                .map_err(describe)?;
        }
        self.helper.run::<()>(Job::Save(save)).await?;
        let newer = data_dir.join(copies::DIRECTORY).join(copies::NEWER);
        let restore_note = |model| {
            format!(
                "restored {model} from before the roll; the newer files are in {}",
                newer.display()
            )
        };
        restart.files_done = true;
        self.update_state(|state| {
            state.notes.extend(models.iter().map(restore_note));
            (state.copies, state.restart) = (retained_copies, Some(restart));
        })
        .await
    }
}
