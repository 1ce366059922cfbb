//! Tests that the host agent replaces a dead supervisor without an instruction from the cluster.
//! Runs the agent's main loop (`Driver`) with real processes and a fake cluster.

use std::sync::Arc;

use aegis_updates_host::{
    Driver, Executor, HostPaths, LedgerFile, ReadinessState, ReadinessSwitch,
};
use aegis_updates_host_os::{BootClock, ExecutorLock};
use aegis_updates_host_release::{FetchConfig, Keyring};
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_node::host_machine::{Host as Machine, Ledger};
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::fake_cluster::FakeCluster;
use crate::test_host::{TestHost, aegis_adapter, kill};

fn driver(host: &TestHost, cluster: &Arc<FakeCluster>) -> Driver {
    let root = host.root.path();
    let paths = HostPaths {
        install: host.settings.install(),
        artifacts: root.to_owned(),
        backups: root.to_owned(),
        port: host.node.port.number,
        fetch_config: FetchConfig::default(),
        keyring: Keyring::new(root.join("trust"), &FetchConfig::default()),
    };
    let effects = Executor::new(
        LedgerFile::new(root, &host.settings.data_dir),
        aegis_adapter(&host.node.port.address(), NODE_TIMEOUT),
        host.manager.clone(),
        cluster.clone(),
        paths,
        ExecutorLock::try_acquire(&root.join("executor.lock")).unwrap(),
    );
    Driver {
        host: Machine::new(Ledger::new("n1".parse().unwrap())),
        effects: Arc::new(effects),
        link: cluster.clone(),
        readiness: ReadinessSwitch::new(ReadinessState::Ready, "as before"),
        clock: BootClock::read().unwrap(),
    }
}

#[tokio::test]
async fn supervisor_dies() {
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let running = host.start().await;
    let old_supervisor_pid = host.status().await.supervisor_pid;
    let cluster = Arc::new(FakeCluster::new());
    let (_stop, stopped) = watch::channel(false);
    let driver_task = tokio::spawn(driver(&host, &cluster).run(stopped));

    // Kill the supervisor. The agent must start a new one and report that to the cluster.
    kill(old_supervisor_pid);
    let killed_at = Instant::now();
    host.wait_status("a new supervisor runs", |status| {
        status.supervisor_pid != old_supervisor_pid
    })
    .await;
    println!(
        "the supervisor was replaced after {:?}",
        killed_at.elapsed()
    );
    assert_eq!(
        host.running().await,
        running,
        "the database must keep running"
    );
    let notice = wait_for(NODE_TIMEOUT, "the agent reports the recovery", async || {
        let reports = cluster.reports.lock().unwrap();
        reports
            .iter()
            .find_map(|observation| match &observation.report {
                Report::Noticed(Notice::ActedIsolated { detail }) => Some(detail.clone()),
                _ => None,
            })
    });
    let notice = notice.await;
    assert!(notice.contains("supervisor"), "{notice}");

    // The new supervisor restarts the database after a crash.
    kill(running.identity.pid);
    wait_until(NODE_TIMEOUT, "the database has restarted", async || {
        host.status()
            .await
            .database
            .is_some_and(|process| process != running.identity)
    })
    .await;
    driver_task.abort();
}
