//! Measures the CPU and memory use of each member of an idle cluster, for aegis-updates and for
//! etcd. `SECONDS` sets the duration.

use std::time::Duration;

use aegis_updates_testbed::etcd::UnmanagedEtcd;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::variables::env_number;
use tokio::time::{Instant, sleep};

use super::TIMINGS;
use super::usage::{CpuMeter, memory_kib};

/// Time for the cluster to finish forming and for its first health probes to complete.
const SETTLE_TIME: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure idle`"]
async fn idle() {
    let cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    sleep(SETTLE_TIME).await;
    let leader = cluster.leader().await.unwrap();
    let members = cluster
        .hosts
        .iter()
        .map(|host| (host.name.clone(), host.daemon_pid().unwrap()));
    measure(members.collect(), &leader).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask bench`"]
async fn etcd() {
    let etcd = UnmanagedEtcd::start();
    sleep(SETTLE_TIME).await;
    let leader = format!("e{}", etcd.leader().await);
    let members = (0..3).map(|member| (format!("e{member}"), etcd.pid(member)));
    measure(members.collect(), &leader).await;
}

/// Prints one line for each member, given as its name and process ID.
async fn measure(members: Vec<(String, u32)>, leader: &str) {
    let before: Vec<_> = members
        .into_iter()
        .map(|(name, pid)| (name, pid, CpuMeter::start(&[pid]), Instant::now()))
        .collect();
    sleep(Duration::from_secs(env_number("SECONDS").unwrap_or(30))).await;
    for (name, pid, meter, sampled_at) in before {
        let core_fraction = meter.used().as_secs_f64() / sampled_at.elapsed().as_secs_f64();
        println!(
            "measure idle: {name} leads={} core={:.2}% resident={} KiB of which anonymous={} KiB",
            name == leader,
            core_fraction * 100.0,
            memory_kib(pid, "VmRSS"),
            memory_kib(pid, "RssAnon"),
        );
    }
}
