//! The network partitions that are applied during a plan. Each verifies that packets are really
//! dropped, and that an isolated leader is replaced.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::trace::Fault;
use aegis_updates_testbed::wait::wait_until;
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::network::Network;
use super::reachability::is_dropped;
use crate::rounds::fault_cluster::FaultCluster;

/// Longer than the longest election and than the validity of a permit. Shorter than the quorum-loss
/// grace period, after which the plan would roll back.
const PARTITION_DURATION: Duration = Duration::from_millis(4_000);

/// A partition of a three-host cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cut {
    /// Isolates the leader's host from everything, including clients.
    Isolate,
    /// Drops the packets from the leader's host to one follower.
    OneWay,
    /// Separates the two followers. The leader reaches both.
    Pair,
    /// Separates the leader from both followers. Clients reach all three hosts.
    Minority,
}

pub const CUTS: [Cut; 4] = [Cut::Isolate, Cut::OneWay, Cut::Pair, Cut::Minority];

impl Cut {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Isolate => "off",
            Self::OneWay => "one_way",
            Self::Pair => "pair",
            Self::Minority => "minority",
        }
    }

    const fn isolates_leader(self) -> bool {
        matches!(self, Self::Isolate | Self::Minority)
    }

    /// Applies the partition, waits, and heals it. Returns a record of the fault, which names the
    /// daemons and databases that it made unavailable. Fails if the partition did not have its
    /// expected effect.
    pub async fn inject(
        self,
        test_cluster: &FaultCluster,
        net: &Network,
        leader: &str,
    ) -> Result<Fault, String> {
        let clock = test_cluster.cluster.tools.clock;
        let mut others = test_cluster.cluster.names();
        others.retain(|name| name != leader);
        let [first, second] = others.as_slice() else {
            panic!("expected three hosts: {leader}, {others:?}");
        };
        // One of the directions that the partition blocks, used to verify it.
        let (from, to) = match self {
            Self::Pair => (first.as_str(), second),
            Self::Isolate | Self::OneWay | Self::Minority => (leader, first),
        };
        let (from_ms, heal_at) = (clock.now_ms(), Instant::now() + PARTITION_DURATION);
        match self {
            Self::Isolate => net.cut_off(leader),
            Self::OneWay => net.block_direction(leader, first),
            Self::Pair => block_both_ways(net, first, second),
            Self::Minority => {
                block_both_ways(net, leader, first);
                block_both_ways(net, leader, second);
            }
        }
        sleep_until(heal_at).await;
        // Observe the partition's effect just before healing it.
        let followed = reported_leader(test_cluster, first).await;
        let dropped = is_dropped(net, from, to).await;
        net.heal();
        println!("  the leader was {leader}; during the partition {first} followed {followed:?}");
        let singleton = |name: &str| BTreeSet::from([name.to_owned()]);
        let leader_if = |condition: bool| {
            if condition {
                singleton(leader)
            } else {
                BTreeSet::new()
            }
        };
        let fault = Fault {
            kind: self.name().to_owned(),
            from_ms,
            until_ms: clock.now_ms(),
            daemons: leader_if(self.isolates_leader()),
            databases: leader_if(self == Self::Isolate),
            may_fail_plan: false,
        };
        if !dropped {
            return Err(format!(
                "{}: a packet from {from} reached {to}",
                self.name()
            ));
        }
        if self.isolates_leader() && followed.as_deref().is_none_or(|name| name == leader) {
            return Err(format!(
                "{}: the leader {leader} was isolated, but {first} followed {followed:?}",
                self.name()
            ));
        }
        Ok(fault)
    }
}

fn block_both_ways(net: &Network, one: &str, other: &str) {
    net.block_direction(one, other);
    net.block_direction(other, one);
}

/// Waits until every member names the same leader.
pub async fn wait_for_agreed_leader(test_cluster: &FaultCluster) -> Result<(), Error> {
    wait_until(WAIT_TIMEOUT, "all members name one leader", async || {
        let mut leaders = BTreeSet::new();
        for name in test_cluster.cluster.names() {
            leaders.insert(reported_leader(test_cluster, &name).await);
        }
        leaders.len() == 1 && !leaders.contains(&None)
    })
    .await
}

/// Returns the leader according to this member's local state.
async fn reported_leader(test_cluster: &FaultCluster, name: &str) -> Option<String> {
    let member = test_cluster.cluster.host(name).unwrap().ports.api.address();
    let path = "/cluster?consistency=local";
    let response = test_cluster
        .api()
        .request(&member, "GET", path, None, None)
        .await;
    let body = response.ok()?.body;
    body.get("leader")
        .and_then(Value::as_str)
        .map(str::to_owned)
}
