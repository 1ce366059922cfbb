//! Models one Raft member in the simulation: its daemon, its clocks, its copy of the cluster state,
//! and what it tracks while it believes that it is the leader. Its machine is modelled in `host`,
//! and its agent in `agent`.
//!
//! A sample is the health report that each host periodically sends to the leader. A tick is the
//! leader's periodic log entry that advances the replicated clock.

use std::collections::BTreeMap;

use aegis_updates_cluster::cache::local::Cache;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::view::{Host as HostView, Liveness, Sample};

use super::agent::Agent;
use super::host::Host;
use super::log::ProposalId;
use crate::simulation::invariants::quorum_loss::HealthReport;

/// The start of virtual wall time. It is a date in 2026, so that clocks can jump back ten years.
pub const WALL_START_MS: u64 = 1_780_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Daemon {
    Up,
    Down { until_ms: u64 },
    Frozen { until_ms: u64 },
}

/// A reading of a host's boot counter and boot clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    pub boot: u64,
    pub boot_ms: u64,
}

pub struct Member {
    pub id: MemberId,
    pub name: NodeName,
    pub daemon: Daemon,
    /// When power returns, if the host is off. `u64::MAX` means that it is permanently lost.
    pub off_until_ms: Option<u64>,
    /// How often the host has booted.
    pub boot_count: u64,
    pub booted_ms: u64,
    /// How far the host's wall clock is from the correct time.
    pub wall_offset_ms: i64,
    /// Earlier clock offsets, as (time of the jump, offset before it).
    pub wall_jumps: Vec<(u64, i64)>,
    pub state: State,
    /// Number of log entries applied to `state`.
    pub applied: usize,
    /// When it applied its newest entry.
    pub applied_ms: u64,
    /// When it last applied an entry or, as leader, timestamped a new one.
    pub stamped_ms: u64,
    /// When it last received an entry with a command.
    pub appended: Option<Moment>,
    /// When it last received a blank entry (the start of a term), if that was after `appended`.
    pub elected: Option<Moment>,
    /// The same for the blank entry before that one.
    pub elected_before: Option<Moment>,
    /// As a follower, it applies no entries until this time.
    pub lags_until_ms: u64,
    /// Set while it believes that it is the leader.
    pub leader_state: Option<LeaderState>,
    pub removed: bool,
    pub host: Host,
    pub agent: Agent,
    pub cache: Cache,
    /// Number of proposal IDs issued.
    pub proposal_count: u64,
    /// Consecutive database crashes, for the supervisor's backoff.
    pub crash_restarts: u32,
}

/// The in-memory state of a member that believes it is the leader.
pub struct LeaderState {
    pub term: u64,
    pub since_ms: u64,
    /// When a majority of the voters last responded.
    pub acknowledged_ms: u64,
    pub host_evidence: BTreeMap<NodeName, HostEvidence>,
    /// Its proposed decisions that it has not applied yet, with the time of each proposal.
    pub in_flight: BTreeMap<ProposalId, u64>,
    pub tick: Option<PendingTick>,
    /// When the next tick is due. `None` until the leader has committed its first command, because
    /// it must not report earlier delays.
    pub tick_due_ms: Option<u64>,
    /// The delay of the previous tick, which the next tick must report.
    pub unreported_ms: u64,
    /// The target and start time of a leadership transfer in progress.
    pub handoff: Option<(MemberId, u64)>,
    /// When each member last responded.
    pub last_response_ms: BTreeMap<MemberId, u64>,
    /// For each member, when its newest sample arrived and the wall time in that sample.
    pub clocks: BTreeMap<MemberId, (u64, u64)>,
}

/// The tick in flight, with its due time and the delay that it reported.
pub struct PendingTick {
    pub proposal_id: ProposalId,
    pub due_ms: u64,
    pub reported_ms: u64,
}

/// What a leader knows about one host from its health samples and from direct probes.
#[derive(Default)]
pub struct HostEvidence {
    /// The newest sample, with its arrival time.
    pub newest: Option<(u64, Sample)>,
    /// The member's applied index in the newest sample.
    pub applied: Option<u64>,
    pub unhealthy_since_ms: Option<u64>,
    /// When a sample or a probe last reported the database healthy.
    pub healthy_ms: Option<u64>,
    /// The time and result of the last direct probe since that sample.
    pub probed: Option<(u64, bool)>,
    /// When a direct probe last found the database serving.
    pub served_ms: Option<u64>,
}

impl Member {
    /// Returns whether the daemon is running: it is not down, frozen or removed, and the host has
    /// power.
    pub fn is_awake(&self) -> bool {
        self.daemon == Daemon::Up && self.off_until_ms.is_none() && !self.removed
    }

    pub fn has_power(&self) -> bool {
        self.off_until_ms.is_none()
    }

    /// Returns the host's monotonic clock, which reads 1 s at boot.
    pub fn boot_ms(&self, now_ms: u64) -> u64 {
        now_ms - self.booted_ms + 1_000
    }

    /// Returns the time on a correct wall clock.
    pub const fn true_wall_ms(now_ms: u64) -> u64 {
        WALL_START_MS + now_ms
    }

    pub fn wall_ms(&self, now_ms: u64) -> u64 {
        Self::true_wall_ms(now_ms).saturating_add_signed(self.wall_offset_ms)
    }

    pub fn moment(&self, now_ms: u64) -> Moment {
        Moment {
            boot: self.boot_count,
            boot_ms: self.boot_ms(now_ms),
        }
    }
}

impl LeaderState {
    pub fn new(term: u64, now_ms: u64) -> Self {
        Self {
            term,
            since_ms: now_ms,
            acknowledged_ms: now_ms,
            host_evidence: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            tick: None,
            tick_due_ms: None,
            unreported_ms: 0,
            handoff: None,
            last_response_ms: BTreeMap::new(),
            clocks: BTreeMap::new(),
        }
    }

    pub fn record_sample(&mut self, node: NodeName, sample: Sample, applied: u64, now_ms: u64) {
        let record = self.host_evidence.entry(node).or_default();
        record.applied = Some(applied);
        record.unhealthy_since_ms = if sample.healthy {
            None
        } else {
            record.unhealthy_since_ms.or(Some(now_ms))
        };
        if sample.healthy {
            record.healthy_ms = Some(now_ms);
        }
        (record.probed, record.served_ms) = (None, None);
        record.newest = Some((now_ms, sample));
    }

    /// Summarizes the health information received about one database, for the invariant checks.
    pub fn evidence(&self, name: &NodeName, now_ms: u64) -> HealthReport {
        let empty = HostEvidence::default();
        let record = self.host_evidence.get(name).unwrap_or(&empty);
        let is_fresh = |at_ms: u64| now_ms - at_ms <= HEALTH_AGE_MAX.0;
        let last_ms = record
            .newest
            .as_ref()
            .map_or(self.since_ms, |(time_ms, _)| *time_ms);
        // A fresh sample shows since when the database is down. Without one, a fresh failed probe
        // means that it has been down since the last sample or healthy probe.
        let lost_since_ms = match &record.newest {
            Some((time_ms, sample)) if is_fresh(*time_ms) => {
                record.unhealthy_since_ms.filter(|_| !sample.healthy)
            }
            _ => {
                let probed = record.probed.filter(|(time_ms, _)| is_fresh(*time_ms));
                let since_ms = last_ms.max(record.healthy_ms.unwrap_or(0));
                probed.and_then(|(_, serves)| (!serves).then_some(since_ms))
            }
        };
        HealthReport {
            healthy_ago_ms: now_ms - record.healthy_ms.unwrap_or(self.since_ms),
            lost_for_ms: lost_since_ms.map(|since_ms| now_ms - since_ms),
        }
    }

    /// Builds the view of one host that the leader's decision function, `decide`, receives.
    pub fn host_view(&self, name: &NodeName, now_ms: u64) -> HostView {
        let empty = HostEvidence::default();
        let record = self.host_evidence.get(name).unwrap_or(&empty);
        let age_of = |time_ms: u64| Millis(now_ms.saturating_sub(time_ms));
        let host_liveness = match &record.newest {
            None => Liveness::Unknown,
            Some((time_ms, _)) if age_of(*time_ms) > HEALTH_AGE_MAX => Liveness::Unreachable {
                age: age_of(*time_ms),
            },
            Some((time_ms, sample)) => Liveness::Recent {
                age: age_of(*time_ms),
                sample: sample.clone().into(),
            },
        };
        let last_sample_ms = record
            .newest
            .as_ref()
            .map_or(self.since_ms, |(time_ms, _)| *time_ms);
        HostView {
            disk_fault: None,
            is_connected: false,
            liveness: host_liveness,
            unreachable_for: age_of(last_sample_ms),
            unhealthy_for: record.unhealthy_since_ms.map(age_of),
            probe_result: record
                .probed
                .filter(|(time_ms, _)| age_of(*time_ms) <= HEALTH_AGE_MAX)
                .map(|(_, serves)| serves),
            since_last_serving: record.served_ms.map(age_of),
            ca_rotation_step: None,
            is_in_memory: false,
            applied: record.applied,
        }
    }
}
