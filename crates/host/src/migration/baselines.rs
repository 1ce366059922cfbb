//! Converts the state of the data checks in release 0.1.0, which had no `Records`.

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

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Baselines {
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
    inventory: BTreeMap<String, Value>,
    replicates: bool,
}

#[derive(Deserialize)]
struct Restart {
    task: DataTask,
    baseline: Baseline,
    /// The models that a rollback restores.
    restore: Option<BTreeSet<String>>,
    files_done: bool,
    is_started: bool,
}

impl Baselines {
    pub(super) fn add_to(self, state: &mut State) -> Result<(), WrongState> {
        let restart = self.restart.as_ref().map(|restart| &restart.baseline);
        for baseline in self.copies.iter().chain(&self.last_known).chain(restart) {
            state.record_launch(baseline.binary, baseline.launch.clone());
            state.replicates = baseline.replicates;
            let reading = baseline.reading();
            state.records.record_writer(baseline.binary, Some(&reading));
        }
        // A restart's findings are typed, so the records have no place for a text.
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
    fn add_to(self, records: &mut Records, last_binary: Option<Digest>) -> Result<(), WrongState> {
        // No client was shut out, so neither the count nor a copy is known to be current.
        let restored = self.restore.unwrap_or_default();
        let reading = self.baseline.reading();
        let origin = Origin {
            refused_login: false,
            binary: self.baseline.binary,
            reading: Some((reading.only(|model| !restored.contains(model)), None)),
            copy: None,
        };
        let accepted = self.task.policy.accept_loss.clone();
        records.begin_attempt(&self.task, origin, true, accepted);
        let started = self.files_done.then_some(self.task.target).or(last_binary);
        match started.filter(|_| self.is_started) {
            Some(binary) => records.record_unverified(binary, Vec::new()),
            None => Ok(()),
        }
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
