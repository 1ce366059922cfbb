//! Rehearses an upgrade or a rollback on copies of the data, to find out what it would lose, and
//! decides what a rollback must restore.
//!
//! A trial runs one or more binaries (its steps) in turn on one copy, and takes an inventory with
//! each: the record counts by model, such as `sql` or `documents`. The control inventory is the one
//! that the running binary produces on the copy. A loss is volatile if any restart causes it, even
//! with the same binary.

use std::collections::BTreeSet;
use std::path::PathBuf;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::DataTask;
use aegis_updates_core::plans::data_policy::{DataPolicy, REPLICATED_WRITES};

use super::Protector;
use super::helper::Job;
use super::state::{Baseline, State};
use super::trial::{self, Step, StepOutput, Trial, TrialResult};
use super::verdict::{self, RollbackDecision, RollbackFacts};
use crate::data::DatabaseDataDir;
use crate::files::run_blocking;
use crate::inventory::{Inventory, Loss};
use crate::process::ProcessIdentity;
use crate::process::launch::Launch;

const SKIP_ADVICE: &str = "To proceed without a rehearsal, add --skip-rehearsal";

impl Protector {
    /// Rehearses the task. Returns notes for the operator, or the reason to refuse the plan.
    ///
    /// `live` is the baseline of the running database: its binary, launch settings and inventory.
    pub(super) async fn rehearse(&self, task: &DataTask) -> Result<Vec<String>, String> {
        let record = |result: &str| {
            let text = format!("{result} for binary {}", task.target.short());
            self.last_rehearsal.send_replace(Some(text));
        };
        record("not run");
        let Some(live) = self.take_baseline().await? else {
            let is_unhealthy = self.load_state().await?.last_known.is_some();
            let note = "not rehearsed, because the database is unhealthy or cannot be counted";
            return Ok(Vec::from_iter(
                (is_unhealthy || task.policy.rehearse_only).then(|| note.to_owned()),
            ));
        };
        self.update_state(|state| state.last_known = Some(live.clone()))
            .await?;
        // Note the models that cannot be counted, and any `--accept-loss` that names no model.
        let unknown = live.inventory.unknown();
        let unknown = unknown.inspect(|(model, why)| tracing::warn!(model, why, "cannot count"));
        let unknown: Vec<&str> = unknown.map(|(model, _)| model.as_str()).collect();
        let not_checked = format!(
            "not checked, because they cannot be counted: {}",
            unknown.join(", ")
        );
        let mut notes = Vec::from_iter((!unknown.is_empty()).then_some(not_checked));
        let is_misspelt =
            |model: &&String| !live.inventory.0.contains_key(*model) && *model != REPLICATED_WRITES;
        let misspelt = task.policy.accept_loss.iter().filter(is_misspelt);
        notes.extend(
            misspelt.map(|model| {
                format!("--accept-loss {model} has no effect: there is no such model")
            }),
        );
        // Check that the peers' writes can be stored during the restart, and then rehearse. If both
        // fail, report both.
        let listener_check = self.check_listener(task, &live).await;
        let rehearsed = if task.policy.skip_rehearsal {
            Ok(vec![
                "the rehearsal was skipped (--skip-rehearsal)".to_owned(),
            ])
        } else if task.policy.recovery {
            Ok(Vec::new())
        } else if task.is_rollback {
            let decided = self.rehearse_rollback(task, &live).await;
            decided.map(|decision| decision.notes)
        } else {
            self.rehearse_upgrade(task, &live).await
        };
        let has_data = self.data_dir_of(&live.launch).is_some();
        // A rollback is decided without a trial in some cases, so it cannot be reported as passed.
        if task.is_rollback {
            self.last_rehearsal.send_replace(None);
        } else if has_data && !task.policy.skip_rehearsal && !task.policy.recovery {
            record(if rehearsed.is_ok() {
                "passed"
            } else {
                "failed"
            });
        }
        match (rehearsed, listener_check) {
            (Ok(rehearsed), Ok(())) => notes.extend(rehearsed),
            (Err(first), Err(second)) => return Err(format!("{first}. Also, {second}")),
            (Err(why), Ok(())) | (Ok(_), Err(why)) => return Err(why),
        }
        Ok(notes)
    }

    /// Runs the new binary on a copy of the data, and fails if it loses records. Then runs the
    /// current binary on the result, to warn if a rollback would lose any.
    async fn rehearse_upgrade(
        &self,
        task: &DataTask,
        live: &Baseline,
    ) -> Result<Vec<String>, String> {
        let Some(data_dir) = self.data_dir_of(&live.launch) else {
            let judged = verdict::judge_upgrade(self.losses_without_data_dir(live)?, &task.policy);
            return judged
                .map_err(|refusal| format!("the database runs without --data-dir, so {refusal}"));
        };
        // The new binary starts with the configured launch settings, if there are any.
        let read_launch = self.configured_launch.clone();
        let mut launch = run_blocking(move || read_launch())
            .await
            .unwrap_or_else(|| live.launch.clone());
        // Settings that name no user must not make the rehearsal run as the daemon's.
        launch.owner = launch.owner.or_else(|| live.launch.owner.clone());
        if self
            .data_dir_of(&launch)
            .is_some_and(|configured_dir| configured_dir != data_dir)
        {
            return Err(format!(
                "the configured data directory is not the one in use. {SKIP_ADVICE}"
            ));
        }
        let current = self.build_step(live.binary, &live.launch).await?;
        let mut steps = vec![self.build_step(task.target, &launch).await?];
        steps.extend((task.target != live.binary).then(|| current.clone()));
        // `None` copies the live data. Step 0 is the new binary. If it failed and some files were
        // torn (they changed during the copy), try once more.
        let mut result = self.run_trial(task, live, None, steps.clone()).await?;
        if !result.live.torn.is_empty() && result.inventory(0).is_err() {
            result = self.run_trial(task, live, None, steps.clone()).await?;
        }
        let mut losses = result.live.suspected_losses(new_inventory(&result, 0)?);
        let mut new_step_index = 0;
        // Writes during the copy can look like a loss. Running the current binary on a fresh copy
        // first gives an exact reference.
        if losses.iter().any(|loss| !task.policy.accepts(&loss.model)) {
            steps.insert(0, current);
            result = self.run_trial(task, live, None, steps).await?;
            new_step_index = 1;
            let control = control_inventory(&result)?;
            let mut volatile = result.live.restart_losses(control);
            volatile.retain(|loss| losses.iter().any(|suspected| suspected.model == loss.model));
            losses = verdict::merge(
                control.losses(new_inventory(&result, new_step_index)?),
                volatile,
            );
        }
        let mut notes = verdict::judge_upgrade(losses, &task.policy)?;
        let torn = result.live.torn.iter();
        notes.extend(torn.map(|model| {
            format!("{model} not rehearsed: its files kept changing during the copy")
        }));
        if task.target != live.binary {
            notes.extend(rollback_note(
                new_inventory(&result, new_step_index)?,
                result.inventory(new_step_index + 1),
            ));
        }
        Ok(notes)
    }

    /// Decides what a rollback of a healthy database has to restore.
    pub(super) async fn rehearse_rollback(
        &self,
        task: &DataTask,
        live: &Baseline,
    ) -> Result<RollbackDecision, String> {
        let Some(data_dir) = self.data_dir_of(&live.launch) else {
            let volatile = self.losses_without_data_dir(live)?;
            let facts = RollbackFacts {
                volatile,
                ..RollbackFacts::default()
            };
            return verdict::judge_rollback(&facts, &task.policy);
        };
        if self.restores_whole_directory(task.target).await {
            return Ok(RollbackDecision::default());
        }
        let state = self.load_state().await?;
        // Run the current and then the old binary on a copy, to find what the old one cannot read.
        let current = self.build_step(live.binary, &live.launch).await?;
        let old = self.build_rollback_step(&state, task.target, live).await?;
        let result = self
            .run_trial(task, live, None, vec![current.clone(), old])
            .await?;
        let control = control_inventory(&result)?;
        let unreadable = unreadable(control, result.inventory(1));
        let mut facts = RollbackFacts {
            restorable: self.restorable_models(&state, task.target, &unreadable),
            volatile: result.live.restart_losses(control),
            unreadable,
            unchanged: BTreeSet::new(),
        };
        if !facts.restorable.is_empty() {
            // Find the models whose content has not changed since the saved copy, so that restoring
            // them loses nothing. The same binary reads the copy and the live data, so equal
            // content gives equal digests.
            let step = Step {
                digests: facts.restorable.clone(),
                ..current
            };
            let saved = self
                .run_trial(task, live, Some(task.target), vec![step])
                .await?;
            let step_output = saved.steps.first().and_then(|step| step.as_ref().ok());
            for (model, saved_digest) in step_output
                .into_iter()
                .flat_map(|StepOutput { digests, .. }| digests)
            {
                if self.adapter.content_digest(model, &data_dir).await == Ok(*saved_digest) {
                    facts.unchanged.insert(model.clone());
                }
            }
        }
        verdict::judge_rollback(&facts, &task.policy)
    }

    /// Decides what to restore if the current binary is unhealthy or its counts cannot be trusted.
    /// Data loss is reported but never blocks this rollback. `is_exact` means that no write has
    /// reached the database since `baseline` was taken.
    pub(super) async fn plan_recovery(
        &self,
        task: &DataTask,
        baseline: &Baseline,
        is_exact: bool,
    ) -> Result<RollbackDecision, String> {
        let state = self.load_state().await?;
        if state.copy_of(task.target).is_none() {
            return Ok(RollbackDecision::default());
        }
        let trial_run = async {
            let old = self
                .build_rollback_step(&state, task.target, baseline)
                .await?;
            self.run_trial(task, baseline, None, vec![old]).await
        };
        let mut unreadable = match trial_run.await {
            Ok(result) => unreadable(&baseline.inventory, result.inventory(0)),
            // The copy is as new as the data, so restoring all of it loses nothing.
            Err(_) if is_exact => baseline.inventory.losses(&Inventory::default()),
            Err(why) => return Err(why),
        };
        // If the baseline is out of date or the model was being written to, a lower count may come
        // from ordinary deletes. Only an emptied table then counts.
        unreadable.retain(|loss| is_exact && !baseline.busy.contains(&loss.model) || loss.emptied);
        let restorable = self.restorable_models(&state, task.target, &unreadable);
        let facts = RollbackFacts {
            unchanged: if is_exact {
                restorable.clone()
            } else {
                BTreeSet::new()
            },
            restorable,
            unreadable,
            volatile: Vec::new(),
        };
        verdict::judge_rollback(&facts, &DataPolicy::recovery())
    }

    /// Runs the old and then the new binary on the copy that was saved at the stop, which no client
    /// can change. Returns the records that only the old one finds.
    pub(super) async fn losses_on_saved_copy(
        &self,
        task: &DataTask,
        before: &Baseline,
        after: &Baseline,
    ) -> Result<Vec<Loss>, String> {
        let steps = vec![
            self.build_step(before.binary, &before.launch).await?,
            self.build_step(after.binary, &after.launch).await?,
        ];
        let result = self
            .run_trial(task, before, Some(before.binary), steps)
            .await?;
        Ok(control_inventory(&result)?.losses(new_inventory(&result, 1)?))
    }

    /// Whether the update was made with `--back-up-data`, whose rollback restores the whole data
    /// directory.
    pub(super) async fn restores_whole_directory(&self, target: Digest) -> bool {
        let data = self.data_dir.clone().map(DatabaseDataDir::new);
        run_blocking(move || data.is_some_and(|data| data.needs_restore(&target))).await
    }

    /// Handles an unknown data directory. An in-memory database loses all of its records. For any
    /// other, this is a configuration error.
    fn losses_without_data_dir(&self, live: &Baseline) -> Result<Vec<Loss>, String> {
        if self.adapter.is_in_memory_without_data_dir() {
            Ok(live.inventory.losses(&Inventory::default()))
        } else {
            Err(format!(
                "the rehearsal needs `database.data_dir` in this host's configuration. {SKIP_ADVICE}"
            ))
        }
    }

    /// Returns the models in `losses` whose files can be restored from the copy that `target` left.
    pub(super) fn restorable_models(
        &self,
        state: &State,
        target: Digest,
        losses: &[Loss],
    ) -> BTreeSet<String> {
        let models = losses.iter().map(|loss| loss.model.clone());
        let has_files = |model: &String| !self.adapter.model_files(model).is_empty();
        models
            .filter(|model| state.copy_of(target).is_some() && has_files(model))
            .collect()
    }

    /// Returns the trial step for the rollback target. Under the built-in supervisor, it gets the
    /// arguments that it last ran with, as in a real rollback.
    async fn build_rollback_step(
        &self,
        state: &State,
        target: Digest,
        live: &Baseline,
    ) -> Result<Step, String> {
        let read_launch = self.configured_launch.clone();
        let is_supervised = run_blocking(move || read_launch().is_some()).await;
        let previous_launch = state.copy_of(target).map(|copy| &copy.launch);
        let previous_launch = previous_launch.filter(|previous_launch| {
            is_supervised && self.data_dir_of(previous_launch) == self.data_dir_of(&live.launch)
        });
        self.build_step(target, previous_launch.unwrap_or(&live.launch))
            .await
    }

    /// Finds the binary on this host, and returns the trial step that runs it with `launch`.
    async fn build_step(&self, binary: Digest, launch: &Launch) -> Result<Step, String> {
        let name = binary.to_string();
        let mut candidates: Vec<PathBuf> = match self.install.releases_dir() {
            Some(releases) => vec![releases.join(&name)],
            None => self
                .binaries
                .iter()
                .map(|directory| directory.join(&name))
                .collect(),
        };
        if self
            .load_state()
            .await?
            .last_known
            .is_some_and(|known| known.binary == binary)
        {
            candidates.push(self.install.swap_path().to_owned());
        }
        let release = candidates.into_iter().find(|candidate| candidate.exists());
        Ok(Step {
            release: release.ok_or_else(|| {
                format!(
                    "binary {} is not on this host. {SKIP_ADVICE}",
                    binary.short()
                )
            })?,
            launch: launch.clone(),
            digests: BTreeSet::new(),
        })
    }

    /// Runs `steps` on a copy of the live data. If `saved` names a binary, the source is instead
    /// the data that was saved when that binary was replaced.
    async fn run_trial(
        &self,
        task: &DataTask,
        baseline: &Baseline,
        saved: Option<Digest>,
        steps: Vec<Step>,
    ) -> Result<TrialResult, String> {
        let trial_run = async {
            let running = self.process.find_process().await.ok().flatten();
            let trial = Trial {
                data_dir: self
                    .data_dir_of(&baseline.launch)
                    .ok_or("the data directory is unknown")?,
                saved,
                steps,
                address: super::replay::resolve_one(&self.address).await?,
                memory_bytes: running.and_then(|identity| trial::resident_bytes(identity.pid)),
                start_timeout: task.start_timeout,
                stop_timeout: task.stop_timeout,
                daemon: ProcessIdentity::from_pid(std::process::id()),
            };
            let mut result: TrialResult = self.helper.run(Job::Trial(trial)).await?;
            result.live.fill_gaps(&baseline.inventory);
            Ok::<_, String>(result)
        };
        trial_run
            .await
            .map_err(|why| format!("the rehearsal cannot run: {why}. {SKIP_ADVICE}"))
    }
}

/// Returns the inventory that the new binary produced in this step.
fn new_inventory(result: &TrialResult, step: usize) -> Result<&Inventory, String> {
    result.inventory(step).map_err(|why| {
        format!("in the rehearsal, which has no network access to peers, the database {why}")
    })
}

/// Returns the inventory that the running binary produced, which must be the first step.
fn control_inventory(result: &TrialResult) -> Result<&Inventory, String> {
    let inventory = result.inventory(0);
    inventory.map_err(|why| {
        format!("on a copy of its own data, the running binary {why}. {SKIP_ADVICE}")
    })
}

/// Returns the records in `reference` that the old binary cannot read. If it did not start, that is
/// all of them.
fn unreadable(reference: &Inventory, old: Result<&Inventory, &str>) -> Vec<Loss> {
    reference.losses(old.unwrap_or(&Inventory::default()))
}

/// Returns a warning if the old binary cannot read all the data that the new one has written.
fn rollback_note(new: &Inventory, old: Result<&Inventory, &str>) -> Option<String> {
    let problem = match old.map(|old| new.losses(old)) {
        Ok(losses) if losses.is_empty() => return None,
        Ok(losses) => format!(
            "cannot read all that the new one writes ({})",
            verdict::format_losses(&losses)
        ),
        Err(_) => "does not start on the new one's data".to_owned(),
    };
    Some(format!(
        "the old binary {problem}, so a rollback would lose later changes to that data"
    ))
}
