//! Keeps the daemon from starting a database that crashed while it was the leader (primary) of the
//! database's own replication. This is unrelated to the daemons' Raft leader.
//!
//! If the database has no elections, a crashed leader would lead again with whatever it last saved, and its
//! followers would replace their newer data with that state. The *restart guard* (`LeaderGuard`) blocks
//! such a start until an operator decides. The built-in supervisor applies the guard itself. This file
//! applies it to the starts that the daemon requests from an external process manager.

use aegis_updates_host_database::Adapter;

use super::Executor;

impl Executor {
    /// Whether the database's configuration enables the guard.
    pub(super) fn has_restart_guard(&self) -> bool {
        matches!(&*self.adapter, Adapter::Http(http) if http.has_restart_guard())
    }

    /// Whether the executor must apply the guard: it is enabled, and an external manager runs the
    /// database. `uses_configured_launch` is true only for the built-in supervisor.
    fn guards_starts(&self) -> bool {
        self.has_restart_guard() && !self.process.uses_configured_launch()
    }

    async fn is_known_to_run(&self) -> bool {
        matches!(self.process.find_process().await, Ok(Some(process)) if process.is_running())
    }

    /// If the guard blocks a start of the database, returns the reason and what the operator can do.
    pub(super) async fn restart_guard_refusal(&self) -> Option<String> {
        if !self.guards_starts() || self.is_known_to_run().await {
            return None;
        }
        let mut guard = self.leader_guard.lock().await;
        let why = Box::pin(guard.check()).await?;
        // `why` offers two choices: promote a follower, or start this leader and lose its unsaved writes.
        Some(format!(
            "{why}. In both cases, then start it with its process manager"
        ))
    }

    /// Lifts the guard before a planned stop, so that the start after it is allowed. A database
    /// that is already down may have crashed, so it stays guarded.
    pub(super) async fn release_restart_guard(&self) {
        if self.guards_starts() && self.is_known_to_run().await {
            self.leader_guard.lock().await.release().await;
        }
    }
}
