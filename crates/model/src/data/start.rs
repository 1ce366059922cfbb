//! Defines `Start`, the result of the data checks if they allow a restart. It lists the files to
//! restore before the binary starts, and what the checks have learned about that binary.
//!
//! The *target* is the binary to start. A *copy* is a saved state of the data directory, and a
//! *model* is a kind of data, such as `sql`. A rollback restores a model from a copy if the target
//! cannot read its live files. A *trial* finds that out, by running the target on scratch files.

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
    /// `restores` has one entry, which puts back the whole-directory copy that `--back-up-data` made.
    /// That deliberately discards all later writes, so the record counts are not compared after the
    /// start.
    #[serde(rename = "restores_whole_directory")]
    pub restores_backup: bool,
    /// Some models, such as the secrets, are assumed to exist only in memory and to be lost at a
    /// restart. These are the ones whose records the target still had in its trial. `None` if there was
    /// no trial.
    pub survivors: Option<BTreeSet<String>>,
    /// The record counts of a rollback's target in its trial, without the models that it could not
    /// read.
    #[serde(default)]
    pub readable: Option<Reading>,
    /// The top-level names in the data directory that belong to no model, and that a trial has
    /// already found safe for this change of binary. See `other_files`.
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
    /// one.
    ///
    /// A *converted* copy does not count. It holds a model's current data, rewritten in a format that
    /// an older binary can read.
    pub fn restored_copy(&self) -> Option<&CopyId> {
        let restore = self
            .restores
            .iter()
            .find(|it| it.names_a_model() && !it.copy.is_converted())?;
        Some(&restore.copy)
    }

    /// Whether every file returns to the *origin*: the last verified data, which was copied before the
    /// update's first attempt. The restore of a `--back-up-data` copy also replaces every file, but
    /// does not count.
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

    /// Whether this restores selected models, as opposed to every file or only selected paths.
    fn names_a_model(&self) -> bool {
        let mut names = self.models.iter().flatten();
        names.any(|name| !name.starts_with(PATH_PREFIX))
    }
}
