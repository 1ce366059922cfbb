//! What the steps share: the host, the records, and the gathering of the facts.

use aegis_updates_model::data::{DataError, DataTask, Storage};

use super::host::{DataHost, Process, Sampling};
use crate::data::evidence::{Answers, Facts, Live, Situation, Stage};
use crate::data::records::{Records, Restart};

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

    /// Gathers the facts that every decision needs. If the data is verified, it also records the
    /// writer and the count.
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
        // The fence vouches only for a copy that still exists.
        let saved = origin.as_ref().and_then(|origin| origin.copy.as_ref());
        let is_saved = saved.is_some_and(|(id, _)| copies.iter().any(|copy| copy.id == *id));
        let fence = self.host.fence().filter(|_| is_saved);
        let in_memory = self.host.layout().in_memory;
        let situation = Situation::of(&self.records, fence.as_ref(), task.target, &in_memory);
        let (writer, live) = match (&situation, &origin, process) {
            // The facts describe the copy, whatever runs on the live files.
            (Situation::Fenced { .. }, Some(origin), _) => (origin.binary, Live::Stopped),
            (_, _, Process::Running(binary)) => (binary, self.count(sampling).await?),
            (_, _, Process::Stopped { installed }) => {
                let last = self.records.restart().map(Restart::last_binary);
                // A binary that was installed outside a plan may have run since, so the target
                // cannot be assumed to find its own files.
                let external = installed
                    .filter(|it| *it != task.target && self.records.writer() == Some(task.target));
                let writer = last.or(external).or(self.records.writer()).or(installed);
                (writer.unwrap_or(task.target), Live::Stopped)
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
            stage: Stage::Drained {
                survivors: self.records.survivors(task.target).cloned(),
                readable: readable.cloned().map(Box::new),
            },
            writer,
            live,
            earlier: counted.or(self.records.last_reading().cloned()),
            left_by_export: None,
            moves_clients: false,
            copies,
            file_history: self.records.file_history().clone(),
            answers: Answers::default(),
        })
    }

    async fn count(&mut self, sampling: Sampling) -> Result<Live, DataError> {
        let why = match self.host.count(sampling).await {
            Ok(reading) => return Ok(Live::Counted(reading)),
            Err(why) => why,
        };
        let (layout, memory) = (self.host.layout(), self.host.memory().await?);
        // Only a data directory can show that the models in memory are unused.
        let mut in_use = layout.in_memory;
        in_use.retain(|_| layout.storage != Storage::Directory || memory.is_in_use());
        Ok(Live::Uncounted { why, in_use })
    }
}
