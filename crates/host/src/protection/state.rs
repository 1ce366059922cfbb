//! The file in which the data checks keep their state across daemon restarts. The data checks count,
//! copy and restore the database's data around a restart.
//!
//! During a planned restart, the *listener* process uses firewall rules to shut clients out, and stores
//! the SQL statements that peers replicate. It *replays* those statements once the database is back.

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
/// How many binaries `State::launches` remembers: enough for the running binary and those that a
/// rollback can return to.
const LAUNCHES_KEPT: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// What the pure decisions in the `node` crate remember, such as record counts and the progress of
    /// a restart.
    pub records: Records,
    /// The settings that protect the planned restart in progress. They are set before the listener
    /// starts to store writes, and stay unchanged until the replay has ended.
    #[serde(rename = "hold")]
    pub restart_coverage: Option<Coverage>,
    /// When the planned restart began to make clients wait: the boot's ID, and the milliseconds since
    /// that boot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_since: Option<(Digest, u64)>,
    /// The database has started only after the host removed the listener's firewall rules, which is a
    /// rollback's last resort. The rules, and not the release, are then the likely cause of the
    /// failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_stepped_aside: bool,
    /// The arguments and environment with which each recent binary was started, with the newest last.
    pub launches: Vec<(Digest, Launch)>,
    /// The restrictions that the process manager was last seen to put on the database. A test run of a
    /// new binary repeats them.
    pub confinement: Confinement,
    /// Whether peers were last seen to replicate writes to this node.
    pub replicates: bool,
    /// A plan's change of the database's arguments or environment, and how far it has been applied.
    pub(super) settings: Option<Staged>,
    /// The expected durations of this node's restart and rollback.
    #[serde(skip_serializing_if = "Forecasts::is_empty")]
    pub(super) forecasts: Forecasts,
    /// The previous daemon shut down cleanly, and this daemon has not yet seen the database running. If
    /// the host rebooted in between, the reboot was therefore orderly, and not a power failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_daemon_stopped: bool,
    /// How long the stored statements that were never replayed have been kept, so that they can expire.
    /// `None` if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) statement_age: Option<StatementAge>,
}

/// What the host needs to protect a node's replicated writes: the settings to start a listener with,
/// and the row counts for finding missed writes. A listener is not necessarily running.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub listener: crate::helper::listener::ListenerSettings,
    /// By how many rows each table differed from each peer's when the protection began. Only a later
    /// change of that difference indicates missed writes.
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

    /// Records `launch` as the newest entry, and forgets the oldest ones beyond `LAUNCHES_KEPT`.
    pub(crate) fn record_launch(&mut self, binary: Digest, launch: Launch) {
        self.launches.retain(|(known, _)| *known != binary);
        self.launches.push((binary, launch));
        let surplus = self.launches.len().saturating_sub(LAUNCHES_KEPT);
        self.launches.drain(..surplus);
    }
}
