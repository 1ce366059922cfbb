//! Implements the `node` crate's `DataHost` on this machine, for one step of the data checks.
//!
//! The data procedure decides, and a session carries that out. It holds a lock, so steps never overlap.
//!
//! | Operation | Changes | Safeguard |
//! |---|---|---|
//! | `store`, `process` | The state file | Other tasks see only what is on disk |
//! | `save`, `convert` | Add a copy | The live files are only read |
//! | `trial` | A scratch copy | The binaries run in a sandbox |
//! | `restore` | The live files | The start lock is taken first |
//! | `delete` | Removes a copy | The data procedure names the copy |
//!
//! `restore` and `delete` destroy files, and do exactly what they are asked. The data procedure calls `restore`
//! only while the database is stopped, after it has saved the files or found that a copy covers them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use aegis_updates_host_database::copies::Store;
use aegis_updates_host_managers::RunningProcess;
use aegis_updates_host_os::installation::start_lock;
use aegis_updates_host_os::process::identity::ProcessIdentity;
use aegis_updates_host_os::process::launch::Launch;
use aegis_updates_host_os::storage::files::run_blocking;
use aegis_updates_host_os::system::spans;
use aegis_updates_host_os::system::wall_clock::unix_ms;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::{Export, ExportMode, Exported, MemoryState, Run};
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_model::data::fence::Fence;
use aegis_updates_model::data::layout::{Layout, Storage};
use aegis_updates_model::data::other_files::OtherFiles;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::trial::{Conversion, Files, Trial, TrialOutcome};
use aegis_updates_model::data::unknown::Unknown;
use aegis_updates_node::data::host::{DataHost, Process, Sampling};
use aegis_updates_node::data::records::Records;
use serde::de::DeserializeOwned;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Protector;
use super::rehearsal::Observations;
use super::state::State;
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};
use crate::helper::other_files::Scope;
use crate::helper::sandbox::Confinement;

/// Exclusive access to the state of the data checks.
pub struct Session<'a> {
    pub(super) protector: &'a Protector,
    pub(super) state: State,
    /// The state as it is on disk.
    stored: State,
    /// The database's process, when it was last looked for.
    pub(super) running: Option<ProcessIdentity>,
    /// The node still serves, so helper jobs run at background priority.
    pub(super) is_rehearsal: bool,
    /// This step verifies the data after a start.
    pub(super) is_comparison: bool,
    /// A count does not wait for a database that hangs, because its rollback needs the lock.
    pub(super) is_impatient: bool,
    /// See `Work::comparison_lead`.
    pub(super) count_not_before: Option<Instant>,
    pub(super) observations: Observations,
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
        let mut session = Self {
            protector,
            stored: state.clone(),
            state,
            running: None,
            is_rehearsal: false,
            is_comparison: false,
            is_impatient: false,
            count_not_before: None,
            observations: Observations::default(),
            _lock: lock,
        };
        session.publish();
        if let Err(why) = Box::pin(session.adopt_stop_export()).await {
            protector
                .memory
                .import_refusal
                .send_replace(Some(why.clone()));
            return Err(why);
        }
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

    /// Shares the stored state with the tasks that do not hold the lock.
    fn publish(&self) {
        let (memory, records) = (&self.protector.memory, &self.stored.records);
        memory.status.send_replace(records.status());
        memory.is_uncountable.send_replace(records.is_uncountable());
        memory.settings.send_replace(self.stored.settings.clone());
        // `carry` tracks the export of what the database holds only in memory. The background task
        // that imports it after a crash must not see it during a restart, where `verify` imports it.
        let carry = (records.restart().is_none() && !records.is_uncountable())
            .then(|| records.carry().clone());
        memory.carry.send_replace(carry);
        memory.crashes.publish(records);
        let next_expiry = records.next_expiry_unix_ms().unwrap_or(u64::MAX);
        memory.next_expiry.send_replace(next_expiry);
    }

    /// Returns where the data is, if that is known.
    pub(super) fn location(&self) -> Option<Location> {
        self.location_of(self.state.last_launch())
    }

    pub(super) fn location_of(&self, launch: Option<&Launch>) -> Option<Location> {
        let (protector, install) = (self.protector, &self.protector.install);
        let (configured, helper_dir) = (protector.data_dir.as_ref(), &protector.helper.directory);
        let binaries = install.shared().into_iter().chain([install.swap_path()]);
        Some(Location {
            binaries: binaries.map(PathBuf::from).collect(),
            ..Location::find(&protector.adapter, configured, launch, helper_dir)?
        })
    }

    /// Moves the store of copies that an earlier release left in the data directory.
    pub(super) async fn move_store(&self) {
        let Some(location) = self.location() else {
            return;
        };
        let path = location.path.clone();
        let is_inside = run_blocking(move || Store::open(&path).map(|it| it.is_in_data_dir()));
        // If the daemon's sandbox hides the directory of a database that has run, the helper checks.
        let has_run = self.state.last_launch().is_some();
        if is_inside.await.unwrap_or(has_run) {
            self.protector.helper.tidy_store(location);
        }
    }

    pub(super) fn known_location(&self) -> Result<Location, Unknown> {
        self.location()
            .ok_or_else(|| Unknown::unavailable("the data directory is unknown"))
    }

    pub(super) async fn file_job<T: DeserializeOwned>(&self, job: FileJob) -> Result<T, Unknown> {
        let location = self.known_location()?;
        self.protector.helper.run(Job::Files(location, job)).await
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
        // Trials reuse these settings. Those of an unverified process may be what is wrong with it,
        // so they never replace known ones.
        if !self.state.records.has_started() || self.state.launch_of(digest).is_none() {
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
        let began = Instant::now();
        let reading = spans::step("count", self.count_and_probe(sampling)).await?;
        self.observations.add_count(&reading, began.elapsed());
        Ok(reading)
    }

    async fn memory(&mut self) -> Result<MemoryState, Unknown> {
        self.memory_state().await
    }

    fn run(&self) -> Option<Run> {
        self.running.and_then(super::carry::run_of)
    }

    async fn has_saved_since(&mut self, unix_ms: u64) -> bool {
        self.find_save_since(unix_ms).await
    }

    async fn torn_models(&mut self, unix_ms: Range<u64>) -> Result<BTreeSet<String>, Unknown> {
        match self.protector.adapter.surveys_files() {
            true => self.file_job(FileJob::TornModels(unix_ms)).await,
            false => Ok(BTreeSet::new()),
        }
    }

    async fn has_secrets(&mut self) -> Result<bool, Unknown> {
        self.protector.adapter.as_aegis()?.has_secrets().await
    }

    async fn export(&mut self, mode: ExportMode) -> Result<Exported, Unknown> {
        spans::step("export", self.export_memory(mode)).await
    }

    async fn import(&mut self, parts: Export) -> Result<Export, Unknown> {
        spans::step("import", self.import_memory(parts)).await
    }

    async fn delete_export(&mut self) -> Result<(), Unknown> {
        self.remove_export().await
    }

    async fn unprotected(&mut self) -> Vec<Finding> {
        self.find_unprotected().await
    }

    async fn check_write_store(&mut self) -> Result<(), Unknown> {
        // Only a node that peers replicate to needs the listener.
        match self.watch_for_outages().await? {
            true => self.protector.helper.run(Job::ProbeListener).await,
            false => Ok(()),
        }
    }

    async fn try_fence(&mut self) -> Result<(), Unknown> {
        self.check_source().await
    }

    async fn shut_out_clients(&mut self) -> Result<(), Unknown> {
        spans::step("fence", self.hold_listener()).await
    }

    fn has_given_up(&self) -> bool {
        self.protector.has_given_up()
    }

    fn fence(&mut self) -> Option<Fence> {
        self.protector.control().fence()
    }

    async fn trial(&mut self, task: &DataTask, trial: &Trial) -> Result<TrialOutcome, Unknown> {
        let began = Instant::now();
        let outcome = spans::step("trial", self.run_trial(task, trial, None)).await?;
        self.observations
            .add_trial(task, trial, &outcome, began.elapsed());
        Ok(outcome)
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
        // The export comes from the live database, unless a trial is given as its source.
        let Some(trial) = source else {
            let job = Job::Convert {
                location: self.known_location()?,
                conversion: conversion.clone(),
                is_background: self.is_rehearsal,
            };
            let began = Instant::now();
            let exported = spans::step("convert", self.protector.helper.run(job)).await;
            self.observations.conversion = began.elapsed();
            return exported;
        };
        let mut outcome = self
            .run_trial(task, trial, Some(conversion.clone()))
            .await?;
        if let Some(model) = outcome.torn.take(&conversion.model) {
            return Err(Unknown::Torn { model });
        }
        outcome.reading().cloned().map_err(Unknown::unavailable)
    }

    async fn copies(&mut self) -> Result<Vec<CopyInfo>, Unknown> {
        let Some(location) = self.location() else {
            return Ok(Vec::new());
        };
        let Protector { helper, memory, .. } = self.protector;
        // `without_copies` caches the directory that was last found to have no copy. `save` and
        // `convert` clear it.
        let path = Some(location.path.clone());
        let is_known_empty = *memory.without_copies.borrow() == path;
        let mut copies = helper.list_copies(location, is_known_empty).await?;
        let empty_path = path.filter(|_| copies.is_empty());
        memory.without_copies.send_replace(empty_path);
        if self.protector.adapter.has_own_log() {
            // No rollback may plan to restore these. An operator can still list and delete them.
            copies.retain(|copy| copy.kind != CopyKind::WholeDirectory);
        }
        Ok(copies)
    }

    async fn check_room(&mut self, copies: u64) -> Result<(), Unknown> {
        spans::step("check_room", self.file_job(FileJob::CheckRoom { copies })).await
    }

    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), Unknown> {
        self.protector.memory.without_copies.send_replace(None);
        let (id, binary) = (id.clone(), Some(binary));
        spans::step("copy", self.file_job(FileJob::Save { id, kind, binary })).await
    }

    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, Unknown> {
        self.file_job(FileJob::Changes(copy.clone())).await
    }

    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, Unknown> {
        let Some(scope) = Scope::of(&self.protector.adapter) else {
            return Ok(OtherFiles::new());
        };
        let (path, source) = (self.known_location()?.path, files.clone());
        // Most directories have no such file, and seeing that needs no root helper.
        let has_none = run_blocking(move || match source {
            Files::Live => scope.is_absent_from(&path),
            Files::Copy(copy) => Store::open(&path).is_ok_and(|store| {
                let saved = store.files_of(&copy);
                saved.is_ok_and(|it| scope.is_absent_from(&it.directory))
            }),
        });
        match has_none.await {
            true => Ok(OtherFiles::new()),
            false => self.file_job(FileJob::OtherFiles(files.clone())).await,
        }
    }

    fn allows_restore(&self, copy: &CopyId) -> bool {
        let has_own_log = self.protector.adapter.has_own_log();
        if has_own_log {
            tracing::warn!(%copy, "skipped a restore, because the database has its own log");
        }
        !has_own_log
    }

    async fn restore(
        &mut self,
        copy: &CopyId,
        models: Option<&BTreeSet<String>>,
    ) -> Result<(), Unknown> {
        // The start lock keeps a process manager from starting the database on half-restored files.
        // It stays until this host next starts a binary.
        let install = self.protector.install.clone();
        run_blocking(move || start_lock::lock(&install)).await?;
        let (copy, models) = (copy.clone(), models.cloned());
        spans::step("restore", self.file_job(FileJob::Restore { copy, models })).await
    }

    async fn delete(&mut self, copy: &CopyId) -> Result<(), Unknown> {
        spans::step("delete_copy", self.file_job(FileJob::Delete(copy.clone()))).await
    }
}
