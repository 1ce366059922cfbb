//! Tests that this build rolls back the real Aegis, with its data, after a released build rolled it.
//!
//! Aegis 0.2.6 cannot read the documents that 0.3.0 has saved, so the rollback must convert them,
//! or restore a copy. It starts from the records that the released daemons left on each host.
//!
//! `cargo xtask upgrade` builds the release and runs these tests.

use std::time::Duration;

use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::timings::Timings;
use tempfile::TempDir;

use super::traffic::{ALL_MODELS, Model};
use super::{AegisCluster, NEW, OLD};
use crate::data_loss::assert_output;
use crate::upgrade::{Build, DatabasePids};

impl AegisCluster {
    /// Starts a cluster of released daemons, and writes to it.
    async fn with_released_daemons() -> Self {
        let install_dir = TempDir::new().unwrap();
        let mut tools = stage::tools(Timings::DEMO);
        tools.updater = Build::Released.install(install_dir.path());
        let mut aegis = AegisCluster::with_tools(tools, &[Model::Keys, Model::Documents]).await;
        aegis.install_dir = Some(install_dir);
        write(&mut aegis, &[Model::Sql, Model::Keys], 1000).await;
        aegis
    }

    /// Rolls the databases with the released daemons and these flags, then upgrades the daemons.
    async fn upgraded_after_roll(flags: &[&str]) -> Self {
        let mut aegis = Self::with_released_daemons().await;
        assert_output(&aegis.roll(flags).await, 0, &[]);
        aegis.assert_nothing_missing("after the roll").await;
        aegis.upgrade_daemons(&["status", "--check"]).await;
        aegis
    }

    /// Replaces one daemon after the other, and then waits until the command `check` succeeds.
    async fn upgrade_daemons(&mut self, check: &[&str]) {
        let pids = DatabasePids::watch(&self.cluster);
        let are_found = async || pids.seen().iter().all(|pids| pids.len() == 1);
        wait_until(WAIT_TIMEOUT, "each host runs one database", are_found).await;
        let before_upgrade = pids.seen();
        Build::Current.install(self.install_dir.as_ref().unwrap().path());
        for name in self.cluster.names() {
            self.cluster.restart_daemon(&name).await;
        }
        for name in self.cluster.names() {
            run_until_success(self, &name, check).await;
        }
        assert_eq!(pids.seen(), before_upgrade, "a database was restarted");
    }

    /// Rolls back without any flag, and reads every record back.
    async fn assert_rollback_keeps_data(&self) {
        let rolled_back = self.roll_back(&[]).await;
        assert_output(&rolled_back, 0, &[&format!("on {OLD}")]);
        self.assert_nothing_missing("after the rollback").await;
    }
}

/// Writes to these models through the balancer for a few seconds, with record IDs from `first_id`.
async fn write(aegis: &mut AegisCluster, models: &[Model], first_id: u64) {
    let traffic = aegis.traffic(models, first_id);
    tokio::time::sleep(Duration::from_secs(3)).await;
    traffic.finish(&mut aegis.written).await;
    assert!(aegis.written[&Model::Sql].contains(&first_id));
}

async fn run_until_success(aegis: &AegisCluster, host: &str, arguments: &[&str]) {
    let succeeds = async || {
        run_cli(&aegis.cluster, host, arguments)
            .await
            .status
            .success()
    };
    let description = format!("{arguments:?} succeeds on {host}");
    wait_until(WAIT_TIMEOUT, &description, succeeds).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn rollback_keeps_every_record() {
    let mut upgraded = AegisCluster::upgraded_after_roll(&[]).await;
    // The copies predate these writes, so restoring a whole copy would lose them.
    write(&mut upgraded, &ALL_MODELS, 2000).await;
    upgraded.assert_rollback_keeps_data().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn upgrade_in_paused_plan_then_roll_and_rollback() {
    let mut aegis = AegisCluster::with_released_daemons().await;
    let paused = aegis.roll(&["--canary", "1"]).await;
    let paused = String::from_utf8_lossy(&paused.stdout) + String::from_utf8_lossy(&paused.stderr);
    assert!(paused.contains("plan resume"), "{paused}");
    aegis.upgrade_daemons(&["plan", "list"]).await;
    let resumed = run_cli(&aegis.cluster, "n1", &["--yes", "plan", "resume"]).await;
    assert_output(&resumed, 0, &[&format!("n1, n2, n3 on {NEW}")]);
    aegis.assert_nothing_missing("after the first roll").await;

    write(&mut aegis, &ALL_MODELS, 2000).await;
    aegis.assert_rollback_keeps_data().await;

    assert_output(&aegis.roll(&[]).await, 0, &[&format!("on {NEW}")]);
    write(&mut aegis, &ALL_MODELS, 3000).await;
    aegis.assert_rollback_keeps_data().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn upgrade_in_running_plan_reports_no_loss() {
    let mut aegis = AegisCluster::with_released_daemons().await;
    assert_output(&aegis.roll(&["--detach"]).await, 0, &[]);
    let is_updating = async || {
        let nodes = aegis.cluster.get("/nodes").await;
        let mut nodes = nodes["nodes"].as_array().unwrap().iter();
        nodes.any(|node| node["in_hand"] == true)
    };
    wait_until(WAIT_TIMEOUT, "a node is being updated", is_updating).await;
    Build::Current.install(aegis.install_dir.as_ref().unwrap().path());
    for name in aegis.cluster.names() {
        aegis.cluster.restart_daemon(&name).await;
    }
    run_until_success(&aegis, "n1", &["plan", "list"]).await;
    let watched = run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await;
    assert_output(&watched, 0, &[&format!("n1, n2, n3 on {NEW}")]);
    // An unacknowledged loss would fail this check.
    run_until_success(&aegis, "n1", &["status", "--check"]).await;
    aegis.assert_nothing_missing("after the roll").await;
    aegis.assert_rollback_keeps_data().await;
}

// After `--back-up-data`, a rollback restores the whole directory. This test therefore writes
// nothing after the roll.

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn rollback_restores_backed_up_data() {
    let upgraded = AegisCluster::upgraded_after_roll(&["--back-up-data"]).await;
    let models = crate::data_rollback::requested_consent(&upgraded.roll_back(&[]).await);
    let rolled_back = upgraded.roll_back(&["--accept-loss", &models]).await;
    assert_output(&rolled_back, 0, &[&format!("on {OLD}")]);
    upgraded.assert_nothing_missing("after the rollback").await;
}
