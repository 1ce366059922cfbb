//! Records when this node may have missed writes that its peers replicated to it.
//!
//! While the database is down, a helper process (the *listener*) stores those writes, and replays them
//! later. During a plan, `Standby` *watches* the node: in periodic *passes* it takes a *sample* of
//! whether the database or a listener can receive writes. An *outage* is a period in which neither could.
//!
//! The *record* is the watch's stored state. Each event adds a *note*, a message for the operator, and
//! possibly a *loss*, which waits in `unreported` until the host's ledger has it. `data::replication` in
//! the `node` crate decides which notes are losses.
//!
//! | Event | Effect on the record |
//! |---|---|
//! | A sample shows an outage, or the daemon was paused while no listener ran | A note and its loss are added |
//! | The listener has finished a replay | The notes and losses of its report are added |
//! | New notes only describe an outage, and no node replicates | They are withdrawn |
//! | Every peer was down during the outage too | The `reboots` module withdraws the note and the loss |
//! | The *review* of an outage asks the peers what they wrote | The `review` module withdraws or counts the loss |
//! | A loss has reached the ledger | It is removed |
//!
//! Each pass saves any unsaved change. Nothing here touches the database or the stored writes.

use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{MutexExt as _, run_blocking, since_boot_ms, tcp, unix_ms};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_node::data::outage::Outage;
use aegis_updates_node::data::replication::{Note, Receivers, Report, Sample, possible_loss};
use aegis_updates_node::host_machine::HealthProbe;

use super::Standby;
use super::record::RecordGuard;
use super::review::Review;
use super::sources::is_unreplicated;
use crate::helper::listener::ListenerSettings;

/// The most notes that the record keeps. Further notes are only logged, but their losses are recorded.
const NOTES_MAX: usize = 16;

impl Standby {
    /// Keeps, for the next sample, how long the database has left a probe unanswered.
    pub(crate) fn note_probe(&self, probe: &HealthProbe) {
        let unanswered_ms = (!probe.has_response).then_some(probe.waited_ms);
        *self.unanswered_ms.locked() = unanswered_ms;
    }

    /// Notes that this daemon did not run for a while during a plan, so it may have missed an outage.
    /// Does nothing while a listener runs, because the listener reports its own pauses.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn note_pause(&self) -> Result<(), DataError> {
        let is_listening = self.site.control().is_running();
        let mut record = self.lock_record().await?;
        if record.listener_with_peers().is_some() && !is_listening {
            record.note_unless_unreplicated(vec![Note::Paused]).await;
        }
        Ok(())
    }

    /// Notes that more SQL statements fail on the new release than before. Some may be the peers'
    /// replicated writes, which the peers do not send again later.
    pub(crate) async fn note_failing_statements(&self) -> Result<(), DataError> {
        let mut record = self.lock_record().await?;
        if record.listener_with_peers().is_some() {
            record
                .note_unless_unreplicated(vec![Note::StatementsFailed])
                .await;
        }
        record.save().await
    }

    /// Forgets the losses that have reached the ledger, and the outage that caused them.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn confirm_losses_reported(
        &self,
        losses: &[LostData],
    ) -> Result<(), DataError> {
        let mut record = self.lock_record().await?;
        record.unreported.retain(|loss| !losses.contains(loss));
        record.outage = None;
        record.save().await
    }
}

impl RecordGuard<'_> {
    /// Returns the listener's settings, if the node is watched and peers replicate to it.
    pub(super) fn listener_with_peers(&self) -> Option<&ListenerSettings> {
        let listener = &self.coverage.as_ref()?.listener;
        (!listener.peers.is_empty()).then_some(listener)
    }

    /// Takes a sample, and notes an outage or a hung database that it reveals. Does nothing unless the
    /// node is watched and peers replicate to it.
    pub(crate) async fn observe(&mut self) {
        let Some(listener) = self.listener_with_peers() else {
            return;
        };
        let Ok(sockets) = run_blocking(|| tcp::sockets(StateFlags::LISTEN)).await else {
            return;
        };
        let sockets = sockets
            .iter()
            .filter(|it| it.is_at(listener.bind, listener.database.port()));
        let control = self.site.control();
        let sample = Sample {
            at_ms: since_boot_ms(),
            receivers: Receivers {
                database: sockets.map(tcp::Socket::inode).min(),
                listener: control.listener_id(),
            },
            is_diverted: control.is_intercepting_writes(),
            unanswered_ms: *self.standby.unanswered_ms.locked(),
        };
        let note = self.outage_detector.observe(sample);
        let (now, had_loss) = (unix_ms(), !self.unreported.is_empty());
        let is_down = note == Some(Note::Down);
        let last_sample = self.cache.sample_unix_ms.replace(now);
        let had_possible_loss = self.unreported.contains(&possible_loss());
        self.note_unless_unreplicated(Vec::from_iter(note)).await;
        // A review can withdraw the loss only if this outage is its sole cause, so it must be new.
        if is_down && !had_possible_loss && self.unreported.contains(&possible_loss()) {
            self.open_review();
        }
        // Likewise, keep the outage's time for `reboots` only if no other loss was waiting.
        if is_down && !had_loss && !self.unreported.is_empty() {
            let outage = last_sample.map(|last| Outage::found(now, last));
            self.outage = self.plan.zip(outage);
        }
    }

    /// Records `notes`. Withdraws them again if they only show that the node could not take writes, and
    /// no node replicates its writes, because then none was missed.
    pub(super) async fn note_unless_unreplicated(&mut self, notes: Vec<Note>) {
        let is_outage = |it: &Note| {
            matches!(
                it,
                Note::Down | Note::Hung { .. } | Note::Paused | Note::StatementsFailed
            )
        };
        let may_withdraw = !notes.is_empty() && notes.iter().all(is_outage);
        let findings = self.findings();
        let loss_count = self.unreported.len();
        // Record the notes before the `await`, so that they remain if the caller is cancelled there.
        self.note(notes);
        if may_withdraw && is_unreplicated(self.site).await {
            tracing::info!("no node replicates its writes, so none is missing");
            self.replace_findings(findings);
            self.unreported.truncate(loss_count);
        }
    }

    /// Records each note, and its loss unless the plan accepts the loss of replicated writes.
    pub(crate) fn note(&mut self, notes: impl IntoIterator<Item = Note>) {
        for note in notes {
            tracing::info!("{note}");
            let mut findings = self.findings();
            findings.push((&note).into());
            findings.truncate(NOTES_MAX);
            self.replace_findings(findings);
            if let Some(loss) = note.loss(self.accepts_loss) {
                self.add_loss(&note, loss);
            }
        }
    }

    /// Adds the `loss` that `note` implies. If the cause is not an outage (`Note::Down`), neither
    /// `reboots` nor `review` may withdraw the loss, because they can only show that an outage was
    /// harmless.
    fn add_loss(&mut self, note: &Note, loss: LostData) {
        if *note != Note::Down {
            self.outage = None;
        }
        match note {
            Note::Down => {}
            // The listener was killed in the outage that is under review, whose loss is already recorded.
            Note::Interrupted if self.review.is_some() => return,
            // The review cannot rule out this second cause, so close it and let the loss stand.
            _ if self.is_review_open() => self.review = Some(Review::Closed),
            _ => {}
        }
        // `table_gaps` names the tables that an earlier loss affected, and does not describe this loss.
        self.standby.table_gaps.locked().0.clear();
        // Losses with a count of writes add up. Equal losses without a count are recorded only once.
        if loss.records.is_some() || !self.unreported.contains(&loss) {
            self.unreported.push(loss);
        }
    }

    /// Adds the listener's report of a finished replay to the record, and clears the report. If the
    /// report cannot be cleared yet, the next call adds only what is new in it.
    pub(crate) async fn collect_report(&mut self) -> Result<(), DataError> {
        let control = self.site.control();
        let report = control.report()?;
        let collected = std::mem::replace(&mut self.cache.collected, report.clone());
        if report == Report::default() {
            return Ok(());
        }
        if report != collected {
            let added = added_since(&collected, &report);
            let notes = added.notes(&control.skipped_directory().to_string_lossy());
            self.note_unless_unreplicated(notes).await;
        }
        // If the record cannot be saved, as on a full disk, the losses are reported from memory. The
        // report's file then stays, so that a crash of the daemon does not erase them.
        let are_losses_saved = self.unreported.is_empty() || self.save().await.is_ok();
        // Clear the report only if the listener has neither added to it nor begun another replay
        // meanwhile.
        if are_losses_saved && control.is_finished() && control.report() == Ok(report) {
            self.clear_report()?;
        }
        Ok(())
    }

    pub(super) fn clear_report(&mut self) -> Result<(), DataError> {
        self.site.control().clear_report()?;
        self.cache.collected = Report::default();
        Ok(())
    }
}

/// Returns `report` without the writes that `earlier` has counted. Its boolean fields are kept, because a
/// flag that was already set does not show whether its event has happened again.
fn added_since(earlier: &Report, report: &Report) -> Report {
    Report {
        replayed: report.replayed.saturating_sub(earlier.replayed),
        rejected: report.rejected.saturating_sub(earlier.rejected),
        in_doubt: report.in_doubt.saturating_sub(earlier.in_doubt),
        dropped: report.dropped.saturating_sub(earlier.dropped),
        ..*report
    }
}
