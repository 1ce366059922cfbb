//! Carries out the steps that `decision::follow_up` chooses between planned restarts.

use aegis_updates_model::data::DataError;

use super::carry::catch_up;
use super::host::DataHost;
use super::reboot::export_for_reboot;
use super::replacement::check_replacement;
use super::step::Step;
use crate::data::decision::carry_step::CarryStep;
use crate::data::decision::follow_up::FollowUp;
use crate::data::records::Delivery;

/// Runs one step. Its findings go to the outbox, also if it fails. It is safe to interrupt and to repeat.
pub async fn follow_up(host: &mut impl DataHost, due: FollowUp) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    // A planned restart may have begun since the step was chosen.
    if step.records.restart().is_some() {
        return Ok(());
    }
    match due {
        FollowUp::InspectFiles => step.inspect_exit().await.map(drop),
        FollowUp::CompareRun { is_plan_open } => step.compare_run(is_plan_open).await,
        FollowUp::EndPlan { keeps_following } => step.end_plan(keeps_following).await,
        FollowUp::BeginFollowing => step.begin_following().await,
        FollowUp::RefreshReading => step.refresh_reading().await,
        FollowUp::CompareTables => step.compare_tables().await,
        FollowUp::CheckReplacement { installed } => check_replacement(host, installed).await,
        FollowUp::Carry { step, needs_export } => match step {
            CarryStep::Wait | CarryStep::Watch => Ok(()),
            CarryStep::RenewExport => export_for_reboot(host).await.map(drop),
            CarryStep::Recover
            | CarryStep::Import
            | CarryStep::DropExport
            | CarryStep::RecordVault => catch_up(host, needs_export).await,
        },
    }
}

/// Removes from the outbox what has reached the ledger.
pub async fn confirm_delivery(
    host: &mut impl DataHost,
    delivered: &Delivery,
) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    step.records.confirm_delivery(delivered);
    step.store().await
}
