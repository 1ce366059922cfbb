//! Directs the listener through one planned restart of the database.
//!
//! | Method | When it runs | The listener then |
//! |---|---|---|
//! | `prepare_listener` | While the node still serves | Runs, and lets everyone through |
//! | `hold` | After the drain, before the data is counted | Shuts clients out, and stores the peers' writes |
//! | `before_stop` | Just before the database is stopped | Does the same, even if it had exited |
//! | `replay` | After the restarted database has passed its checks | Delivers the writes, and lets clients in |
//!
//! If the database does not start even in a rollback, the host *steps aside*: it removes the firewall rules,
//! and tries once more. `State::has_stepped_aside` records that this attempt succeeded.
//!
//! `State::restart_coverage` is set from `hold` until `replay`. It stores the listener's settings, so
//! that a retry or a restarted daemon continues with the same ones.
//!
//! `Standby` starts the listener, and keeps it running for the rest of the plan. It also watches for
//! *outages*, in which neither the database nor the listener receives the peers' writes. Its *record* is
//! stored state that collects the notes and the possible losses to report to the operator.

use std::time::Duration;

use aegis_updates_host_os::BootClock;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::longest_wait;
use aegis_updates_node::data::replication::{Note, pauses_plan};
use aegis_updates_node::data::row_gaps::RowGaps;
use aegis_updates_node::host_machine::DataOutcome;

use super::FenceControl;
use crate::helper::listener::{Control, ListenerSettings};
use crate::protection::listener_start::{START_TIMEOUT, await_listener};
use crate::protection::peers::await_outgoing_writes;
use crate::protection::rows::compare_for_plan;
use crate::protection::standby::Measurement;
use crate::protection::state::{Coverage, State};
use crate::protection::state_file::StateGuard;

/// How long one attempt waits for the replay. The host state machine retries until its own
/// deadline.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// Records that clients begin to wait now, unless an earlier attempt at this restart has already shut them
/// out.
pub(in crate::protection) fn begin_client_wait(state: &mut State) {
    if state.restart_coverage.is_none() {
        state.held_since = boot_time();
    }
}

/// Returns the ID of the current boot and the milliseconds since that boot.
fn boot_time() -> Option<(Digest, u64)> {
    let now = BootClock::read().ok()?.now();
    Some((now.boot, now.ms))
}

/// Returns the time since an earlier `boot_time`, or `None` if the host has rebooted meanwhile.
fn elapsed_ms((boot, since_ms): (Digest, u64)) -> Option<u64> {
    let (current_boot, now_ms) = boot_time()?;
    if current_boot != boot {
        return None;
    }
    now_ms.checked_sub(since_ms)
}

impl FenceControl {
    /// Starts the listener ahead of the restart, so that the node is out of rotation for less time.
    /// Returns whether the restart will have a fence at which clients wait.
    pub(crate) async fn prepare_listener(&self) -> Result<bool, DataError> {
        let mut state = self.state_file.lock().await?;
        // The fence protects the counts before and after the restart, so data that cannot be counted needs
        // none.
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

    /// Holds the listener, and waits until the clients' running requests have finished or have been cut
    /// off. Safe to repeat.
    ///
    /// A listener that cannot be held is an error only if peers replicate to this node, because
    /// their writes would be missed. Any other node restarts without a fence.
    pub(in crate::protection) async fn hold(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<(), DataError> {
        state.has_stepped_aside = false;
        let settings = match &state.restart_coverage {
            Some(earlier_attempt) => Some(earlier_attempt.listener.clone()),
            None => {
                let discovery = self.standby.discover_peers(state, Measurement::OncePerPlan);
                discovery.await?
            }
        };
        let Some(mut settings) = settings else {
            // A listener would neither shut clients out of this database nor store writes for it.
            return Ok(());
        };
        match self.start_and_hold(state, &mut settings).await {
            Err(why) if settings.peers.is_empty() => {
                tracing::warn!(%why, "cannot refuse clients during the restart");
                Ok(())
            }
            result => result,
        }
    }

    /// Holds the listener. The first attempt of a restart also starts it, and replaces `settings`
    /// with those that the listener runs with.
    async fn start_and_hold(
        &self,
        state: &mut StateGuard<'_>,
        settings: &mut ListenerSettings,
    ) -> Result<(), DataError> {
        if state.restart_coverage.is_none() {
            let coverage = self.standby.start(state, settings).await?;
            settings.clone_from(&coverage.listener);
            state.restart_coverage = Some(coverage);
            state.persist().await?;
            // The listener recognizes a peer by the source address of its connections. The operator is
            // told about each peer for which `discover_peers` could not measure that address.
            let unmeasured = self.standby.unmeasured_peers();
            let mut record = self.standby.lock_record().await?;
            if !settings.peers.is_empty() {
                record.note(unmeasured.into_iter().map(Note::Unmeasured));
            }
        }
        self.site.control().hold()?;
        let is_held = |control: &Control| control.is_holding(settings.refuses_clients);
        await_listener(&self.site, settings, START_TIMEOUT, is_held).await
    }

    /// Holds the listener again, in case it has exited since `hold`, and waits until the node's own
    /// last writes have reached its peers.
    ///
    /// A failure is only logged, and the stop goes ahead: the binary is already swapped, and a rollback
    /// would need a stop too. If the listener is missing while the database is down, `Standby` reports
    /// that outage as a possible loss.
    pub(crate) async fn before_stop(&self) {
        if let Err(why) = self.try_before_stop().await {
            tracing::warn!(%why, "cannot store replicated writes during the restart");
        }
    }

    async fn try_before_stop(&self) -> Result<(), DataError> {
        let mut state = self.state_file.lock().await?;
        if state.restart_coverage.is_none() {
            return Ok(());
        }
        self.hold(&mut state).await?;
        await_outgoing_writes(&self.site, &state).await;
        let mut record = self.standby.lock_record().await?;
        record.restarted_by = self.site.link.active_plan().map(|plan| plan.id);
        // `Standby` finds outages by regularly checking whether the database and the listener are running.
        // Check once more now. Otherwise it might never see that a newly started listener was running before
        // the stop.
        record.observe().await;
        record.save().await?;
        Ok(())
    }

    /// Releases the listener, and waits until it has replayed the stored writes and clients can
    /// connect again. Then compares the tables' row counts with the peers', and clears
    /// `State::restart_coverage`. Returns the notes and losses for the plan. Safe to repeat.
    pub(in crate::protection) async fn replay(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<DataOutcome, DataError> {
        let mut row_findings = Vec::new();
        let mut wait_note = None;
        if let Some(Coverage { listener, row_gaps }) = &state.restart_coverage {
            wait_note = self.release(state, listener).await?;
            if !listener.peers.is_empty() {
                // `row_gaps` has each table's difference in rows from each peer, from before the restart.
                // If a table has fallen further behind, the node has missed writes despite the listener.
                // After a restore, the operator needs to know every difference.
                let plan = self.site.link.active_plan();
                let known = if plan.is_some_and(|it| it.restores_copy) {
                    &RowGaps::default()
                } else {
                    row_gaps
                };
                row_findings = compare_for_plan(&self.site, known).await.findings();
            }
        } else {
            // No restart has held the listener. But the listener also runs during a drain without a
            // restart, so wait for the replay of any writes that it stored then.
            self.standby.finish_drain(REPLAY_TIMEOUT).await?;
        }

        let mut record = self.standby.lock_record().await?;
        let has_stepped_aside = self.take_step_aside(state);
        // If the listener had to refuse waiting clients, report that instead of the length of their wait.
        if self.site.control().take_refusal() {
            record.note([Note::ClientsRefused]);
        } else {
            record.note(wait_note);
        }
        // End the restart. `collect_report` turns the listener's summary of its replay into notes and losses.
        if state.restart_coverage.take().is_some() {
            state.held_since = None;
            record.collect_report().await?;
            state.persist().await?;
        }
        record.note(row_findings.into_iter().map(Note::Rows));

        // The plan must pause if the listener ran out of space and dropped writes. Those losses also stay in
        // the record, in case the daemon is killed before this outcome reaches the ledger. The cluster merges
        // a loss that it receives twice.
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

    /// Clears `State::has_stepped_aside`, and returns whether the firewall rules, and not the new binary, are
    /// to blame for the failed starts. A database that recovers after the host has given up proves nothing
    /// about the rules.
    fn take_step_aside(&self, state: &mut State) -> bool {
        let has_started_without_rules = std::mem::take(&mut state.has_stepped_aside);
        has_started_without_rules && !self.has_given_up()
    }

    /// Releases the listener and waits for its replay. If clients have waited at the fence, returns a
    /// note of their longest possible wait.
    async fn release(
        &self,
        state: &State,
        listener: &ListenerSettings,
    ) -> Result<Option<Note>, DataError> {
        let control = self.site.control();
        // The listener has a fence now, or had one until an interrupted attempt released it.
        let had_fence =
            control.fence().is_some() || (listener.refuses_clients && control.is_released());
        let have_clients_waited = self.site.clients_wait && had_fence && !state.has_stepped_aside;
        control.release()?;
        await_listener(&self.site, listener, REPLAY_TIMEOUT, Control::is_finished).await?;

        if have_clients_waited && let Some(held_ms) = state.held_since.and_then(elapsed_ms) {
            tracing::info!(held_ms, "clients are let in again");
            let seconds = longest_wait(Millis(held_ms)).as_duration().as_secs();
            return Ok(Some(Note::ClientsHeld { seconds }));
        }
        Ok(None)
    }
}
