//! Remembers the names of the secrets in Aegis's vault, so that the `doctor` command can list those that
//! a restart has lost.
//!
//! Aegis forgets its secrets when it exits. The daemon exports them before a planned stop, but after a
//! crash there may be no export to restore them from. The stored names then tell an operator which secrets
//! to enter again.
//!
//! The file holds only the names, and no secret's value. Only the daemon's user can read it, and the daemon
//! never sends the names to the cluster.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use aegis_updates_host_os::{MutexExt as _, json_file, run_blocking};
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};

use super::carried;
use crate::protection::launcher::Helper;
use crate::protection::site::Site;

const FILE: &str = "secret-names.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Names {
    /// The names that the vault last listed.
    held: BTreeSet<String>,
    /// The names that the vault held before the data checks found secrets missing, and that it has not
    /// listed since.
    lost: BTreeSet<String>,
}

impl Names {
    fn record_listing(&mut self, held: BTreeSet<String>) {
        self.lost.retain(|name| !held.contains(name));
        self.held = held;
    }

    fn record_loss(&mut self) {
        self.lost.append(&mut self.held);
    }
}

fn path(helper: &Helper) -> PathBuf {
    helper.directory.join(FILE)
}

/// Applies `change` to the stored names, and writes the file only if they have changed.
async fn update(helper: &Helper, change: impl FnOnce(&mut Names)) -> Result<(), DataError> {
    let path = path(helper);
    let before: Names = carried::read(&path).await?.unwrap_or_default();
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        return Ok(());
    }
    Ok(run_blocking(move || json_file::write(&path, &after)).await?)
}

/// Caches whether any lost names are recorded, for the `status` command.
#[derive(Default)]
pub(super) struct LostNames {
    /// The file's modification time at the last `refresh`.
    modified: Mutex<Option<SystemTime>>,
    exist: AtomicBool,
}

impl LostNames {
    /// Reads the file again if it has changed since the last call.
    pub(super) async fn refresh(&self, helper: &Helper) {
        let modified = path(helper).metadata().and_then(|it| it.modified()).ok();
        if *self.modified.locked() == modified {
            return;
        }
        let exist = describe_lost(helper).await.is_some();
        self.exist.store(exist, Ordering::Relaxed);
        *self.modified.locked() = modified;
    }

    pub(super) fn exist(&self) -> bool {
        self.exist.load(Ordering::Relaxed)
    }
}

/// Returns a message that names the lost secrets which have not been entered again, or `None` if there
/// are none or the file cannot be read.
pub async fn describe_lost(helper: &Helper) -> Option<String> {
    let path = path(helper);
    let Names { lost, .. } = carried::read(&path).await.ok()??;
    (!lost.is_empty()).then(|| {
        format!(
            "the vault held {lost:?} before a restart, and lacks them now. Enter them again, or delete {} if you no longer need them",
            path.display()
        )
    })
}

/// Asks the vault for the names of its secrets, and stores them. Does nothing if the host's configuration
/// forbids exporting secrets to its disk (`carries_secrets` is false).
pub(super) async fn record_held(site: &Site) -> Result<(), DataError> {
    if !site.carries_secrets {
        return Ok(());
    }
    let held = BTreeSet::from_iter(site.adapter.as_aegis()?.list_secrets().await?);
    update(&site.helper, |it| it.record_listing(held)).await
}

/// Records which secrets are gone, after the data checks have found that the vault has lost some. It marks
/// every stored name as lost, and then clears the mark of each name that the vault still lists.
///
/// The names only add detail to the report of the loss, so a failure here is not returned.
pub(in crate::protection) async fn record_lost(site: &Site) {
    if let Err(why) = update(&site.helper, Names::record_loss).await {
        tracing::warn!(%why, "cannot record the names of the lost secrets");
    }
    let _ = record_held(site).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_loss_removed_stay_listed() {
        let set = |names: &str| BTreeSet::from_iter(names.split(' ').map(str::to_owned));
        let mut names = Names::default();
        names.record_listing(set("deleted imported lost reentered"));
        names.record_listing(set("imported lost reentered"));
        for _ in 0..2 {
            names.record_loss();
            names.record_listing(set("imported"));
        }
        assert_eq!(names.lost, set("lost reentered"));
        names.record_listing(set("imported reentered"));
        assert_eq!(names.lost, set("lost"));
    }

    #[tokio::test]
    async fn lost_names_exist_from_a_loss_until_their_file_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let helper = Helper {
            directory: directory.path().to_owned(),
            command: Vec::new(),
            transient_unit: None,
        };
        let lost_names = LostNames::default();
        let exist = async || {
            lost_names.refresh(&helper).await;
            lost_names.exist()
        };
        let held = BTreeSet::from(["card".to_owned()]);
        update(&helper, |it| it.record_listing(held)).await.unwrap();
        // Two writes within one tick of the clock would get the same time.
        let file = std::fs::File::open(path(&helper)).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(!exist().await);
        update(&helper, Names::record_loss).await.unwrap();
        assert!(exist().await);
        std::fs::remove_file(path(&helper)).unwrap();
        assert!(!exist().await);
    }
}
