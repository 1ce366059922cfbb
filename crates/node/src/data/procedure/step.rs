//! Defines `Step`, the context of one step of the data checks, and gathers the facts for its decision.
//!
//! Each step, such as `protect` or `verify`, loads `Records`, the stored state of the data checks. It then
//! observes the database, calls a pure decision function, and stores the result. Sibling modules add the
//! steps' methods.
//!
//! The facts normally describe the live files. The exception is `Situation::Fenced`: for example, an update
//! has failed its comparison while clients were still shut out. Its rollback will replace the live files
//! with the origin's copy, so the facts describe that copy.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyInfo, DataError, DataTask, Storage};

use super::host::{DataHost, Process, Sampling};
use crate::data::evidence::{Answers, Facts, Live, Situation, Stage};
use crate::data::records::Records;

/// One run of a step, such as `protect` or `verify`.
pub(super) struct Step<'a, H> {
    pub host: &'a mut H,
    /// A change is durable only after `store`.
    pub records: Records,
}

impl<'a, H: DataHost> Step<'a, H> {
    pub(crate) async fn load(host: &'a mut H) -> Result<Self, DataError> {
        let records = host.load().await?;
        Ok(Self { host, records })
    }

    pub(crate) async fn store(&mut self) -> Result<(), DataError> {
        self.host.store(&self.records).await
    }

    /// Gathers the facts that every decision needs, and counts the records of a running database. `process`
    /// says whether the database runs, and `sampling` selects how it is counted. Unless an unverified
    /// binary has been started, this also notes the writer and the count in `self.records`.
    pub(crate) async fn observe(
        &mut self,
        task: &DataTask,
        process: Process,
        sampling: Sampling,
    ) -> Result<Facts, DataError> {
        let origin = self.records.restart().map(|it| it.origin().clone());
        let copies = match self.host.layout().storage {
            Storage::Directory => self.host.copies().await?,
            Storage::Memory | Storage::Unknown => Vec::new(),
        };
        let situation = self.situation(task.target, &copies);
        let (writer, live) = match (&situation, &origin, process) {
            // The origin's binary wrote the origin's copy, and no process is running on that copy.
            (Situation::Fenced { .. }, Some(origin), _) => (origin.binary, Live::Stopped),
            (_, _, Process::Running(binary)) => (binary, self.count(sampling).await?),
            (_, _, Process::Stopped { installed }) => {
                (self.presumed_writer(task.target, installed), Live::Stopped)
            }
        };
        let reading = match &live {
            Live::Counted(reading) => Some(reading),
            Live::Uncounted { .. } | Live::Stopped => None,
        };
        self.records.record_writer(writer, reading);
        let readable = self.records.readable(task.target, writer);
        let newest_verified_reading = match origin.and_then(|it| it.reading) {
            Some((reading, _)) => Some(reading),
            None => self.records.last_reading().cloned(),
        };
        Ok(Facts {
            task: task.clone(),
            layout: self.host.layout(),
            situation,
            // `Drained` holds what an earlier rehearsal found: the in-memory models that the target keeps
            // (`survivors`), and the counts of what a rollback's target can read (`readable`). If the caller
            // is itself the rehearsal, it replaces `stage` with `Stage::Rehearsal`.
            stage: Stage::Drained {
                survivors: self.records.survivors(task.target).cloned(),
                readable: readable.cloned().map(Box::new),
            },
            writer,
            live,
            earlier: newest_verified_reading,
            copies,
            file_history: self.records.file_history().clone(),
            // The caller fills in the rest if its decision needs it.
            left_by_export: None,
            moves_clients: false,
            answers: Answers::default(),
        })
    }

    /// Returns whether an unverified binary has run on the live files and, if so, whether clients may have
    /// written through it. `copies` are those that exist.
    fn situation(&mut self, target: Digest, copies: &[CopyInfo]) -> Situation {
        let origin_copy = self
            .records
            .restart()
            .and_then(|it| it.origin().copy.as_ref());
        let has_origin_copy =
            origin_copy.is_some_and(|(id, _)| copies.iter().any(|copy| copy.id == *id));
        let mut fence = self.host.fence();
        // If one fence has lasted since the origin's copy was made, a decision may restore that copy over
        // the live files (`Situation::Fenced`). A deleted copy cannot be restored, so the fence is of no use.
        if !has_origin_copy {
            fence = None;
        }
        let in_memory = self.host.layout().in_memory;
        Situation::of(&self.records, fence.as_ref(), target, &in_memory)
    }

    /// Returns the binary that most likely wrote the files of a stopped database. During a restart, that
    /// is the last binary started. Otherwise it is the recorded writer, or else the `installed` binary.
    fn presumed_writer(&self, target: Digest, installed: Option<Digest>) -> Digest {
        if let Some(restart) = self.records.restart() {
            return restart.last_binary();
        }
        match (self.records.writer(), installed) {
            // The recorded writer is the target itself, which suggests that the start is safe. But an
            // operator may have installed and run another binary since, so assume that the installed binary
            // is the writer.
            (Some(recorded), Some(installed)) if recorded == target => installed,
            (recorded, installed) => recorded.or(installed).unwrap_or(target),
        }
    }

    /// Counts the running database's records. If that fails, returns `Live::Uncounted` with the reason, and
    /// with the models in memory that may have records (`in_use`), because a stop would lose those.
    async fn count(&mut self, sampling: Sampling) -> Result<Live, DataError> {
        let why = match self.host.count(sampling).await {
            Ok(reading) => return Ok(Live::Counted(reading)),
            Err(why) => why,
        };
        let layout = self.host.layout();
        let memory = self.host.memory().await?;
        // Without a count, assume that every model in memory has records. There is one exception. If Aegis
        // has a data directory, it writes a file there whenever it stores such a record. If this process
        // has written none (`is_in_use` is false), those models count as empty.
        let mut in_use = layout.in_memory;
        if layout.storage == Storage::Directory && !memory.is_in_use() {
            in_use.clear();
        }
        Ok(Live::Uncounted { why, in_use })
    }
}
