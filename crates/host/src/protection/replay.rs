//! The daemon's side of the listener during a planned restart: holds it before the stop, and has it
//! replay the stored writes afterwards. `standby` covers the rest of the plan.

use std::time::Duration;

use aegis_updates_model::data::unknown::Unknown;
use aegis_updates_node::data::host::DataHost;
use aegis_updates_node::data::procedure;
use aegis_updates_node::data::replication::{Note, pauses_plan};
use aegis_updates_node::host_machine::DataOutcome;
use tokio::time::{Instant, sleep};

use super::Protector;
use super::session::Session;
use super::state::Coverage;
use crate::helper::Job;
use crate::helper::listener::{Control, Settings};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Covers the listener's start and its wait for the requests in flight.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(25);
/// How long one attempt waits for the replay. The host state machine retries until its own
/// deadline.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

impl Session<'_> {
    /// Returns whether peers replicate to this node. If so, it is watched until the plan ends.
    pub(super) async fn watch_for_outages(&mut self) -> Result<bool, Unknown> {
        let settings = self.listener_settings(false).await?;
        let Some(settings) = settings.filter(|it| !it.peers.is_empty()) else {
            return Ok(false);
        };
        if self.protector.link.active_plan().is_some() && self.state.restart_coverage.is_none() {
            let mut record = self.protector.lock_record().await?;
            record.begin_watch(&settings).await?;
            record.save().await?;
        }
        Ok(true)
    }

    /// Makes the listener refuse clients and store replicated writes, and waits until the requests in
    /// flight have finished or were cut. Fails only if replicated writes would be missed.
    pub(super) async fn hold_listener(&mut self) -> Result<(), Unknown> {
        let protector = self.protector;
        self.state.has_stepped_aside = false;
        // An earlier attempt's settings are reused.
        let mut settings = match &self.state.restart_coverage {
            Some(coverage) => coverage.listener.clone(),
            None => match self.listener_settings(false).await? {
                Some(settings) => settings,
                None => return Ok(()),
            },
        };
        let hold = async {
            if self.state.restart_coverage.is_none() {
                let coverage = self.start_standby(&settings).await?;
                settings.clone_from(&coverage.listener);
                self.state.restart_coverage = Some(coverage);
                self.persist().await?;
                let mut unmeasured = protector.memory.sources.borrow().unmeasured.clone();
                unmeasured.retain(|_| !settings.peers.is_empty());
                let mut record = protector.lock_record().await?;
                record.note(unmeasured.into_iter().map(Note::Unmeasured));
            }
            protector.control().hold()?;
            let is_held = |control: &Control| control.is_holding(settings.refuses_clients);
            protector
                .await_listener(&settings, START_TIMEOUT, is_held)
                .await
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

    /// Lets the listener replay the stored writes, and waits until clients can connect again.
    pub(super) async fn replay(&mut self) -> Result<DataOutcome, Unknown> {
        procedure::confirm_reported(self).await?;
        let protector = self.protector;
        let (mut gaps, mut held) = (Vec::new(), None);
        let are_waiting = protector.clients_wait
            && protector.control().fence().is_some()
            && !self.state.has_stepped_aside;
        if let Some(Coverage { listener, row_gaps }) = &self.state.restart_coverage {
            protector.control().release()?;
            protector
                .await_listener(listener, REPLAY_TIMEOUT, Control::is_finished)
                .await?;
            let since = protector
                .memory
                .held_since
                .send_replace(None)
                .filter(|_| are_waiting);
            if let Some(since) = since {
                let held_ms = since.elapsed().as_millis() as u64;
                tracing::info!(held_ms, "clients are let in again");
            }
            held = since.map(|it| Note::ClientsHeld {
                seconds: it.elapsed().as_secs() + 1,
            });
            if !listener.peers.is_empty() {
                gaps = protector.row_gaps(row_gaps).await.since(row_gaps);
            }
        }
        let mut record = protector.lock_record().await?;
        // A database that recovers after the host has given up does not show that the rules were at fault.
        let has_stepped_aside =
            std::mem::take(&mut self.state.has_stepped_aside) && !protector.has_given_up();
        record.note(
            protector
                .control()
                .take_refusal()
                .then_some(Note::ClientsRefused)
                .or(held),
        );
        if self.state.restart_coverage.take().is_some() {
            record.collect_report().await?;
            self.persist().await?;
        }
        record.note(gaps);
        // A kill can lose this outcome, so the record keeps the losses until `confirm_losses_reported`.
        // The cluster merges the second report, and these losses have no count that it could double.
        let mut lost = record.unreported.clone();
        lost.retain(pauses_plan);
        Ok(DataOutcome {
            notes: std::mem::take(&mut record.notes),
            pause: !lost.is_empty(),
            lost,
            has_stepped_aside,
            ..DataOutcome::default()
        })
    }
}

impl Protector {
    pub(super) fn control(&self) -> Control {
        Control::new(&self.helper.directory)
    }

    /// Starts the listener for a restart that is about to begin, so that the node is out of rotation
    /// for less time. Returns whether clients will wait.
    pub async fn prepare_listener(&self) -> Result<bool, Unknown> {
        let mut session = Session::open(self).await?;
        if !self.adapter.can_refuse_clients() || session.state.records.is_uncountable() {
            return Ok(false);
        }
        let listener = match session.state.restart_coverage.clone() {
            Some(coverage) => coverage.listener,
            None => {
                session.process().await?;
                let Some(settings) = session.listener_settings(true).await? else {
                    return Ok(false);
                };
                session.start_standby(&settings).await?.listener
            }
        };
        Ok(listener.refuses_clients && listener.clients_wait)
    }

    /// Sets up again a hold that has lapsed, and lets the node's own writes reach its peers.
    ///
    /// A failure does not prevent the stop, because the binary is already swapped and a rollback
    /// would need a stop too. The outage is then reported as a possible loss.
    pub async fn before_stop(&self) {
        let prepare = async {
            let mut session = Session::open(self).await?;
            if session.state.restart_coverage.is_some() {
                session.hold_listener().await?;
                session.await_outgoing_writes().await;
                // Otherwise the next sample could not tell that a new listener preceded the stop.
                let mut record = self.lock_record().await?;
                record.restarted_by = self.link.active_plan().map(|plan| plan.id);
                record.observe().await;
                record.save().await?;
            }
            Ok::<_, Unknown>(())
        };
        if let Err(why) = prepare.await {
            tracing::warn!(%why, "cannot store replicated writes during the restart");
        }
    }

    /// Starts the listener if necessary, and waits until `is_done` returns true.
    pub(super) async fn await_listener(
        &self,
        settings: &Settings,
        timeout: Duration,
        is_done: impl Fn(&Control) -> bool,
    ) -> Result<(), Unknown> {
        let (control, deadline) = (self.control(), Instant::now() + timeout);
        let mut is_started = false;
        while !is_done(&control) {
            if !is_started && !control.is_running() {
                // Discard the error of an earlier listener.
                control.take_error();
                self.helper.spawn(Job::Listen(settings.clone())).await?;
                is_started = true;
            }
            if let Some(error) = control.take_error() {
                return Err(Unknown::failed(error));
            }
            if Instant::now() >= deadline {
                return Err(Unknown::failed(format!(
                    "timed out waiting for the write listener, which has {} statements left",
                    control.pending_count()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
