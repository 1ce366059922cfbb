//! Implements `roll --back-up-data`: a copy of the data directory that a rollback restores in full.
//! It needs no counts, so it also works for a database that cannot provide any.
//!
//! The copy is labelled with the binary that wrote it, and is restored when a rollback starts that
//! binary. It is deleted once that binary runs again.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_core::data::expiry::{self, REPLACED_KEPT_MS, Reachable};
use aegis_updates_core::data::host::{DataHost, Process};
use aegis_updates_core::data::procedure;
use aegis_updates_core::data::reasons::Hold;
use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_core::host_machine::{DataCopy, DataTask, Failure};
use tokio::time::timeout;

use super::Protector;
use super::session::Session;
use super::state::WholeRestore;
use crate::helper::file_jobs::FileJob;

/// One copy is made per plan, however often the start is retried.
pub(crate) fn copy_id(copy: &DataCopy) -> Result<CopyId, Hold> {
    Ok(parse_id(format!("{}-{}", copy.plan, copy.binary))?)
}

/// Names the copy of the files that a restore of `copy` replaces.
fn replaced_id(copy: &CopyId) -> Result<CopyId, Unknown> {
    parse_id(format!("replaced-{copy}"))
}

fn parse_id(text: String) -> Result<CopyId, Unknown> {
    CopyId::try_from(text).map_err(|error| Unknown::failed(error.to_string()))
}

impl Protector {
    /// Checks that the copy fits, and also the files that its restore would replace.
    pub async fn check_whole_copy(&self) -> Result<(), Failure> {
        let check = async {
            let mut session = Session::open(self).await?;
            session.process().await?;
            let records = session.load().await?;
            procedure::check_room(&mut session, &records, 2).await
        };
        check.await.map_err(|why| Hold::Failed(why).into())
    }

    /// Whether a copy must be restored before this binary starts. If that is unknown, it must.
    pub async fn has_whole_copy(&self, binary: Digest) -> bool {
        let copy = async { Session::open(self).await?.whole_copy_of(binary).await };
        !matches!(copy.await, Ok(None))
    }

    /// Deletes the copies that no rollback can use, if `good` is running. The current data is valid
    /// for that binary, so its own copy must never be restored.
    pub async fn retire_whole_copies(&self, good: Digest) -> Result<(), Failure> {
        let retire = async {
            let mut session = Session::open(self).await?;
            let copies = session.whole_copies().await?;
            let reachable = Reachable {
                running: good,
                rollback_target: None,
                is_irreversible: false,
            };
            let unusable = expiry::unusable(&copies, reachable, &expiry::Retained::new());
            if unusable.is_empty() || session.process().await? != Process::Running(good) {
                return Ok(());
            }
            for copy in unusable {
                session.delete(&copy).await?;
            }
            Ok(())
        };
        retire.await.map_err(|why| Hold::Failed(why).into())
    }
}

impl Session<'_> {
    async fn whole_copies(&mut self) -> Result<Vec<CopyInfo>, Unknown> {
        // `--back-up-data` requires a configured directory.
        if self.protector.data_dir.is_none() {
            return Ok(Vec::new());
        }
        let mut copies = self.copies().await?;
        copies.retain(|copy| copy.kind == CopyKind::WholeDirectory);
        Ok(copies)
    }

    async fn whole_copy_of(&mut self, binary: Digest) -> Result<Option<CopyId>, Unknown> {
        let mut copies = self.whole_copies().await?.into_iter();
        Ok(copies.rfind(|it| it.binary == Some(binary)).map(|it| it.id))
    }

    /// Checks, before the stop, that the files which this task's restore replaces can be saved, and
    /// records the copy that it relies on.
    pub(super) async fn prepare_whole_restore(&mut self, task: &DataTask) -> Result<(), Hold> {
        self.finish_whole_restore().await?;
        self.state.whole_restore = None;
        if task.is_rollback
            && let Some(copy) = self.whole_copy_of(task.target).await?
        {
            let records = self.load().await?;
            procedure::check_room(self, &records, 1).await?;
            self.state.whole_restore = Some(WholeRestore {
                binary: task.target,
                copy,
                has_begun: false,
            });
        }
        Ok(self.persist().await?)
    }

    /// Copies the data of the stopped database.
    pub(super) async fn save_whole(&mut self, id: &CopyId, copy: &DataCopy) -> Result<(), Unknown> {
        // If an earlier plan's copy is still there, its binary has not run since. The files are then
        // another release's, and must not take the place of that copy.
        let save = match self.whole_copy_of(copy.binary).await? {
            Some(earlier) if earlier != *id => self.save_replaced(id),
            _ => {
                let save = self.save(id, CopyKind::WholeDirectory, copy.binary);
                return within(copy, save).await;
            }
        };
        within(copy, save).await
    }

    /// Restores this binary's copy, if it has one, after saving the current files.
    pub(super) async fn restore_whole(&mut self, binary: Digest) -> Result<(), Unknown> {
        let Some(copy) = self.whole_copy_of(binary).await? else {
            return Ok(());
        };
        self.save_replaced(&replaced_id(&copy)?).await?;
        self.state.whole_restore = Some(WholeRestore {
            binary,
            copy: copy.clone(),
            has_begun: true,
        });
        self.persist().await?;
        if !self.finish_whole_restore().await? {
            return Err(Unknown::failed("the database started before its restore"));
        }
        self.delete(&copy).await
    }

    /// Fails if the copy that this binary's rollback relies on has been deleted since.
    pub(super) async fn require_whole_copy(&mut self, binary: Digest) -> Result<(), Hold> {
        match self.state.whole_restore.clone() {
            _ if self.protector.adapter.has_own_log() => Ok(()),
            Some(due) if due.binary == binary && self.whole_copy_of(binary).await?.is_none() => {
                Err(Hold::NoSuchCopy(due.copy))
            }
            _ => Ok(()),
        }
    }

    /// Completes a restore that has begun, unless the database was started outside a plan since.
    /// Returns whether it restored the files.
    pub(super) async fn finish_whole_restore(&mut self) -> Result<bool, Unknown> {
        let Some(copy) = self.state.half_restored_copy().cloned() else {
            return Ok(false);
        };
        let is_stopped = matches!(self.process().await?, Process::Stopped { .. });
        if is_stopped && self.protector.adapter.has_own_log() {
            // An earlier release began this restore. Undo it, so that the member has its whole log.
            self.restore_files(replaced_id(&copy)?, None).await?;
        } else if is_stopped {
            self.restore(&copy, None).await?;
            tracing::warn!("restored the data directory from the copy made before the update");
        }
        self.state.whole_restore = None;
        self.persist().await.map(|()| is_stopped)
    }

    async fn save_replaced(&mut self, id: &CopyId) -> Result<(), Unknown> {
        let until_ms = self.unix_ms().saturating_add(REPLACED_KEPT_MS);
        let records = &mut self.state.records;
        records.retained.entry(id.clone()).or_insert(Some(until_ms));
        records.next_expiry_unix_ms.get_or_insert(until_ms);
        self.persist().await?;
        self.file_job(FileJob::Save {
            id: id.clone(),
            kind: CopyKind::Replaced,
            binary: None,
        })
        .await
    }
}

async fn within(
    copy: &DataCopy,
    save: impl Future<Output = Result<(), Unknown>>,
) -> Result<(), Unknown> {
    let timed_out = || {
        format!(
            "copying the data directory timed out after {}",
            copy.timeout
        )
    };
    let saved = timeout(copy.timeout.as_duration(), save).await;
    saved.map_err(|_| Unknown::failed(timed_out()))?
}
