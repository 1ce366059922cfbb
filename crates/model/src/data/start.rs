//! Defines `Start`, the result of the data checks if they allow a restart. It lists the files to
//! restore before the binary starts, and what the checks have learned about that binary.
//!
//! The *target* is the binary to start. A *copy* is a saved state of the data directory, and a *model* is
//! a kind of data, such as `sql`. A *trial* runs the target on a scratch copy of the files, and counts
//! the records that it finds. If the trial of a rollback shows that the target cannot read a model's live
//! files, the rollback restores that model from a copy.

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
    /// True if `restores` has a single entry, which puts back the copy of the whole directory that
    /// `--back-up-data` made. That restore deliberately discards all later writes, so the record counts
    /// are not compared after the start.
    #[serde(rename = "restores_whole_directory")]
    pub restores_backup: bool,
    /// The models that are assumed to exist only in memory, such as the secrets, but whose records the
    /// target still had after its start in the trial. `None` if there was no trial.
    pub survivors: Option<BTreeSet<String>>,
    /// In a rollback, the record counts that the target reported in its trial, without the models that it
    /// could not read. The host keeps them for its next decision about the same rollback.
    #[serde(default)]
    pub readable: Option<Reading>,
    /// The top-level files and directories of the data directory that belong to no model, and that are
    /// safe under this change of binary. A trial has shown that, so they need no further trial.
    #[serde(skip)]
    pub cleared_entries: BTreeSet<String>,
    /// What the checks have to tell the operator.
    pub findings: Vec<Finding>,
}

/// Replaces live files with those of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub copy: CopyId,
    /// The models to restore, or `None` for every file. A name that starts with `PATH_PREFIX` is
    /// not a model, but a top-level path in the data directory.
    pub models: Option<BTreeSet<String>>,
    /// The record counts that the target read from the copy in a trial, if one ran. The restarted
    /// database is compared with them.
    pub expected: Option<Reading>,
}

impl Start {
    /// Returns the copy from which this start restores the earlier data of selected models, if there is
    /// one. If a rollback also restores files that belong to no model, it takes them from the same copy.
    ///
    /// A *converted* copy is never returned, because it holds no earlier data. It holds a model's current
    /// data, rewritten in a format that an older binary can read.
    pub fn restored_copy(&self) -> Option<&CopyId> {
        let restore = self
            .restores
            .iter()
            .find(|it| it.names_a_model() && !it.copy.is_converted())?;
        Some(&restore.copy)
    }

    /// Whether this start restores every file from the copy of the *origin*: the last verified data,
    /// which the host copied before it first started the new binary. False for the restore of a
    /// `--back-up-data` copy, although that replaces every file too.
    pub fn returns_to_origin(&self) -> bool {
        !self.restores_backup && self.restores.iter().any(|it| it.models.is_none())
    }

    /// Returns a `Start` that first restores every file from `copy`, which `--back-up-data` made.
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

    /// Whether this restores selected models, as opposed to every file or only selected paths.
    fn names_a_model(&self) -> bool {
        let mut names = self.models.iter().flatten();
        names.any(|name| !name.starts_with(PATH_PREFIX))
    }
}
