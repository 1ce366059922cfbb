//! Injects the fault of a round, which is one rolling update with one fault. Each fault is applied
//! to a host, lasts for a while, and is then removed. `FaultKind` describes them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::proc;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::http;
use aegis_updates_testbed::trace::Fault;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use serde_json::json;
use tokio::time::sleep;

use super::fault_cluster::FaultCluster;
use super::script::{FaultKind, Script};
use super::{host_faults, membership};

/// How long one daemon is frozen, or the links are delayed. Longer than the longest election and
/// than the validity of a permit.
const FREEZE_TIME: Duration = Duration::from_millis(5_000);
/// How long two daemons are frozen. Together with the election that follows, it is shorter than the
/// quorum-loss grace period, after which the plan would roll back.
const FREEZE_TWO_TIME: Duration = Duration::from_millis(2_500);
/// How long two daemons are frozen to force that rollback. Longer than the grace period.
const QUORUM_LOSS_TIME: Duration = Duration::from_millis(8_500);
/// How long a partition or a lowered file descriptor limit lasts.
const CUT_TIME: Duration = Duration::from_millis(4_000);
/// How long a killed daemon stays down.
const DOWN_TIME: Duration = Duration::from_millis(1_500);
const UNHEALTHY_TIME: Duration = Duration::from_millis(2_500);
const LINK_DELAY: Duration = Duration::from_millis(40);
/// `FaultKind::Loss` closes all connections `DISCONNECT_COUNT` times, at this interval.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(700);
const DISCONNECT_COUNT: u32 = 5;
/// How many more file descriptors the daemon may open under the lowered limit.
const DESCRIPTORS_LEFT: u64 = 3;

/// Injects the script's fault at the host `target`, and returns a record of it once it is over.
/// `sha256` is the digest of the release being installed.
pub async fn inject_fault(
    test_cluster: &mut FaultCluster,
    observer: &Observer,
    script: &Script,
    target: &str,
    sha256: &str,
) -> Result<Fault, String> {
    let clock = test_cluster.cluster.tools.clock;
    let mut from_ms = clock.now_ms();
    let others = test_cluster.cluster.others(target);
    match script.fault {
        // The fault starts only when the member has been removed.
        FaultKind::Removed => {
            from_ms = membership::remove_and_rejoin(test_cluster, observer, target).await?
        }
        _ => {
            apply_fault(
                test_cluster,
                observer,
                script.fault,
                target,
                &others,
                sha256,
            )
            .await?
        }
    }
    let names = |names: &[&String]| -> BTreeSet<String> {
        names.iter().map(|name| (*name).clone()).collect()
    };
    let target = target.to_owned();
    // The record names the daemons and databases that the fault made unavailable.
    let (daemons, databases) = match script.fault {
        FaultKind::KillDaemon
        | FaultKind::KillAllOfOurs
        | FaultKind::Freeze
        | FaultKind::CutOff
        | FaultKind::Descriptors
        | FaultKind::Wiped
        | FaultKind::Stall
        | FaultKind::ReadOnly
        | FaultKind::Clock => (names(&[&target]), names(&[])),
        FaultKind::FreezeTwo | FaultKind::LoseQuorum => (names(&[&target, &others[0]]), names(&[])),
        FaultKind::KillDatabase | FaultKind::SickHealth => (names(&[]), names(&[&target])),
        FaultKind::OldId | FaultKind::Removed => (names(&[&target]), names(&[&target])),
        _ => (names(&[]), names(&[])),
    };
    Ok(Fault {
        kind: script.fault.name().to_owned(),
        from_ms,
        until_ms: clock.now_ms(),
        daemons,
        databases,
        may_fail_plan: script.fault.may_fail_plan(),
    })
}

async fn apply_fault(
    test_cluster: &mut FaultCluster,
    observer: &Observer,
    fault: FaultKind,
    target: &str,
    others: &[String],
    sha256: &str,
) -> Result<(), String> {
    match fault {
        FaultKind::KillDaemon | FaultKind::KillAllOfOurs => {
            test_cluster.kill(target).await;
            if fault == FaultKind::KillAllOfOurs {
                kill_supervisor(test_cluster, observer, target);
            }
            sleep(DOWN_TIME).await;
            test_cluster.start(target).await;
            wait_for_api(test_cluster, target).await?;
        }
        FaultKind::KillSupervisor => kill_supervisor(test_cluster, observer, target),
        FaultKind::KillDatabase => {
            if let Some(process) = observer.observations().running(target) {
                stage::kill(process.instance.pid);
            }
            stage::wait_all_healthy(&test_cluster.cluster, observer).await;
        }
        FaultKind::Freeze => freeze(test_cluster, &[target.to_owned()], FREEZE_TIME).await,
        FaultKind::FreezeTwo | FaultKind::LoseQuorum => {
            let duration = match fault {
                FaultKind::LoseQuorum => QUORUM_LOSS_TIME,
                _ => FREEZE_TWO_TIME,
            };
            freeze(
                test_cluster,
                &[target.to_owned(), others[0].clone()],
                duration,
            )
            .await;
        }
        FaultKind::CutOff
        | FaultKind::CutOneWay
        | FaultKind::CutPair
        | FaultKind::Delay
        | FaultKind::Loss => inject_network_fault(test_cluster, fault, target, others).await,
        FaultKind::SickHealth => {
            fail_health_checks(test_cluster, target).await;
            stage::wait_all_healthy(&test_cluster.cluster, observer).await;
        }
        FaultKind::FlipStaged => corrupt_staged_binary(test_cluster, target, sha256),
        FaultKind::Descriptors => limit_descriptors(test_cluster, target).await?,
        FaultKind::Wiped => start_without_data(test_cluster, target).await?,
        FaultKind::Stall => host_faults::stall_syncs(test_cluster, target).await,
        FaultKind::ReadOnly => host_faults::make_read_only(test_cluster, target).await?,
        FaultKind::Clock => host_faults::jump_clock(test_cluster, target).await?,
        FaultKind::Added => membership::add_extra_host(test_cluster).await?,
        FaultKind::OldId => {
            membership::restart_removed_and_rejoin(test_cluster, observer, target).await?
        }
        // Handled by the caller, which needs the time of the removal.
        FaultKind::Removed => {}
    }
    Ok(())
}

/// Kills the supervisor, the parent process that runs the database. Does nothing while no database
/// process is running.
fn kill_supervisor(test_cluster: &FaultCluster, observer: &Observer, name: &str) {
    let directory = &test_cluster.cluster.host(name).unwrap().directory;
    let database = observer
        .observations()
        .running(name)
        .map(|process| process.instance.pid);
    let parent = database.and_then(proc::parent);
    let arguments = parent.and_then(proc::command_line).unwrap_or_default();
    let is_supervisor = arguments.iter().any(|word| word == "run-database")
        && arguments
            .iter()
            .any(|word| Path::new(word).starts_with(directory));
    if let Some(parent) = parent.filter(|_| is_supervisor) {
        stage::kill(parent);
    }
}

/// Suspends these hosts' daemons with SIGSTOP, then resumes them.
async fn freeze(test_cluster: &FaultCluster, names: &[String], duration: Duration) {
    let pids: Vec<u32> = names
        .iter()
        .filter_map(|name| test_cluster.cluster.host(name).unwrap().daemon_pid())
        .collect();
    pids.iter()
        .for_each(|pid| stage::signal(*pid, Signal::STOP));
    sleep(duration).await;
    pids.iter()
        .for_each(|pid| stage::signal(*pid, Signal::CONT));
}

/// Returns the links from `from` to each of `others`.
fn one_way(from: &str, others: &[String]) -> Vec<(String, String)> {
    let pairs = others.iter();
    pairs.map(|to| (from.to_owned(), to.clone())).collect()
}

/// Returns the links in both directions between `from` and each of `others`.
pub fn both_ways(from: &str, others: &[String]) -> Vec<(String, String)> {
    let mut pairs = one_way(from, others);
    pairs.extend(others.iter().map(|to| (to.clone(), from.to_owned())));
    pairs
}

/// Injects a fault into the network between the members.
async fn inject_network_fault(
    test_cluster: &FaultCluster,
    fault: FaultKind,
    target: &str,
    others: &[String],
) {
    match fault {
        FaultKind::CutOff => cut(test_cluster, both_ways(target, others)).await,
        FaultKind::CutOneWay => cut(test_cluster, one_way(target, others)).await,
        FaultKind::CutPair => cut(test_cluster, both_ways(target, &others[..1])).await,
        FaultKind::Delay => {
            test_cluster.links.delay(LINK_DELAY);
            sleep(FREEZE_TIME).await;
            test_cluster.links.heal();
        }
        // `FaultKind::Loss`.
        _ => {
            for _ in 0..DISCONNECT_COUNT {
                test_cluster.links.break_all();
                sleep(DISCONNECT_INTERVAL).await;
            }
        }
    }
}

async fn cut(test_cluster: &FaultCluster, pairs: Vec<(String, String)>) {
    test_cluster.links.cut(pairs);
    sleep(CUT_TIME).await;
    test_cluster.links.heal();
}

/// Makes the database report unhealthy for a while, although it keeps serving.
async fn fail_health_checks(test_cluster: &FaultCluster, name: &str) {
    let address = test_cluster
        .cluster
        .host(name)
        .unwrap()
        .ports
        .database
        .address();
    let set_fault = async |fault: &str| {
        let body = json!({ "fault": fault });
        // The request fails if the database is being restarted.
        let _ = http::request("POST", &address, "/fault", Some(&body)).await;
    };
    set_fault("never-healthy").await;
    sleep(UNHEALTHY_TIME).await;
    set_fault("none").await;
}

/// Flips one bit of the new binary that the host has staged.
fn corrupt_staged_binary(test_cluster: &FaultCluster, name: &str, sha256: &str) {
    let directory = &test_cluster.cluster.host(name).unwrap().directory;
    let path = directory.join("updater/artifacts").join(sha256);
    // Do nothing if the file is not staged yet or has already been used.
    if let Ok(mut bytes) = fs::read(&path)
        && let Some(last) = bytes.last_mut()
    {
        *last ^= 1;
        let _ = fs::write(&path, bytes);
    }
}

/// Lowers the daemon's file descriptor limit for a while, to just above its current use.
async fn limit_descriptors(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    let Some(pid) = test_cluster.cluster.host(name).unwrap().daemon_pid() else {
        return Ok(());
    };
    let open_count = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count) as u64;
    let process = Pid::from_raw(i32::try_from(pid).unwrap());
    let low_limit = Rlimit {
        current: Some(open_count + DESCRIPTORS_LEFT),
        maximum: rustix::process::getrlimit(Resource::Nofile).maximum,
    };
    let original_limit =
        prlimit(process, Resource::Nofile, low_limit).map_err(|why| why.to_string())?;
    sleep(CUT_TIME).await;
    // If the daemon exited, it is restarted with the limit inherited from this process.
    let _ = prlimit(process, Resource::Nofile, original_limit);
    test_cluster.restart_exited().await;
    wait_for_api(test_cluster, name).await
}

/// Starts a member without its data directory and checks that it exits, then restores the
/// directory.
async fn start_without_data(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    test_cluster.kill(name).await;
    let data = test_cluster.cluster.path(name, "updater");
    let aside = data.with_extension("aside");
    let move_directory = |from: &std::path::Path, to: &std::path::Path| {
        fs::rename(from, to).map_err(|why| format!("{}: {why}", from.display()))
    };
    move_directory(&data, &aside)?;
    test_cluster.start(name).await;
    let exit_check = wait_for_exit(test_cluster, name).await;
    test_cluster.kill(name).await;
    let _ = fs::remove_dir_all(&data);
    move_directory(&aside, &data)?;
    test_cluster.start(name).await;
    wait_for_api(test_cluster, name).await?;
    exit_check
}

async fn wait_for_exit(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        if test_cluster
            .cluster
            .host_mut(name)
            .unwrap()
            .unexpected_exit()
            .is_some()
        {
            return Ok(());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(format!("{name} kept running without its data directory"))
}

/// Waits until the member's API responds.
pub async fn wait_for_api(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    let result = test_cluster.cluster.wait_for_api(name).await;
    result.map_err(|error| error.to_string())
}
