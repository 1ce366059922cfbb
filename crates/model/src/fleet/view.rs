//! One member's current view of Raft and of each host's health.
//!
//! The view is held in memory and never replicated. Old samples count as unknown.
//!
//! The leader uses the view to decide on grants, which allow a plan to disrupt a node. A generation
//! identifies one version of a node's desired state.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ca_rotation;
use super::disk::DiskFault;
use super::group::Group;
use super::problem::ProblemKind;
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::ids::{Generation, MemberId, NodeName};
use crate::base::limits::HEALTH_AGE_MAX;
use crate::data::shut_out::FenceCause;
use crate::data::status::DataStatus;
use crate::plans::estimate::Pace;
use crate::plans::progress::Step;

/// The health sample that each host sends to the leader every second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub healthy: bool,
    /// The database responded, if only with an error. Use `responds`.
    pub has_response: bool,
    /// The health check could not be run, so `healthy` is false without evidence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_health_unknown: bool,
    pub version: Option<String>,
    /// The digest of the running binary. `None` if no process is running.
    pub digest: Option<Digest>,
    /// Whether the daemon reports the database as ready for traffic.
    pub ready: bool,
    pub drained: bool,
    /// The database adapter's verdict on whether the database can be stopped now.
    pub safe_to_stop: Result<(), String>,
    pub disk_free_bytes: u64,
    /// The generation that the host is working on. With `step`, it shows detailed progress.
    pub generation: Generation,
    pub step: Option<Step>,
    #[serde(default)]
    pub remarks: Remarks,
    /// `None` if the database adapter has no replication probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
}

/// The state of a database within its own replication group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// Whether the database reports that it is the group's leader.
    pub is_leader: bool,
    /// `Err` has the reason if the database lags, or if a probe gave no result.
    pub caught_up: Result<(), String>,
    #[serde(default)]
    pub group: Box<Group>,
}

impl Sample {
    /// Whether the database responds. If so, it may hold a vote or serve reads even if it is unhealthy.
    pub const fn responds(&self) -> bool {
        self.healthy || (self.has_response && self.digest.is_some())
    }

    /// Whether the database replicates and is caught up, which shows that its group has a quorum.
    pub fn is_caught_up(&self) -> bool {
        self.replication
            .as_ref()
            .is_some_and(|it| it.caught_up.is_ok())
    }

    /// Returns the database's view of its group, if it responds.
    pub fn group(&self) -> Option<&Group> {
        let replication = self.replication.as_ref().filter(|_| self.responds())?;
        Some(&replication.group)
    }
}

/// Details that a host reports about its database. The leader decides on some of them, such as
/// `awaits_unsealing`. The texts are for operators and can change, so programs should read the other fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Remarks {
    /// Why the database is unhealthy: its last response, or the error that prevented one.
    #[serde(rename = "unwell")]
    pub unhealthy_reason: Option<String>,
    /// Whether the database recently exited outside a planned restart.
    pub has_crashed: bool,
    /// How often the host has seen the current binary crash since a plan started it.
    pub crashes: u32,
    /// How many of the current binary's crashes were in the last hour. A plan's restart resets it.
    pub recent_crashes: u32,
    /// Whether the host rolls the node back when its process next exits.
    pub rolls_back_at_exit: bool,
    /// Whether an operator has stopped the database during a plan, and it is not back yet.
    pub is_stopped_on_request: bool,
    /// The process manager that runs the database.
    pub manager: Option<String>,
    /// Configuration changes that take effect at the next planned restart.
    #[serde(rename = "pending")]
    pub pending_changes: Option<String>,
    /// The database's systemd unit, if it has changed on disk since systemd loaded it.
    pub unit_to_reload: Option<String>,
    /// The changed settings with which a plan starts the database, or failed to start it.
    pub changed_settings: Option<String>,
    /// The path of the installed binary, quoted for a shell, while the database runs another one.
    pub replaced_binary: Option<String>,
    /// The path of the binary that several nodes share, while the database runs that file.
    pub shared_binary: Option<String>,
    /// A problem that needs an operator, even if the database appears healthy.
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// The kind of that problem. Null if there is none, or if `fence_cause` is the only one.
    #[serde(rename = "trouble_kind")]
    pub problem_kind: Option<ProblemKind>,
    /// Whether the host will end that problem itself.
    pub is_problem_passing: bool,
    /// Whether exported secrets wait for an operator to unseal the vault.
    pub awaits_unsealing: bool,
    /// Why the host keeps clients out after a failed restart. Null if it does not.
    pub fence_cause: Option<FenceCause>,
    /// The result of the last update's rehearsal. Null after a rollback plan or a daemon restart.
    pub rehearsal: Option<String>,
    /// How long a restart takes, according to the last rehearsal. Null if it ran no trial.
    pub restart_ms: Option<u64>,
    /// The real time of the last planned restart, or the forecast of a later rehearsal if that is longer.
    /// Null without either.
    pub expected_restart_ms: Option<u64>,
    /// How long the rehearsal of a rollback would take. Null until a rehearsal has run a trial.
    pub rollback_rehearsal_ms: Option<u64>,
    /// How long the restart of a rollback would take. Null until the daemon has timed or forecast a restart.
    pub rollback_restart_ms: Option<u64>,
    /// Whether the host expects to skip the waits for a load balancer.
    pub skips_balancer_waits: bool,
    /// Whether all load balancers acknowledge the node's readiness, which ends the waits for them.
    pub balancers_acknowledge: bool,
    /// Whether PM2's saved list names the node's private copy, while PM2 itself starts the shared file.
    /// The host undoes that within seconds of a plan's end.
    pub has_saved_list_edit: bool,
    /// Why a reboot may leave the running database down, with the remedy.
    pub boot_warning: Option<String>,
    /// The addresses in the running Aegis server's `--peers`. Null if none is running.
    pub peers: Option<Vec<String>>,
    /// Whether a rehearsal is running now.
    pub rehearsing: bool,
    /// The version of the aegis-updates daemon.
    #[serde(rename = "updater")]
    pub daemon_version: Option<String>,
    /// The kinds of notification receiver in the host's configuration. Null until its daemon has read them.
    pub receivers: Option<Vec<String>>,
    /// The node's open data problems.
    pub data: DataStatus,
}

impl FenceCause {
    /// Reports the fence, and adds its text to the sample's problem.
    pub fn add_to(self, sample: &mut Sample) {
        let remarks = &mut sample.remarks;
        let is_under_review = matches!(self, Self::NoResponse | Self::Checking);
        remarks.fence_cause = Some(self);
        remarks.is_problem_passing = is_under_review && remarks.problem.is_none();
        let text = match sample.healthy {
            true => &mut remarks.problem,
            false => &mut remarks.unhealthy_reason,
        };
        *text = Some(
            text.take()
                .map_or_else(|| self.to_string(), |it| format!("{it}; {self}")),
        );
    }
}

impl Remarks {
    pub const fn pace(&self) -> Pace {
        Pace {
            restart_ms: self.restart_ms,
            skips_balancer_waits: self.skips_balancer_waits,
            balancers_acknowledge: self.balancers_acknowledge,
        }
    }

    /// Returns the pace for a plan whose own rehearsal has not run yet.
    pub fn expected_pace(&self) -> Pace {
        Pace {
            restart_ms: self.expected_restart_ms.or(self.restart_ms),
            ..self.pace()
        }
    }

    pub fn rollback_pace(&self) -> Pace {
        Pace {
            restart_ms: self.rollback_restart_ms.or(self.restart_ms),
            ..self.pace()
        }
    }
}

/// How recently the leader received a sample from a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Liveness {
    /// This leader has received no sample yet. That blocks grants, but is not a failure.
    #[default]
    Unknown,
    /// The last sample is older than `HEALTH_AGE_MAX`.
    Unreachable { age: Millis },
    /// The host sent a sample recently.
    Recent { age: Millis, sample: Arc<Sample> },
}

/// What the leader knows about one host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    pub liveness: Liveness,
    /// The time since the last sample or, if there was none in this term, since this leader started
    /// listening.
    pub unreachable_for: Millis,
    /// Whether the daemon has just responded to the leader. It sends no sample while a probe is slow,
    /// such as the first one after its start. Only advice uses this.
    pub is_connected: bool,
    /// How long the samples have continuously reported an unhealthy database.
    pub unhealthy_for: Option<Millis>,
    /// The result of the leader's own probe of the database, which runs only while the host is
    /// unreachable. `Some(true)` means that it is serving.
    pub probe_result: Option<bool>,
    /// The time since such a probe last found the database serving.
    pub since_last_serving: Option<Millis>,
    /// The fault in the host's last disk report. It does not expire, because it can stop the daemon.
    pub disk_fault: Option<Arc<DiskFault>>,
    /// The CA rotation step that the host has completed, according to its newest sample.
    pub ca_rotation_step: Option<ca_rotation::Step>,
    /// The log index that the host's member had applied at that sample.
    pub applied: Option<u64>,
    /// Whether the database is known to run without a data directory.
    pub is_in_memory: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Voter {
    /// The voter responded recently, and its log is close to the leader's.
    pub caught_up: bool,
}

/// The non-replicated input to the leader's decisions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    pub local_member: Option<MemberId>,
    /// This member is the leader of `term`, and has applied that term's opening entry.
    pub is_leader: bool,
    pub term: u64,
    /// The time since a majority of the voters last acknowledged this leader.
    pub quorum_ack_age: Option<Millis>,
    pub membership_changing: bool,
    /// Whether some members have another cluster version, because an upgrade is unfinished.
    pub is_split: bool,
    /// The configured voters and their replication status.
    pub voters: BTreeMap<MemberId, Voter>,
    /// The wall clock of each voter that reported it recently, in Unix milliseconds.
    pub clocks: BTreeMap<MemberId, u64>,
    pub hosts: BTreeMap<NodeName, Host>,
}

impl ClusterView {
    /// Returns the node's last sample if it is recent enough to act on.
    pub fn fresh_sample(&self, name: &NodeName) -> Option<&Sample> {
        self.hosts.get(name)?.fresh_sample()
    }

    /// Returns what each responding database has recently reported about its replication group.
    pub fn groups(&self) -> impl Iterator<Item = (&NodeName, &Group)> {
        self.hosts
            .iter()
            .filter_map(|(name, host)| Some((name, host.fresh_sample()?.group()?)))
    }
}

impl Host {
    /// Returns the database's health according to a recent sample. `None` means unknown, which
    /// callers must treat as unsafe.
    pub fn fresh_health(&self) -> Option<bool> {
        self.fresh_sample().map(|sample| sample.healthy)
    }

    /// Returns whether a recent sample shows the database as the leader of its replication group.
    pub fn leads_database(&self) -> bool {
        let sample = self.fresh_sample();
        let replication = sample.and_then(|sample| sample.replication.as_ref());
        replication.is_some_and(|replication| replication.is_leader)
    }

    /// Returns the last sample if it is recent enough to act on.
    pub fn fresh_sample(&self) -> Option<&Sample> {
        match &self.liveness {
            Liveness::Recent { age, sample } if *age <= HEALTH_AGE_MAX => Some(sample),
            _ => None,
        }
    }

    /// Returns the age of the last sample.
    pub const fn age(&self) -> Option<Millis> {
        match &self.liveness {
            Liveness::Recent { age, .. } | Liveness::Unreachable { age } => Some(*age),
            Liveness::Unknown => None,
        }
    }
}
