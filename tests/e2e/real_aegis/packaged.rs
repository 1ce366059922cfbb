//! Tests an update and rollback of the real Aegis server under writes, with aegis-updates installed
//! from its Debian package. The three hosts (the lab) each run their own systemd. `cargo xtask lab
//! systemd|pm2 --data` runs the test.
//!
//! With `STOP_SECONDS=2` in the environment, the process manager would kill a database that is
//! still stopping. The daemon therefore cannot stop the database through the process manager.

mod firewall;
mod reboots;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Output, Stdio};

use aegis_updates_testbed::releases::Release;
use tokio::process::Command;

use super::traffic::{ALL_MODELS, Client, Model, Traffic};
use super::{
    CARRIED, CONVERTED, NEW, OLD, REPLAYED, SEEDED_MODELS, assert_nothing_missing, prebuilt_server,
    seed, wait_for_files,
};
use crate::data_loss::{ROLLED_BACK, assert_output};
use crate::rounds::data::releases::{build_hook_library, with_hook};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab");

/// Runs a shell command on the host with this number, from 1 to 3.
async fn run_on_host(lab: &Path, host: usize, command: &str) -> Output {
    let mut bash = Command::new("bash");
    bash.args([
        "-c",
        r#". ./lab.sh; on "$0" sh -c "$1""#,
        &host.to_string(),
        command,
    ]);
    bash.env("LAB", lab)
        .current_dir(SCRIPTS)
        .output()
        .await
        .unwrap()
}

/// Kills the daemon of the first host on which these files appear in turn. Its process manager
/// restarts it.
async fn kill_daemon_at(lab: &Path, files: &[&str]) {
    // `upper` is the writable layer of the host's overlay file system.
    let roots = [1, 2, 3].map(|host| lab.join(format!("{host}/upper")));
    let host = wait_for_files(&roots, files).await + 1;
    assert!(
        run_on_host(lab, host, "pkill -KILL -f '^/usr/bin/aegis-updates serve'")
            .await
            .status
            .success()
    );
    println!("killed the daemon of db{host} at {files:?}");
}

/// The script that owns the hosts. It removes them when its input closes, and needs the lab's
/// directory to find them, so this must be dropped before that directory.
struct Hosts(Child);

impl Drop for Hosts {
    fn drop(&mut self) {
        let is_removed = self.0.wait().is_ok_and(|status| status.success());
        assert!(is_removed || std::thread::panicking());
    }
}

/// Installs the package beside three running databases.
fn start_hosts(lab: &Path, releases: &[&Release], settings: &[(&str, &str)]) -> Hosts {
    let variable = |name| std::env::var(name).expect(name);
    let mut setup = std::process::Command::new("bash");
    setup
        .arg(format!("{SCRIPTS}/kept.sh"))
        .args([variable("MANAGER"), variable("PACKAGE")]);
    setup.args(
        releases
            .iter()
            .map(|release| format!("{}={}", release.version, release.path.display())),
    );
    setup
        .env("LAB", lab)
        .env("ADOPT_ONLY", "1")
        .envs(settings.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut hosts = Hosts(setup.spawn().unwrap());
    let mut lines = BufReader::new(hosts.0.stdout.take().unwrap()).lines();
    while lines.next().expect("the setup failed").unwrap() != "ready" {}
    hosts
}

/// The hosts are 10.91.0.1 to 10.91.0.3. The balancer and the release server are at 10.91.0.254.
fn nodes() -> [Client; 3] {
    [1, 2, 3].map(|host| Client::new(format!("10.91.0.{host}:9090")))
}

fn balancer() -> Client {
    Client::new("10.91.0.254:8080".to_owned())
}

fn start_traffic(first_id: u64) -> Traffic {
    Traffic::start(balancer(), &ALL_MODELS, first_id)
}

/// The process manager has its default settings, and the rolls have no data flags.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and three hosts: cargo xtask lab systemd --data"]
async fn bad_releases_are_rolled_back_with_all_data() {
    let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
    let directory = tempfile::tempdir().unwrap();
    let bad_release = |name: &str, code: &str| {
        // A rehearsal has no network interface, so these releases pass it.
        let code = format!("grep -q eth0 /proc/net/dev || exit 0; cd \"$DATA\" && {code}");
        let path = directory.path().join(name);
        let binary = std::fs::read(&new.path).unwrap();
        std::fs::write(&path, with_hook(&binary, &code)).unwrap();
        Release::from_file(name, &path).unwrap()
    };
    let crashes = bad_release("crashes", "echo damaged > kv_store.json; false");
    let drops = bad_release("drops", "rm -r kv_store.json documents");
    let library = build_hook_library(directory.path());
    let settings = [("STOP_SECONDS", ""), ("PRELOAD", library.to_str().unwrap())];
    let lab = &directory.path().join("lab");
    let _hosts = start_hosts(lab, &[&old, &crashes, &drops], &settings);
    let nodes = nodes();
    let mut written = seed(
        &nodes,
        &[Model::Keys, Model::Documents, Model::Graph, Model::Vault],
    )
    .await;
    for (release, first_id) in [(crashes, 1000), (drops, 2000)] {
        let (name, sha256) = (&release.version, &release.sha256);
        let roll = format!(
            "aegis-updates --yes roll {NEW} --accept-loss moved-writes --url http://10.91.0.254:8000/{name} --sha256 {sha256}"
        );
        let writer = start_traffic(first_id);
        let rolled = run_on_host(lab, 1, &roll).await;
        writer.finish(&mut written).await;
        assert_output(&rolled, ROLLED_BACK, &["restored", "keys"]);
        assert_nothing_missing(&nodes, &written, &format!("after the release that {name}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and three hosts: cargo xtask lab systemd --data"]
async fn roll_and_rollback() {
    let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
    let directory = tempfile::tempdir().unwrap();
    let lab = &directory.path().join("lab");
    // systemd keeps the data of such a service below a directory that only root may enter.
    let settings = [("UNIT_USER", "DynamicUser=yes")];
    let _hosts = start_hosts(lab, &[&old, &new], &settings);
    let nodes = nodes();
    let mut written = seed(&nodes, &SEEDED_MODELS).await;
    let roll = format!(
        "aegis-updates --yes roll {NEW} --accept-loss moved-writes --soak 2s --url http://10.91.0.254:8000/{NEW} --sha256 {}",
        new.sha256
    );

    let writer = start_traffic(1000);
    assert_output(
        &run_on_host(lab, 1, &format!("{roll} --detach")).await,
        0,
        &[],
    );
    // Kill a daemon at three points: while it tries the release on a copy of the data, between the
    // binary swap and the start, and while writes are stored for replay.
    kill_daemon_at(lab, &["var/lib/*/scratch"]).await;
    kill_daemon_at(lab, &["opt/aegis/aegis-server.locked-by-aegis-updates"]).await;
    kill_daemon_at(
        lab,
        &[
            "var/lib/aegis-updates/data-checks/writes/fence",
            "var/lib/aegis-updates/data-checks/writes/release",
        ],
    )
    .await;
    let rolled = run_on_host(lab, 1, "sleep 5; aegis-updates watch p-1").await;
    writer.finish(&mut written).await;
    assert_output(&rolled, 0, &[REPLAYED, CARRIED]);
    assert_nothing_missing(&nodes, &written, "after the roll").await;

    let writer = start_traffic(2000);
    let rolled_back = run_on_host(lab, 1, "aegis-updates --yes rollback").await;
    writer.finish(&mut written).await;
    assert_output(&rolled_back, 0, &[CONVERTED, CARRIED]);
    assert_nothing_missing(&nodes, &written, "after the rollback").await;
}
