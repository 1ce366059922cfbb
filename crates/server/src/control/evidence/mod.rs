//! The leader's in-memory record of the health samples from each host, with their monotonic arrival
//! times.
//!
//! The leader combines it with the Raft status into the `ClusterView` on which it bases decisions.
//! Samples are not replicated, so a new leader starts with none. A host without a sample is
//! unknown: it does not count as healthy, but it does not count as failed either.

mod clocks;

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_api::member::HostView;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, QUORUM_ACK_AGE_MAX, RECONNECT_GRACE};
use aegis_updates_model::base::shared::sorted_lookup;
use aegis_updates_model::fleet::ca_rotation::Step;
use aegis_updates_model::fleet::disk::DiskFault;
use aegis_updates_model::fleet::view::{ClusterView, Host, Liveness, Sample, Voter};
use aegis_updates_raft::view::{ConsensusView, Replication, Role};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::replica::millis;

/// A voter that is at most this many entries behind can catch up in one replication request.
const LAG_MAX: u64 = 128;

/// The health samples of the current term. Every member has one, but only the leader's is used.
#[derive(Default)]
pub struct SampleStore {
    samples: Mutex<Option<TermSamples>>,
    arrived: Notify,
    /// Every voter stores these across terms, because the daemon that a fault stops may be the leader.
    disk_faults: Mutex<BTreeMap<NodeName, Arc<DiskFault>>>,
    /// The previous view, kept only to reuse its allocation. With a thousand hosts, allocating a
    /// view costs more than making a decision.
    previous_view: Mutex<Arc<ClusterView>>,
}

/// Everything received since `since`, when this member started to lead `term`.
struct TermSamples {
    term: u64,
    since: Instant,
    hosts: BTreeMap<NodeName, HostRecord>,
    /// When this leader first saw each member that had not committed a report.
    joined: BTreeMap<MemberId, Instant>,
    /// Each member's last reported wall clock, and when the report arrived.
    clocks: BTreeMap<MemberId, (Instant, u64)>,
}

/// What the leader knows about one host.
#[derive(Default)]
struct HostRecord {
    /// The latest sample, and when it arrived.
    latest_sample: Option<(Instant, Arc<Sample>)>,
    /// The last completed CA rotation step, from the latest sample.
    rotation_step: Option<Step>,
    /// The index of the last log entry that the host reported as applied.
    applied: Option<u64>,
    is_in_memory: bool,
    unhealthy_since: Option<Instant>,
    /// When a sample last ended a period in which the host was unreachable.
    reconnected_at: Option<Instant>,
    /// The time and result of the leader's last probe of the database.
    last_probe: Option<(Instant, bool)>,
    /// When such a probe last succeeded.
    last_probe_success: Option<Instant>,
}

impl SampleStore {
    /// Records a host's health sample, received as the leader of `term`.
    pub(crate) fn record_sample(&self, term: u64, node: NodeName, sample: Sample) {
        self.record_sample_at(term, node, sample, Instant::now());
    }

    fn record_sample_at(&self, term: u64, node: NodeName, sample: Sample, now: Instant) {
        let mut samples = self.lock();
        let current = samples_for_term(&mut samples, term, now);
        let record = current.hosts.entry(node).or_default();
        let last_seen = record
            .latest_sample
            .as_ref()
            .map_or(current.since, |(at, _)| *at);
        if now - last_seen > HEALTH_AGE_MAX.as_duration() {
            record.reconnected_at = Some(now);
        }
        // After a partition, a member can take longer than its daemon to reach its peers again.
        // That time must not count against the release that it runs.
        let is_reconnecting = sample.replication.is_some()
            && sample.responds()
            && record
                .reconnected_at
                .is_some_and(|at| now - at <= RECONNECT_GRACE.as_duration());
        record.unhealthy_since = if sample.healthy || sample.is_health_unknown {
            None
        } else {
            record
                .unhealthy_since
                .filter(|_| !is_reconnecting)
                .or(Some(now))
        };
        // The leader probes a database only while its host is unreachable, so a new sample
        // supersedes those results.
        (record.last_probe, record.last_probe_success) = (None, None);
        record.latest_sample = Some((now, Arc::new(sample)));
        drop(samples);
        self.arrived.notify_one();
    }

    /// Records what else came with a host's latest sample.
    pub(crate) fn record_progress(
        &self,
        term: u64,
        node: &NodeName,
        applied: Option<u64>,
        step: Option<Step>,
        is_in_memory: bool,
    ) {
        let mut samples = self.lock();
        let samples = samples.as_mut().filter(|entry| entry.term == term);
        if let Some(entry) = samples.and_then(|samples| samples.hosts.get_mut(node)) {
            (entry.applied, entry.rotation_step) = (applied, step);
            entry.is_in_memory = is_in_memory;
        }
    }

    /// Records the result of the leader's own probe of an unreachable host's database.
    pub(crate) fn record_probe(&self, term: u64, node: NodeName, is_serving: bool) {
        self.record_probe_at(term, node, is_serving, Instant::now());
    }

    fn record_probe_at(&self, term: u64, node: NodeName, is_serving: bool, now: Instant) {
        let mut samples = self.lock();
        let record = samples_for_term(&mut samples, term, now)
            .hosts
            .entry(node)
            .or_default();
        record.last_probe = Some((now, is_serving));
        if is_serving {
            (record.last_probe_success, record.unhealthy_since) = (Some(now), None);
        }
    }

    /// Records a member's disk report. `None` clears its fault.
    pub(crate) fn record_disk(&self, state: &State, from: MemberId, fault: Option<DiskFault>) {
        let Some(node) = state.nodes.values().find(|node| node.member == from) else {
            return;
        };
        let mut faults = self.disk_faults.locked();
        match fault {
            Some(fault) => faults.insert(node.name.clone(), Arc::new(fault)),
            None => faults.remove(&node.name),
        };
    }

    fn add_disk_faults(&self, hosts: &mut BTreeMap<NodeName, Host>) {
        let faults = self.disk_faults.locked();
        for (name, fault) in faults.iter() {
            if let Some(host) = hosts.get_mut(name) {
                host.disk_fault = Some(fault.clone());
            }
        }
    }

    /// Waits for the next sample. Each sample wakes one waiter.
    pub(crate) async fn wait_for_sample(&self) {
        self.arrived.notified().await;
    }

    /// Whether the host's latest sample in this term is at most `within` old.
    pub(crate) fn seen_within(&self, term: u64, node: &NodeName, within: Duration) -> bool {
        let samples = self.lock();
        let entry = samples.as_ref().filter(|entry| entry.term == term);
        entry
            .and_then(|samples| samples.hosts.get(node))
            .and_then(|entry| entry.latest_sample.as_ref())
            .is_some_and(|(at, _)| at.elapsed() <= within)
    }

    /// Builds the `ClusterView`, which holds every input to a decision other than the cluster
    /// state.
    pub fn view(&self, state: &State, consensus: &ConsensusView) -> Arc<ClusterView> {
        let leading = consensus.role == Role::Leader;
        let term = &state.head.term;
        let mut cached_view = self.previous_view.locked();
        // Reuse the previous view's map of hosts if no reader still holds that view.
        let mut hosts = Arc::get_mut(&mut cached_view)
            .map(|previous| take(&mut previous.hosts))
            .unwrap_or_default();
        if leading {
            let (mut samples, now) = (self.lock(), Instant::now());
            samples_for_term(&mut samples, consensus.term, now)
                .update_hosts(&mut hosts, state, now);
            for (host, node) in hosts.values_mut().zip(state.nodes.values()) {
                host.is_connected = counts_for_quorum(consensus, node.member.0);
            }
        } else {
            hosts.clear()
        }
        self.add_disk_faults(&mut hosts);
        *cached_view = Arc::new(ClusterView {
            local_member: Some(MemberId(consensus.id)),
            is_leader: leading && term.number == consensus.term && term.opened,
            term: consensus.term,
            quorum_ack_age: consensus.quorum_ack_age.map(|age| Millis(millis(age))),
            membership_changing: consensus.membership_changing,
            is_split: consensus.is_split,
            voters: voters(consensus),
            clocks: self.voter_clocks(consensus.term, state, Instant::now()),
            hosts,
        });
        cached_view.clone()
    }

    /// Returns the status of each host for the API.
    pub(crate) fn hosts(
        &self,
        state: &State,
        consensus: &ConsensusView,
    ) -> BTreeMap<NodeName, HostView> {
        let view = self.view(state, consensus);
        let host_view = |(name, host): (NodeName, Host)| (name, HostView::from(host));
        view.hosts.clone().into_iter().map(host_view).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Option<TermSamples>> {
        self.samples.locked()
    }
}

/// Returns the samples of `term`, discarding those of any other term.
fn samples_for_term(
    samples: &mut Option<TermSamples>,
    term: u64,
    now: Instant,
) -> &mut TermSamples {
    let stale = samples
        .as_ref()
        .is_none_or(|existing| existing.term != term);
    if stale {
        *samples = None;
    }
    samples.get_or_insert_with(|| TermSamples {
        term,
        since: now,
        hosts: BTreeMap::new(),
        joined: BTreeMap::new(),
        clocks: BTreeMap::new(),
    })
}

impl TermSamples {
    /// Overwrites `hosts` with the current status of exactly the nodes in `state`.
    fn update_hosts(&mut self, hosts: &mut BTreeMap<NodeName, Host>, state: &State, now: Instant) {
        if !hosts.keys().eq(state.nodes.keys()) {
            let names = state.nodes.keys().cloned();
            *hosts = names.map(|name| (name, Host::default())).collect();
        }
        let mut find_record = sorted_lookup(&self.hosts);
        for ((name, host), node) in hosts.iter_mut().zip(state.nodes.values()) {
            *host = self.host(find_record(name), take(&mut host.liveness), now);
            // The time before a host joined does not count, nor does an earlier host with its name.
            if node.sequence == 0 {
                let joined = *self.joined.entry(node.member).or_insert(now);
                let member_for = Millis(millis(now.saturating_duration_since(joined)));
                if host.fresh_sample().is_none() && member_for < host.unreachable_for {
                    (host.liveness, host.unreachable_for) = (Liveness::Unknown, member_for);
                }
            }
        }
    }

    /// Computes one host's status. `previous` is used only to reuse its `Arc` if the sample is
    /// unchanged.
    fn host(&self, record: Option<&HostRecord>, previous: Liveness, now: Instant) -> Host {
        let since = |at: Instant| now.saturating_duration_since(at);
        let empty_record = HostRecord::default();
        let record = record.unwrap_or(&empty_record);
        let max_age = HEALTH_AGE_MAX.as_duration();
        let last_seen = record
            .latest_sample
            .as_ref()
            .map_or(self.since, |(at, _)| *at);
        let age = Millis(millis(since(last_seen)));
        let liveness = match &record.latest_sample {
            None => Liveness::Unknown,
            Some((_, sample)) if age <= HEALTH_AGE_MAX => Liveness::Recent {
                age,
                sample: match previous {
                    Liveness::Recent { sample: same, .. } if Arc::ptr_eq(&same, sample) => same,
                    _ => sample.clone(),
                },
            },
            Some(_) => Liveness::Unreachable { age },
        };
        Host {
            liveness,
            unreachable_for: age,
            is_connected: false,
            unhealthy_for: record.unhealthy_since.map(|at| Millis(millis(since(at)))),
            probe_result: record
                .last_probe
                .filter(|(at, _)| since(*at) <= max_age)
                .map(|(_, is_serving)| is_serving),
            since_last_serving: record
                .last_probe_success
                .map(|at| Millis(millis(since(at)))),
            ca_rotation_step: record.rotation_step,
            is_in_memory: record.is_in_memory,
            applied: record.applied,
            disk_fault: None,
        }
    }
}

fn voters(consensus: &ConsensusView) -> BTreeMap<MemberId, Voter> {
    let voter = |id: &u64| {
        let caught_up = counts_for_quorum(consensus, *id);
        (MemberId(*id), Voter { caught_up })
    };
    consensus.voters.iter().map(voter).collect()
}

/// Whether a member currently counts toward a quorum: it is the leader, or is caught up with it.
pub(crate) fn counts_for_quorum(consensus: &ConsensusView, id: u64) -> bool {
    let progress = consensus.replication.get(&id);
    id == consensus.id || progress.is_some_and(|progress| caught_up(progress, consensus.last_log))
}

/// Whether a member responded recently and is at most `LAG_MAX` entries behind. A member with no
/// entries is never caught up, however short the log is.
pub(crate) fn caught_up(replication: &Replication, last_log: Option<u64>) -> bool {
    let last_log = last_log.unwrap_or(0);
    let is_within_lag = |matched| last_log.saturating_sub(matched) <= LAG_MAX;
    let contact_age = replication.last_contact_age;
    replication.matched.is_some_and(is_within_lag)
        && contact_age.is_some_and(|age| age <= QUORUM_ACK_AGE_MAX.as_duration())
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::ids::Generation;

    use super::*;

    /// The whole log of a new cluster is shorter than `LAG_MAX`.
    #[test]
    fn empty_member_is_not_caught_up_with_short_log() {
        let replication = |matched| Replication {
            matched,
            last_contact_age: Some(Duration::ZERO),
        };
        let results =
            [None, Some(0), Some(90)].map(|matched| caught_up(&replication(matched), Some(113)));
        assert_eq!(results, [false, true, true]);
    }

    pub(super) fn sample(healthy: bool) -> Sample {
        Sample {
            healthy,
            version: None,
            digest: None,
            ready: true,
            drained: false,
            safe_to_stop: Ok(()),
            has_response: false,
            is_health_unknown: false,
            replication: None,
            disk_free_bytes: 0,
            generation: Generation::default(),
            step: None,
            remarks: Default::default(),
        }
    }

    /// Returns the status of the only host in the store, as of the time `at` in `term`.
    fn host(evidence: &SampleStore, term: u64, at: Instant) -> Host {
        let mut samples = evidence.lock();
        let samples = samples_for_term(&mut samples, term, at);
        samples.host(samples.hosts.values().next(), Liveness::Unknown, at)
    }

    #[test]
    fn samples_expire_and_a_new_term_starts_empty() {
        let evidence = SampleStore::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        assert_eq!(host(&evidence, 3, start).liveness, Liveness::Unknown);
        evidence.record_sample_at(3, "a".parse().unwrap(), sample(true), after(500));
        assert_eq!(host(&evidence, 3, after(1_500)).fresh_health(), Some(true));
        let unreachable = host(&evidence, 3, after(4_500));
        assert_eq!(
            unreachable.liveness,
            Liveness::Unreachable { age: Millis(4_000) }
        );
        assert_eq!(unreachable.unreachable_for, Millis(4_000));
        let new = host(&evidence, 4, after(4_500));
        assert_eq!(
            (new.liveness, new.unreachable_for),
            (Liveness::Unknown, Millis(0))
        );
    }

    #[test]
    fn reused_view_keeps_no_stale_data() {
        let (evidence, start) = (SampleStore::default(), Instant::now());
        let state =
            aegis_updates_cluster::state_machine::test_log::TestCluster::with_nodes(3).state;
        let first = state.nodes.keys().next().unwrap().clone();
        let mut hosts = BTreeMap::from([("gone".parse().unwrap(), Host::default())]);
        let mut health_at = |term, ms| {
            let (mut samples, at) = (evidence.lock(), start + Duration::from_millis(ms));
            samples_for_term(&mut samples, term, at).update_hosts(&mut hosts, &state, at);
            assert!(hosts.keys().eq(state.nodes.keys()));
            hosts[&first].fresh_health()
        };
        evidence.record_sample_at(3, first.clone(), sample(true), start);
        assert_eq!([health_at(3, 1), health_at(3, 4_000)], [Some(true), None]);
        assert_eq!(health_at(3, 2), Some(true));
        evidence.record_sample_at(3, first.clone(), sample(false), start);
        assert_eq!([health_at(3, 3), health_at(4, 4)], [Some(false), None]);
    }

    #[test]
    fn new_member_is_unreachable_only_since_it_joined() {
        use aegis_updates_cluster::state_machine::test_log::{TestCluster, name};
        let (evidence, start) = (SampleStore::default(), Instant::now());
        let mut cluster = TestCluster::with_nodes(3);
        cluster.node(1).sequence = 1;
        // This sample is from a removed host with the same name.
        evidence.record_sample_at(3, name(2), sample(true), start);
        let mut hosts = BTreeMap::new();
        for at in [60, 65].map(|seconds| start + Duration::from_secs(seconds)) {
            samples_for_term(&mut evidence.lock(), 3, at).update_hosts(
                &mut hosts,
                &cluster.state,
                at,
            );
        }
        let times: Vec<_> = hosts.values().map(|host| host.unreachable_for).collect();
        assert_eq!(times, [65, 5, 5].map(Millis::seconds));
        assert_eq!(hosts[&name(2)].liveness, Liveness::Unknown);
    }

    #[test]
    fn unhealthy_duration_runs_from_first_unhealthy_sample() {
        let evidence = SampleStore::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        for (at, healthy) in [(0, true), (1_000, false), (2_000, false)] {
            evidence.record_sample_at(3, "a".parse().unwrap(), sample(healthy), after(at));
        }
        let unhealthy = host(&evidence, 3, after(2_500));
        assert_eq!(unhealthy.unhealthy_for, Some(Millis(1_500)));
        evidence.record_sample_at(3, "a".parse().unwrap(), sample(true), after(3_000));
        assert_eq!(host(&evidence, 3, after(3_000)).unhealthy_for, None);
    }

    #[test]
    fn unknown_health_does_not_add_to_the_unhealthy_duration() {
        let (evidence, start) = (SampleStore::default(), Instant::now());
        let later = start + Duration::from_secs(60);
        let unknown = Sample {
            is_health_unknown: true,
            ..sample(false)
        };
        for (at, sample) in [(start, unknown), (later, sample(false))] {
            evidence.record_sample_at(3, "a".parse().unwrap(), sample, at);
        }
        assert_eq!(host(&evidence, 3, later).unhealthy_for, Some(Millis(0)));
    }

    #[test]
    fn responding_member_has_time_to_reconnect_after_a_partition() {
        for (has_response, gap_seconds, expected_seconds) in
            [(true, 12, 5), (true, 1, 21), (false, 12, 32)]
        {
            let (evidence, start) = (SampleStore::default(), Instant::now());
            let after = |seconds| start + Duration::from_secs(seconds);
            let leaderless = Sample {
                has_response,
                digest: "0".repeat(64).parse().ok(),
                replication: Some(aegis_updates_model::fleet::view::Replication {
                    is_leader: false,
                    caught_up: Err("no leader".to_owned()),
                    group: Box::default(),
                }),
                ..sample(false)
            };
            let end = gap_seconds + 20;
            for at in [0].into_iter().chain(gap_seconds..=end).map(after) {
                evidence.record_sample_at(3, "a".parse().unwrap(), leaderless.clone(), at);
            }
            assert_eq!(
                host(&evidence, 3, after(end)).unhealthy_for,
                Some(Millis::seconds(expected_seconds))
            );
        }
    }

    #[test]
    fn successful_probe_clears_unhealthy_until_next_sample() {
        let evidence = SampleStore::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let name = || "a".parse().unwrap();
        evidence.record_sample_at(3, name(), sample(false), start);
        evidence.record_probe_at(3, name(), true, after(4_000));
        evidence.record_probe_at(3, name(), false, after(5_000));
        let unreachable = host(&evidence, 3, after(6_000));
        assert_eq!(
            (unreachable.probe_result, unreachable.unhealthy_for),
            (Some(false), None)
        );
        assert_eq!(unreachable.unreachable_for, Millis(6_000));
        assert_eq!(unreachable.since_last_serving, Some(Millis(2_000)));
        evidence.record_sample_at(3, name(), sample(false), after(7_000));
        let status = host(&evidence, 3, after(7_500));
        assert_eq!(status.since_last_serving, None);
        assert_eq!(status.unhealthy_for, Some(Millis(500)));
    }
}
