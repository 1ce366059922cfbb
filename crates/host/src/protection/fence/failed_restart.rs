//! Keeps the fence from prolonging the outage after a restart has failed.
//!
//! Clients are normally let in only after the restarted database has passed the data checks. This file lets
//! them in earlier in two cases:
//!
//! - If even the previous binary does not start in a rollback, the rules may be the cause. The host then
//!   *steps aside*: it tries one more start without any rules.
//! - If the host makes no further attempt to restart the database, it has *given up*. `review` then keeps
//!   the fence only while there is a reason. For example, data may be missing, and clients' writes could
//!   make that loss permanent.
//!
//! The fence's `Terms` name who is kept from the database: everyone, only the peers, or nobody.

use std::sync::atomic::Ordering;

use aegis_updates_host_os::{MutexExt as _, since_boot_ms};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_node::data::fence::{Review, Terms, review};
use aegis_updates_node::data::replication::Note;
use aegis_updates_node::host_machine::HealthProbe;

use super::FenceControl;
use crate::protection::state::State;

impl FenceControl {
    /// Removes all firewall rules for the last attempt to start `binary`.
    ///
    /// Without the rules, clients can write before the data is checked. This function therefore does
    /// nothing unless the start is known to be safe: `binary` was the last to pass the data checks, and the
    /// data files are in the state in which that binary left them.
    pub(crate) async fn step_aside(&self, binary: Digest) -> Result<(), DataError> {
        let state = self.state_file.lock().await?;
        // `restart_coverage` holds the listener's settings for this restart. Without it, there are no
        // rules.
        let Some(coverage) = &state.restart_coverage else {
            return Ok(());
        };
        if !state.records.can_start_on_own_files(binary) || !self.site.control().is_running() {
            return Ok(());
        }
        tracing::warn!("starting the previous binary without the firewall rules");
        if !coverage.listener.peers.is_empty() {
            // Without the rules, the listener cannot store the peers' writes, so the node may miss some.
            // `standby` keeps the notes about such possible losses, which are later reported to the
            // operator.
            let mut record = self.standby.lock_record().await?;
            record.note([Note::SteppedAside]);
            // If the note cannot be saved, for example on a full disk, it is still reported from memory.
            let _ = record.save().await;
        }
        self.change_terms(Terms::Nobody).await
    }

    /// Ends the attempt that `step_aside` began, if any. The listener stores the peers' writes again, but
    /// clients stay admitted.
    ///
    /// `has_started` is true if the database has started without the rules. That suggests that the rules,
    /// and not the release, made the earlier starts fail. The value is stored as `has_stepped_aside`, so
    /// that the host reports that cause to the cluster.
    pub(crate) async fn step_back(&self, has_started: bool) -> Result<(), DataError> {
        if self.site.control().terms() != Terms::Nobody {
            return Ok(());
        }
        self.change_terms(Terms::Peers).await?;
        let mut state = self.state_file.lock().await?;
        state.has_stepped_aside = has_started;
        state.persist().await
    }

    /// Records whether the host is still working on a restart, and passes a change on to the
    /// listener. Once the host has given up, the listener refuses clients instead of making them wait.
    pub(crate) fn note_progress(&self, is_progressing: bool) {
        let mut noted = self.is_progressing.locked();
        let is_progressing = is_progressing || self.is_held_for_backup.load(Ordering::Relaxed);
        if noted.replace(is_progressing) != Some(is_progressing) {
            self.site.control().set_given_up(!is_progressing);
        }
    }

    /// Whether `note_progress` has last recorded that the host has given up. False until its first call.
    pub(crate) fn has_given_up(&self) -> bool {
        *self.is_progressing.locked() == Some(false)
    }

    /// If the host has given up but still shuts clients out, returns the reason that `review` has recorded.
    pub(crate) fn cause(&self) -> Option<FenceCause> {
        let (cause, _since_ms) = (*self.cause.locked())?;
        self.is_fenced_after_giving_up().then_some(cause)
    }

    fn is_fenced_after_giving_up(&self) -> bool {
        self.has_given_up() && self.shuts_clients_out()
    }

    /// Lets clients in if the host has given up and the fence protects nothing. Otherwise records why the
    /// fence stays, and since when. The pure function `review` in the `node` crate decides. Called every
    /// second.
    pub(crate) async fn review(&self, probe: &HealthProbe) -> Result<(), DataError> {
        if !self.is_fenced_after_giving_up() {
            *self.cause.locked() = None;
            return Ok(());
        }
        let now_ms = since_boot_ms();
        let last_review = *self.cause.locked();
        let cause_and_age = last_review.map(|(cause, since_ms)| (cause, now_ms - since_ms));
        let records = State::load(&self.site.helper).await?.records;
        match review(&records, &probe.database, probe.responds(), cause_and_age) {
            Review::Keep(cause) => {
                let is_new_cause = last_review.is_none_or(|(earlier, _)| earlier != cause);
                if is_new_cause {
                    *self.cause.locked() = Some((cause, now_ms));
                }
                Ok(())
            }
            Review::LetIn => self.let_clients_in().await,
        }
    }

    /// Lets clients in, and allows the listener to replay the peers' writes. Does nothing if a data check
    /// holds the state file's lock, or if the host has begun another attempt to restart the database.
    async fn let_clients_in(&self) -> Result<(), DataError> {
        let Some(_lock) = self.state_file.try_lock().await? else {
            return Ok(());
        };
        // Another attempt makes `has_given_up` false before it locks the state file. This function holds
        // that lock, so it cannot miss an attempt that already relies on the fence.
        if !self.has_given_up() {
            return Ok(());
        }
        tracing::warn!("letting clients in, although the data is not checked");
        // `release` allows the replay. It is not enough here, because the listener would let clients in
        // only after the replay, which needs a healthy database. `Terms::Peers` lets clients in at once.
        let changed = self.change_terms(Terms::Peers).await;
        self.site.control().release().and(changed)
    }
}
