//! The data checks of `node backup`, and those that `node restore` runs before it creates its plan.
//! Neither changes the live files or the stored `Records`.
//!
//! A backup counts the live database, copies its files while it serves, and runs the node's binary on that
//! copy. If a file was torn or records are missing, it copies those files again. The last attempts make clients wait.

use std::collections::BTreeSet;
use std::path::PathBuf;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::{
    BackupError, CopyId, DataError, DataTask, Files, Reading, Storage, Trial, models_of,
};
use aegis_updates_model::plans::data_policy::DataPolicy;
use serde::{Deserialize, Serialize};

use super::host::{DataHost, Process, Sampling};
use super::questions::{answer, run_trial};
use super::step::Step;
use crate::data::decision::decide;
use crate::data::evidence::Stage;
use crate::data::evidence::backup::{Counts, forget_deleted};

/// How often a file is copied while clients write. Each of these attempts reads it several times.
const OPEN_ATTEMPTS: usize = 3;
/// How often clients may have to wait for a copy after that.
const FENCED_ATTEMPTS: usize = 3;
/// The copy, and the scratch copy of its trial.
const COPIES_NEEDED: u64 = 2;
/// How long the binary may take to load a copy. Nothing waits for it, and it has a low priority.
const START_TIMEOUT: Millis = Millis::seconds(30 * 60);

/// The part of the data directory that a backup has yet to copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Due {
    Everything,
    /// Files that were torn, relative to the data directory.
    Files(Vec<PathBuf>),
    /// The files of the models that lack records.
    Models(BTreeSet<String>),
}

impl Due {
    /// Whether copying `self` is known to copy all of `other`.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Models(models), Self::Models(others)) => models.is_superset(others),
            (Self::Files(_) | Self::Models(_), _) => false,
        }
    }
}

/// What a backup needs from a host, in addition to the operations of a restart.
#[expect(async_fn_in_trait, reason = "callers use concrete hosts")]
pub trait BackupHost: DataHost {
    /// Adds files of the running database to the copy `id`, and returns those that are torn.
    async fn copy_live(&mut self, id: &CopyId, due: &Due) -> Result<Vec<PathBuf>, DataError>;

    /// Like `copy_live` while clients wait, and then counts the database. Returns `None` if they cannot
    /// wait that long, or at all. They are let in again however the call ends.
    async fn copy_fenced(
        &mut self,
        id: &CopyId,
        due: &Due,
    ) -> Result<Option<(Vec<PathBuf>, Reading)>, DataError>;
}

/// A copy that the node's binary has read.
#[derive(Debug, Clone)]
pub struct Proven {
    /// What the binary found in the copy.
    pub reading: Reading,
    /// The models that the database saves only periodically.
    pub lagging: BTreeSet<String>,
    /// The models that the database fails to save, whose newest records the copy therefore lacks.
    pub unsaved: BTreeSet<String>,
    /// The tables that the copy has under the names from before an `ALTER TABLE`.
    pub renamed: BTreeSet<String>,
    pub have_clients_waited: bool,
}

/// Returns the running binary, or why the node cannot be backed up now.
pub async fn check_backup(host: &mut impl DataHost) -> Result<Digest, BackupError> {
    let Process::Running(binary) = host.observe_process().await? else {
        return Err(BackupError::NotRunning);
    };
    if host.layout().storage != Storage::Directory {
        return Err(BackupError::InMemory);
    }
    let mut step = Step::load(host).await?;
    if step.records.restart().is_some() {
        return Err(BackupError::NotVerified);
    }
    // The run monitor may not have noticed a recent exit yet.
    step.note_exit().await?;
    if step.records.carry().is_import_due() {
        return Err(BackupError::ImportDue);
    }
    Ok(binary)
}

/// Makes the copy `id` of a node that runs `binary`. The caller deletes the copy, also after an error.
pub async fn copy_for_backup(
    host: &mut impl BackupHost,
    id: &CopyId,
    binary: Digest,
) -> Result<Proven, BackupError> {
    host.check_room(COPIES_NEEDED).await?;
    // Every attempt is compared with this count. A later one could include a write that is not saved yet.
    let before = host.count(Sampling::Once).await?;
    if let Some((model, why)) = before.refused().next() {
        let model = model.clone();
        let why = why.clone();
        return Err(BackupError::Uncounted { model, why });
    }
    let mut backup = Backup {
        host,
        id,
        binary,
        before,
    };
    let mut due = Due::Everything;
    let mut torn = backup.host.copy_live(id, &due).await?;
    let mut fenced = None;
    let mut attempts = 1;
    loop {
        let was_fenced = fenced.is_some();
        let why = match backup.prove(torn, fenced).await {
            Ok(proven) => return Ok(proven),
            Err(why) => why,
        };
        let next = match &why {
            BackupError::Torn(files) => Due::Files(files.clone()),
            BackupError::NotSaved(losses) => Due::Models(models_of(losses)),
            BackupError::DoesNotStart(_) => Due::Everything,
            _ => return Err(why),
        };
        // Clients wait again only for files that were last copied while they could write.
        if (was_fenced && due.covers(&next)) || attempts == OPEN_ATTEMPTS + FENCED_ATTEMPTS {
            return Err(why);
        }
        due = next;
        (torn, fenced) = if attempts < OPEN_ATTEMPTS {
            (backup.host.copy_live(id, &due).await?, None)
        } else {
            let copied = backup.host.copy_fenced(id, &due).await?;
            let (torn, after) = copied.ok_or_else(|| BackupError::CannotWait(Box::new(why)))?;
            (torn, Some(after))
        };
        attempts += 1;
    }
}

struct Backup<'a, H> {
    host: &'a mut H,
    id: &'a CopyId,
    binary: Digest,
    before: Reading,
}

impl<H: DataHost> Backup<'_, H> {
    /// Runs the binary on the copy, unless files are `torn`. `fenced` is the live count, if clients have waited for the copy.
    async fn prove(
        &mut self,
        torn: Vec<PathBuf>,
        fenced: Option<Reading>,
    ) -> Result<Proven, BackupError> {
        if !torn.is_empty() {
            return Err(BackupError::Torn(torn));
        }
        let task = task(self.binary, DataPolicy::default());
        let trial = Trial::new(&Files::Copy(self.id.clone()), &[self.binary]);
        let outcome = run_trial(self.host, &task, &trial).await?;
        let copy = outcome.reading();
        let copy = copy.map_err(|why| BackupError::DoesNotStart(why.to_owned()))?;

        let in_memory = self.host.layout().in_memory;
        let have_clients_waited = fenced.is_some();
        let unchanged = Counts {
            before: &self.before,
            after: &self.before,
            copy,
        };
        let after = match fenced {
            Some(after) => after,
            // Counting again can only excuse records, so a complete copy needs no second count.
            None if unchanged.shortfall(&in_memory).is_empty() => self.before.clone(),
            None => self.host.count(Sampling::Once).await?,
        };
        forget_deleted(&mut self.before, &after);
        let before = &self.before;
        let counts = Counts {
            before,
            after: &after,
            copy,
        };
        let losses = counts.shortfall(&in_memory);
        if !losses.is_empty() {
            return Err(BackupError::NotSaved(losses));
        }
        let saves_late =
            |model: &&String| before.is_approximate(model) || before.awaits_save(model, copy);
        Ok(Proven {
            reading: copy.clone(),
            lagging: before.models.keys().filter(saves_late).cloned().collect(),
            unsaved: before.unsaved.clone(),
            renamed: counts.renamed_tables(),
            have_clients_waited,
        })
    }
}

/// Makes the decision of the restart that `policy` describes, which restores an archive.
pub async fn check_restore(
    host: &mut impl DataHost,
    policy: DataPolicy,
) -> Result<(), BackupError> {
    let mut step = Step::load(host).await?;
    let process = step.host.observe_process().await?;
    let (Process::Running(binary)
    | Process::Stopped {
        installed: Some(binary),
    }) = process
    else {
        return Err(BackupError::NotRunning);
    };
    let mut facts = step
        .observe(&task(binary, policy), process, Sampling::Once)
        .await?;
    facts.stage = Stage::Rehearsal;
    step.export_memory(&mut facts).await?;
    answer(step.host, facts, decide).await?;
    Ok(())
}

fn task(binary: Digest, policy: DataPolicy) -> DataTask {
    DataTask {
        is_rollback: false,
        policy,
        start_timeout: START_TIMEOUT,
        ..DataTask::recovery(binary)
    }
}
