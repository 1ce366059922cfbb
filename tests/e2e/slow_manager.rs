//! Rolls a release that crashes under a process manager that takes longer to respond than a health
//! probe may be old, as PM2 does on a busy host. Every probe of a stopped database queries it.

use std::process::Stdio;

use aegis_updates_host_os::proc;
use aegis_updates_model::base::limits::PROBE_AGE_MAX;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::wait_until;
use tokio::process::{Child, Command};

use crate::data_loss::{ROLLED_BACK, assert_output};

/// Replaces each built-in supervisor with a loop that restarts the database.
async fn use_slow_manager(cluster: &mut Cluster) -> Vec<Child> {
    let delay = PROBE_AGE_MAX.as_duration().mul_f32(1.2).as_secs_f32();
    stage::configure(cluster, "adapter = \"aegis\"", |_| {
        format!(
            "adapter = \"aegis\"\nmanager = \"command\"\n\
             commands = {{ start = [\"true\"], status = [\"sleep\", \"{delay}\"] }}"
        )
    })
    .await;
    let mut managers = Vec::new();
    for host in &cluster.hosts {
        let listening = proc::listening(host.ports.database.number).unwrap();
        let pid = listening.pid.unwrap();
        let mut manager = Command::new("sh");
        manager
            .args(["-c", "while :; do \"$@\"; sleep 1; done", "manager"])
            .args(proc::command_line(pid).unwrap())
            .envs(proc::environment(pid).unwrap())
            .current_dir(&host.directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        stage::kill(proc::parent(pid).unwrap());
        stage::kill(pid);
        managers.push(manager.spawn().unwrap());
    }
    managers
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn crashing_release_is_rolled_back() {
    let mut cluster = stage::cluster().await;
    let _managers = use_slow_manager(&mut cluster).await;
    let recipe = Recipe::faulty("1.1.0", "crash-at-start");
    let (release, url) = cluster.publish(&recipe, "1.1.0").await.unwrap();
    let accept = async || {
        for name in cluster.names() {
            run_cli(&cluster, "n1", &["--yes", "node", "accept", &name]).await;
        }
        let status = run_cli(&cluster, "n1", &["status"]).await;
        println!("{}", String::from_utf8_lossy(&status.stdout));
        status.stdout.starts_with(b"OK")
    };
    wait_until(WAIT_TIMEOUT, "the new processes are accepted", accept).await;

    let source = ["--url", &url, "--sha256", &release.sha256];
    let roll = ["--yes", "--timeout", "3m", "roll", "1.1.0"];
    // This manager does not report exits, so the start fails by its timeout.
    let flags = ["--skip-rehearsal", "--start-timeout", "10s"];
    let roll = [&roll[..], &source, &flags, &FAST_ROLL_FLAGS].concat();
    assert_output(&run_cli(&cluster, "n1", &roll).await, ROLLED_BACK, &[]);
    wait_until(
        WAIT_TIMEOUT,
        "every node serves the old release",
        async || {
            let status = run_cli(&cluster, "n1", &["status"]).await;
            String::from_utf8_lossy(&status.stdout)
                .matches("1.0.0  serving")
                .count()
                == 3
        },
    )
    .await;
}
