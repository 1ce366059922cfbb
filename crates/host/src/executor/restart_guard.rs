//! Applies the restart guard to the starts that the daemon requests from an external process
//! manager. The built-in supervisor applies it itself.

use aegis_updates_host_database::Adapter;

use super::Executor;

impl Executor {
    pub(super) fn has_restart_guard(&self) -> bool {
        matches!(&*self.adapter, Adapter::Http(http) if http.has_restart_guard())
    }

    fn guards_starts(&self) -> bool {
        self.has_restart_guard() && !self.process.uses_configured_launch()
    }

    async fn is_known_to_run(&self) -> bool {
        matches!(self.process.find_process().await, Ok(Some(process)) if process.is_running())
    }

    /// Explains why the database must stay down, if it exited as its group's leader.
    pub(super) async fn crashed_leader_hold(&self) -> Option<String> {
        if !self.guards_starts() || self.is_known_to_run().await {
            return None;
        }
        let mut guard = self.leader_guard.lock().await;
        let why = Box::pin(guard.check()).await?;
        Some(format!(
            "{why}. In both cases, then start it with its process manager"
        ))
    }

    /// Allows the start that follows a planned stop. A database that is already down stays guarded.
    pub(super) async fn release_restart_guard(&self) {
        if self.guards_starts() && self.is_known_to_run().await {
            self.leader_guard.lock().await.release().await;
        }
    }
}
