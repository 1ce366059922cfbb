//! Runs the `restore` hook, which replaces the data of a stopped database with a database backup.

use aegis_updates_host_database::AdapterError;
use aegis_updates_host_os::{ExecutorLock, run_blocking, run_locked};
use aegis_updates_node::host_machine::{Failure, FailureKind, Restore};

use super::{HookRunner, config_error};

impl HookRunner {
    /// Returns the hook's command. Fails if none is configured, or if the name `backup` is unsafe.
    pub(crate) async fn restore_command(&self, backup: &str) -> Result<Vec<String>, Failure> {
        let (_, hooks) = self.load_config().await.map_err(config_error)?;
        if hooks.restore.is_empty() {
            let what = "restore a backup automatically; set `restore` under [hooks] in this host's configuration";
            let why = AdapterError::Unsupported { what }.to_string();
            return Err(Failure::new(FailureKind::Permanent, why));
        }
        if !is_safe_name(backup) {
            let why = format!(
                "the database returned the backup name {backup:?}, which is not safe to pass to the restore hook"
            );
            return Err(Failure::new(FailureKind::Permanent, why));
        }
        Ok(hooks.restore)
    }

    /// Restores a database backup with the restore hook. `lock` is the file lock that guards all work on
    /// the database, and the hook's PID is recorded with it. If this daemon dies, the next daemon finds
    /// that PID and kills the hook before it touches the database.
    pub(crate) async fn restore(
        &self,
        restore: &Restore,
        lock: &ExecutorLock,
    ) -> Result<(), Failure> {
        let Restore { backup, timeout } = restore;
        let command = self.restore_command(backup).await?;
        let variables = [("NODE", self.node.as_str()), ("BACKUP", backup)];
        let hook_result = run_locked(lock, &command, &variables, timeout.as_duration()).await;
        hook_result.map_err(|error| {
            Failure::new(
                FailureKind::Permanent,
                format!("failed to restore database backup {backup}: {error}"),
            )
        })?;
        // Sync every file system, because the hook may have written anywhere. After a power loss,
        // the old binary starts automatically and needs the restored data.
        run_blocking(rustix::fs::sync).await;
        tracing::warn!(backup, "restored the database backup");
        Ok(())
    }
}

/// Whether a backup's name, which comes from the Raft log, is safe to pass to an operator's script.
fn is_safe_name(backup: &str) -> bool {
    let is_safe_char = |it: char| it.is_ascii_alphanumeric() || "._-:+".contains(it);
    !backup.is_empty() && !backup.starts_with(['.', '-']) && backup.chars().all(is_safe_char)
}
