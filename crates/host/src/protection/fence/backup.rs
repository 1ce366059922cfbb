//! Makes clients wait while a backup copies the files that they keep rewriting.
//!
//! The database keeps running, so this stores no `restart_coverage`. Once the hold is released, `Standby`
//! sees the replay to its end and dismisses the listener, as it does after a plan.

use std::sync::atomic::Ordering;

use aegis_updates_model::data::error::DataError;
use tokio::time::{sleep, timeout};

use super::FenceControl;
use crate::helper::listener::{Control, ListenerSettings};
use crate::protection::listener_start::{POLL_INTERVAL, START_TIMEOUT, await_listener};
use crate::protection::standby::Measurement;
use crate::protection::state_file::StateGuard;

/// A listener that is ready to shut clients out. Dropping it lets them in.
pub(in crate::protection) struct BackupFence<'a> {
    fence: &'a FenceControl,
    settings: ListenerSettings,
}

impl FenceControl {
    /// Starts the listener. Returns `None` if a fence would refuse clients, or lock the daemon out.
    pub(in crate::protection) async fn prepare_for_backup(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<Option<BackupFence<'_>>, DataError> {
        if !self.makes_clients_wait() || self.check_source().await.is_err() {
            return Ok(None);
        }
        let settings = self
            .standby
            .discover_peers(state, Measurement::Fresh)
            .await?;
        let Some(settings) = settings.filter(|it| it.refuses_clients) else {
            return Ok(None);
        };
        let settings = self.standby.start(state, &settings).await?.listener;
        Ok(Some(BackupFence {
            fence: self,
            settings,
        }))
    }

    /// Waits until the listener has replayed the peers' writes after a backup's hold. Until then, the
    /// clients must keep waiting instead of being refused.
    pub(in crate::protection) async fn await_backup_replay(&self) {
        let control = self.site.control();
        let replayed = async {
            while control.is_released() && !control.is_finished() {
                sleep(POLL_INTERVAL).await;
            }
        };
        if self.is_held_for_backup.load(Ordering::Relaxed) {
            let _ = timeout(START_TIMEOUT, replayed).await;
            self.is_held_for_backup.store(false, Ordering::Relaxed);
        }
    }

    /// Ends a hold that a killed daemon has left. A restart's hold stays.
    pub(in crate::protection) async fn end_abandoned_hold(&self) -> Result<(), DataError> {
        let state = self.state_file.lock().await?;
        if state.restart_coverage.is_none() {
            self.is_held_for_backup.store(true, Ordering::Relaxed);
            self.note_progress(true);
            self.site.control().release()?;
        }
        Ok(())
    }
}

impl BackupFence<'_> {
    /// Shuts clients out, and waits until their running requests have ended.
    pub(in crate::protection) async fn raise(&self) -> Result<(), DataError> {
        let site = &self.fence.site;
        self.fence.is_held_for_backup.store(true, Ordering::Relaxed);
        self.fence.note_progress(true);
        site.control().hold()?;
        let is_held = |control: &Control| control.is_holding(true);
        await_listener(site, &self.settings, START_TIMEOUT, is_held).await
    }
}

impl Drop for BackupFence<'_> {
    fn drop(&mut self) {
        if let Err(why) = self.fence.site.control().release() {
            tracing::error!(%why, "cannot let clients in after a backup");
        }
    }
}
