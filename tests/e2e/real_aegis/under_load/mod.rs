//! Tests the real Aegis server under heavy key-value load, with the default balancer waits and an
//! HAProxy that never retries. `cargo xtask real-aegis` runs this test. If `KEEP` is set, the
//! cluster's files are kept.

mod files;
pub mod prune;
pub mod scenarios;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::{report, stage};

use super::{NEW, OLD, server_path};

/// `drain_grace` and `ready_settle` give the load balancer time to notice that a node has left or
/// returned to rotation. They have the product's default values, because HAProxy runs with its
/// default health checks.
///
/// The rejoin timeout is long because `aegis-server` sends heartbeats only every 5 s. `soak` is how
/// long an updated node is monitored before the next one starts.
pub const TIMINGS: Timings = Timings {
    drain_grace: Millis::seconds(7),
    ready_settle: Millis::seconds(5),
    verify: Millis::seconds(20),
    rejoin: Millis::seconds(60),
    soak: Millis::seconds(2),
    ..Timings::DEMO
};

/// How often HAProxy polls each daemon for readiness. This is about the longest interval that the
/// default `drain_grace` covers.
pub const AGENT_CHECK_INTERVAL: Millis = Millis::seconds(5);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: `cargo xtask real-aegis`"]
async fn good_and_bad_releases_fail_no_request() {
    println!("{TIMINGS}");
    let [old, new] = [OLD, NEW].map(release);
    let mut cluster = until_ctrl_c(stage::cluster_of(stage::tools(TIMINGS), &old)).await;
    let results = until_ctrl_c(scenarios::run_all(&mut cluster, &new)).await;
    if results.is_err() || keeps_files() {
        println!("files kept in {}", cluster.keep_directory().display());
    }
    let results = results.unwrap();
    println!("\n{}", report::render(&results).trim_end());
    assert!(report::all_passed(&results));
}

/// Panics on Ctrl-C, which drops the cluster. The daemons have their own process groups, so the
/// signal does not reach them.
async fn until_ctrl_c<T>(work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        _ = tokio::signal::ctrl_c() => panic!("stopped by Ctrl-C"),
    }
}

fn release(version: &str) -> Release {
    let path = server_path(version).expect("`cargo xtask real-aegis` sets TESTED_AEGIS");
    Release::from_file(version, &path).unwrap()
}

pub fn keeps_files() -> bool {
    std::env::var_os("KEEP").is_some()
}
