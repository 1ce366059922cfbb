//! Tests that a roll waits for exactly as long as two real HAProxy instances need.

mod affinity;
pub mod haproxy;

use std::time::Duration;

use aegis_updates_testbed::load::{Load, LoadConfig, WRITE_EVERY};
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli_ok};
use aegis_updates_testbed::support::prerequisites::require_program;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use self::haproxy::ShippedHaproxy;

/// How long a node must stay untouched. It covers a drain that ends early and the restart.
const HOLD: Duration = Duration::from_secs(4);

/// The fixed waits are an hour, so a roll can finish only on the balancers' acknowledgements.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs HAProxy: cargo xtask test --real"]
async fn roll_waits_for_a_balancer_that_stalls_or_restarts_and_no_longer() {
    require_program("haproxy");
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let first = ShippedHaproxy::for_cluster(&cluster, "first").await;
    let mut second = ShippedHaproxy::for_cluster(&cluster, "second").await;
    let (release, url) = cluster.publish_healthy("1.1.0", "new").await;
    let roll = async |node: &str| {
        let arguments = format!(
            "--yes roll 1.1.0 --url {url} --sha256 {} --nodes {node} --soak 0s --drain-grace 1h --ready-settle 1h",
            release.sha256
        );
        let arguments: Vec<&str> = arguments.split(' ').collect();
        timeout(WAIT_TIMEOUT, run_cli_ok(&cluster, "n1", &arguments))
            .await
            .expect("the roll should not wait an hour");
    };
    let load = |balancer: &ShippedHaproxy, prefix: &str| {
        let (balancer, prefix) = (balancer.port.socket(), prefix.to_owned());
        let config = LoadConfig {
            balancer,
            connections: 2,
            rate_per_s: 20,
            write_every: WRITE_EVERY,
            prefix,
        };
        Load::start(&config, cluster.tools.clock)
    };
    let assert_held = async |node: &str| {
        let process = || observer.instance(node);
        let before = process();
        first.wait_for_rotation(node, false).await;
        sleep(HOLD).await;
        assert!(
            before.is_some() && process() == before,
            "{node} was stopped"
        );
    };

    let loads = [load(&first, "a"), load(&second, "b")];
    roll("n1").await;
    stage::signal(second.process.pid(), Signal::STOP);
    tokio::join!(roll("n2"), async {
        assert_held("n2").await;
        stage::signal(second.process.pid(), Signal::CONT);
    });
    let [through_first, through_second] = loads;
    assert_no_failure(through_second).await;

    second.process.kill().await;
    let ((), through_second) = tokio::join!(roll("n3"), async {
        assert_held("n3").await;
        second.process.restart();
        second.wait_for_rotation("n1", true).await;
        load(&second, "c")
    });
    assert_no_failure(through_second).await;
    assert_no_failure(through_first).await;
}

async fn assert_no_failure(load: Load) {
    let (sent, failed) = (load.sent(), load.failed());
    load.finish().await;
    println!("{sent} requests, {failed} failed");
    assert!(sent > 0 && failed == 0);
}
