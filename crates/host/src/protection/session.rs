//! Implements the core's `DataHost` on this machine, for one step of the data checks.

use std::collections::BTreeSet;
use std::path::PathBuf;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::carry::{Export, ExportMode, Exported, MemoryState};
use aegis_updates_core::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_core::data::facts::{Conversion, Files, Layout, Storage, Trial, TrialOutcome};
use aegis_updates_core::data::host::{DataHost, Fence, Process, Sampling};
use aegis_updates_core::data::other_files::OtherFiles;
use aegis_updates_core::data::reading::Reading;
use aegis_updates_core::data::reasons::Finding;
use aegis_updates_core::data::records::Records;
use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_core::host_machine::DataTask;
use serde::de::DeserializeOwned;
use tokio::sync::MutexGuard;

use super::Protector;
use super::state::State;
use crate::binary::install::start_lock;
use crate::copies::Store;
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};
use crate::helper::other_files::Scope;
use crate::helper::sandbox::Confinement;
use crate::helper::trial::{self, Step, TrialJob};
use crate::process::launch::Launch;
use crate::process::{ProcessIdentity, RunningProcess};
use crate::storage::files::{io_failure, run_blocking};
use crate::system::wall_clock::unix_ms;

/// Exclusive access to the state of the data checks.
pub struct Session<'a> {
    pub(super) protector: &'a Protector,
    pub(super) state: State,
    /// The state as it is on disk.
    stored: State,
    /// The database's process, when it was last looked for.
    pub(super) running: Option<ProcessIdentity>,
    pub(super) is_rehearsal: bool,
    pub(super) is_comparison: bool,
    _lock: MutexGuard<'a, ()>,
}

impl<'a> Session<'a> {
    pub async fn open(protector: &'a Protector) -> Result<Self, Unknown> {
        Self::load_with(protector, protector.memory.lock.lock().await).await
    }

    /// Returns `None` while another step is running.
    pub async fn try_open(protector: &'a Protector) -> Option<Result<Self, Unknown>> {
        let lock = protector.memory.lock.try_lock().ok()?;
        Some(Self::load_with(protector, lock).await)
    }

    async fn load_with(
        protector: &'a Protector,
        lock: MutexGuard<'a, ()>,
    ) -> Result<Self, Unknown> {
        let state = State::load(&protector.helper).await?;
        let session = Self {
            protector,
            stored: state.clone(),
            state,
            running: None,
            is_rehearsal: false,
            is_comparison: false,
            _lock: lock,
        };
        session.publish();
        Ok(session)
    }

    /// Persists the state if it has changed.
    pub(super) async fn persist(&mut self) -> Result<(), Unknown> {
        if self.state != self.stored {
            self.state.save(&self.protector.helper).await?;
            self.stored = self.state.clone();
            self.publish();
        }
        Ok(())
    }

    fn publish(&self) {
        let (memory, records) = (&self.protector.memory, &self.stored.records);
        memory.status.send_replace(records.status());
        memory.settings.send_replace(self.stored.settings.clone());
        let carry = records.restart.is_none().then(|| records.carry.clone());
        memory.carry.send_replace(carry);
        let next_expiry = Some(records.next_expiry_unix_ms);
        memory.next_expiry.send_replace(next_expiry);
    }

    /// Returns where the data is, if that is known.
    pub(super) fn location(&self) -> Option<Location> {
        self.location_of(self.state.last_launch())
    }

    pub(super) fn location_of(&self, launch: Option<&Launch>) -> Option<Location> {
        let Protector {
            adapter,
            data_dir,
            helper,
            install,
            ..
        } = self.protector;
        let binaries = install.shared().into_iter().chain([install.swap_path()]);
        Some(Location {
            binaries: binaries.map(PathBuf::from).collect(),
            ..Location::find(adapter, data_dir.as_ref(), launch, &helper.directory)?
        })
    }

    /// Moves a store that an earlier release left in the data directory.
    pub(super) async fn move_store(&self) {
        let Some(location) = self.location() else {
            return;
        };
        let path = location.path.clone();
        let is_inside = run_blocking(move || Store::open(&path).map(|it| it.is_in_data_dir()));
        // The daemon's sandbox may hide the directory.
        if is_inside
            .await
            .unwrap_or(self.state.last_launch().is_some())
        {
            self.protector.helper.tidy_store(location);
        }
    }

    fn known_location(&self) -> Result<Location, Unknown> {
        self.location()
            .ok_or_else(|| Unknown::unavailable("the data directory is unknown"))
    }

    pub(super) async fn file_job<T: DeserializeOwned>(&self, job: FileJob) -> Result<T, Unknown> {
        let location = self.known_location()?;
        self.protector.helper.run(Job::Files(location, job)).await
    }

    pub(super) async fn restore_files(
        &self,
        copy: CopyId,
        models: Option<BTreeSet<String>>,
    ) -> Result<(), Unknown> {
        let install = self.protector.install.clone();
        let locked = run_blocking(move || start_lock::lock(&install)).await;
        locked.map_err(io_failure)?;
        self.file_job(FileJob::Restore { copy, models }).await
    }

    async fn run_trial(
        &self,
        task: &DataTask,
        trial: &Trial,
        conversion: Option<Conversion>,
    ) -> Result<TrialOutcome, Unknown> {
        let (mut steps, mut absent) = (Vec::new(), None);
        for &binary in &trial.binaries {
            let why = format!("binary {} is not on this host", binary.short());
            let launch = self.trial_launch(task, &trial.files, binary).await?;
            match self.find_release(binary).await {
                Some(release) => steps.push(Step { release, launch }),
                None if binary == task.target => return Err(Unknown::unavailable(why)),
                None => {
                    absent = Some(Err(format!("cannot be started: {why}")));
                    break;
                }
            }
        }
        let mut outcome = TrialOutcome::default();
        if !steps.is_empty() {
            let job = self
                .trial_job(task, trial, self.known_location()?, steps)
                .await?;
            let job = TrialJob { conversion, ..job };
            outcome = self.protector.helper.run(Job::Trial(Box::new(job))).await?;
        }
        if outcome.steps.iter().all(Result::is_ok) {
            outcome.steps.extend(absent);
        }
        Ok(outcome)
    }

    pub(super) async fn trial_job(
        &self,
        task: &DataTask,
        trial: &Trial,
        location: Location,
        steps: Vec<Step>,
    ) -> Result<TrialJob, Unknown> {
        Ok(TrialJob {
            location,
            files: trial.files.clone(),
            steps,
            digests: trial.digests.clone(),
            stops_last: trial.stops_last,
            conversion: None,
            is_background: self.is_rehearsal,
            known_items: self.known_items(),
            confinement: self.state.confinement.clone(),
            address: super::peers::resolve_one(&self.protector.address).await?,
            memory_bytes: self.running.and_then(|it| trial::resident_bytes(it.pid)),
            start_timeout: task.start_timeout,
            stop_timeout: task.stop_timeout,
        })
    }

    pub(super) async fn find_release(&self, binary: Digest) -> Option<PathBuf> {
        let (install, digests) = (
            self.protector.install.clone(),
            self.protector.memory.digests.clone(),
        );
        let directories = match install.releases_dir() {
            Some(releases) => vec![releases.to_owned()],
            None => self.protector.binaries.clone(),
        };
        run_blocking(move || {
            let mut stored = directories.iter().map(|it| it.join(binary.to_string()));
            stored.find(|path| path.exists()).or_else(|| {
                let is_installed = digests.hash_path(install.program()).ok() == Some(binary);
                is_installed.then(|| install.swap_path().to_owned())
            })
        })
        .await
    }
}

impl DataHost for Session<'_> {
    fn unix_ms(&self) -> u64 {
        unix_ms()
    }

    async fn load(&mut self) -> Result<Records, Unknown> {
        Ok(self.stored.records.clone())
    }

    async fn store(&mut self, records: &Records) -> Result<(), Unknown> {
        self.state.records = records.clone();
        self.persist().await
    }

    async fn process(&mut self) -> Result<Process, Unknown> {
        let protector = self.protector;
        let running = RunningProcess::find(&*protector.process, &protector.memory.digests).await;
        let running = running.map_err(|error| Unknown::failed(error.to_string()))?;
        self.running = running.map(|running| running.identity);
        let Some(RunningProcess { identity, digest }) = running else {
            let (digests, install) = (protector.memory.digests.clone(), protector.install.clone());
            let installed = run_blocking(move || digests.hash_path(install.program()).ok()).await;
            return Ok(Process::Stopped { installed });
        };
        // The settings of a process that is not verified yet may be what is wrong with it.
        let restart = self.state.records.restart.as_ref();
        let is_verified = restart.is_none_or(|restart| restart.started.is_none());
        if is_verified || self.state.launch_of(digest).is_none() {
            let launch = Launch::from_pid(identity.pid);
            let why = "cannot read the arguments of the database's process";
            let launch = launch.ok_or_else(|| Unknown::failed(why))?;
            self.state.record_launch(digest, launch);
            self.state.confinement = Confinement::of(identity.pid);
            self.persist().await?;
        }
        Ok(Process::Running(digest))
    }

    fn layout(&self) -> Layout {
        let adapter = &self.protector.adapter;
        let is_in_memory =
            adapter.is_in_memory_without_data_dir() && self.state.last_launch().is_some();
        Layout {
            storage: match self.location() {
                Some(_) => Storage::Directory,
                None if is_in_memory => Storage::Memory,
                None => Storage::Unknown,
            },
            restorable: adapter.model_files().into_keys().collect(),
            in_memory: adapter.models_in_memory(),
            in_other_files: adapter.added_models(),
            hashable: adapter.hashable_models(),
            convertible: adapter.convertible_models(),
            saves_regularly: adapter.as_aegis().is_ok(),
        }
    }

    async fn is_countable(&mut self) -> Option<bool> {
        self.protector.adapter.is_countable().await
    }

    async fn count(&mut self, sampling: Sampling) -> Result<Reading, Unknown> {
        self.count_live(sampling).await
    }

    async fn memory(&mut self) -> Result<MemoryState, Unknown> {
        self.memory_state().await
    }

    async fn has_secrets(&mut self) -> Result<bool, Unknown> {
        self.protector.adapter.as_aegis()?.has_secrets().await
    }

    async fn export(&mut self, mode: ExportMode) -> Result<Exported, Unknown> {
        self.export_memory(mode).await
    }

    async fn import(&mut self, parts: Export) -> Result<Export, Unknown> {
        self.import_memory(parts).await
    }

    async fn delete_export(&mut self) -> Result<(), Unknown> {
        self.remove_export().await
    }

    async fn unprotected(&mut self) -> Vec<Finding> {
        self.find_unprotected().await
    }

    async fn check_write_store(&mut self) -> Result<(), Unknown> {
        self.check_listener().await
    }

    async fn shut_out_clients(&mut self) -> Result<(), Unknown> {
        self.hold_listener().await
    }

    fn fence(&mut self) -> Option<Fence> {
        self.protector.control().fence()
    }

    async fn trial(&mut self, task: &DataTask, trial: &Trial) -> Result<TrialOutcome, Unknown> {
        self.run_trial(task, trial, None).await
    }

    async fn convert(
        &mut self,
        task: &DataTask,
        conversion: &Conversion,
        source: Option<&Trial>,
    ) -> Result<Reading, Unknown> {
        tracing::info!(
            model = conversion.model,
            "converting data for the previous binary"
        );
        self.protector.memory.without_copies.send_replace(None);
        let Some(trial) = source else {
            let job = Job::Convert {
                location: self.known_location()?,
                conversion: conversion.clone(),
                is_background: self.is_rehearsal,
            };
            return self.protector.helper.run(job).await;
        };
        let mut outcome = self
            .run_trial(task, trial, Some(conversion.clone()))
            .await?;
        if let Some(model) = outcome.torn.take(&conversion.model) {
            return Err(Unknown::Torn { model });
        }
        outcome.step(0).cloned().map_err(Unknown::unavailable)
    }

    async fn copies(&mut self) -> Result<Vec<CopyInfo>, Unknown> {
        let Some(location) = self.location() else {
            return Ok(Vec::new());
        };
        let (known, path) = (
            &self.protector.memory.without_copies,
            Some(location.path.clone()),
        );
        let is_known_empty = *known.borrow() == path;
        let mut copies = self
            .protector
            .helper
            .list_copies(location, is_known_empty)
            .await?;
        known.send_replace(path.filter(|_| copies.is_empty()));
        if self.protector.adapter.has_own_log() {
            // No rollback may plan to restore these. An operator can still list and delete them.
            copies.retain(|copy| copy.kind != CopyKind::WholeDirectory);
        }
        Ok(copies)
    }

    async fn check_room(&mut self, copies: u64) -> Result<(), Unknown> {
        self.file_job(FileJob::CheckRoom { copies }).await
    }

    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), Unknown> {
        self.protector.memory.without_copies.send_replace(None);
        let (id, binary) = (id.clone(), Some(binary));
        self.file_job(FileJob::Save { id, kind, binary }).await
    }

    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, Unknown> {
        self.file_job(FileJob::Changes(copy.clone())).await
    }

    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, Unknown> {
        let Some(scope) = Scope::of(&self.protector.adapter) else {
            return Ok(OtherFiles::new());
        };
        let (path, source) = (self.known_location()?.path, files.clone());
        let has_none = run_blocking(move || match source {
            Files::Live => scope.is_absent_from(&path),
            Files::Copy(copy) => Store::open(&path).is_ok_and(|store| {
                store
                    .files_of(&copy)
                    .is_ok_and(|it| scope.is_absent_from(&it.directory))
            }),
        });
        match has_none.await {
            true => Ok(OtherFiles::new()),
            false => self.file_job(FileJob::OtherFiles(files.clone())).await,
        }
    }

    async fn restore(
        &mut self,
        copy: &CopyId,
        models: Option<&BTreeSet<String>>,
    ) -> Result<(), Unknown> {
        if self.protector.adapter.has_own_log() {
            // If an earlier release began this restore, undo it, so that the member has its whole log.
            if self
                .copies()
                .await?
                .iter()
                .any(|it| it.id == copy.replaced())
            {
                return self.restore_files(copy.replaced(), None).await;
            }
            tracing::warn!(%copy, "skipped a restore, because the database has its own log");
            return Ok(());
        }
        self.restore_files(copy.clone(), models.cloned()).await
    }

    async fn delete(&mut self, copy: &CopyId) -> Result<(), Unknown> {
        self.file_job(FileJob::Delete(copy.clone())).await
    }
}
