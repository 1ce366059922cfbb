//! Derives the configuration of a chaos round from its seed: the cluster size, the update strategy,
//! and the good and bad releases that clients roll out. Deadlines are short, so that a rolling
//! update takes seconds.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::spec::{Binary, Release};
use aegis_updates_model::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Strategy,
};

use super::model_hosts::Hosts;
use crate::simulation::random::Random;
use crate::simulation::world::host;
use crate::simulation::world::host::Behaviour;

#[derive(Debug, Clone)]
pub struct RoundConfig {
    pub members: usize,
    pub strategy: Strategy,
    /// How long the quorum may be lost before the cluster records a quorum loss.
    pub grace_ms: u64,
    /// Disables faults, to show that a round without them is an ordinary rolling update.
    pub calm: bool,
    /// Whether the round restores enough members that their histories can differ.
    pub may_fork: bool,
    /// Whether the members serve the HTTP API, through which any release and strategy can arrive.
    pub serves_api: bool,
    pub fault_phase_ms: u64,
    pub clients: u64,
    /// The minimum and maximum delay between two requests of a client, in milliseconds.
    pub pause_ms: (u64, u64),
}

impl RoundConfig {
    pub fn random(random: &mut Random) -> Self {
        let members = if random.percent(60) { 3 } else { 5 };
        Self {
            members,
            strategy: strategy(random, members),
            grace_ms: 5_000,
            calm: false,
            may_fork: false,
            serves_api: false,
            fault_phase_ms: 12_000,
            clients: 5,
            pause_ms: (10, 80),
        }
    }

    pub fn calm(members: usize) -> Self {
        let mut random = Random::new(1);
        Self {
            members,
            strategy: strategy(&mut random, members),
            grace_ms: 20_000,
            calm: true,
            ..Self::random(&mut random)
        }
    }
}

fn strategy(random: &mut Random, members: usize) -> Strategy {
    // A cluster of five sometimes updates two nodes at a time.
    let updates_two_nodes = members >= 5 && random.percent(40);
    let chance = |random: &mut Random, percentage: u64| random.percent(percentage);
    Strategy {
        max_unavailable: if updates_two_nodes { 2 } else { 1 },
        on_node_failure: match random.between(0, 3) {
            0 => OnNodeFailure::RollbackNode,
            1 => OnNodeFailure::Pause,
            _ => OnNodeFailure::RollbackAll,
        },
        on_unreachable: if chance(random, 50) {
            OnUnreachable::Pause
        } else {
            OnUnreachable::Skip
        },
        on_quorum_loss: if chance(random, 75) {
            OnQuorumLoss::RollbackAll
        } else {
            OnQuorumLoss::Pause
        },
        on_handoff_failure: if chance(random, 75) {
            OnHandoffFailure::Proceed
        } else {
            OnHandoffFailure::Pause
        },
        deadlines: Deadlines {
            staging: Millis(8_000),
            drain_grace: Millis(50),
            drain: Millis(500),
            flush: Millis(500),
            backup: Millis(1_000),
            stop: Millis(2_000),
            start: Millis(2_000),
            verify: Millis(3_000),
            rejoin: Millis(3_000),
            ready_settle: Millis(100),
            soak: Millis(200),
            health_grace: Millis(2_000),
            health_interval: Millis(100),
            health_timeout: Millis(500),
            health_successes: 2,
            ..Deadlines::default()
        },
        unreachable_after: Millis(20_000),
        progress_deadline: Millis(60_000),
        rollback_deadline: Millis(60_000),
        rollback_notice: Millis(1_000),
        ..Strategy::default()
    }
}

/// Registers release `1.NUMBER.0` with the model hosts. A `bad` release misbehaves either on all
/// hosts or on one.
pub fn add_release(hosts: &mut Hosts, random: &mut Random, number: u64, bad: bool) -> Release {
    let version = format!("1.{number}.0");
    let fault = *random
        .pick(&[
            Behaviour::NeverHealthy,
            Behaviour::CrashesAtStart,
            Behaviour::DiesAfter { ms: 700 },
            Behaviour::WrongVersion,
            Behaviour::Slow { ms: 1_500 },
        ])
        .unwrap();
    let affects_all_hosts = random.percent(40);
    let one_host_override = BTreeMap::from([(random.between(1, 3) as usize, fault)]);
    let (default_behaviour, overrides) = match (bad, affects_all_hosts) {
        (false, _) => (Behaviour::Good, BTreeMap::new()),
        (true, true) => (fault, BTreeMap::new()),
        (true, false) => (Behaviour::Good, one_host_override),
    };
    let sha256 = Digest::of(version.as_bytes());
    let binary = Binary {
        version: version.clone(),
        digest: sha256,
    };
    hosts.releases.insert(
        sha256,
        host::Release {
            binary,
            data_format: 0,
            default_behaviour,
            overrides,
        },
    );
    Release {
        url: format!("https://origin/{version}"),
        version: version.parse().unwrap(),
        sha256,
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        irreversible: false,
    }
}
