//! The operations that the data checks need from a host. The daemon implements them with real files and
//! processes, and the simulation implements them in memory. The terms are:
//!
//! - A *model* is a kind of data, such as SQL. A `Reading` has the record counts of each model.
//! - A *copy* is a saved copy of the data directory. A *trial* runs binaries in a sandbox, on a scratch
//!   copy.
//! - A *run* is the lifetime of one database process. A *save* is that process writing its data to its
//!   files.
//! - The *export* is a file that carries the secrets and some settings across a restart, because the
//!   database holds them only in memory.
//! - The *fence* is the set of firewall rules that shuts clients out during a restart.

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
    /// Lets requests in flight finish. Unless clients are shut out, it also counts twice and fills in
    /// `Reading::changing`.
    Settled,
    /// Waits until the database has had a complete regular save. Counts several times meanwhile, to
    /// fill in `Reading::changing`.
    AfterSave,
}

/// A host on which the data checks run. Any operation may fail or be interrupted at any point, and is
/// safe to repeat.
#[expect(async_fn_in_trait, reason = "callers use concrete hosts")]
pub trait DataHost {
    fn unix_ms(&self) -> u64;

    /// Reads `Records`, the state that the data checks keep on this host.
    async fn load(&mut self) -> Result<Records, DataError>;

    /// Replaces that state atomically and durably.
    async fn store(&mut self, records: &Records) -> Result<(), DataError>;

    /// Finds the database's process, which the following calls then refer to.
    async fn observe_process(&mut self) -> Result<Process, DataError>;

    /// Describes how the database that `observe_process` last found stores its models.
    fn layout(&self) -> Layout;

    /// Whether the database can count its data, or `None` if it does not respond.
    async fn is_countable(&mut self) -> Option<bool>;

    /// Counts the live database.
    async fn count(&mut self, sampling: Sampling) -> Result<Reading, DataError>;

    /// Returns what the files reveal about secrets in the memory of the process that `observe_process`
    /// last found.
    async fn memory(&mut self) -> Result<MemoryState, DataError>;

    /// Identifies the process that `observe_process` last found.
    fn run(&self) -> Option<Run>;

    /// Whether the stopped database has completed a save since this time. If a database's files do not
    /// show when it saved, it is assumed to have saved when it was asked to stop.
    async fn has_saved_since(&mut self, unix_ms: u64) -> bool;

    /// Examines the files that an exited run wrote during this period. Returns for which models those
    /// files are valid or cut off, and for which the next run has replaced them since.
    async fn exit_files(&mut self, unix_ms: Range<u64>) -> Result<ExitFiles, DataError>;

    /// Whether the last run that ended has crashed, according to the ledger's record of runs.
    /// `None` until that record has caught up with what `observe_process` last found.
    fn has_crashed(&self) -> Option<bool>;

    /// Whether the running database holds any secrets.
    async fn has_secrets(&mut self) -> Result<bool, DataError>;

    /// Writes the export from the running database, atomically and durably.
    async fn export(&mut self, mode: ExportMode) -> Result<Exported, DataError>;

    /// Imports these `parts` of the export (secrets, settings or both), as far as the running database
    /// lacks them. Returns the parts that the database now has, which are fewer if the export is damaged
    /// or the database refuses the settings.
    async fn import(&mut self, parts: Export) -> Result<Export, DataError>;

    async fn delete_export(&mut self) -> Result<(), DataError>;

    /// Returns a note for the operator about each kind of data that the database is known to hold, and
    /// that the checks do not cover.
    async fn unprotected(&mut self) -> Vec<Finding>;

    /// Whether a drain is known to move the node's clients to a node that lacks their data.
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

    /// Fails if peers replicate to this node and the host could not store their writes.
    async fn check_write_store(&mut self) -> Result<(), DataError>;

    /// Fails if the daemon is known to be unable to reach the database behind a fence.
    async fn try_fence(&mut self) -> Result<(), DataError>;

    /// Starts to store replicated writes and, if the host can, to refuse clients. Fails only if
    /// replicated writes would be missed.
    async fn shut_out_clients(&mut self) -> Result<(), DataError>;

    /// Whether the restart has failed, and no further attempt is in progress.
    fn has_given_up(&self) -> bool;

    /// Returns the current fence, or `None` if clients can reach the database.
    fn fence(&mut self) -> Option<Fence>;

    async fn trial(&mut self, task: &DataTask, trial: &Trial) -> Result<TrialOutcome, DataError>;

    /// Converts one model into a form that an older binary reads, and stores the result as a new copy.
    /// The records come from the live database or, if `source` is set, from the database that this trial
    /// starts. Returns the counts of the converted records.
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

    /// Makes a copy of the stopped database's files, unless a copy with this ID exists.
    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), DataError>;

    /// Returns the models whose live files differ from the copy's. The files that belong to no known
    /// model count as the model `OTHER_FILES`.
    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, DataError>;

    /// Lists the files that belong to no known model. The list is empty for a database whose files the
    /// checks do not examine.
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
