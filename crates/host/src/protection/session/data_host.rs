//! Implements the `node` crate's `DataHost` on this machine. The data procedure decides what to do, and calls
//! these methods for its I/O. The trait documents each of them.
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
use tokio::time::Instant;

use super::Session;
use crate::helper::Job;
use crate::helper::file_jobs::FileJob;
use crate::helper::other_files::Scope;
use crate::protection::rows;
use crate::protection::runs::run_of;
use crate::protection::secrets::{is_witnessed, memory_in};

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

    async fn import_archive(&mut self, copy: &CopyId) -> Result<(), DataError> {
        step_span("import", self.import_attachment(copy)).await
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
        // Only HAProxy's agent check proves that there is a load balancer. Requests for `/ready` may come
        // from a monitor, and an operator's drain hook may do anything.
        let has_balancer = !self.site.readiness.agent_check_clients().is_empty();
        // The clients of a failing node have already moved.
        has_balancer && !self.protector.is_failing() && self.site.strands_writes().await
    }

    async fn check_write_store(&mut self) -> Result<(), DataError> {
        // Only a node to which peers replicate needs a listener to store their writes.
        let standby = &self.protector.standby;
        let receives_writes = standby.watch_for_outages(&mut self.state).await?.is_some();
        if !receives_writes {
            return Ok(());
        }
        self.site.helper.run(Job::ProbeListener).await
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
        if let Files::Copy(copy) = &trial.files
            && copy.is_archive()
        {
            return step_span("trial", self.try_archive(task, trial, copy)).await;
        }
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
        self.protector.empty_store.invalidate();
        match source {
            Some(trial) => self.convert_in_trial(task, trial, conversion).await,
            None => self.convert_live_data(conversion).await,
        }
    }

    async fn copies(&mut self) -> Result<Vec<CopyInfo>, DataError> {
        self.list_copies().await
    }

    async fn check_room(&mut self, copies: u64) -> Result<(), DataError> {
        step_span("check_room", self.file_job(FileJob::CheckRoom { copies })).await
    }

    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), DataError> {
        self.protector.empty_store.invalidate();
        let job = FileJob::Save {
            id: id.clone(),
            kind,
            binary: Some(binary),
        };
        step_span("copy", self.file_job(job)).await
    }

    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, DataError> {
        self.file_job(FileJob::Changes(copy.clone())).await
    }

    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, DataError> {
        // *Other files* are the files in the data directory that belong to no known model.
        let Some(scope) = Scope::of(&self.site.adapter) else {
            return Ok(OtherFiles::new());
        };
        let path = self.known_location()?.path;
        let source = files.clone();
        // Most data directories have no other files, and the daemon can see that without the helper.
        let has_none = run_blocking(move || match source {
            Files::Live => scope.is_absent_from(&path),
            Files::Copy(copy) => CopyStore::open(&path).is_ok_and(|store| {
                let saved = store.files_of(&copy);
                saved.is_ok_and(|it| scope.is_absent_from(&it.directory))
            }),
        });
        if has_none.await {
            return Ok(OtherFiles::new());
        }
        self.file_job(FileJob::OtherFiles(files.clone())).await
    }

    fn allows_restore(&self, copy: &CopyId) -> bool {
        // A database that replicates through its own log, as etcd does, catches up from its peers.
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
        // The start lock keeps a process manager from starting the database on half-restored files. It
        // stays until this host next starts a binary.
        let install = self.site.install.clone();
        run_blocking(move || start_lock::lock(&install)).await?;
        let job = FileJob::Restore {
            copy: copy.clone(),
            models: models.cloned(),
        };
        step_span("restore", self.file_job(job)).await
    }

    async fn delete(&mut self, copy: &CopyId) -> Result<(), DataError> {
        step_span("delete_copy", self.file_job(FileJob::Delete(copy.clone()))).await
    }
}
