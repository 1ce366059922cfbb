//! Records when this node may have missed writes that its peers replicated to it.
//!
//! During a plan, the daemon takes regular *samples* of whether the database or the listener receives those
//! writes. A time in which neither did is an *outage*. These events each add a `Note`, a message for the
//! operator, to the stored record:
//!
//! - A sample shows an outage or a hung database.
//! - The daemon was paused while no listener ran.
//! - More SQL statements fail on the new release.
//! - The listener has finished a replay, and its `Report` has something to tell.
//!
//! If writes may be missing, the event also adds a loss to `unreported`, where it stays until the ledger has
//! it. Before that, the loss of an outage can be withdrawn: `reboots` may show that every peer was down too,
//! and `review` that no peer wrote anything meanwhile.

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
use super::sources::has_no_peers;
use crate::helper::listener::ListenerSettings;
use crate::protection::site::Site;
use crate::protection::state::State;

/// The most notes that the record keeps. Further notes are only logged, but their losses are recorded.
const NOTES_MAX: usize = 16;

impl Standby {
    /// Remembers how long this health probe waited, if the database did not respond. The next sample uses
    /// that time to detect a hung database.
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

    /// Removes `losses` from `unreported`, now that the ledger has them. Also forgets the time of the
    /// outage, which `reboots` needs only while it can still withdraw a loss.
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
    /// Returns the listener's settings, if the node is being watched (`coverage` is set) and has peers
    /// that replicate to it.
    pub(super) fn listener_with_peers(&self) -> Option<&ListenerSettings> {
        let listener = &self.coverage.as_ref()?.listener;
        (!listener.peers.is_empty()).then_some(listener)
    }

    /// Takes a sample, and notes an outage or a hung database that it reveals. Does nothing unless the
    /// node is watched and peers replicate to it.
    pub(crate) async fn observe(&mut self) {
        let Some(sample) = self.take_sample().await else {
            return;
        };
        let note = self.outage_detector.observe(sample);
        let now = unix_ms();
        let previous_sample_unix_ms = self.cache.sample_unix_ms.replace(now);
        if note == Some(Note::Down) {
            let outage = previous_sample_unix_ms.map(|previous| Outage::found(now, previous));
            self.note_outage(outage).await;
        } else {
            self.note_unless_unreplicated(Vec::from_iter(note)).await;
        }
    }

    /// Returns `None` if there is nothing to watch, or if the sockets cannot be listed.
    async fn take_sample(&self) -> Option<Sample> {
        let listener = self.listener_with_peers()?;
        let sockets = run_blocking(|| tcp::sockets(StateFlags::LISTEN))
            .await
            .ok()?;
        let sockets = sockets
            .iter()
            .filter(|it| it.is_at(listener.bind, listener.database.port()));
        let control = self.site.control();
        Some(Sample {
            at_ms: since_boot_ms(),
            receivers: Receivers {
                database: sockets.map(tcp::Socket::inode).min(),
                listener: control.listener_id(),
            },
            is_diverted: control.is_intercepting_writes(),
            unanswered_ms: *self.standby.unanswered_ms.locked(),
        })
    }

    /// Notes an outage, whose times may be unknown. If its loss is new, lets `review` and `reboots` try to
    /// withdraw it.
    ///
    /// All losses of an unknown number of writes share one entry, `possible_loss()`. If an earlier hang has
    /// added that entry, a harmless outage must not remove it.
    async fn note_outage(&mut self, times: Option<Outage>) {
        let had_any_loss = !self.unreported.is_empty();
        let had_possible_loss = self.has_possible_loss();
        self.note_unless_unreplicated(vec![Note::Down]).await;
        if !had_possible_loss && self.has_possible_loss() {
            self.open_review();
        }
        // `reboots` acts only if `outage` is set, which requires that the outage is the only loss.
        if !had_any_loss && !self.unreported.is_empty() {
            self.outage = self.plan.zip(times);
        }
    }

    /// Whether the loss of an unknown number of writes is still to be reported.
    pub(super) fn has_possible_loss(&self) -> bool {
        self.unreported.contains(&possible_loss())
    }

    /// Adds `notes` and their losses to the record. Removes them again if every note only shows that this
    /// node could not take writes, and no node of the cluster replicates. No write was sent in that case,
    /// so none was missed.
    pub(super) async fn note_unless_unreplicated(&mut self, notes: Vec<Note>) {
        let is_unavailability = |it: &Note| {
            matches!(
                it,
                Note::Down | Note::Hung { .. } | Note::Paused | Note::StatementsFailed
            )
        };
        let may_withdraw = !notes.is_empty() && notes.iter().all(is_unavailability);
        let earlier_findings = self.findings();
        let earlier_loss_count = self.unreported.len();
        // Record the notes before the `await`, so that they remain if the caller is cancelled there.
        self.note(notes);
        if may_withdraw && is_unreplicated(self.site).await {
            tracing::info!("no node replicates its writes, so none is missing");
            self.replace_findings(earlier_findings);
            self.unreported.truncate(earlier_loss_count);
        }
    }

    /// Appends each note to the record's `findings`, the messages for the operator. Also adds the loss
    /// that the note implies, unless the plan accepts the loss of replicated writes.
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

    /// Adds the `loss` that `note` implies to `unreported`.
    ///
    /// `reboots` and `review` can only show that an outage (`Note::Down`) was harmless. For any other
    /// cause, this function therefore keeps them from withdrawing the loss: it forgets the outage's time,
    /// and closes an open review.
    fn add_loss(&mut self, note: &Note, loss: LostData) {
        if *note != Note::Down {
            self.outage = None;
        }
        match note {
            Note::Down => {}
            // The listener was killed in the outage that is being reviewed, as in a reboot. That is no
            // second cause, and the outage's loss is already recorded.
            Note::Interrupted if self.review.is_some() => return,
            // The review cannot rule out this second cause, so close it and let the loss stand.
            _ if self.is_review_open() => self.review = Some(Review::Closed),
            _ => {}
        }
        // `table_gaps` lists the tables that lacked rows after the previous loss. Clear it, so that the
        // list is not shown for this new loss.
        self.standby.table_gaps.locked().0.clear();
        // Losses with a count of writes add up. Equal losses without a count are recorded only once.
        if loss.records.is_some() || !self.unreported.contains(&loss) {
            self.unreported.push(loss);
        }
    }

    /// Turns the listener's report of a finished replay into notes and losses, and then clears the
    /// report's file. `cache.collected` remembers what was read, so that no write is counted twice if the
    /// file cannot be cleared yet.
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

/// Whether no node of the cluster is configured to replicate its writes to another. False if that is
/// unknown.
async fn is_unreplicated(site: &Site) -> bool {
    let state = State::load(&site.helper).await;
    state.is_ok_and(|it| has_no_peers(it.last_launch())) && site.link.others_have_no_peers().await
}

/// Returns `report` with the counts of `earlier` subtracted. Flags such as `paused` are returned
/// unchanged, even if `earlier` had them set too, because the event may have happened a second time.
fn added_since(earlier: &Report, report: &Report) -> Report {
    Report {
        replayed: report.replayed.saturating_sub(earlier.replayed),
        rejected: report.rejected.saturating_sub(earlier.rejected),
        in_doubt: report.in_doubt.saturating_sub(earlier.in_doubt),
        dropped: report.dropped.saturating_sub(earlier.dropped),
        ..*report
    }
}
