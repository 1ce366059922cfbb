//! Keeps the replicated writes of a node that an operator has drained, for example to stop and start its
//! database by hand.
//!
//! The listener runs for the whole drain. While the database's port is closed, it stores the peers' writes,
//! and it replays them once the database is healthy. If both were down, as in a reboot, a *review* compares
//! digests of the peers' SQL data from before and after that outage, to find out whether a write was missed.
//!
//! The `record` is the stored state of this watch over the node, including its notes for the operator.
//!
//! A drain can end while its database is still down. The listener then keeps running for `START_GRACE`. If
//! the database is not back by then, the daemon reports a possible loss, because nothing would notice the
//! writes that the node misses afterwards.

use std::time::Duration;

use aegis_updates_model::base::address::port_of;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::replication::Note;

use super::record::RecordGuard;
use super::{Measurement, Standby};
use crate::helper::listener::Control;
use crate::protection::listener_start::await_listener;

/// How long the listener keeps running after a drain has ended with the database down. A script may
/// undrain a node whose database is still loading its data.
const START_GRACE: Duration = Duration::from_secs(60);

impl Standby {
    /// Starts the listener for a drain if peers replicate to the node, and returns whether they do. Also
    /// records the peers' digests for a later review.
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
        // Sample whether the database or the listener receives writes, so that `is_up_to_date` is current.
        record.observe().await;
        // A review looks for changes on the peers since these digests were taken, so it would overlook a
        // write that the node lacks already. Store them only if no outage or review is in progress.
        if record.review.is_none() && record.is_up_to_date() {
            record.peer_digests.0.extend(digests.0);
        }
        // The firewall rules divert a peer to the listener by the address from which it connects. Warn the
        // operator about each peer whose address is unknown, because its writes may be missed.
        record.note(self.unmeasured_peers().into_iter().map(Note::Unmeasured));
        record.save().await?;
        Ok(true)
    }

    /// Waits until the listener has replayed the writes that it stored during a drain, and adds the
    /// listener's report to the record. If a review is open, also waits for its verdict, so that the node
    /// does not return to rotation before a loss is known. Does nothing unless the daemon is watching a
    /// drain.
    pub(in crate::protection) async fn finish_drain(
        &self,
        timeout: Duration,
    ) -> Result<(), DataError> {
        let mut record = self.lock_record().await?;
        if !record.is_drain {
            return Ok(());
        }
        // `coverage` has the listener's settings, and is `None` once the watch has ended.
        let Some(coverage) = record.coverage.clone() else {
            return Ok(());
        };
        // The listener cannot replay to another port, so do not wait for it. Warn that writes may be missed.
        if record.has_port_changed() {
            record.note([Note::Down]);
            return Ok(());
        }
        // Unlock the record during the wait. The listener exits unless the daemon's periodic task keeps
        // renewing its lease, and that task needs the lock.
        drop(record);
        await_listener(
            &self.site,
            &coverage.listener,
            timeout,
            Control::is_finished,
        )
        .await?;
        self.lock_record().await?.collect_report().await?;
        // A timeout is not an error, because the node's status warns of a possible loss for as long as the
        // review stays open.
        let verdict = tokio::time::timeout(timeout, self.await_verdict()).await;
        verdict.unwrap_or(Ok(()))
    }
}

impl RecordGuard<'_> {
    /// Whether the operator has given the database another port, at which neither the peers nor the
    /// listener reach it.
    fn has_port_changed(&self) -> bool {
        let original_port = self.coverage.as_ref().map(|it| it.listener.database.port());
        original_port != port_of(&self.site.address)
    }

    /// Whether the daemon is watching a drain, and the operator has not started the database again yet.
    pub(super) fn is_left_down(&self) -> bool {
        self.is_drain && self.outage_detector.is_down() && !self.has_port_changed()
    }

    /// Whether the listener must keep waiting for the operator to start the database. It waits during the
    /// drain, and for `START_GRACE` afterwards. A drain runs as a plan, so `plan_seen_at` is when the drain
    /// was last seen active.
    pub(super) fn awaits_start(&self) -> bool {
        let seen_at = self.cache.plan_seen_at;
        self.is_left_down() && seen_at.is_some_and(|at| at.elapsed() < START_GRACE)
    }
}
