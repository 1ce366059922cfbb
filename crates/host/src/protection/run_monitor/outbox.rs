//! Reports the *outbox* to the host's ledger. The outbox is the part of the stored state that holds the
//! results of the checks between restarts, such as losses. A `Delivery` is a batch of them. It leaves the
//! outbox only after the ledger has stored it, so a crash of the daemon cannot drop a result.

use aegis_updates_host_database::aegis::VAULT_MODEL;
use aegis_updates_model::data::DataError;
use aegis_updates_node::data::carry_step::PlanActivity;
use aegis_updates_node::data::procedure;
use aegis_updates_node::data::records::Delivery;

use super::pace::Pace;
use super::{PASS_INTERVAL, RETRY_MAX, RunMonitor};
use crate::protection::Protector;
use crate::protection::secrets::names;
use crate::protection::session::Session;

impl RunMonitor<'_> {
    /// Calls `deliver`, and backs off after a failure.
    pub(super) async fn report_outbox<F: Future<Output = bool>>(
        &mut self,
        report: impl Fn(Delivery) -> F,
    ) {
        if !self.outbox_pace.is_due() {
            return;
        }
        match Box::pin(deliver(self.protector, report)).await {
            Ok(()) => self.outbox_pace = Pace::default(),
            Err(why) => {
                tracing::warn!(%why, "cannot record that a finding was reported");
                self.outbox_pace.back_off(PASS_INTERVAL, RETRY_MAX);
            }
        }
    }
}

/// Reports the outbox, and removes from it what has reached the ledger. `report` returns whether the
/// ledger has stored the batch.
async fn deliver<F: Future<Output = bool>>(
    protector: &Protector,
    report: impl Fn(Delivery) -> F,
) -> Result<(), DataError> {
    let is_between_plans = protector.plan_activity() == PlanActivity::Idle;
    let published = protector.state_file.published();
    if published.is_none_or(|it| it.records.delivery(is_between_plans).is_empty()) {
        return Ok(());
    }
    // Wait for a later pass if a step has the lock, because that step may report the same results itself.
    let Some(state) = protector.state_file.try_lock().await? else {
        return Ok(());
    };
    let delivery = state.records.delivery(is_between_plans);
    drop(state);
    // Record the names of the lost secrets before their loss is reported.
    if delivery.losses.iter().any(|it| it.model == VAULT_MODEL) {
        names::record_lost(&protector.site).await;
    }
    if !report(delivery.clone()).await {
        return Ok(());
    }
    let mut session = Session::begin(protector).await?;
    procedure::confirm_delivery(&mut session, &delivery).await
}
