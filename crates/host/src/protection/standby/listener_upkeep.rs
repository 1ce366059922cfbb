//! Keeps the listener running for as long as it is needed, and then ends the *watch*, the period in which
//! the daemon checks that this node receives its peers' writes.
//!
//! About once a second, `maintain_listener` tells the listener whether it is wanted, and then takes the
//! first row that applies. The listener is *idle* if it has no hold and no write to replay.
//!
//! | Listener | Idle | Plan | Action |
//! |---|---|---|---|
//! | Has exited, or never ran | Yes | None | End the watch |
//! | Has exited | No | Any | Start it again |
//! | Has exited | Yes | Wants a listener | Start it again |
//! | Otherwise | | | Keep watching |
//!
//! Each call also renews the listener's 30 s lease. If the daemon dies, the lease expires, and the
//! listener replays and exits, even during a hold. The daemon never kills a listener or deletes a stored
//! write.

use std::time::Duration;

use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::replication::ActivePlan;
use tokio::time::Instant;

use super::record::RecordGuard;
use crate::helper::Job;
use crate::helper::listener::ListenerSettings;

/// The least time between two starts of a listener that keeps failing.
const RESPAWN_INTERVAL: Duration = Duration::from_secs(2);

enum Listener {
    Running,
    Exited,
    NeverRan,
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    KeepWatching,
    EndWatch,
    Respawn,
}

/// Implements the table of actions at the top of this file. `is_wanted` is whether the plan wants a
/// listener, or `None` without a plan.
fn next_action(listener: &Listener, is_idle: bool, is_wanted: Option<bool>) -> Action {
    match listener {
        Listener::Exited | Listener::NeverRan if is_idle && is_wanted.is_none() => Action::EndWatch,
        Listener::Exited if !is_idle || is_wanted == Some(true) => Action::Respawn,
        // Only `Standby::start` starts a watch's first listener, once the node is about to be restarted.
        Listener::Running | Listener::Exited | Listener::NeverRan => Action::KeepWatching,
    }
}

impl RecordGuard<'_> {
    /// Tells the listener whether it is wanted, collects its report if it is idle, and carries out
    /// `next_action`.
    ///
    /// `plan` is also `None` if the cluster state is unavailable or lacks this node. The watch then ends as
    /// after a plan, because a node that has left the cluster would otherwise keep its listener forever.
    /// That loses nothing: every stored write is replayed first, and the unreported losses are kept.
    pub(super) async fn maintain_listener(
        &mut self,
        plan: Option<ActivePlan>,
    ) -> Result<(), DataError> {
        // `coverage` holds the listener's settings, and exists only during a watch.
        let Some(coverage) = self.coverage.clone() else {
            return Ok(());
        };
        let control = self.site.control();
        let is_wanted = match plan {
            Some(plan) => Some(plan.needs_listener(self.restarted_by)),
            // A drain has just ended with the database still down, so keep storing writes until it starts.
            None if self.awaits_start() => Some(true),
            None => None,
        };
        // This also renews the lease, so it must run even if the value is unchanged.
        control.set_wanted(is_wanted == Some(true))?;
        let listener = if control.is_running() {
            Listener::Running
        } else if self.has_listener_run {
            Listener::Exited
        } else {
            Listener::NeverRan
        };
        let is_idle = self.is_listener_idle();
        if is_idle {
            self.collect_report().await?;
        }
        match next_action(&listener, is_idle, is_wanted) {
            Action::KeepWatching => Ok(()),
            Action::EndWatch => self.end_watch_unless_busy().await,
            Action::Respawn => self.respawn_if_due(coverage.listener).await,
        }
    }

    /// Whether the listener is neither held nor has writes to deliver.
    pub(super) fn is_listener_idle(&self) -> bool {
        let control = self.site.control();
        // A hold is the absence of the file that `Control::release` writes. That file may also be absent
        // before the first listener has run. `is_finished` means that every stored write is replayed, and
        // that peers and clients reach the database directly.
        let is_held = || !control.is_released() && self.has_listener_run;
        control.is_finished() && !is_held()
    }

    /// Ends the watch, unless the daemon is still finding out whether an outage lost writes (a *review*), a
    /// data check has locked the state, or a planned restart is in progress (`restart_coverage`).
    async fn end_watch_unless_busy(&mut self) -> Result<(), DataError> {
        if self.is_review_open() {
            return Ok(());
        }
        // `self` locks the watch's record. Other callers lock the state first, so waiting here could deadlock.
        if let Some(state) = self.standby.state_file.try_lock().await?
            && state.restart_coverage.is_none()
        {
            self.end_watch();
        }
        Ok(())
    }

    async fn respawn_if_due(&mut self, settings: ListenerSettings) -> Result<(), DataError> {
        let last_start = self.cache.listener_respawned_at;
        if last_start.is_none_or(|at| at.elapsed() >= RESPAWN_INTERVAL) {
            self.cache.listener_respawned_at = Some(Instant::now());
            self.site.helper.spawn(Job::Listen(settings)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exited_listener_with_work_is_respawned() {
        let rows = [
            (Listener::Running, true, None, Action::KeepWatching),
            (Listener::Running, false, Some(true), Action::KeepWatching),
            (Listener::Exited, true, None, Action::EndWatch),
            (Listener::Exited, true, Some(false), Action::KeepWatching),
            (Listener::Exited, true, Some(true), Action::Respawn),
            (Listener::Exited, false, None, Action::Respawn),
            (Listener::Exited, false, Some(false), Action::Respawn),
            (Listener::NeverRan, true, None, Action::EndWatch),
            (Listener::NeverRan, true, Some(true), Action::KeepWatching),
            (Listener::NeverRan, false, None, Action::KeepWatching),
        ];
        for (row, (listener, is_idle, is_wanted, expected)) in rows.into_iter().enumerate() {
            let action = next_action(&listener, is_idle, is_wanted);
            assert_eq!(action, expected, "row {row}");
        }
    }
}
