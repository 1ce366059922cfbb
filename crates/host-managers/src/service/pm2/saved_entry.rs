//! Makes PM2's saved list agree with the running PM2 again, once a plan has ended (R21).
//!
//! During a plan, the list names every node's private copy. A node that the plan has not restarted
//! still starts the shared file after a crash or `pm2 restart`. If the list kept naming its copy,
//! the next reboot could start an older binary on the data that such a start has upgraded.

use std::time::SystemTime;

use aegis_updates_host_os::{Install, ProcessIdentity, run_blocking};
use serde_json::Value;

use super::program::{binary_of, copy_binary};
use super::{App, Pm2, dump, kill_timeout, migration};
use crate::service::change::{ChangeError, ServiceChange};

/// Changes whenever the loaded entry or the saved one may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Revision {
    process: Option<ProcessIdentity>,
    saved_at: [Option<SystemTime>; 2],
}

/// What the running PM2 has for an application.
pub(crate) struct LoadedEntry(Value);

impl LoadedEntry {
    pub(crate) fn starts_shared(&self, install: &Install) -> bool {
        install.is_shared(&binary_of(&self.0))
    }

    pub(crate) fn has_overwritten_timeout(&self) -> bool {
        migration::was_overwritten(&self.0)
    }

    /// Removes from a saved entry what this tool has written, and the running PM2 does not have.
    fn restore(&self, saved: &mut Value, install: &Install) {
        if self.starts_shared(install) && install.is_own(&binary_of(saved)) {
            copy_binary(&self.0, saved);
        }
        if migration::was_overwritten(saved) && !self.has_overwritten_timeout() {
            kill_timeout::set(saved, kill_timeout::of(&self.0).clone());
        }
    }
}

impl Pm2 {
    fn app(&self) -> App {
        App {
            name: self.name.clone(),
            home: self.home.clone(),
        }
    }

    async fn revision(&self, process: Option<ProcessIdentity>) -> Revision {
        let home = self.home.clone();
        let saved_at = run_blocking(move || dump::modified(&home)).await;
        Revision { process, saved_at }
    }

    /// See `ProcessManager::boot_warning`. A list that is in order is read again only after a change.
    pub(super) async fn find_boot_warning(&self, process: ProcessIdentity) -> Option<String> {
        let revision = Some(self.revision(Some(process)).await);
        if *self.bootable.borrow() == revision {
            return None;
        }
        let app = self.app();
        let warning = run_blocking(move || dump::boot_warning(&app)).await;
        self.bootable
            .send_replace(revision.filter(|_| warning.is_none()));
        warning
    }

    /// Returns the change that restores the saved entry, if it needs one. It runs every second, so
    /// it reads PM2's files only after a change.
    pub(super) async fn find_outdated_entry(
        &self,
        install: &Install,
        process: Option<ProcessIdentity>,
    ) -> Option<ServiceChange> {
        let revision = self.revision(process).await;
        if *self.compared.borrow() == Some(revision) {
            return None;
        }
        let app = self.app();
        let entries = run_blocking(move || dump::saved_entries(&app.home, &app.name)).await?;
        let loaded = LoadedEntry(self.listed().await.ok()?.0.pm2_env);
        let is_outdated = |saved: &Value| {
            let mut restored = saved.clone();
            loaded.restore(&mut restored, install);
            restored != *saved
        };
        if entries.iter().any(is_outdated) {
            return Some(ServiceChange::RestoreSaved(self.app()));
        }
        self.compared.send_replace(Some(revision));
        None
    }
}

/// Restores the application's saved entries, and returns the loaded one. Its file operations block.
pub(crate) async fn restore(app: &App, install: &Install) -> Result<LoadedEntry, ChangeError> {
    let pm2 = Pm2::new(app.name.clone(), app.home.clone());
    let loaded = LoadedEntry(pm2.listed().await?.0.pm2_env);
    dump::edit_files(&app.home, &app.name, |it| loaded.restore(it, install)).await?;
    Ok(loaded)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;

    #[test]
    fn saved_entry_loses_only_what_the_running_pm2_lacks() {
        let install = Install::from(Path::new("/own/db")).with_shared(Some("/all/db".into()));
        let original = json!({"pm_exec_path": "/all/db", "kill_timeout": 5_000, "env": {"A": "1"}});
        let moved = json!({
            "pm_exec_path": "/own/db", "kill_timeout": 5_000,
            "env": {"A": "1", "pm_exec_path": "/own/db"},
        });
        let overwritten = json!({
            "pm_exec_path": "/own/db", "kill_timeout": 300_000,
            "env": {"A": "1", "pm_exec_path": "/own/db", "kill_timeout": 300_000},
        });
        let other = json!({"pm_exec_path": "/other/db", "kill_timeout": 300_000, "env": {}});
        for (loaded, saved, expected) in [
            (&original, &moved, &original),
            (&original, &overwritten, &original),
            (&original, &other, &other),
            (&moved, &moved, &moved),
            (&moved, &overwritten, &moved),
            (&moved, &original, &original),
            (&overwritten, &overwritten, &overwritten),
        ] {
            let mut entry = saved.clone();
            LoadedEntry(loaded.clone()).restore(&mut entry, &install);
            assert_eq!(entry, *expected, "{loaded}");
        }
    }
}
