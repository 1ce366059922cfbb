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
    /// The state of the data checks' decision logic, which is in the `node` crate. It includes the
    /// database's last counts and the progress of a restart.
    pub records: Records,
    /// The listener's settings and the row counts for the planned restart in progress, if any. They are set
    /// before the listener starts to store statements, and stay unchanged until the replay has ended.
    #[serde(rename = "hold")]
    pub restart_coverage: Option<Coverage>,
    /// When the planned restart began to make clients wait: the boot's ID, and the milliseconds since
    /// that boot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_since: Option<(Digest, u64)>,
    /// If the database does not start even in a rollback, the host removes the listener's firewall rules
    /// and tries once more. This is true if that attempt succeeded. The host then reports the rules, and
    /// not the release, as the cause of the failed starts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_stepped_aside: bool,
    /// For each recent binary, its digest and its *launch*: the arguments and environment with which it was
    /// started. The newest entry is last.
    pub launches: Vec<(Digest, Launch)>,
    /// The restrictions under which the process manager was last seen to run the database. A trial of a new
    /// binary runs under the same restrictions.
    pub confinement: Confinement,
    /// Whether peers were last seen to replicate writes to this node.
    pub replicates: bool,
    /// A plan's change of the database's arguments or environment, and how far it has been applied.
    pub(super) settings: Option<Staged>,
    /// The expected durations of this node's restart and rollback.
    #[serde(skip_serializing_if = "Forecasts::is_empty")]
    pub(super) forecasts: Forecasts,
    /// True from a clean shutdown of the daemon until the next daemon sees the database running. If that
    /// daemon finds that the host has rebooted, this flag tells an orderly reboot from a power failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_daemon_stopped: bool,
    /// Statements that could not be replayed are kept for a limited time. This tracks their age, and is
    /// `None` if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) statement_age: Option<StatementAge>,
}

/// What the host needs to keep a node from missing its peers' writes: the settings to start a listener
/// with, and the row counts that reveal missed writes. It can exist while no listener is running.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub listener: crate::helper::listener::ListenerSettings,
    /// For each table and peer, the difference between this node's row count and the peer's when this value
    /// was created. Nodes may differ already, so only a later change indicates missed writes.
    pub row_gaps: RowGaps,
}

impl State {
    pub(crate) async fn load(helper: &Helper) -> Result<Self, DataError> {
        let path = helper.directory.join(FILE);
        let stored = run_blocking(move || json_file::read(&path)).await?;
        Ok(stored.unwrap_or_default())
    }

    pub(crate) async fn save(&self, helper: &Helper) -> Result<(), DataError> {
        let helper = helper.clone();
        let state = self.clone();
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
