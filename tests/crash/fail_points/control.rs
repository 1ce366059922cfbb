//! Arms a fail point, waits for the crash, and checks the host and the cluster afterwards.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::cluster::{Cluster, Options, Tools};
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::release::digest_of;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::timings::Timings;
use serde_json::Value;

/// The file that names the armed fail point. It is relative to the host's directory, which is the
/// working directory of its daemon and CLI.
const FAIL_POINT_FILE: &str = "fail-point";
/// The prefix of the error for a daemon that did not reach its fail point.
pub const NOT_REACHED: &str = "the daemon never reached the fail point";

/// Returns testbed settings that enable fail points, and that build a Raft snapshot every 15
/// entries, which is several times per rolling update.
pub fn tools() -> Tools {
    let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    Tools {
        updater: PathBuf::from(env!("CARGO_BIN_EXE_aegis-updates")),
        environment: vec![
            variable(aegis_updates_fail_point::FAIL_POINT_ENV, FAIL_POINT_FILE),
            variable(aegis_updates_fail_point::RAFT_SNAPSHOT_EVERY_ENV, "15"),
        ],
        ..stage::tools(Timings::DEMO)
    }
}

/// Forms a cluster of real daemons with those settings.
pub async fn cluster() -> Cluster {
    stage::form(tools(), Options::default()).await
}

/// Makes a process on the host kill itself when it has reached `label` `hit_count` times.
pub fn arm(directory: &Path, label: &str, hit_count: u32) {
    let _ = fs::remove_file(reached_path(directory));
    // Write the file atomically, so that a daemon never reads a partial line.
    let temporary = directory.join("fail-point.aside");
    fs::write(&temporary, format!("{label} {hit_count}")).unwrap();
    fs::rename(temporary, directory.join(FAIL_POINT_FILE)).unwrap();
}

pub fn disarm(directory: &Path) {
    let _ = fs::remove_file(directory.join(FAIL_POINT_FILE));
}

/// Returns whether a process died at `label`.
pub fn was_reached(directory: &Path, label: &str) -> bool {
    let text = fs::read_to_string(reached_path(directory)).unwrap_or_default();
    text.split_whitespace().next() == Some(label)
}

/// Returns the file to which a process writes the label before it kills itself.
fn reached_path(directory: &Path) -> PathBuf {
    directory.join(FAIL_POINT_FILE).with_extension("reached")
}

/// Waits for the daemon to die at `label`. Returns an error if it keeps running or exits for
/// another reason.
pub async fn wait_for_crash(host: &mut Host, label: &str, timeout: Duration) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + timeout;
    let mut exit = None;
    while exit.is_none() && tokio::time::Instant::now() < deadline {
        exit = host.unexpected_exit();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let exit_reason = exit.ok_or_else(|| format!("{NOT_REACHED} {label}"))?;
    if was_reached(&host.directory, label) && exit_reason.contains("SIGKILL") {
        return Ok(());
    }
    Err(format!("at {label}: {exit_reason}"))
}

/// Checks that the installed file has one of the `allowed` digests and its original mode (invariant
/// I9). Returns the digest.
pub fn check_installed(host: &Host, allowed: &[&str]) -> Result<String, String> {
    let path = host.install_path();
    let digest = digest_of(&path);
    if !allowed.contains(&digest.as_str()) {
        let name = &host.name;
        return Err(format!(
            "I9: {name} has the binary {digest}, expected one of {allowed:?}"
        ));
    }
    let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o7777;
    match mode {
        0o755 => Ok(digest),
        _ => Err(format!("I9: {} is installed with mode {mode:o}", host.name)),
    }
}

/// Waits until all members report the same applied index and the same state (invariant I14). A
/// member does not read the two atomically, so only a lasting difference is a failure.
pub async fn wait_until_members_agree(cluster: &Cluster) {
    let mut last_printed = Vec::new();
    wait_for(WAIT_TIMEOUT, "the members agree", async || {
        let mut states = Vec::new();
        for host in &cluster.hosts {
            let member = host.ports.api.address();
            let path = "/cluster?consistency=local";
            let response = cluster.api.request(&member, "GET", path, None, None).await;
            states.push(state_of(&response.ok()?.body)?);
        }
        let same = states.iter().all(|state| *state == states[0]);
        if !same && states != last_printed {
            println!("the members differ: {states:?}");
            last_printed = states;
        }
        same.then_some(())
    })
    .await;
}

/// Extracts the fields to compare, or returns `None` if one is missing. `asked` describes the
/// responding member, and `run_ms` is the replicated clock. `journal` holds a hash that covers all
/// earlier entries of the audit log.
fn state_of(body: &Value) -> Option<Vec<Value>> {
    let pointers = [
        "/asked/applied",
        "/journal",
        "/run_ms",
        "/settings",
        "/live_plans",
    ];
    let fields = pointers.map(|pointer| body.pointer(pointer).cloned());
    let state: Option<Vec<Value>> = fields.into_iter().collect();
    state.filter(|state| !state[1].is_null())
}
