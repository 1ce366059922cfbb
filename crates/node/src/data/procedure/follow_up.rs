//! Carries out the data checks that run between planned restarts, which notice data that a crash or a
//! restart by hand has lost. `decision::follow_up` chooses them.
//!
//! The host *follows* a run by keeping a recent reading of it. If the run exits, the next run is compared
//! with that reading.
//!
//! A check's *findings*, its messages for the operator, wait in the *outbox*, which is part of `Records`.
//! The caller moves them to the host's ledger, from which they are reported to the cluster.

use aegis_updates_model::data::DataError;

use super::carry::catch_up;
use super::host::DataHost;
use super::reboot::export_for_reboot;
use super::replacement::check_replacement;
use super::step::Step;
use crate::data::decision::carry_step::CarryStep;
use crate::data::decision::follow_up::FollowUp;
use crate::data::records::Delivery;

/// Runs the check that is `due`. Its findings go to the outbox, even if it fails. It is safe to interrupt
/// and to repeat.
pub async fn follow_up(host: &mut impl DataHost, due: FollowUp) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    // A planned restart may have begun since this check was chosen. That restart checks the data itself.
    if step.records.restart().is_some() {
        return Ok(());
    }
    match due {
        // A run has exited. Look for cut-off files before the next run overwrites them.
        FollowUp::InspectFiles => step.inspect_exit().await.map(drop),
        // Compare the new run's record counts with the last ones of the previous run.
        FollowUp::CompareRun { is_plan_open } => step.compare_run(is_plan_open).await,
        // Delete a copy that was kept only for the ended plan, and stop following unless `keeps_following`.
        FollowUp::EndPlan { keeps_following } => step.end_plan(keeps_following).await,
        // Start to follow a run that no plan has verified.
        FollowUp::BeginFollowing => step.begin_following().await,
        // Count the records again, so that the run's exit is judged by recent counts.
        FollowUp::RefreshReading => step.refresh_reading().await,
        // Compare the SQL tables with the peers', to find missed writes.
        FollowUp::CompareTables => step.compare_tables().await,
        // Check that a binary which was installed outside a plan can read the data.
        FollowUp::CheckReplacement { installed } => check_replacement(host, installed).await,
        // Aegis forgets its secrets when it exits. The host keeps them by exporting them to a file, and
        // importing that file into the next run.
        FollowUp::Carry { step, needs_export } => match step {
            // These two steps export and import nothing, and change no stored state here.
            CarryStep::Wait | CarryStep::Watch => Ok(()),
            // Export again, so that the file has the current secrets.
            CarryStep::RenewExport => export_for_reboot(host).await.map(drop),
            // `catch_up` does whatever is outstanding: it records an exit, imports the file, or deletes it
            // once it is imported. `needs_export` keeps the file on disk.
            CarryStep::Recover
            | CarryStep::Import
            | CarryStep::DropExport
            | CarryStep::RecordVault => catch_up(host, needs_export).await,
        },
    }
}

/// Removes the `delivered` findings from the outbox, once the ledger has stored them.
pub async fn confirm_delivery(
    host: &mut impl DataHost,
    delivered: &Delivery,
) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    step.records.confirm_delivery(delivered);
    step.store().await
}
