//! The configuration of a run of the deterministic cluster simulation: cluster size, update
//! strategy, releases and fault rate. It is either generated from a seed or fixed, for scripted
//! scenarios. Deadlines are short, so that a plan takes about a minute of virtual time.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::spec::{Binary, Release as Asked};
use aegis_updates_model::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Order, Strategy,
};

use super::data::config::DataConfig;
use super::invariants::checks_and_hooks::CheckOutcome;
use super::random::Random;
use super::world::host::{Behaviour, Catalog, Release};
use super::world::quorum::QuorumConfig;

/// The parameters of one simulated run.
#[derive(Debug, Clone)]
pub struct WorldConfig {
    pub hosts: usize,
    pub voters: usize,
    pub strategy: Strategy,
    /// The cluster's `quorum_loss_grace_ms` setting.
    pub grace_ms: u64,
    /// The Raft election timeout.
    pub election_ms: u64,
    /// The binary that every host runs at the start.
    pub initial_binary: Digest,
    /// The releases of the first and the second plan.
    pub releases: Vec<Asked>,
    /// How each binary behaves when it runs.
    pub catalog: Catalog,
    /// Whether the hosts are spread over two zones.
    pub zones: bool,
    /// Fault frequency, as a percentage of the normal rate.
    pub fault_rate: u64,
    /// When random faults and operator commands stop.
    pub faults_end_ms: u64,
    /// Whether the simulated operator also issues optional commands, such as pause, cancel and
    /// rollback.
    pub operator_intervenes: bool,
    /// Whether a database can serve clients before its peers have seen it rejoin.
    pub serves_alone: bool,
    /// Gives the databases records. Without it, only the order of the data checks is simulated.
    pub data: Option<DataConfig>,
    /// Whether the database has a leader of its own, and needs time to catch up after a start.
    pub replicates: bool,
    /// Gives a database that replicates a quorum of its own.
    pub quorum: Option<QuorumConfig>,
    /// Replaces the supervisor's backoff with a fixed delay and a restart counter, as under systemd.
    pub restart_delay_ms: Option<u64>,
    /// Whether the load balancer acknowledges readiness, so that the waits for it can end early.
    pub balancer_acknowledges: bool,
    pub colleagues: Vec<Colleague>,
    /// A lasting failure of the checks that one host runs at the end of an update: host index,
    /// verdict and end time.
    pub failing_check: Option<(usize, CheckOutcome, u64)>,
}

/// An optional actor that issues commands alongside the operator.
#[derive(Debug, Clone, Copy)]
pub enum Colleague {
    /// Blocks all updates for a time, and labels nodes.
    Holds,
    /// Overrides safety checks.
    Overrides,
    /// Previews pending plans.
    Previews,
    /// Proposes and aborts state snapshots.
    Snapshots,
    /// Approves plans, and manages tokens and administrators.
    Approvers,
    /// Reads and invalidates cached values.
    Caches,
    /// Sends commands that must be rejected.
    Intruder,
}

impl WorldConfig {
    /// Draws a random configuration.
    pub fn generate(random: &mut Random) -> Self {
        let hosts: usize = *random.pick(&[2, 3, 3, 3, 4, 5, 5]).unwrap_or(&3);
        // Use an odd number of voters.
        let voters = if hosts.is_multiple_of(2) {
            hosts - 1
        } else {
            hosts
        };
        let mut catalog = Catalog::new();
        let initial_digest = add_release(&mut catalog, "1.0.0", Behaviour::Good, BTreeMap::new());
        let mut planned = vec![
            release(random, &mut catalog, "1.1.0", hosts),
            release(random, &mut catalog, "1.2.0", hosts),
        ];
        // A release sometimes changes the data format. From then on, releases need a data-directory
        // copy.
        let mut data_format = 0;
        for planned in &mut planned {
            data_format += u8::from(random.percent(12));
            planned.back_up_data = data_format > 0;
            catalog
                .entry(planned.sha256)
                .and_modify(|catalog_entry| catalog_entry.data_format = data_format);
        }
        // In a hard fork, the old and the new release must never serve at the same time.
        let hard_fork = random.percent(8);
        let mut config = Self {
            hosts,
            voters,
            strategy: Strategy {
                hard_fork,
                ..strategy(random, hosts)
            },
            grace_ms: random.between(6, 10) * 1000,
            election_ms: random.between(300, 1000),
            initial_binary: initial_digest,
            releases: planned,
            catalog,
            zones: random.percent(20),
            fault_rate: *random.pick(&[0, 30, 100, 100, 200]).unwrap_or(&100),
            faults_end_ms: random.between(60, 150) * 1000,
            operator_intervenes: random.percent(50),
            serves_alone: random.percent(50),
            data: None,
            replicates: false,
            quorum: None,
            restart_delay_ms: None,
            balancer_acknowledges: false,
            colleagues: Vec::new(),
            failing_check: None,
        };
        config.strategy.snapshot = random.percent(8);
        // Sometimes a format change is declared irreversible instead of being covered by a copy.
        if !hard_fork && random.percent(25) {
            for planned in &mut config.releases {
                planned.irreversible = std::mem::take(&mut planned.back_up_data);
            }
            config.strategy.snapshot |= data_format > 0 && config.operator_intervenes;
        }
        config.generate_optional_features(random);
        config
    }

    /// Draws the optional features. Each appears in few seeds, because most of them block plans.
    fn generate_optional_features(&mut self, random: &mut Random) {
        let colleagues = [
            (Colleague::Holds, 10),
            (Colleague::Overrides, 15),
            (Colleague::Previews, 10),
            (Colleague::Snapshots, 5),
            (Colleague::Approvers, 8),
            (Colleague::Caches, 10),
            (Colleague::Intruder, 8),
        ];
        let enabled = colleagues
            .into_iter()
            .filter(|(_, chance)| random.percent(*chance));
        self.colleagues = enabled.map(|(colleague, _)| colleague).collect();
        let strategy = &mut self.strategy;
        if random.percent(8) {
            // The virtual wall clock starts at 20:26:40.
            let start_minute = random.between(26, 27);
            let window = format!(
                "daily 20:{start_minute}-20:{}",
                random.between(start_minute + 1, 28)
            );
            strategy.window = window.parse().ok();
        }
        if random.percent(25) {
            strategy.hooks.extend("migrate".parse().ok());
        }
        // If the plan updates a canary node first, sometimes use two.
        strategy.canary *= random.between(1, 2) as u32;
        if random.percent(8) {
            let host = random.between(0, self.hosts as u64 - 1) as usize;
            let verdict =
                [CheckOutcome::Failed, CheckOutcome::NoResult][random.between(0, 1) as usize];
            self.failing_check = Some((host, verdict, random.between(30, 60) * 1_000));
        }
    }
}

/// Returns a fixed configuration for scenarios, with two good releases and no random faults.
pub fn fixed_config(hosts: usize) -> WorldConfig {
    let mut catalog = Catalog::new();
    let initial_digest = add_release(&mut catalog, "1.0.0", Behaviour::Good, BTreeMap::new());
    let mut planned = Vec::new();
    for version in ["1.1.0", "1.2.0"] {
        let digest = add_release(&mut catalog, version, Behaviour::Good, BTreeMap::new());
        planned.extend(release_spec(version, digest));
    }
    WorldConfig {
        hosts,
        voters: if hosts.is_multiple_of(2) {
            hosts - 1
        } else {
            hosts
        },
        strategy: Strategy {
            deadlines: deadlines(),
            unreachable_after: Millis(25_000),
            progress_deadline: Millis(240_000),
            rollback_deadline: Millis(240_000),
            rollback_notice: Millis(2_000),
            ..Strategy::default()
        },
        grace_ms: 6_000,
        election_ms: 500,
        initial_binary: initial_digest,
        releases: planned,
        catalog,
        zones: false,
        fault_rate: 0,
        faults_end_ms: 30_000,
        operator_intervenes: false,
        serves_alone: false,
        colleagues: Vec::new(),
        failing_check: None,
        data: None,
        replicates: false,
        quorum: None,
        restart_delay_ms: None,
        balancer_acknowledges: false,
    }
}

/// Adds a release to the catalog and returns its digest. `overrides` holds exceptions to the
/// default behaviour, by host index.
pub fn add_release(
    catalog: &mut Catalog,
    version: &str,
    default_behaviour: Behaviour,
    overrides: BTreeMap<usize, Behaviour>,
) -> Digest {
    let digest = Digest::of(version.as_bytes());
    let binary = Binary {
        version: version.to_owned(),
        digest,
    };
    let release = Release {
        binary,
        data_format: 0,
        default_behaviour,
        overrides,
    };
    catalog.insert(digest, release);
    digest
}

fn release_spec(version: &str, sha256: Digest) -> Option<Asked> {
    Some(Asked {
        version: version.parse().ok()?,
        url: format!("http://origin/{version}"),
        sha256,
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        irreversible: false,
    })
}

/// Adds a release that is good (70%), bad on every host (10%) or bad on one host (20%).
fn release(random: &mut Random, catalog: &mut Catalog, version: &str, hosts: usize) -> Asked {
    let bad_behaviour = *random
        .pick(&[
            Behaviour::NeverHealthy,
            Behaviour::CrashesAtStart,
            Behaviour::DiesAfter { ms: 1_500 },
            Behaviour::DiesAfter { ms: 9_000 },
            Behaviour::WrongVersion,
            Behaviour::Flapping { period_ms: 700 },
            Behaviour::Flapping { period_ms: 300 },
            Behaviour::Slow { ms: 2_500 },
            Behaviour::Slow { ms: 30_000 },
        ])
        .unwrap_or(&Behaviour::NeverHealthy);
    let (default_behaviour, overrides) = match random.between(0, 9) {
        0..=6 => (Behaviour::Good, BTreeMap::new()),
        7 => (bad_behaviour, BTreeMap::new()),
        _ => {
            let host = random.between(0, hosts as u64 - 1) as usize;
            (Behaviour::Good, BTreeMap::from([(host, bad_behaviour)]))
        }
    };
    let sha256 = add_release(catalog, version, default_behaviour, overrides);
    // The versions above are well-formed.
    release_spec(version, sha256).unwrap_or_else(|| unreachable!("{version} is a version"))
}

/// Draws a random update strategy.
fn strategy(random: &mut Random, hosts: usize) -> Strategy {
    let allows_two_down = hosts >= 5 && random.percent(40);
    Strategy {
        max_unavailable: if allows_two_down { 2 } else { 1 },
        order: if random.percent(20) {
            Order::Zone
        } else {
            Order::Name
        },
        on_node_failure: *random
            .pick(&[
                OnNodeFailure::RollbackNode,
                OnNodeFailure::RollbackAll,
                OnNodeFailure::RollbackAll,
                OnNodeFailure::Pause,
            ])
            .unwrap_or(&OnNodeFailure::RollbackAll),
        on_unreachable: if random.percent(50) {
            OnUnreachable::Pause
        } else {
            OnUnreachable::Skip
        },
        on_quorum_loss: if random.percent(75) {
            OnQuorumLoss::RollbackAll
        } else {
            OnQuorumLoss::Pause
        },
        on_handoff_failure: if random.percent(75) {
            OnHandoffFailure::Proceed
        } else {
            OnHandoffFailure::Pause
        },
        deadlines: deadlines(),
        unreachable_after: Millis(25_000),
        progress_deadline: Millis(240_000),
        rollback_deadline: Millis(240_000),
        rollback_notice: Millis(2_000),
        canary: u32::from(random.percent(15)),
        ..Strategy::default()
    }
}

/// Returns the shortened step deadlines that every simulated plan uses.
fn deadlines() -> Deadlines {
    Deadlines {
        staging: Millis(20_000),
        drain_grace: Millis(300),
        drain: Millis(1_500),
        flush: Millis(1_000),
        backup: Millis(2_000),
        stop: Millis(4_000),
        start: Millis(2_000),
        verify: Millis(6_000),
        rejoin: Millis(4_000),
        ready_settle: Millis(300),
        soak: Millis(1_500),
        health_grace: Millis(3_000),
        health_interval: Millis(200),
        health_timeout: Millis(500),
        health_successes: 2,
        ..Deadlines::default()
    }
}
