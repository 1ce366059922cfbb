//! The file in which the data checks keep their state across daemon restarts.

use aegis_updates_host_os::{Launch, json_file, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::records::Records;
use aegis_updates_node::data::row_gaps::RowGaps;
use serde::{Deserialize, Serialize};

use super::launcher::Helper;
use super::rehearsal::Forecasts;
use super::settings::Staged;
use super::statement_expiry::StatementAge;
use crate::helper::sandbox::Confinement;

pub(crate) const FILE: &str = "state.json";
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
    /// The last daemon was stopped in order, and this one has not found the database running since. A
    /// reboot in that period was no power cut.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_daemon_stopped: bool,
    /// Set while undelivered statements are ageing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) statement_age: Option<StatementAge>,
}

/// How a node's writes are protected: the settings to start a listener with, and the baseline for
/// finding missed rows. It does not imply that a listener is running or held.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub listener: crate::helper::listener::ListenerSettings,
    /// By how many rows each table differed from each peer's when the watch began.
    pub row_gaps: RowGaps,
}

impl State {
    pub(crate) async fn load(helper: &Helper) -> Result<Self, DataError> {
        let path = helper.directory.join(FILE);
        let stored = run_blocking(move || json_file::read(&path)).await?;
        Ok(stored.unwrap_or_default())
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
