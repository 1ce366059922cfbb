//! The operations that the data checks need from a host. The daemon implements them with real files and
//! processes, and the simulation implements them in memory.
//!
//! The database holds its data in memory, and *saves* it to its files periodically and when it stops. It
//! may forget its secrets and some settings, so a file, the *export*, carries them across a restart.
//! *Peers* are the nodes that replicate their writes to this node. While its database is down, the host
//! stores those writes, and replays them later.

use std::collections::BTreeSet;
use std::ops::Range;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{
    Conversion, CopyId, CopyInfo, CopyKind, DataError, DataTask, ExitFiles, Export, ExportMode,
    Exported, Fence, Files, Finding, Layout, MemoryState, OtherFiles, Reading, Trial, TrialOutcome,
};

use crate::data::evidence::level_tables::TableCounts;
use crate::data::records::Records;

/// Whether the database is running. Each digest identifies a binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    Running(Digest),
    Stopped { installed: Option<Digest> },
}

/// How thoroughly the live database is counted. `Reading::changing` lists the tables and collections
/// whose counts differed between repeated counts, which shows that clients are writing to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sampling {
    Once,
    /// Lets requests in flight finish, and then counts. If clients can reach the database, it counts
    /// twice and fills in `Reading::changing`.
    Settled,
    /// Waits until the database has completed one of its periodic saves. Counts several times meanwhile,
    /// to fill in `Reading::changing`.
    AfterSave,
}

/// A host on which the data checks run. Any operation may fail or be interrupted at any point, and is
/// safe to repeat.
#[expect(async_fn_in_trait, reason = "callers use concrete hosts")]
pub trait DataHost {
    fn unix_ms(&self) -> u64;

    /// Reads `Records`, the progress and results that the data checks store on this host. They are
    /// not the records in the database.
    async fn load(&mut self) -> Result<Records, DataError>;

    /// Replaces the stored `Records` atomically and durably.
    async fn store(&mut self, records: &Records) -> Result<(), DataError>;

    /// Finds the database's process, which the following calls then refer to.
    async fn observe_process(&mut self) -> Result<Process, DataError>;

    /// Describes how the database that `observe_process` last found stores its models.
    fn layout(&self) -> Layout;

    /// Whether the running database lets the host count its records, or `None` if it does not respond.
    async fn is_countable(&mut self) -> Option<bool>;

    /// Counts the live database.
    async fn count(&mut self, sampling: Sampling) -> Result<Reading, DataError>;

    /// Returns the current run, and when Aegis last wrote its file of secrets, with or without secrets in
    /// it. Aegis writes that file at each change, so the time shows whether this run holds secrets,
    /// without a login to the database.
    async fn memory(&mut self) -> Result<MemoryState, DataError>;

    /// Identifies the process that `observe_process` last found.
    fn run(&self) -> Option<Run>;

    /// Whether the stopped database has completed a save since this time. If a database's files do not
    /// show when it saved, it is assumed to have saved when it was asked to stop.
    async fn has_saved_since(&mut self, unix_ms: u64) -> bool;

    /// Examines the data files after a run has exited. A file that was written during `unix_ms` belongs
    /// to that run, and a later one to the next run. Returns the models for which the exited run left a
    /// valid file, those for which it left an empty or cut-off file, and those whose files the next run
    /// has already replaced.
    async fn exit_files(&mut self, unix_ms: Range<u64>) -> Result<ExitFiles, DataError>;

    /// Whether the last run that ended has crashed. The host's ledger tracks the runs separately and can
    /// lag behind, so this returns `None` until the ledger agrees with what `observe_process` last found.
    fn has_crashed(&self) -> Option<bool>;

    /// Whether the running database holds any secrets.
    async fn has_secrets(&mut self) -> Result<bool, DataError>;

    /// Exports from the running database. `mode` selects whether to replace the export file, to add to
    /// it, or only to find out what could be exported. The file is written atomically and durably.
    async fn export(&mut self, mode: ExportMode) -> Result<Exported, DataError>;

    /// Imports `parts` of the export (secrets, settings or both), skipping what the running database
    /// already has. Returns the parts that the database now has. A part is missing from the result if the
    /// export is damaged, or if the database refuses the settings.
    async fn import(&mut self, parts: Export) -> Result<Export, DataError>;

    /// Writes the secrets and settings of an unpacked archive to the running database, over any with the
    /// same names. Fails unless the database then returns each secret.
    async fn import_archive(&mut self, copy: &CopyId) -> Result<(), DataError> {
        Err(DataError::missing_copy(copy))
    }

    async fn delete_export(&mut self) -> Result<(), DataError>;

    /// Returns a note for the operator about each kind of data that the database is known to hold, and
    /// that the checks do not cover.
    async fn unprotected(&mut self) -> Vec<Finding>;

    /// Whether a load balancer is known to send this node's clients, during a drain, to another node that
    /// lacks their data.
    async fn moves_clients(&mut self) -> bool {
        false
    }

    /// Counts the SQL tables here and on the peers. Returns `None` if no peer replicates to this node.
    async fn table_counts(
        &mut self,
        _sampling: Sampling,
    ) -> Result<Option<TableCounts>, DataError> {
        Ok(None)
    }

    /// Fails if the node has peers and the host would be unable to store their writes during a restart.
    async fn check_write_store(&mut self) -> Result<(), DataError>;

    /// Tests the fence before a restart. Fails if the fence is known to shut out the daemon too, which
    /// could then not count the data.
    async fn try_fence(&mut self) -> Result<(), DataError>;

    /// Starts to store the peers' writes and, if the host can, puts up the fence. Fails only if the
    /// peers' writes would be missed. A host that cannot put up the fence continues without it.
    async fn shut_out_clients(&mut self) -> Result<(), DataError>;

    /// Whether the current restart of the database has failed, and no retry or rollback is in progress.
    fn has_given_up(&self) -> bool;

    /// Returns the current fence, or `None` if clients can reach the database.
    fn fence(&mut self) -> Option<Fence>;

    /// Runs `trial` for the restart that `task` describes, and returns what each of its binaries counted.
    async fn trial(&mut self, task: &DataTask, trial: &Trial) -> Result<TrialOutcome, DataError>;

    /// Converts one model into a form that an older binary reads, and stores the result as a new copy.
    /// The records are read from the live database or, if `source` is set, from a database that runs in
    /// the trial `source`. Returns the counts of the converted records.
    async fn convert(
        &mut self,
        task: &DataTask,
        conversion: &Conversion,
        source: Option<&Trial>,
    ) -> Result<Reading, DataError>;

    /// Lists the copies on this host.
    async fn copies(&mut self) -> Result<Vec<CopyInfo>, DataError>;

    /// Fails unless this many further copies of the data fit.
    async fn check_room(&mut self, copies: u64) -> Result<(), DataError>;

    /// Makes a copy of the stopped database's files, unless a copy with this ID exists. This is the
    /// host's operation, and not the database's own save.
    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), DataError>;

    /// Returns the models whose live files differ from the copy's. The files that belong to no known
    /// model count as the model `OTHER_FILES`.
    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, DataError>;

    /// Lists the files that belong to no known model, in the data directory or in a copy, as `files`
    /// selects. The list is empty for a database whose files the checks do not examine.
    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, DataError>;

    /// Whether this copy may be restored. A database with its own consensus log, such as etcd, must not
    /// get older files: it would lack entries that it has acknowledged, and forget its votes.
    fn allows_restore(&self, _copy: &CopyId) -> bool {
        true
    }

    /// Makes the files of `models`, or all files if that is `None`, equal to the copy's. A name in
    /// `models` that begins with `PATH_PREFIX` is a file or directory, and not a model.
    ///
    /// From this call on, the process manager cannot start the database until the host itself starts a
    /// binary, so no binary runs on partly restored files.
    async fn restore(
        &mut self,
        copy: &CopyId,
        models: Option<&BTreeSet<String>>,
    ) -> Result<(), DataError>;

    async fn delete(&mut self, copy: &CopyId) -> Result<(), DataError>;
}
