//! Compares the restarted database's record counts with its baseline (the counts from before the
//! stop), before the node returns to rotation.
//!
//! Counts are grouped by model, a kind of data such as `sql` or `documents`. A model is busy if its
//! counts changed while they were sampled, so a lower count may not be a loss.

use std::collections::BTreeSet;

use aegis_updates_core::host_machine::{DataOutcome, Failure};

use super::restart::SAMPLE_DURATION;
use super::state::{Baseline, Restart, State};
use super::{Protector, permanent_failure, transient_failure, verdict};
use crate::adapter::REPLICATED_MODEL;
use crate::inventory::{Inventory, Loss};

impl Protector {
    /// Runs the comparison and returns notes for the operator. Fails permanently if data is
    /// missing.
    pub(super) async fn compare(&self) -> Result<DataOutcome, Failure> {
        let state = self.load_state().await.map_err(transient_failure)?;
        let mut notes = state.notes.clone();
        let after = self.take_baseline().await.map_err(transient_failure)?;
        if let Some(restart) = &state.restart {
            notes.extend(self.find_losses(restart, &state, after.as_ref()).await?);
        }
        self.update_state(|state| {
            state.restart = None;
            state.notes.clear();
            state.last_known = after.or(state.last_known.take());
        })
        .await
        .map_err(transient_failure)?;
        Ok(DataOutcome {
            notes,
            ..DataOutcome::default()
        })
    }

    /// Fails if the restart lost records that the plan does not accept losing. Returns notes on any
    /// other differences.
    async fn find_losses(
        &self,
        restart: &Restart,
        state: &State,
        after: Option<&Baseline>,
    ) -> Result<Vec<String>, Failure> {
        let Restart { task, baseline, .. } = restart;
        // If a single count shows nothing missing, the comparison is done.
        let restored = restart.restore.clone().unwrap_or_default();
        let (expected, mut busy) = expected(baseline, &restored, state.copy_of(task.target));
        if after.is_some_and(|after| expected.losses(&after.inventory).is_empty()) {
            return Ok(Vec::new());
        }
        // Otherwise, count for a while to find out which models are busy.
        let (inventory, changing) = self.sample_inventory(SAMPLE_DURATION).await;
        if !self.adapter.health().await.healthy {
            return Err(transient_failure(
                "the database became unhealthy while it was counted".to_owned(),
            ));
        }
        busy.extend(changing);
        // Peers can change the replicated model unless the write listener is intercepting their
        // writes.
        if baseline.replicates && !self.is_intercepting_writes() {
            busy.insert(REPLICATED_MODEL.to_owned());
        }
        // Set aside the losses that the plan accepts (`--accept-loss`).
        let is_accepted =
            |loss: &Loss| task.policy.accepts(&loss.model) && !restored.contains(&loss.model);
        let (accepted, mut losses): (Vec<_>, Vec<_>) = expected
            .losses(&inventory)
            .into_iter()
            .partition(is_accepted);
        let mut notes: Vec<_> = accepted
            .iter()
            .map(|loss| format!("accepted loss of {loss}"))
            .collect();
        // A recovery, such as an automatic rollback, reports losses but is never blocked by them.
        if task.policy.recovery {
            notes.extend(
                losses
                    .iter()
                    .map(|loss| format!("less data than at the last count: {loss}")),
            );
            return Ok(notes);
        }
        // Clients that bypass the load balancer may be deleting records. To tell that from a loss,
        // run the old and the new binary on the copy that was saved at the stop.
        let is_ambiguous = |loss: &mut Loss| busy.contains(&loss.model) && loss.error.is_none();
        let ambiguous: Vec<_> = losses.extract_if(.., is_ambiguous).collect();
        if !ambiguous.is_empty() {
            let confirmed = match after.filter(|_| !task.is_rollback && !task.policy.skip_rehearsal)
            {
                Some(after) => self.losses_on_saved_copy(task, baseline, after).await.ok(),
                None => None,
            };
            for loss in ambiguous {
                match &confirmed {
                    Some(confirmed) => losses.extend(
                        confirmed
                            .iter()
                            .find(|candidate| candidate.model == loss.model)
                            .cloned(),
                    ),
                    // Without that test, only an emptied table counts as a loss.
                    None if loss.emptied => losses.push(loss),
                    None => notes.push(format!(
                        "fewer records while clients were changing them: {loss}"
                    )),
                }
            }
        }
        if losses.is_empty() {
            Ok(notes)
        } else {
            Err(permanent_failure(format!(
                "data is missing after the restart ({})",
                verdict::format_losses(&losses)
            )))
        }
    }
}

/// Returns the inventory that the restarted database should have, and the models that were busy.
///
/// The `restored` models were replaced from a saved copy of the data in a rollback, so their counts
/// come from `copy`, the baseline of that copy.
fn expected(
    baseline: &Baseline,
    restored: &BTreeSet<String>,
    copy: Option<&Baseline>,
) -> (Inventory, BTreeSet<String>) {
    let (mut inventory, mut busy) = (baseline.inventory.clone(), baseline.busy.clone());
    for model in restored {
        inventory.0.remove(model);
        // Approximate counts are of records that expire, so those in the copy may all be gone by
        // now.
        if let Some(copy) = copy.filter(|copy| !copy.inventory.is_approximate(model)) {
            inventory.0.extend(
                copy.inventory
                    .0
                    .get(model)
                    .map(|count| (model.clone(), count.clone())),
            );
            busy.extend(copy.busy.get(model).cloned());
        }
    }
    (inventory, busy)
}
