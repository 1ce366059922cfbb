//! The permission to start a binary, and the restores that come first.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::copy::CopyId;
use super::other_files::PATH_PREFIX;
use super::reading::Reading;
use super::reasons::Finding;

/// Permission to start the target, and what must happen first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The restores to run, in order.
    pub restores: Vec<Restore>,
    /// The only restore is that of a `--back-up-data` copy, so the data is not compared afterwards.
    #[serde(rename = "restores_whole_directory")]
    pub restores_backup: bool,
    /// The models in memory that the target was seen to keep. `None` without a trial.
    pub survivors: Option<BTreeSet<String>>,
    /// What the target of a rollback read in its trial, without the models that it could not.
    #[serde(default)]
    pub readable: Option<Reading>,
    /// The entries that no model explains and that need no further trial.
    #[serde(skip)]
    pub cleared_entries: BTreeSet<String>,
    pub findings: Vec<Finding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub copy: CopyId,
    /// `None` restores every file.
    pub models: Option<BTreeSet<String>>,
    /// What the target reads from the copy, if a trial has shown that.
    pub expected: Option<Reading>,
}

impl Start {
    /// Returns the copy to whose state single models return.
    pub fn restored_copy(&self) -> Option<&CopyId> {
        let has_model = |restore: &&Restore| {
            let mut models = restore.models.iter().flatten();
            models.any(|it| !it.starts_with(PATH_PREFIX))
        };
        let mut copies = self.restores.iter().filter(has_model).map(|it| &it.copy);
        copies.find(|copy| !copy.is_converted())
    }

    /// Whether every file returns to the copy that this restart made of the verified data.
    pub fn returns_to_origin(&self) -> bool {
        !self.restores_backup && self.restores.iter().any(|it| it.models.is_none())
    }

    /// Returns the start that follows the restore of a `--back-up-data` copy.
    pub fn on_whole_copy(copy: &CopyId) -> Self {
        Self {
            restores: vec![Restore::everything(copy)],
            restores_backup: true,
            ..Self::default()
        }
    }
}

impl Restore {
    pub fn of_models(copy: &CopyId, models: BTreeSet<String>, expected: Option<Reading>) -> Self {
        Self {
            copy: copy.clone(),
            models: Some(models),
            expected,
        }
    }

    pub fn everything(copy: &CopyId) -> Self {
        Self {
            copy: copy.clone(),
            models: None,
            expected: None,
        }
    }
}
