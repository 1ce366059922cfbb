//! Defines `Step`, the context of one step of the data checks, and gathers the facts for its
//! decision.
//!
//! The data checks keep a restart of the database from losing records. Their steps include `protect`,
//! before the stop, and `verify`, after the start. Each step loads `Records`, the stored state of the data
//! checks. It then observes the database, calls a pure decision function, and stores the result. Sibling
//! modules add the steps' methods.
//!
//! - Data is *verified* once the checks after a restart have passed. Until then, the binary that was
//!   started is *unverified*.
//! - The *origin* of a restart is the last verified state: the binary, its record counts, and a copy of
//!   the data directory.
//! - The *writer* is the binary that wrote the files, and the *target* is the one to start.
//! - A *fence* identifies a period in which clients were shut out, so that none could write.
//! - A *model* is a kind of data, such as `sql` or `vault`. A model *in memory*, such as the vault,
//!   normally does not outlive the database process.
//! - A *rehearsal* tries the target on a scratch copy of the data, before the node is drained.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, DataTask, Storage};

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
        // If one fence has lasted since the origin's copy was made, no client has written since, and a
        // decision may restore that copy over the live files (`Situation::Fenced`). A deleted copy cannot
        // be restored, so in that case ignore the fence.
        let saved = origin.as_ref().and_then(|origin| origin.copy.as_ref());
        let is_saved = saved.is_some_and(|(id, _)| copies.iter().any(|copy| copy.id == *id));
        let fence = self.host.fence().filter(|_| is_saved);
        let in_memory = self.host.layout().in_memory;
        let situation = Situation::of(&self.records, fence.as_ref(), task.target, &in_memory);
        let (writer, live) = match (&situation, &origin, process) {
            // An unverified binary has run, but no client has written. The origin's copy will replace the
            // live files, so the facts describe that copy: the origin's binary wrote it, and no process is
            // running on it.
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
        let counted = origin.and_then(|it| it.reading).map(|(reading, _)| reading);
        Ok(Facts {
            task: task.clone(),
            layout: self.host.layout(),
            situation,
            // Assume that the node is drained; a rehearsal replaces `stage` afterwards. The two fields are
            // results of the last rehearsal. `survivors` are the models in memory whose records the target
            // still had after its start. `readable` is the target's count, if a rollback was rehearsed.
            stage: Stage::Drained {
                survivors: self.records.survivors(task.target).cloned(),
                readable: readable.cloned().map(Box::new),
            },
            writer,
            live,
            // The newest count of verified data.
            earlier: counted.or(self.records.last_reading().cloned()),
            // The caller fills in `left_by_export`, `moves_clients` and `answers` if its decision needs
            // them.
            left_by_export: None,
            moves_clients: false,
            copies,
            file_history: self.records.file_history().clone(),
            answers: Answers::default(),
        })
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
        let (layout, memory) = (self.host.layout(), self.host.memory().await?);
        // Without a count, assume that every model in memory has records. There is one exception. If Aegis
        // has a data directory, it writes a file there whenever it stores such a record. If this process
        // has written none (`is_in_use` is false), those models count as empty.
        let mut in_use = layout.in_memory;
        in_use.retain(|_| layout.storage != Storage::Directory || memory.is_in_use());
        Ok(Live::Uncounted { why, in_use })
    }
}
