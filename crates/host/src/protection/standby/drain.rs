//! Covers the stop and start that an operator makes during a drain.
//!
//! The listener is on standby for the whole drain, so it treats that stop like a crash in a soak: it stores
//! the peers' writes while the port is closed, and replays them once the database is healthy. The watch
//! finds any outage without that listener, such as a reboot, and `review` judges it.
//!
//! Unlike a plan's restart, a drain can end while its database is down. Nothing would notice the writes
//! that the node misses from then on, so the end of the watch reports them.

use std::time::Duration;

use aegis_updates_model::base::address::port_of;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::replication::Note;

use super::record::RecordGuard;
use super::{Measurement, Standby};
use crate::helper::listener::Control;
use crate::protection::listener_start::await_listener;

/// How long the listener outlasts a drain whose database is down. A script may undrain a node whose
/// database is still loading its data.
const START_GRACE: Duration = Duration::from_secs(60);

impl Standby {
    /// Starts the listener if peers replicate to the node, and returns whether they do.
    pub(in crate::protection) async fn cover_drain(&self) -> Result<bool, DataError> {
        let mut state = self.state_file.lock().await?;
        state.observe_process().await?;
        let settings = self.discover_peers(&mut state, Measurement::Fresh).await?;
        let Some(settings) = settings.filter(|it| !it.peers.is_empty()) else {
            return Ok(false);
        };
        self.start(&state, &settings).await?;
        let digests = self.read_digests_for_drain().await;
        let mut record = self.lock_record().await?;
        record.observe().await;
        if record.review.is_none() && record.is_up_to_date() {
            record.peer_digests.0.extend(digests.0);
        }
        record.note(self.unmeasured_peers().into_iter().map(Note::Unmeasured));
        record.save().await.map(|()| true)
    }

    /// Waits until the writes of a drain are delivered, and collects their report. After an outage, it also
    /// waits for the verdict, so that the node does not return to rotation first.
    pub(in crate::protection) async fn finish_drain(
        &self,
        timeout: Duration,
    ) -> Result<(), DataError> {
        let mut record = self.lock_record().await?;
        let Some(coverage) = record.coverage.clone().filter(|_| record.is_drain) else {
            return Ok(());
        };
        if record.has_moved() {
            record.note([Note::Down]);
            return Ok(());
        }
        // The passes that renew the listener's lease need the record.
        drop(record);
        await_listener(
            &self.site,
            &coverage.listener,
            timeout,
            Control::is_finished,
        )
        .await?;
        self.lock_record().await?.collect_report().await?;
        // A review that takes longer still shows as a pending loss.
        let verdict = tokio::time::timeout(timeout, self.verdict()).await;
        verdict.unwrap_or(Ok(()))
    }
}

impl RecordGuard<'_> {
    /// Whether the operator has given the database another port, at which neither the peers nor the
    /// listener reach it.
    fn has_moved(&self) -> bool {
        let watched = self.coverage.as_ref().map(|it| it.listener.database.port());
        watched != port_of(&self.site.address)
    }

    /// Whether this watch is a drain's, and the operator has not started the database yet.
    pub(super) fn is_left_down(&self) -> bool {
        self.is_drain && self.outage_detector.is_down() && !self.has_moved()
    }

    /// Whether the listener must stay for that start, even if the drain has ended.
    pub(super) fn awaits_start(&self) -> bool {
        let seen_at = self.cache.plan_seen_at;
        self.is_left_down() && seen_at.is_some_and(|at| at.elapsed() < START_GRACE)
    }
}
