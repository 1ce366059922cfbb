//! The operations that the data checks need from a host. The daemon implements them with real files
//! and processes, and the simulation with a model.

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    Running(Digest),
    Stopped { installed: Option<Digest> },
}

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

/// Any operation may fail or be interrupted at any point, and is safe to repeat.
#[expect(async_fn_in_trait, reason = "callers use concrete hosts")]
pub trait DataHost {
    fn unix_ms(&self) -> u64;

    async fn load(&mut self) -> Result<Records, DataError>;

    /// Replaces the records atomically and durably.
    async fn store(&mut self, records: &Records) -> Result<(), DataError>;

    /// Finds the database's process, which the following calls then refer to.
    async fn observe_process(&mut self) -> Result<Process, DataError>;

    /// Describes the database that `observe_process` last found.
    fn layout(&self) -> Layout;

    /// Whether the database can count its data, or `None` if it does not respond.
    async fn is_countable(&mut self) -> Option<bool>;

    /// Counts the live database.
    async fn count(&mut self, sampling: Sampling) -> Result<Reading, DataError>;

    /// Describes the memory of the database that `observe_process` last found.
    async fn memory(&mut self) -> Result<MemoryState, DataError>;

    /// Identifies the process that `observe_process` last found.
    fn run(&self) -> Option<Run>;

    /// Whether the stopped database has completed a save since this time. A database whose files do not
    /// show that is taken to save when it is asked to stop.
    async fn has_saved_since(&mut self, unix_ms: u64) -> bool;

    /// Returns what a run that has exited left in its files during this period, and which of them the
    /// next run has replaced since.
    async fn exit_files(&mut self, unix_ms: Range<u64>) -> Result<ExitFiles, DataError>;

    /// Whether the last run that ended has crashed, according to the ledger's record of runs.
    /// `None` until that record has caught up with what `observe_process` last found.
    fn has_crashed(&self) -> Option<bool>;

    async fn has_secrets(&mut self) -> Result<bool, DataError>;

    /// Stores what that process holds only in memory, atomically and durably.
    async fn export(&mut self, mode: ExportMode) -> Result<Exported, DataError>;

    /// Adds to that process what it lacks of these parts of the export. Returns the parts that it now
    /// has, which are fewer if the export is damaged or the process refuses the settings.
    async fn import(&mut self, parts: Export) -> Result<Export, DataError>;

    async fn delete_export(&mut self) -> Result<(), DataError>;

    /// Describes the data that the database has and the checks do not cover, as far as that is known.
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

    /// Exports a model from the live database, or from the one that `source` starts. Returns what was
    /// exported.
    async fn convert(
        &mut self,
        task: &DataTask,
        conversion: &Conversion,
        source: Option<&Trial>,
    ) -> Result<Reading, DataError>;

    async fn copies(&mut self) -> Result<Vec<CopyInfo>, DataError>;

    /// Fails unless this many further copies of the data fit.
    async fn check_room(&mut self, copies: u64) -> Result<(), DataError>;

    /// Copies the files of the stopped database, unless a copy with this ID exists.
    async fn save(&mut self, id: &CopyId, kind: CopyKind, binary: Digest) -> Result<(), DataError>;

    /// Returns the models whose live files differ from the copy's, including `OTHER_FILES`.
    async fn changed_models(&mut self, copy: &CopyId) -> Result<BTreeSet<String>, DataError>;

    /// Lists the files that no model explains. Empty for a database whose files are not judged.
    async fn other_files(&mut self, files: &Files) -> Result<OtherFiles, DataError>;

    /// Whether the database may get the older files of this copy. One with its own replication log may
    /// not: it would lack entries that it has acknowledged, and forget its votes.
    fn allows_restore(&self, _copy: &CopyId) -> bool {
        true
    }

    /// Makes the files of `models`, or all files, equal to the copy's. No binary can start from this
    /// call until the host next starts one. `models` may include entries with `PATH_PREFIX`.
    async fn restore(
        &mut self,
        copy: &CopyId,
        models: Option<&BTreeSet<String>>,
    ) -> Result<(), DataError>;

    async fn delete(&mut self, copy: &CopyId) -> Result<(), DataError>;
}
