//! Converts a `state.json` that aegis-updates 0.1.0 wrote to the current format, when the daemon starts.
//!
//! The file holds the state of the data checks, which compare the database's record counts before and after
//! a restart. Version 0.1.0 stored *baselines*: a database binary, its settings and its counts. Today the
//! type `Records` holds that state. The conversion enters each baseline into it, and also any restart in
//! progress, so that the data is still checked after that restart.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_host_os::Launch;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::WrongState;
use aegis_updates_model::data::reading::{Count, Reading};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_node::data::records::{Origin, Records};
use serde::Deserialize;
use serde_json::Value;

use crate::protection::state::State;

/// The top-level fields of the old file.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Baselines {
    /// The most recently recorded baseline.
    last_known: Option<Baseline>,
    restart: Option<Restart>,
    /// The baseline of each copy of the data directory, oldest first.
    copies: Vec<Baseline>,
    /// The findings that the restart has not reported yet.
    notes: Vec<String>,
}

/// The database's binary, settings and counts before a restart.
#[derive(Deserialize)]
struct Baseline {
    binary: Digest,
    launch: Launch,
    /// The record counts of each model (a kind of data, such as `sql`). A model that could not be
    /// counted has a value that does not parse as a `Count`.
    inventory: BTreeMap<String, Value>,
    /// The database replicated writes with its peers.
    replicates: bool,
}

/// A restart that was in progress.
#[derive(Deserialize)]
struct Restart {
    task: DataTask,
    baseline: Baseline,
    /// The models whose files this restart, if it is a rollback, restores from a copy.
    restore: Option<BTreeSet<String>>,
    /// The data files were made ready for the task's target. If not, a started binary is the last known one.
    files_done: bool,
    /// A binary was started, and its data is not verified yet.
    is_started: bool,
}

impl Baselines {
    /// Records the baselines and the restart in progress in `state`, and logs the unreported findings.
    pub(super) fn add_to(self, state: &mut State) -> Result<(), WrongState> {
        let in_progress = self.restart.as_ref().map(|restart| &restart.baseline);
        // Each baseline overrides the previous one, so they are applied from the oldest to the newest.
        // The baseline of a restart in progress is the newest.
        for baseline in self
            .copies
            .iter()
            .chain(&self.last_known)
            .chain(in_progress)
        {
            state.record_launch(baseline.binary, baseline.launch.clone());
            state.replicates = baseline.replicates;
            let reading = baseline.reading();
            state.records.record_writer(baseline.binary, Some(&reading));
        }
        // The old findings are plain text and the current ones are typed, so they can only be
        // logged.
        for note in self.notes {
            tracing::warn!(%note, "unreported finding of the data checks");
        }
        let last_binary = self.last_known.map(|baseline| baseline.binary);
        match self.restart {
            Some(restart) => restart.add_to(&mut state.records, last_binary),
            None => Ok(()),
        }
    }
}

impl Restart {
    /// Records this restart in `records`. `last_binary` is the binary of `Baselines::last_known`.
    fn add_to(self, records: &mut Records, last_binary: Option<Digest>) -> Result<(), WrongState> {
        // Version 0.1.0 did not shut clients out during a restart, so they may have written since the count
        // and since any copy. The origin therefore has no copy to restore, and its reading has no fence.
        //
        // The reading omits the models that a rollback restores. They return to older data, so a lower
        // count would wrongly look like a loss.
        let restored = self.restore.unwrap_or_default();
        let reading = self.baseline.reading();
        let origin = Origin {
            refused_login: false,
            binary: self.baseline.binary,
            reading: Some((reading.only(|model| !restored.contains(model)), None)),
            copy: None,
        };
        let accepted = self.task.policy.accept_loss.clone();
        let is_running = true;
        records.begin_attempt(&self.task, origin, is_running, accepted);

        let binary = if self.files_done {
            Some(self.task.target)
        } else {
            last_binary
        };
        if self.is_started
            && let Some(binary) = binary
        {
            records.record_unverified(binary, Vec::new())?;
        }
        Ok(())
    }
}

impl Baseline {
    /// Returns the counts, without the models that could not be counted.
    fn reading(&self) -> Reading {
        let count = |(model, count): (&String, &Value)| {
            Some((model.clone(), Count::deserialize(count).ok()?))
        };
        Reading {
            models: self.inventory.iter().filter_map(count).collect(),
            ..Reading::default()
        }
    }
}
