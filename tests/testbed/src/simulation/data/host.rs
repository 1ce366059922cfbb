//! The model host on which the product's data checks run. In the fault phase each operation may
//! fail, and the daemon may be killed at any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::ExitFiles;
use aegis_updates_model::data::carry::{Export, ExportMode, Exported, MemoryState, Run};
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::Fence;
use aegis_updates_model::data::layout::{Layout, Storage};
use aegis_updates_model::data::other_files::{OtherFiles, PATH_PREFIX};
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::trial::{Conversion, Files, Trial, TrialOutcome};
use aegis_updates_node::data::fence::Terms;
use aegis_updates_node::data::host::{DataHost, Process, Sampling};
use aegis_updates_node::data::records::Records;

use super::audit::StepFacts;
use super::backup::Backups;
use super::config::DataConfig;
use super::database::{
    CONVERTED_MODEL, Content, Directory, FILES, File, Rows, SERIES, STORED_MODELS, VAULT, Write,
};
use super::listener::{Listener, Obstacle};
use super::other_files::{LOG, LOGGED_MODEL, WIDGET_MODEL, describe, rows_of};
use super::quirks::{Quirk, Unsaved};
use super::rules::Promises;
use crate::simulation::random::Random;
use crate::simulation::world::host::Host;
use crate::simulation::world::settings::HostSettings;

/// Everything about one host's data.
#[derive(Debug, Clone, Default)]
pub struct Data {
    pub files: Directory,
    /// What the newest process holds.
    pub memory: Content,
    pub copies: BTreeMap<CopyId, SavedCopy>,
    pub records: Records,
    /// The exported secrets.
    pub export: Rows,
    /// Advances at each start and each write to the vault, and stands for the time of both.
    pub vault_clock: u64,
    pub started_at: u64,
    /// `None` while the vault's file is empty.
    pub vault_written_at: Option<u64>,
    /// Set while the file holds a vault without secrets.
    pub vault_emptied_at: Option<u64>,
    pub listener: Listener,
    pub fence: Option<Fence>,
    pub stalled_until_ms: u64,
    pub login_refused_until_ms: u64,
    pub disk_full_until_ms: u64,
    pub unsaved: Option<Unsaved>,
    /// The widgets that clients have added since the start.
    pub unsaved_widgets: Rows,
    /// The points with lower keys have expired.
    pub expired_points: u64,
    /// The model from which a running request is about to delete a record.
    pub running_delete: Option<&'static str>,
    /// The daemon is killed after this many further operations.
    pub operations_left: Option<u64>,
    /// A verification has found data missing, at any time in the run.
    pub has_failed_verification: bool,
    /// The database has its own replication log, and so allows no restore.
    pub has_own_log: bool,
    /// The database has no data directory, so `files` ends with its process.
    pub is_in_memory: bool,
    /// When a stop last ended with its save.
    pub saved_at_ms: Option<u64>,
    /// The models whose file a crash has left empty. The next start overwrites that evidence.
    pub torn: BTreeSet<&'static str>,
    /// The models whose file was torn at any time in the run.
    pub ever_torn: BTreeSet<&'static str>,
    /// The target of the newest protected task, if that is a rollback.
    pub protected_rollback: Option<Digest>,
    /// The situations that the world has not yet added to its coverage.
    pub situations: BTreeSet<&'static str>,
    pub step: StepFacts,
    pub promises: Promises,
    pub settings: HostSettings,
    pub backups: Backups,
}

#[derive(Debug, Clone)]
pub struct SavedCopy {
    pub info: CopyInfo,
    pub files: Directory,
    /// What clients had been promised when it was made.
    pub acknowledged: Content,
}

impl Data {
    /// Returns a database with a few records in every stored model.
    pub fn filled() -> Self {
        let rows: Rows = (0..4).map(|key| (key, key)).collect();
        let file = File {
            format: 0,
            rows: rows.clone(),
        };
        let content = STORED_MODELS.map(|model| (model, rows.clone()));
        Self {
            files: STORED_MODELS.map(|model| (model, file.clone())).into(),
            promises: Promises::new(content.into()),
            ..Self::default()
        }
    }

    /// Empties a model's file, as a crash during its rewrite does.
    pub fn tear(&mut self, model: &'static str) {
        self.files.insert(model, File::default());
        self.promises.acknowledged.insert(model, Rows::new());
        self.torn.insert(model);
        self.ever_torn.insert(model);
    }

    /// Records a change to the vault in its file.
    pub fn touch_vault(&mut self) {
        self.vault_clock += 1;
        self.vault_written_at = (!self.memory[VAULT].is_empty()).then_some(self.vault_clock);
        self.vault_emptied_at = self.memory[VAULT].is_empty().then_some(self.vault_clock);
    }
}

/// One host for the duration of one effect, or of one client request.
pub struct ModelHost<'a> {
    pub host: &'a mut Host,
    pub config: &'a DataConfig,
    pub random: &'a mut Random,
    pub now_ms: u64,
    pub has_faults: bool,
    /// The daemon was killed during this effect, so nothing more happens.
    pub is_killed: bool,
}

/// Runs a step of the data checks. The model never waits, so one poll completes it.
pub fn complete<T>(step: impl Future<Output = T>) -> T {
    match pin!(step).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the model host never waits"),
    }
}

impl ModelHost<'_> {
    /// Lets a client send a write, if one can reach the database.
    pub fn serve_client(&mut self) {
        let is_direct = !self.host.serves(self.now_ms);
        let is_reachable =
            !is_direct || self.config.has_direct_clients && self.host.is_healthy(self.now_ms);
        if !is_reachable || self.host.data.fence.is_some() {
            return;
        }
        let model = match self.random.between(0, 9) {
            9 if self.config.uses_vault => VAULT,
            drawn => STORED_MODELS[drawn as usize % STORED_MODELS.len()],
        };
        let write = Write::draw(self.random, &self.host.data.memory[model]);
        self.host.data.step.written.insert(model);
        self.write(model, write, is_direct);
        if !is_direct {
            self.serve_unusual_client();
            self.serve_widget_client();
        }
    }

    /// Applies and acknowledges a write, if the database runs.
    pub fn write(&mut self, model: &'static str, write: Write, is_direct: bool) {
        let Some(process) = &self.host.model.running else {
            return;
        };
        let data = &mut self.host.data;
        let rows = data.memory.entry(model).or_default();
        write.apply(rows);
        let conduct = self.config.conduct_of(process.digest);
        conduct.write(&mut data.files, model, write, rows);
        data.promises.acknowledge(model, write, is_direct);
        data.settings.has_writes |= data.settings.is_in_effect;
        if model == VAULT {
            data.touch_vault();
        }
    }

    /// Begins an operation, during which a client may write. It may fail, or kill the daemon.
    fn operate(&mut self) -> Result<(), DataError> {
        if self.random.percent(10) {
            self.serve_client();
        }
        if self.has_faults && self.draws(Quirk::LapsingFence, 10) {
            self.host.data.fence = None;
        }
        if let Some(left) = &mut self.host.data.operations_left {
            self.is_killed |= *left == 0;
            *left = left.saturating_sub(1);
        }
        self.is_killed |= self.has_faults && self.random.between(0, 199) == 0;
        if self.is_killed || self.has_faults && self.random.percent(1) {
            return Err(DataError::failed("the helper was killed"));
        }
        Ok(())
    }

    /// Like `operate`, for an operation that needs disk space.
    pub(super) fn allocate(&mut self) -> Result<(), DataError> {
        self.operate()?;
        if self.now_ms < self.host.data.disk_full_until_ms {
            let detail = "no space left on device".to_owned();
            return Err(DataError::DiskFull { detail });
        }
        Ok(())
    }

    fn copy(&self, id: &CopyId) -> Result<&SavedCopy, DataError> {
        let copy = self.host.data.copies.get(id);
        copy.ok_or_else(|| DataError::failed(format!("there is no copy {id}")))
    }

    fn scratch_copy(&self, files: &Files) -> Result<Directory, DataError> {
        Ok(match files {
            Files::Live => self.host.data.files.clone(),
            Files::Copy(id) => self.copy(id)?.files.clone(),
        })
    }

    fn count_once(&mut self) -> Result<Reading, DataError> {
        self.operate()?;
        let (data, detail) = (&self.host.data, String::new());
        match &self.host.model.running {
            None => Err(DataError::NoResponse { detail }),
            Some(_) if self.now_ms < data.stalled_until_ms => Err(DataError::NoResponse { detail }),
            Some(_)
                if data.meets(Obstacle::CountsFail) || data.meets(Obstacle::BlockedAfterStop) =>
            {
                Err(DataError::NoResponse { detail })
            }
            Some(process) if !process.is_healthy(self.now_ms) => {
                Err(DataError::Unhealthy { detail })
            }
            Some(_) if !self.config.is_countable => Err(DataError::NotCountable),
            Some(it) if self.config.conduct_of(it.digest).lacks_routes => {
                Err(DataError::NotCountable)
            }
            Some(_) if !self.config.has_login => Err(DataError::LoginRequired),
            Some(_) if self.now_ms < data.login_refused_until_ms => Err(DataError::LoginRefused),
            Some(process) => {
                let conduct = self.config.conduct_of(process.digest);
                let mut reading = conduct.count(&data.memory, &data.files, &BTreeSet::new());
                data.count_unsettled(&mut reading);
                self.count_widgets(
                    conduct,
                    &data.files,
                    data.unsaved_widgets.len(),
                    &mut reading,
                );
                self.count_points(&data.files.clone(), &mut reading);
                Ok(reading)
            }
        }
    }
}

fn names(models: &[&str]) -> BTreeSet<String> {
    models.iter().map(|&model| model.to_owned()).collect()
}

impl DataHost for ModelHost<'_> {
    fn unix_ms(&self) -> u64 {
        self.now_ms
    }

    async fn load(&mut self) -> Result<Records, DataError> {
        Ok(self.host.data.records.clone())
    }

    async fn store(&mut self, records: &Records) -> Result<(), DataError> {
        self.operate()?;
        self.host.data.records = records.clone();
        Ok(())
    }

    async fn observe_process(&mut self) -> Result<Process, DataError> {
        self.operate()?;
        let installed = Some(self.host.model.installed);
        let process = self.host.model.running.as_ref();
        Ok(process.map_or(Process::Stopped { installed }, |it| {
            Process::Running(it.digest)
        }))
    }

    fn layout(&self) -> Layout {
        let added = names(
            self.config
                .counts_widgets
                .then_some(WIDGET_MODEL)
                .as_slice(),
        );
        Layout {
            storage: match self.host.data.is_in_memory {
                true => Storage::Memory,
                false => Storage::Directory,
            },
            restorable: &(&names(&STORED_MODELS) | &names(&[SERIES])) | &added,
            in_other_files: added,
            in_memory: names(&[VAULT]),
            hashable: names(&STORED_MODELS),
            convertible: names(&[CONVERTED_MODEL]),
            saves_regularly: true,
        }
    }

    async fn is_countable(&mut self) -> Option<bool> {
        self.host
            .is_healthy(self.now_ms)
            .then_some(self.config.is_countable)
    }

    async fn count(&mut self, sampling: Sampling) -> Result<Reading, DataError> {
        let first = self.count_once()?;
        let data = &mut self.host.data;
        if sampling == Sampling::AfterSave {
            data.step.has_waited = true;
            self.save_memory();
        } else if sampling == Sampling::Once || data.fence.is_some() {
            data.step.is_counted = true;
            return Ok(first);
        }
        self.serve_client();
        let second = self.count_once();
        if second.is_err() {
            self.host
                .data
                .situations
                .insert("the second sample of a count fails");
        }
        let mut second = second?;
        self.host.data.step.is_counted = true;
        second.changing = first.differences(&second);
        Ok(second)
    }

    async fn memory(&mut self) -> Result<MemoryState, DataError> {
        self.operate()?;
        Ok(MemoryState {
            run: self.run(),
            written_unix_ms: self.host.data.vault_written_at,
            emptied_unix_ms: self.host.data.vault_emptied_at,
        })
    }

    fn run(&self) -> Option<Run> {
        let started_at = self.host.data.started_at;
        self.host.model.running.is_some().then_some(Run {
            id: (0, started_at),
            started_unix_ms: started_at,
            boot: None,
        })
    }

    async fn has_saved_since(&mut self, unix_ms: u64) -> bool {
        self.host.data.saved_at_ms >= Some(unix_ms)
    }

    async fn exit_files(&mut self, _: Range<u64>) -> Result<ExitFiles, DataError> {
        self.operate()?;
        let data = &self.host.data;
        let mut files = ExitFiles::default();
        for model in STORED_MODELS {
            let group = match (data.torn.contains(model), data.ever_torn.contains(model)) {
                (true, _) => &mut files.torn,
                (false, true) => &mut files.rewritten,
                (false, false) => &mut files.written,
            };
            group.insert(model.to_owned());
        }
        Ok(files)
    }

    fn has_crashed(&self) -> Option<bool> {
        Some(!self.host.crashes.is_empty())
    }

    async fn has_secrets(&mut self) -> Result<bool, DataError> {
        Ok(self.count_once()?.has_records(VAULT))
    }

    async fn export(&mut self, mode: ExportMode) -> Result<Exported, DataError> {
        if !self.config.can_export {
            return Err(DataError::unavailable("carrying is off"));
        }
        self.count_once()?;
        let data = &mut self.host.data;
        match mode {
            ExportMode::Probe => return Ok(Exported::default()),
            ExportMode::Replace => data.export.clear(),
            ExportMode::Merge => {}
        }
        data.export.extend(&data.memory[VAULT]);
        let mut exported = Exported::default();
        exported.export.secrets = data.export.len() as u64;
        self.operate().map(|()| exported)
    }

    async fn import(&mut self, parts: Export) -> Result<Export, DataError> {
        for (key, value) in self.host.data.export.clone() {
            self.count_once()?;
            let data = &mut self.host.data;
            data.memory
                .entry(VAULT)
                .or_default()
                .entry(key)
                .or_insert(value);
            data.touch_vault();
        }
        let secrets = self.host.data.export.len() as u64;
        Ok(Export { secrets, ..parts })
    }

    async fn import_archive(&mut self, copy: &CopyId) -> Result<(), DataError> {
        for (key, value) in self.copy(copy)?.acknowledged[VAULT].clone() {
            self.count_once()?;
            let data = &mut self.host.data;
            data.memory.entry(VAULT).or_default().insert(key, value);
            data.touch_vault();
        }
        Ok(())
    }

    async fn delete_export(&mut self) -> Result<(), DataError> {
        self.operate()?;
        self.host.data.export.clear();
        Ok(())
    }

    async fn unprotected(&mut self) -> Vec<Finding> {
        Vec::new()
    }

    async fn check_write_store(&mut self) -> Result<(), DataError> {
        self.operate()
    }

    async fn try_fence(&mut self) -> Result<(), DataError> {
        match self.host.data.listener.is_blocked() && self.host.model.running.is_some() {
            true => Err(DataError::unavailable("the firewall blocks the daemon")),
            false => Ok(()),
        }
    }

    async fn shut_out_clients(&mut self) -> Result<(), DataError> {
        self.operate()?;
        if self.config.can_refuse_clients {
            self.begin_long_request();
        }
        self.host.data.listener.has_stepped_aside = false;
        self.host
            .data
            .set_terms(self.config.can_refuse_clients.then_some(Terms::Everyone));
        Ok(())
    }

    fn has_given_up(&self) -> bool {
        self.host.data.listener.has_given_up
    }

    fn fence(&mut self) -> Option<Fence> {
        self.host.data.fence.clone()
    }

    async fn trial(&mut self, _: &DataTask, trial: &Trial) -> Result<TrialOutcome, DataError> {
        let allocated = self.allocate();
        self.host.data.step.has_last_trial_failed = allocated.is_err();
        allocated?;
        self.host.data.step.has_run_trial = true;
        if !self.config.is_countable {
            return Err(DataError::NotCountable);
        }
        let mut files = self.scratch_copy(&trial.files)?;
        let mut outcome = TrialOutcome::default();
        for &binary in &trial.binaries {
            let conduct = self.config.conduct_of(binary);
            if conduct.lacks_routes {
                return Err(DataError::NotCountable);
            }
            let content = conduct.start(&mut files, true);
            let mut reading = conduct.count(&content, &files, &trial.digests);
            self.count_points(&files, &mut reading);
            self.count_widgets(conduct, &files, 0, &mut reading);
            outcome.steps.push(Ok(reading));
            if trial.stops_last || outcome.steps.len() < trial.binaries.len() {
                conduct.stop(&mut files, Rows::new());
                outcome
                    .stops
                    .push(describe(self.config, &files, Some(conduct)));
            }
        }
        Ok(outcome)
    }

    async fn convert(
        &mut self,
        _: &DataTask,
        conversion: &Conversion,
        source: Option<&Trial>,
    ) -> Result<Reading, DataError> {
        self.allocate()?;
        if !self.config.can_convert {
            return Err(DataError::NotCountable);
        }
        let (conduct, content, files) = if let Some(trial) = source {
            let conduct = self.config.conduct_of(trial.binaries[0]);
            let mut files = self.scratch_copy(&trial.files)?;
            (conduct, conduct.start(&mut files, true), files)
        } else {
            self.count_once()?;
            (
                Default::default(),
                self.host.data.memory.clone(),
                self.host.data.files.clone(),
            )
        };
        let rows = content[CONVERTED_MODEL].clone();
        // The export includes the files that the database skips.
        let mut exported = files.clone();
        exported.retain(|name, _| FILES.contains(&(name, CONVERTED_MODEL)));
        exported.insert(CONVERTED_MODEL, File { format: 0, rows });
        let copy = SavedCopy {
            info: CopyInfo {
                id: conversion.copy.clone(),
                kind: CopyKind::Converted,
                binary: None,
                created_unix_ms: self.now_ms,
                bytes: 0,
            },
            files: exported,
            acknowledged: Content::new(),
        };
        self.host.data.copies.insert(conversion.copy.clone(), copy);
        self.operate()?;
        Ok(conduct.count(&content, &files, &names(&[CONVERTED_MODEL])))
    }

    async fn copies(&mut self) -> Result<Vec<CopyInfo>, DataError> {
        self.operate()?;
        let copies = self.host.data.copies.values();
        Ok(copies.map(|copy| copy.info.clone()).collect())
    }

    async fn check_room(&mut self, _: u64) -> Result<(), DataError> {
        self.allocate()
    }

    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), DataError> {
        if self.host.data.copies.contains_key(id) {
            return Ok(());
        }
        self.allocate()?;
        let data = &mut self.host.data;
        let copy = SavedCopy {
            info: CopyInfo {
                id: id.clone(),
                kind,
                binary: Some(binary),
                created_unix_ms: self.now_ms,
                bytes: 0,
            },
            files: data.files.clone(),
            acknowledged: data.promises.acknowledged.clone(),
        };
        data.copies.insert(id.clone(), copy);
        // The helper may be killed after it has finished.
        self.operate()
    }

    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, DataError> {
        self.operate()?;
        let (saved, live) = (&self.copy(copy)?.files, &self.host.data.files);
        let changed = self
            .config
            .files()
            .filter(|(name, _)| saved.get(name) != live.get(name));
        Ok(changed.map(|(_, model)| model.to_owned()).collect())
    }

    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, DataError> {
        if !self.config.conduct.values().any(|it| it.has_other_files()) {
            return Ok(OtherFiles::new());
        }
        self.operate()?;
        Ok(describe(self.config, &self.scratch_copy(files)?, None))
    }

    fn allows_restore(&self, _copy: &CopyId) -> bool {
        !self.host.data.has_own_log
    }

    async fn restore(
        &mut self,
        copy: &CopyId,
        models: Option<&BTreeSet<String>>,
    ) -> Result<(), DataError> {
        self.allocate()?;
        self.host.model.locked = true;
        let copy = self.copy(copy)?.clone();
        let is_running = self.host.model.running.is_some();
        self.host.data.promises.begin_restore(is_running);
        self.host.data.accept_logged_records();
        for (name, model) in self.config.files() {
            let selects = |it: &String| {
                it == model
                    || it
                        .strip_prefix(PATH_PREFIX)
                        .is_some_and(|path| name.starts_with(path))
            };
            if models.is_some_and(|models| !models.iter().any(selects)) {
                continue;
            }
            if STORED_MODELS.contains(&name) {
                self.operate()?;
            }
            let data = &mut self.host.data;
            data.check_restore(name, &copy);
            if models.is_some() {
                data.record_partial_restore(name, &copy);
            }
            data.files.remove(name);
            let file = copy.files.get(name);
            data.files.extend(file.map(|file| (name, file.clone())));
        }
        if models.is_none_or(|it| it.contains(LOGGED_MODEL)) {
            self.host.data.promises.restored_log = Some(rows_of(&copy.files, LOG));
        }
        let writer = copy.info.binary.map(|it| self.config.conduct_of(it));
        self.host
            .data
            .promises
            .end_restore(&copy, writer.unwrap_or_default());
        Ok(())
    }

    async fn delete(&mut self, copy: &CopyId) -> Result<(), DataError> {
        self.operate()?;
        self.host.data.delete_copy(copy);
        Ok(())
    }
}
