//! The file in which the data checks keep their state across daemon restarts.

use std::collections::BTreeMap;

use aegis_updates_host_os::{Launch, json_file, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::{DataError, WrongState};
use aegis_updates_model::data::reading::{Count, Reading};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_node::data::records::{Origin, Records};
use aegis_updates_node::data::row_gaps::RowGaps;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::launcher::Helper;
use super::rehearsal::Forecasts;
use super::settings::Staged;
use crate::helper::sandbox::Confinement;

const FILE: &str = "state.json";
/// Covers the running binary and those that a rollback can reach.
const LAUNCHES_KEPT: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    pub records: Records,
    /// The watch's coverage, fixed for one planned restart. It is set before the listener is held, and
    /// stays set after the release, until the replay has ended.
    #[serde(rename = "hold")]
    pub restart_coverage: Option<Coverage>,
    /// The boot, and the time in it, at which that restart began to hold clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_since: Option<(Digest, u64)>,
    /// This restart has started the database without the firewall rules.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_stepped_aside: bool,
    /// How recent binaries were started, with the newest last.
    pub launches: Vec<(Digest, Launch)>,
    /// The restrictions that the database's process was last seen under.
    pub confinement: Confinement,
    /// Whether peers were last seen to replicate writes to this node.
    pub replicates: bool,
    pub(super) settings: Option<Staged>,
    #[serde(skip_serializing_if = "Forecasts::is_empty")]
    pub(super) forecasts: Forecasts,
}

/// How a node's writes are protected: the settings to start a listener with, and the baseline for
/// finding missed rows. It does not imply that a listener is running or held.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub listener: crate::helper::listener::ListenerSettings,
    /// By how many rows each table differed from each peer's when the watch began.
    pub row_gaps: RowGaps,
}

/// The file's content. Only earlier releases write the other fields.
#[derive(Deserialize)]
struct Stored {
    #[serde(flatten)]
    state: State,
    last_known: Option<OldBaseline>,
    restart: Option<OldRestart>,
    #[serde(default)]
    copies: Vec<OldBaseline>,
    whole_restore: Option<OldWholeRestore>,
}

/// The `--back-up-data` copy that a rollback has to restore before `binary` starts.
#[derive(Deserialize)]
struct OldWholeRestore {
    binary: Digest,
    copy: CopyId,
    has_begun: bool,
}

#[derive(Deserialize)]
struct OldBaseline {
    binary: Digest,
    launch: Launch,
    inventory: BTreeMap<String, Value>,
    replicates: bool,
}

#[derive(Deserialize)]
struct OldRestart {
    task: DataTask,
    baseline: OldBaseline,
    restore: Option<Vec<String>>,
    files_done: bool,
    is_started: bool,
}

impl State {
    pub(crate) async fn load(helper: &Helper) -> Result<Self, DataError> {
        let path = helper.directory.join(FILE);
        let stored = run_blocking(move || json_file::read::<Stored>(&path)).await?;
        Ok(stored.map(Stored::migrate).transpose()?.unwrap_or_default())
    }

    pub(crate) async fn save(&self, helper: &Helper) -> Result<(), DataError> {
        let (helper, state) = (helper.clone(), self.clone());
        let saved = run_blocking(move || {
            helper.create_directory()?;
            json_file::write(&helper.directory.join(FILE), &state)
        });
        Ok(saved.await?)
    }

    pub(crate) fn launch_of(&self, binary: Digest) -> Option<&Launch> {
        let mut launches = self.launches.iter();
        launches.find_map(|(known, launch)| (*known == binary).then_some(launch))
    }

    pub(crate) fn last_launch(&self) -> Option<&Launch> {
        Some(&self.launches.last()?.1)
    }

    pub(crate) fn record_launch(&mut self, binary: Digest, launch: Launch) {
        self.launches.retain(|(known, _)| *known != binary);
        self.launches.push((binary, launch));
        let surplus = self.launches.len().saturating_sub(LAUNCHES_KEPT);
        self.launches.drain(..surplus);
    }
}

impl Stored {
    fn migrate(self) -> Result<State, WrongState> {
        let mut state = self.state;
        let restart = self.restart.as_ref().map(|restart| &restart.baseline);
        for baseline in self.copies.iter().chain(&self.last_known).chain(restart) {
            state.record_launch(baseline.binary, baseline.launch.clone());
            state.replicates = baseline.replicates;
            state
                .records
                .record_writer(baseline.binary, Some(&baseline.reading()));
        }
        if let Some(old) = self.restart {
            // No client was shut out, so neither the count nor a copy is known to be current.
            let restored = old.restore.unwrap_or_default();
            let reading = old.baseline.reading();
            let reading = reading.only(|model| !restored.iter().any(|it| it == model));
            let origin = Origin {
                refused_login: false,
                binary: old.baseline.binary,
                reading: Some((reading, None)),
                copy: None,
            };
            let is_done = old.is_started && old.files_done;
            let earlier_start = self
                .last_known
                .map(|it| it.binary)
                .filter(|_| old.is_started);
            let accepted = old.task.policy.accept_loss.clone();
            state
                .records
                .begin_attempt(&old.task, origin, true, accepted);
            if let Some(binary) = is_done.then_some(old.task.target).or(earlier_start) {
                state.records.record_unverified(binary, Vec::new())?;
            }
        }
        if let Some(old) = self.whole_restore {
            old.migrate(&mut state.records)?;
        }
        Ok(state)
    }
}

impl OldWholeRestore {
    fn migrate(self, records: &mut Records) -> Result<(), WrongState> {
        let task = records.restart().map(|restart| restart.task().clone());
        let task = task.filter(|task| task.target == self.binary);
        // Otherwise the start finds the copy itself.
        if task.is_none() && !self.has_begun {
            return Ok(());
        }
        let task = task.unwrap_or_else(|| DataTask::recovery(self.binary));
        records.plan_whole_restore(&task, &self.copy, None);
        if self.has_begun {
            records.record_start(None, None)?;
        }
        Ok(())
    }
}

impl OldBaseline {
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whole_restore_that_an_older_daemon_began_blocks_every_start() {
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        for has_begun in [true, false] {
            let file = json!({ "whole_restore": { "binary": old, "copy": "c-1", "has_begun": has_begun } });
            let records = Stored::deserialize(file)
                .unwrap()
                .migrate()
                .unwrap()
                .records;
            assert_eq!(records.delays_start_of(new), has_begun);
            assert_eq!(records.needs(&CopyId::numbered(1)), has_begun);
        }
    }

    #[test]
    fn restart_that_an_older_daemon_began_is_still_verified() {
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        let launch = json!({
            "arguments": ["-d", "/data"], "environment": {}, "working_dir": "/", "owner": null, "limits": {}
        });
        let baseline = json!({
            "binary": old, "launch": launch, "busy": [], "replicates": true,
            "inventory": { "keys": { "Exact": { "keys": 7 } }, "graph": { "Unknown": "timed out" } }
        });
        let task = json!({
            "generation": {"incarnation": 1, "number": 2},
            "target": new, "is_rollback": false, "needs_no_copy": false, "is_quiesced": false,
            "policy": {}, "start_timeout": "1s", "stop_timeout": "1s"
        });
        let file = json!({
            "last_known": baseline, "copies": [baseline], "hold": null, "notes": [],
            "restart": {
                "task": task, "baseline": baseline, "is_exact": true, "restore": [], "files_done": true,
                "is_started": true
            }
        });
        let state = Stored::deserialize(file).unwrap().migrate().unwrap();
        assert_eq!(state.launch_of(old).unwrap().arguments, ["-d", "/data"]);
        let restart = state.records.restart().unwrap();
        let (reading, fence) = restart.origin().reading.as_ref().unwrap();
        assert_eq!((reading.total("keys"), reading.models.len()), (Some(7), 1));
        assert_eq!((restart.last_binary(), fence), (new, &None));

        let written = serde_json::to_value(&state).unwrap();
        assert_eq!(
            Stored::deserialize(written).unwrap().migrate().unwrap(),
            state
        );
    }
}
