//! Performs the I/O of the data checks on this machine, by implementing the `node` crate's
//! `DataHost`. That trait documents each method.
//!
//! The data checks keep a restart of the database from losing records. The `node` crate's data
//! procedure decides what to do, and a `Session` carries out one step of it, such as the check
//! before a stop. A session holds the state file's lock, so steps never overlap.
//!
//! - The *helper* is a separate privileged process that works on the database's files.
//! - A *model* is a kind of data, such as `sql`. The `vault` model holds the secrets.
//! - A *copy* is a saved state of the data directory.
//! - A *trial* runs database binaries on a scratch copy of the data. A *rehearsal* is the step that
//!   runs trials before an update, while the node still serves.
//! - A *fence* is a period in which the host shuts out all clients.
//! - A database *has its own log* if it replicates through a log, as etcd does, and reports when it has
//!   caught up. Its files are never restored.
//!
//! The main methods that change files are:
//!
//! | Method | What it writes | Safeguard |
//! |---|---|---|
//! | `store`, `observe_process` | The state file | Other tasks see a change only once it is on disk |
//! | `save`, `convert` | A new copy | The live files are only read |
//! | `export`, `delete_export` | The file of exported secrets | The secrets are encrypted |
//! | `trial` | A scratch copy | The binaries run in a sandbox |
//! | `restore` | The live files | The database is first kept from starting |
//! | `delete` | Removes a copy | Only the data procedure chooses the copy |
//!
//! `restore` and `delete` destroy files, and do not check whether that is safe. The data procedure calls
//! `restore` only while the database is stopped, and only once a copy holds the live files that the restore
//! will overwrite.

use std::collections::BTreeSet;
use std::ops::Range;

use aegis_updates_host_database::CopyStore;
use aegis_updates_host_os::{MutexExt as _, run_blocking, start_lock, step_span, unix_ms};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::ExitFiles;
use aegis_updates_model::data::carry::{Export, ExportMode, Exported, MemoryState, Run};
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::Fence;
use aegis_updates_model::data::layout::{Layout, Storage};
use aegis_updates_model::data::other_files::OtherFiles;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::trial::{Conversion, Files, Trial, TrialOutcome};
use aegis_updates_node::data::host::{DataHost, Process, Sampling};
use aegis_updates_node::data::level_tables::TableCounts;
use aegis_updates_node::data::records::Records;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::Protector;
use super::rehearsal::Observations;
use super::rows;
use super::runs::run_of;
use super::secrets::{is_witnessed, memory_in};
use super::site::Site;
use super::state_file::StateGuard;
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};
use crate::helper::other_files::Scope;

/// One step of the data checks.
pub(super) struct Session<'a> {
    /// The long-lived components of the data checks.
    pub(super) protector: &'a Protector,
    /// This host's configuration, and its handles to the database and the helper.
    pub(super) site: &'a Site,
    pub(super) state: StateGuard<'a>,
    /// This step is a rehearsal. The node still serves, so helper jobs run at background priority.
    pub(super) is_rehearsal: bool,
    /// This step is a background check outside a rehearsal, so its trials run at background priority too.
    pub(super) is_background: bool,
    /// This step is the *comparison*: the check after a start that the database still has its records.
    pub(super) is_comparison: bool,
    /// If set, a count gives up early when the database hangs. Background checks set it, because a count
    /// that waits would keep the state file's lock, and so delay the rollback of the hung database.
    pub(super) is_impatient: bool,
    /// The comparison can begin early, while the restarted database is still being probed for health. It
    /// then only lists the data files, and counts no record before this time. See `Work::comparison_lead`.
    pub(super) count_not_before: Option<Instant>,
    /// The results and durations of this step's counts and trials.
    pub(super) observations: Observations,
}

impl<'a> Session<'a> {
    /// Waits for the running step to end, and begins a session. If systemd has stopped the database outside
    /// a plan, the secrets were exported to a separate file, and this method also moves them into the
    /// daemon's state.
    pub(crate) async fn begin(protector: &'a Protector) -> Result<Self, DataError> {
        Self::adopting(protector, protector.state_file.lock().await?).await
    }

    /// Like `begin`, but returns `None` while another step is running.
    pub(crate) async fn try_begin(protector: &'a Protector) -> Result<Option<Self>, DataError> {
        match protector.state_file.try_lock().await? {
            Some(state) => Self::adopting(protector, state).await.map(Some),
            None => Ok(None),
        }
    }

    /// Begins a session, after moving any secrets that were exported at a shutdown into `state`.
    async fn adopting(
        protector: &'a Protector,
        mut state: StateGuard<'a>,
    ) -> Result<Self, DataError> {
        Box::pin(protector.secrets.adopt_stop_export(&mut state)).await?;
        Ok(Self::new(protector, state))
    }

    /// Returns a session without taking over exported secrets, for a caller that must change nothing.
    pub(crate) fn new(protector: &'a Protector, state: StateGuard<'a>) -> Self {
        Self {
            protector,
            site: &protector.site,
            state,
            is_rehearsal: false,
            is_background: false,
            is_comparison: false,
            is_impatient: false,
            count_not_before: None,
            observations: Observations::default(),
        }
    }

    pub(super) fn known_location(&self) -> Result<Location, DataError> {
        self.state
            .location()
            .ok_or_else(|| DataError::unavailable("the data directory is unknown"))
    }

    /// Has the helper run a job on the database's data directory.
    pub(super) async fn file_job<T: DeserializeOwned>(&self, job: FileJob) -> Result<T, DataError> {
        let location = self.known_location()?;
        self.site.helper.run(Job::Files(location, job)).await
    }
}

impl DataHost for Session<'_> {
    fn unix_ms(&self) -> u64 {
        unix_ms()
    }

    async fn load(&mut self) -> Result<Records, DataError> {
        Ok(self.state.stored().records.clone())
    }

    async fn store(&mut self, records: &Records) -> Result<(), DataError> {
        self.state.records = records.clone();
        self.state.persist().await
    }

    async fn observe_process(&mut self) -> Result<Process, DataError> {
        self.state.observe_process().await
    }

    fn layout(&self) -> Layout {
        let adapter = &self.site.adapter;
        let is_in_memory =
            adapter.is_in_memory_without_data_dir() && self.state.last_launch().is_some();
        Layout {
            storage: match self.state.location() {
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
        // The latest count got no response and the database is still unresponsive, so return "unknown"
        // instead of waiting for another timeout.
        if self.protector.silence.ignores_counts() {
            return None;
        }
        self.site.adapter.is_countable().await
    }

    async fn count(&mut self, sampling: Sampling) -> Result<Reading, DataError> {
        let began = Instant::now();
        let reading = step_span("count", self.count_and_probe(sampling)).await?;
        self.observations.add_count(&reading, began.elapsed());
        Ok(reading)
    }

    async fn memory(&mut self) -> Result<MemoryState, DataError> {
        let run = self.run();
        let Some(location) = self.state.location() else {
            return Ok(MemoryState::without_files(run));
        };
        if let Ok(memory) = memory_in(&location.path, run) {
            return Ok(memory);
        }
        // The daemon's sandbox hides the directory, so the helper must inspect the vault's file. Aegis
        // rewrites that file at each change of a secret. If the file was emptied before this daemon started
        // (`is_witnessed` is false), the daemon cannot tell which database process emptied it, and ignores
        // that time.
        let survey = self.survey().await?.unwrap_or_default();
        Ok(MemoryState {
            run,
            written_unix_ms: survey.vault_written_unix_ms,
            emptied_unix_ms: survey.vault_emptied_unix_ms.filter(is_witnessed),
        })
    }

    fn run(&self) -> Option<Run> {
        self.state.running().and_then(run_of)
    }

    async fn has_saved_since(&mut self, unix_ms: u64) -> bool {
        self.find_save_since(unix_ms).await
    }

    async fn exit_files(&mut self, unix_ms: Range<u64>) -> Result<ExitFiles, DataError> {
        self.find_exit_files(unix_ms).await
    }

    fn has_crashed(&self) -> Option<bool> {
        let exit = *self.protector.last_exit.locked();
        // `exit` is the last exit of the database that the host's ledger records, and `successor` is the
        // process that ran next. If that is not the process that runs now, the ledger has yet to record a
        // later exit, so the result is unknown.
        let is_current = exit.successor.map(|it| it.pid) == self.state.running().map(|it| it.pid);
        is_current.then(|| exit.may_be_crash(self.state.was_daemon_stopped))
    }

    async fn has_secrets(&mut self) -> Result<bool, DataError> {
        self.site.adapter.as_aegis()?.has_secrets().await
    }

    async fn export(&mut self, mode: ExportMode) -> Result<Exported, DataError> {
        step_span("export", self.protector.secrets.export(&self.state, mode)).await
    }

    async fn import(&mut self, parts: Export) -> Result<Export, DataError> {
        step_span("import", self.protector.secrets.import(&self.state, parts)).await
    }

    async fn delete_export(&mut self) -> Result<(), DataError> {
        self.protector.secrets.delete_export().await
    }

    async fn unprotected(&mut self) -> Vec<Finding> {
        self.find_unprotected().await
    }

    async fn table_counts(&mut self, sampling: Sampling) -> Result<Option<TableCounts>, DataError> {
        rows::table_counts(self.site, self.state.last_launch(), sampling).await
    }

    async fn moves_clients(&mut self) -> bool {
        // Returns whether a drain would send clients to another node and leave their writes stranded
        // there. That is known only if all of these hold:
        // - A load balancer polls this daemon's HAProxy agent check. Requests for `/ready` may come from
        //   a monitor, and an operator's drain hook may do anything, so neither proves a balancer.
        // - The node is not failing. The clients of a failing node have already moved.
        // - What the clients write on the other node would not be replicated back.
        !self.site.readiness.agent_check_clients().is_empty()
            && !self.protector.is_failing()
            && self.site.strands_writes().await
    }

    async fn check_write_store(&mut self) -> Result<(), DataError> {
        // The *listener* is the process that stores the writes that peers replicate while the database is
        // down. `watch_for_outages` returns `Some` if peers replicate to this node. Only then is a listener
        // needed, and `ProbeListener` tests whether this host can run one.
        let standby = &self.protector.standby;
        match standby.watch_for_outages(&mut self.state).await? {
            Some(_) => self.site.helper.run(Job::ProbeListener).await,
            None => Ok(()),
        }
    }

    async fn try_fence(&mut self) -> Result<(), DataError> {
        self.protector.fence.check_source().await
    }

    async fn shut_out_clients(&mut self) -> Result<(), DataError> {
        step_span("fence", self.protector.fence.hold(&mut self.state)).await
    }

    fn has_given_up(&self) -> bool {
        self.protector.fence.has_given_up()
    }

    fn fence(&mut self) -> Option<Fence> {
        self.site.control().fence()
    }

    async fn trial(&mut self, task: &DataTask, trial: &Trial) -> Result<TrialOutcome, DataError> {
        let began = Instant::now();
        let outcome = step_span("trial", self.run_trial(task, trial, None)).await?;
        self.observations
            .add_trial(task, trial, &outcome, began.elapsed());
        Ok(outcome)
    }

    async fn convert(
        &mut self,
        task: &DataTask,
        conversion: &Conversion,
        source: Option<&Trial>,
    ) -> Result<Reading, DataError> {
        tracing::info!(
            model = conversion.model,
            "converting data for the previous binary"
        );
        // This call adds a copy, so clear the cached fact that there are none (see `copies`).
        self.protector.copy_upkeep.record_empty(None);
        // The data to convert comes from the live database, unless a trial is given as its source.
        let Some(trial) = source else {
            let job = Job::Convert {
                location: self.known_location()?,
                conversion: conversion.clone(),
                is_background: self.is_rehearsal,
            };
            let began = Instant::now();
            let exported = step_span("convert", self.site.helper.run(job)).await;
            self.observations.conversion = began.elapsed();
            return exported;
        };
        let mut outcome = self
            .run_trial(task, trial, Some(conversion.clone()))
            .await?;
        // The live database wrote this model's files while they were being copied for the trial. The
        // scratch copy may be inconsistent (*torn*), so the result is unreliable.
        if let Some(model) = outcome.torn.take(&conversion.model) {
            return Err(DataError::Torn { model });
        }
        outcome.reading().cloned().map_err(DataError::unavailable)
    }

    async fn copies(&mut self) -> Result<Vec<CopyInfo>, DataError> {
        let Some(location) = self.state.location() else {
            return Ok(Vec::new());
        };
        let upkeep = &self.protector.copy_upkeep;
        let path = location.path.clone();
        // Remembering that there are no copies saves starting the helper to list them.
        let is_known_empty = upkeep.is_known_empty(&path);
        let mut copies = self
            .site
            .helper
            .list_copies(location, is_known_empty)
            .await?;
        upkeep.record_empty(copies.is_empty().then_some(path));
        if self.site.adapter.has_own_log() {
            // This database's files are never restored, so hide its whole-directory copies from the
            // data procedure. An operator can still list and delete them.
            copies.retain(|copy| copy.kind != CopyKind::WholeDirectory);
        }
        Ok(copies)
    }

    async fn check_room(&mut self, copies: u64) -> Result<(), DataError> {
        step_span("check_room", self.file_job(FileJob::CheckRoom { copies })).await
    }

    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), DataError> {
        // This call adds a copy, so clear the cached fact that there are none (see `copies`).
        self.protector.copy_upkeep.record_empty(None);
        let (id, binary) = (id.clone(), Some(binary));
        step_span("copy", self.file_job(FileJob::Save { id, kind, binary })).await
    }

    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, DataError> {
        self.file_job(FileJob::Changes(copy.clone())).await
    }

    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, DataError> {
        // *Other files* are the files in the data directory that belong to no known model.
        let Some(scope) = Scope::of(&self.site.adapter) else {
            return Ok(OtherFiles::new());
        };
        let (path, source) = (self.known_location()?.path, files.clone());
        // Most data directories have no other files, and the daemon can see that without the helper.
        let has_none = run_blocking(move || match source {
            Files::Live => scope.is_absent_from(&path),
            Files::Copy(copy) => CopyStore::open(&path).is_ok_and(|store| {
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
        let has_own_log = self.site.adapter.has_own_log();
        if has_own_log {
            tracing::warn!(%copy, "skipped a restore, because the database has its own log");
        }
        !has_own_log
    }

    async fn restore(
        &mut self,
        copy: &CopyId,
        models: Option<&BTreeSet<String>>,
    ) -> Result<(), DataError> {
        // The start lock removes the binary's execute permission, which keeps a process manager from
        // starting the database on half-restored files. It stays until this host next starts a binary.
        let install = self.site.install.clone();
        run_blocking(move || start_lock::lock(&install)).await?;
        let (copy, models) = (copy.clone(), models.cloned());
        step_span("restore", self.file_job(FileJob::Restore { copy, models })).await
    }

    async fn delete(&mut self, copy: &CopyId) -> Result<(), DataError> {
        step_span("delete_copy", self.file_job(FileJob::Delete(copy.clone()))).await
    }
}
