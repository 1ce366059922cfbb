//! Converts a `Restart` to and from its flat form in `state.json`.
//!
//! In memory, a `Restart` is an enum, so that invalid combinations cannot occur. The file keeps the flat
//! fields that earlier releases of aegis-updates wrote, so that an upgraded daemon can resume a restart
//! that its predecessor began.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{Fence, Loss, Restore};
use aegis_updates_model::plans::data_policy::DataPolicy;
use serde::{Deserialize, Serialize};

use super::{Attempts, LiveFiles, Restart, Started};

/// The stored form of a `Restart`. The fields after `started` come from `Started`, and are empty for
/// `Restart::Planned`.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    #[serde(flatten)]
    attempts: Attempts,
    /// The binary that was allowed to start, or `None` for `Restart::Planned`.
    started: Option<Digest>,
    /// The period in which clients were shut out at that start, or `None` if they were not.
    start_fence: Option<Fence>,
    /// The data options of the task that made that start, such as the losses that the operator accepted.
    #[serde(default, skip_serializing_if = "DataPolicy::is_default")]
    start_policy: DataPolicy,
    /// Every restore from a copy of the data directory that this restart has begun.
    restores: Vec<Restore>,
    /// The restores that have not completed.
    unfinished: Vec<Restore>,
    /// The restart replaces all files with the copy that `roll --back-up-data` made (the *backup*). The
    /// data is not checked after such a restore, which is why the stored name is `is_unchecked`.
    #[serde(rename = "is_unchecked")]
    restores_backup: bool,
    /// The records that the data checks found missing after the start.
    missing: Vec<Loss>,
    /// The started binary is the last verified one, and the files hold nothing that another binary wrote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_back_on_own_files: bool,
}

impl From<Stored> for Restart {
    fn from(stored: Stored) -> Self {
        let Some(binary) = stored.started else {
            return Self::Planned(stored.attempts);
        };
        let files = if stored.restores_backup {
            match (stored.unfinished.last(), stored.restores.last()) {
                (Some(backup), _) => LiveFiles::RestoringBackup(backup.clone()),
                (None, Some(backup)) => LiveFiles::BackupRestored(backup.clone()),
                (None, None) => LiveFiles::BackupAbandoned,
            }
        } else {
            LiveFiles::Unverified {
                restores: stored.restores,
                unfinished: stored.unfinished,
            }
        };
        let started = Started {
            binary,
            policy: stored.start_policy,
            fence: stored.start_fence,
            files,
            is_back_on_own_files: stored.is_back_on_own_files,
            missing: stored.missing,
        };
        Self::Started(stored.attempts, Box::new(started))
    }
}

impl From<Restart> for Stored {
    fn from(restart: Restart) -> Self {
        let started = restart.started();
        Self {
            attempts: restart.attempts().clone(),
            started: started.map(|it| it.binary),
            start_fence: restart.start_fence().cloned(),
            start_policy: started.map(|it| it.policy.clone()).unwrap_or_default(),
            restores: restart.restores().to_vec(),
            unfinished: restart.unfinished().to_vec(),
            restores_backup: restart.restores_backup(),
            missing: restart.missing().to_vec(),
            is_back_on_own_files: started.is_some_and(|it| it.is_back_on_own_files),
        }
    }
}
