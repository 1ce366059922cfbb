//! Collects the possible losses of replicated writes. `data::replication` in the `node` crate decides what
//! counts as one. Nothing here touches the database or the stored writes.
//!
//! | Event | Effect on the record | Saved by |
//! |---|---|---|
//! | A sample shows that nothing received the peers' writes | A note and its loss are added | The step that took the sample |
//! | The daemon was paused while no listener ran | The same | The next pass |
//! | The listener has finished a replay | The notes and losses of its report are added | `collect_report`, if there is a loss |
//! | New notes only describe an outage, and no node replicates | They are withdrawn | Nothing: they were not saved yet |
//! | Every peer shared an outage | `reboots` withdraws its note and loss | The same pass |
//! | No peer's SQL changed in an outage, or tables have gaps after it | `review` withdraws its loss, or gives it a count | The same pass |
//! | A loss has reached the ledger | It is removed | `confirm_losses_reported` |
//!
//! Each pass of `watch_replication` saves whatever is still unsaved.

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

const NOTES_MAX: usize = 16;

impl Standby {
    /// Keeps, for the next sample, how long the database has left a probe unanswered.
    pub(crate) fn note_probe(&self, probe: &HealthProbe) {
        let unanswered_ms = (!probe.has_response).then_some(probe.waited_ms);
        *self.unanswered_ms.locked() = unanswered_ms;
    }

    /// Notes that this daemon did not run for a while during a plan. A listener reports its own pause.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn note_pause(&self) -> Result<(), DataError> {
        let is_listening = self.site.control().is_running();
        let mut record = self.lock_record().await?;
        if record.listener_with_peers().is_some() && !is_listening {
            record.note_unless_unreplicated(vec![Note::Paused]).await;
        }
        Ok(())
    }

    /// Notes that the release rejects statements, which a peer does not send again later.
    pub(crate) async fn note_failing_statements(&self) -> Result<(), DataError> {
        let mut record = self.lock_record().await?;
        if record.listener_with_peers().is_some() {
            record
                .note_unless_unreplicated(vec![Note::StatementsFailed])
                .await;
        }
        record.save().await
    }

    /// Forgets the losses that have reached the ledger.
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

    /// Takes a sample of a node that peers replicate to.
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
        if is_down && !had_possible_loss && self.unreported.contains(&possible_loss()) {
            self.open_review();
        }
        if is_down && !had_loss && !self.unreported.is_empty() {
            let outage = last_sample.map(|last| Outage::found(now, last));
            self.outage = self.plan.zip(outage);
        }
    }

    /// Records `notes`, unless they only describe an outage and no node replicates its writes.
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
        // They are recorded first, so that they remain if the caller is cancelled.
        self.note(notes);
        if may_withdraw && is_unreplicated(self.site).await {
            tracing::info!("no node replicates its writes, so none is missing");
            self.replace_findings(findings);
            self.unreported.truncate(loss_count);
        }
    }

    /// Records each note and its loss. A loss without a count is recorded only once.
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

    fn add_loss(&mut self, note: &Note, loss: LostData) {
        if *note != Note::Down {
            self.outage = None;
        }
        match note {
            Note::Down => {}
            // The outage under review has killed the listener, and its loss is recorded already.
            Note::Interrupted if self.review.is_some() => return,
            // The peers' digests say nothing about another cause.
            _ if self.is_review_open() => self.review = Some(Review::Closed),
            _ => {}
        }
        // They describe an earlier loss.
        self.standby.table_gaps.locked().0.clear();
        if loss.records.is_some() || !self.unreported.contains(&loss) {
            self.unreported.push(loss);
        }
    }

    /// Moves the report of a finished replay into the record. If the report cannot be cleared yet, the
    /// next call adds only what is new.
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
        // On a full disk, the losses are reported from memory. The report stays, in case of a crash.
        let are_losses_saved = self.unreported.is_empty() || self.save().await.is_ok();
        // The listener may have added to the report meanwhile, or loaded it for another replay.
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

/// Returns `report` without the writes that `earlier` has counted. Its flags stay, because their events
/// may have happened again.
fn added_since(earlier: &Report, report: &Report) -> Report {
    Report {
        replayed: report.replayed.saturating_sub(earlier.replayed),
        rejected: report.rejected.saturating_sub(earlier.rejected),
        in_doubt: report.in_doubt.saturating_sub(earlier.in_doubt),
        dropped: report.dropped.saturating_sub(earlier.dropped),
        ..*report
    }
}
