//! Holds the listener before a planned stop, and has it replay the stored writes afterwards.
//! `Standby` covers the rest of the plan.

use std::time::Duration;

use aegis_updates_host_os::BootClock;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::longest_wait;
use aegis_updates_node::data::replication::{Note, pauses_plan};
use aegis_updates_node::host_machine::DataOutcome;

use super::FenceControl;
use crate::helper::listener::Control;
use crate::protection::listener_start::{START_TIMEOUT, await_listener};
use crate::protection::peers::await_outgoing_writes;
use crate::protection::rows::compare_for_plan;
use crate::protection::standby::Measurement;
use crate::protection::state::Coverage;
use crate::protection::state_file::StateGuard;

/// How long one attempt waits for the replay. The host state machine retries until its own
/// deadline.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the present time as `State::held_since` stores it.
pub(in crate::protection) fn boot_time() -> Option<(Digest, u64)> {
    let now = BootClock::read().ok()?.now();
    Some((now.boot, now.ms))
}

/// Returns `None` if the host has rebooted since.
fn elapsed_ms((boot, since_ms): (Digest, u64)) -> Option<u64> {
    let (_, now_ms) = boot_time().filter(|(current, _)| *current == boot)?;
    now_ms.checked_sub(since_ms)
}

impl FenceControl {
    /// Starts the listener for a restart that is about to begin, so that the node is out of rotation
    /// for less time. Returns whether clients will wait.
    pub(crate) async fn prepare_listener(&self) -> Result<bool, DataError> {
        let mut state = self.state_file.lock().await?;
        if !self.site.adapter.can_refuse_clients() || state.records.is_uncountable() {
            return Ok(false);
        }
        let listener = match state.restart_coverage.clone() {
            Some(coverage) => coverage.listener,
            None => {
                state.observe_process().await?;
                let found = self.standby.discover_peers(&mut state, Measurement::Fresh);
                let Some(settings) = found.await? else {
                    return Ok(false);
                };
                self.standby.start(&state, &settings).await?.listener
            }
        };
        Ok(listener.refuses_clients && listener.clients_wait)
    }

    /// Makes the listener refuse clients and store replicated writes, and waits until the requests in
    /// flight have finished or were cut. Fails only if replicated writes would be missed.
    pub(in crate::protection) async fn hold(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<(), DataError> {
        state.has_stepped_aside = false;
        // An earlier attempt's settings are reused.
        let found = match &state.restart_coverage {
            Some(coverage) => Some(coverage.listener.clone()),
            None => {
                let found = self.standby.discover_peers(state, Measurement::OncePerPlan);
                found.await?
            }
        };
        let Some(mut settings) = found else {
            return Ok(());
        };
        let hold = async {
            if state.restart_coverage.is_none() {
                let coverage = self.standby.start(state, &settings).await?;
                settings.clone_from(&coverage.listener);
                state.restart_coverage = Some(coverage);
                state.persist().await?;
                let mut unmeasured = self.standby.unmeasured_peers();
                unmeasured.retain(|_| !settings.peers.is_empty());
                let mut record = self.standby.lock_record().await?;
                record.note(unmeasured.into_iter().map(Note::Unmeasured));
            }
            self.site.control().hold()?;
            let is_held = |control: &Control| control.is_holding(settings.refuses_clients);
            await_listener(&self.site, &settings, START_TIMEOUT, is_held).await
        };
        let result = hold.await;
        match result {
            // A node that no peer replicates to can restart without a listener.
            Err(why) if settings.peers.is_empty() => {
                tracing::warn!(%why, "cannot refuse clients during the restart");
                Ok(())
            }
            result => result,
        }
    }

    /// Sets up again a hold that has lapsed, and lets the node's own writes reach its peers.
    ///
    /// A failure does not prevent the stop, because the binary is already swapped and a rollback
    /// would need a stop too. The outage is then reported as a possible loss.
    pub(crate) async fn before_stop(&self) {
        let prepare = async {
            let mut state = self.state_file.lock().await?;
            if state.restart_coverage.is_some() {
                self.hold(&mut state).await?;
                await_outgoing_writes(&self.site, &state).await;
                // Otherwise the next sample could not tell that a new listener preceded the stop.
                let mut record = self.standby.lock_record().await?;
                record.restarted_by = self.site.link.active_plan().map(|plan| plan.id);
                record.observe().await;
                record.save().await?;
            }
            Ok::<_, DataError>(())
        };
        if let Err(why) = prepare.await {
            tracing::warn!(%why, "cannot store replicated writes during the restart");
        }
    }

    /// Lets the listener replay the stored writes, and waits until clients can connect again.
    pub(in crate::protection) async fn replay(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<DataOutcome, DataError> {
        let site = &self.site;
        let control = site.control();
        let mut gaps = Vec::new();
        let mut held = None;
        if let Some(Coverage { listener, row_gaps }) = &state.restart_coverage {
            // An interrupted attempt may already have released the listener, which lowers its fence.
            let were_held =
                control.fence().is_some() || listener.refuses_clients && control.is_released();
            let have_waited = site.clients_wait && were_held && !state.has_stepped_aside;
            control.release()?;
            await_listener(site, listener, REPLAY_TIMEOUT, Control::is_finished).await?;
            let since = state.held_since.filter(|_| have_waited);
            if let Some(held_ms) = since.and_then(elapsed_ms) {
                tracing::info!(held_ms, "clients are let in again");
                let seconds = longest_wait(Millis(held_ms)).as_duration().as_secs();
                held = Some(Note::ClientsHeld { seconds });
            }
            if !listener.peers.is_empty() {
                gaps = compare_for_plan(site, row_gaps).await.findings();
            }
        } else {
            self.standby.finish_drain(REPLAY_TIMEOUT).await?;
        }
        let mut record = self.standby.lock_record().await?;
        // A database that recovers after the host has given up does not show that the rules were at fault.
        let has_stepped_aside =
            std::mem::take(&mut state.has_stepped_aside) && !self.has_given_up();
        let refused = control.take_refusal().then_some(Note::ClientsRefused);
        record.note(refused.or(held));
        if state.restart_coverage.take().is_some() {
            state.held_since = None;
            record.collect_report().await?;
            state.persist().await?;
        }
        record.note(gaps.into_iter().map(Note::Rows));
        // A kill can lose this outcome, so the record keeps the losses until `confirm_losses_reported`.
        // The cluster merges the second report, and these losses have no count that it could double.
        let mut lost = record.unreported.clone();
        lost.retain(pauses_plan);
        Ok(DataOutcome {
            notes: record.replace_findings(Vec::new()),
            pause: !lost.is_empty(),
            lost,
            has_stepped_aside,
            ..DataOutcome::default()
        })
    }
}
