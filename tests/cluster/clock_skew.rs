//! Tests that the wall time in the replicated state follows the majority's clocks, even if the
//! leader's clock is wrong. The leader learns the other members' clocks from their health samples.
//!
//! The module also provides the adjustable clock and the health sample that `TestCluster`, the
//! in-process cluster, uses.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::CLOCK_SKEW_MAX;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_raft::store::{ClockReading, HostClock, SystemClock};
use aegis_updates_server::testing::PlanningService as _;
use aegis_updates_testbed::chaos::harness::helpers::healthy_sample;

use super::support::{TestCluster, create_token, eventually};

const TEN_YEARS_MS: i64 = 10 * 365 * 86_400_000;

/// The system clock with adjustable offsets for the wall time and the boot time.
pub struct OffsetClock {
    real: SystemClock,
    pub ahead_ms: AtomicI64,
    pub boot_ahead_ms: AtomicU64,
}

impl OffsetClock {
    pub fn new() -> Self {
        Self {
            real: SystemClock::new().unwrap(),
            ahead_ms: AtomicI64::new(0),
            boot_ahead_ms: AtomicU64::new(0),
        }
    }
}

impl HostClock for OffsetClock {
    fn now(&self) -> ClockReading {
        let real = self.real.now();
        ClockReading {
            wall_ms: real.wall_ms + self.ahead_ms.load(Ordering::Relaxed),
            boottime_ms: real.boottime_ms + self.boot_ahead_ms.load(Ordering::Relaxed),
            ..real
        }
    }
}

/// Returns the health sample of a healthy, ready database.
pub fn sample() -> Sample {
    Sample {
        disk_free_bytes: 1,
        ..healthy_sample()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_ahead_is_reported_until_the_hosts_catch_up() {
    let mut cluster = TestCluster::with_three_voters().await;
    cluster.start_sampling();
    // The cluster's clock does not follow hosts whose clocks have been reset to an implausible year.
    for (ahead_ms, is_reported) in [(-3 * TEN_YEARS_MS, true), (-15_000, false)] {
        for member in &cluster.members {
            member.clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        }
        eventually("the report follows the hosts' clocks", async || {
            let Ok(waits) = cluster.member_service(1).explain().await else {
                return false;
            };
            waits.iter().any(|wait| wait.code == "clock_ahead") == is_reported
        })
        .await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicated_time_ignores_skewed_leader_clock() {
    let cluster = TestCluster::with_three_voters().await;
    let started_ms = SystemClock::new().unwrap().now().wall_ms;
    // Set the leader's clock ten years ahead, and then ten years behind.
    for (number, ahead_ms) in [TEN_YEARS_MS, -TEN_YEARS_MS].into_iter().enumerate() {
        let leader = cluster.leader();
        let clock = &cluster.members[leader].clock;
        clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        let wall_ms = || {
            let state = cluster.member_service(leader).replica().state();
            i64::try_from(state.head.clock.wall_ms).unwrap()
        };
        let before_ms = wall_ms();
        let mut write_count = 0;
        // The replicated time does not advance until the leader has samples from a majority.
        eventually("the replicated time advances", async || {
            write_count += 1;
            let command = create_token(&format!("{number}-{write_count}"));
            let _ = cluster.write_at(leader, command).await;
            for (index, member) in cluster.members.iter().enumerate() {
                let node: NodeName = format!("node-{}", index + 1).parse().unwrap();
                member.member_service.send_sample(node, sample()).await;
            }
            wall_ms() > before_ms.max(started_ms)
        })
        .await;
        let ahead_ms = wall_ms() - SystemClock::new().unwrap().now().wall_ms;
        assert!(
            ahead_ms <= i64::try_from(CLOCK_SKEW_MAX.0).unwrap(),
            "{ahead_ms} ms ahead"
        );
        clock.ahead_ms.store(0, Ordering::Relaxed);
    }
    cluster.shutdown().await;
}
