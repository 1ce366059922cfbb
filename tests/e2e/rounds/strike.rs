//! Injects the faults of the rounds. Each fault is applied to a host, lasts for a while, and is
//! then removed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host::process::proc;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::support::http;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::tape::Fault;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use serde_json::json;
use tokio::time::sleep;

use super::ground::Ground;
use super::script::{Script, Trouble};
use super::{machine, members};

/// Longer than the longest election and a permit's lease.
const FROZEN: Duration = Duration::from_millis(5_000);
/// Shorter than the quorum-loss grace period, including the election that follows.
const TWO_FROZEN: Duration = Duration::from_millis(2_500);
/// Longer than the quorum-loss grace period.
const QUORUM_LOST: Duration = Duration::from_millis(8_500);
const CUT: Duration = Duration::from_millis(4_000);
const DOWN: Duration = Duration::from_millis(1_500);
const SICK: Duration = Duration::from_millis(2_500);
const DELAY: Duration = Duration::from_millis(40);
const BREAK_EVERY: Duration = Duration::from_millis(700);
const BREAKS: u32 = 5;
/// How many more file descriptors the daemon may open under the lowered limit.
const DESCRIPTORS_LEFT: u64 = 3;

/// Injects the script's fault at `target`, and returns its trace entry once the fault is over.
pub async fn strike(
    ground: &mut Ground,
    observer: &Observer,
    script: &Script,
    target: &str,
    sha256: &str,
) -> Result<Fault, String> {
    let clock = ground.cluster.tools.clock;
    let mut from_ms = clock.now_ms();
    let names = ground.cluster.names();
    let others = names.into_iter().filter(|name| name != target);
    let others: Vec<String> = others.collect();
    match script.trouble {
        // The fault starts only when the member has been removed.
        Trouble::Removed => from_ms = members::removed(ground, observer, target).await?,
        _ => act(ground, observer, script.trouble, target, &others, sha256).await?,
    }
    let names = |names: &[&String]| -> BTreeSet<String> {
        names.iter().map(|name| (*name).clone()).collect()
    };
    let target = target.to_owned();
    let (daemons, databases) = match script.trouble {
        Trouble::KillDaemon
        | Trouble::KillAllOfOurs
        | Trouble::Freeze
        | Trouble::CutOff
        | Trouble::Descriptors
        | Trouble::Wiped
        | Trouble::Stall
        | Trouble::ReadOnly
        | Trouble::Clock => (names(&[&target]), names(&[])),
        Trouble::FreezeTwo | Trouble::LoseQuorum => (names(&[&target, &others[0]]), names(&[])),
        Trouble::KillDatabase | Trouble::SickHealth => (names(&[]), names(&[&target])),
        Trouble::OldId | Trouble::Removed => (names(&[&target]), names(&[&target])),
        _ => (names(&[]), names(&[])),
    };
    Ok(Fault {
        kind: script.trouble.name().to_owned(),
        from_ms,
        until_ms: clock.now_ms(),
        daemons,
        databases,
        may_fail_plan: script.trouble.may_fail_plan(),
    })
}

async fn act(
    ground: &mut Ground,
    observer: &Observer,
    trouble: Trouble,
    target: &str,
    others: &[String],
    sha256: &str,
) -> Result<(), String> {
    match trouble {
        Trouble::KillDaemon | Trouble::KillAllOfOurs => {
            ground.kill(target).await;
            if trouble == Trouble::KillAllOfOurs {
                kill_supervisor(ground, observer, target);
            }
            sleep(DOWN).await;
            ground.start(target).await;
            answers(ground, target).await?;
        }
        Trouble::KillSupervisor => kill_supervisor(ground, observer, target),
        Trouble::KillDatabase => {
            if let Some(process) = observer.record().running(target) {
                stage::kill(process.life.pid);
            }
            stage::all_healthy(&ground.cluster, observer).await;
        }
        Trouble::Freeze => freeze(ground, &[target.to_owned()], FROZEN).await,
        Trouble::FreezeTwo | Trouble::LoseQuorum => {
            let time = match trouble {
                Trouble::LoseQuorum => QUORUM_LOST,
                _ => TWO_FROZEN,
            };
            freeze(ground, &[target.to_owned(), others[0].clone()], time).await;
        }
        Trouble::CutOff
        | Trouble::CutOneWay
        | Trouble::CutPair
        | Trouble::Delay
        | Trouble::Loss => on_the_way(ground, trouble, target, others).await,
        Trouble::SickHealth => {
            sick(ground, target).await;
            stage::all_healthy(&ground.cluster, observer).await;
        }
        Trouble::FlipStaged => flip(ground, target, sha256),
        Trouble::Descriptors => descriptors(ground, target).await?,
        Trouble::Wiped => wiped(ground, target).await?,
        Trouble::Stall => machine::stall(ground, target).await,
        Trouble::ReadOnly => machine::read_only(ground, target).await?,
        Trouble::Clock => machine::clock(ground, target).await?,
        Trouble::Added => members::added(ground).await?,
        Trouble::OldId => members::old_id(ground, observer, target).await?,
        // Handled by the caller, which needs the time of the removal.
        Trouble::Removed => {}
    }
    Ok(())
}

/// Kills the database's supervisor. Does nothing while no database process is running.
fn kill_supervisor(ground: &Ground, observer: &Observer, name: &str) {
    let directory = &ground.cluster.host(name).unwrap().directory;
    let database = observer.record().running(name).map(|it| it.life.pid);
    let parent = database.and_then(proc::parent);
    let words = parent.and_then(proc::command_line).unwrap_or_default();
    let is_its = words.iter().any(|word| word == "run-database")
        && words
            .iter()
            .any(|word| Path::new(word).starts_with(directory));
    if let Some(parent) = parent.filter(|_| is_its) {
        stage::kill(parent);
    }
}

async fn freeze(ground: &Ground, names: &[String], time: Duration) {
    let pids: Vec<u32> = names
        .iter()
        .filter_map(|name| ground.cluster.host(name).unwrap().daemon_pid())
        .collect();
    pids.iter()
        .for_each(|pid| stage::signal(*pid, Signal::STOP));
    sleep(time).await;
    pids.iter()
        .for_each(|pid| stage::signal(*pid, Signal::CONT));
}

fn one_way(from: &str, others: &[String]) -> Vec<(String, String)> {
    let pairs = others.iter();
    pairs.map(|to| (from.to_owned(), to.clone())).collect()
}

pub fn both_ways(from: &str, others: &[String]) -> Vec<(String, String)> {
    let mut pairs = one_way(from, others);
    pairs.extend(others.iter().map(|to| (to.clone(), from.to_owned())));
    pairs
}

/// Injects a fault into the network between the members.
async fn on_the_way(ground: &Ground, trouble: Trouble, target: &str, others: &[String]) {
    match trouble {
        Trouble::CutOff => cut(ground, both_ways(target, others)).await,
        Trouble::CutOneWay => cut(ground, one_way(target, others)).await,
        Trouble::CutPair => cut(ground, both_ways(target, &others[..1])).await,
        Trouble::Delay => {
            ground.links.delay(DELAY);
            sleep(FROZEN).await;
            ground.links.heal();
        }
        _ => {
            for _ in 0..BREAKS {
                ground.links.break_all();
                sleep(BREAK_EVERY).await;
            }
        }
    }
}

async fn cut(ground: &Ground, pairs: Vec<(String, String)>) {
    ground.links.cut(pairs);
    sleep(CUT).await;
    ground.links.heal();
}

/// Makes the database report unhealthy for a while, although it keeps serving.
async fn sick(ground: &Ground, name: &str) {
    let address = ground.cluster.host(name).unwrap().ports.database.address();
    let say = async |fault: &str| {
        let body = json!({ "fault": fault });
        // The request fails if the database is being restarted.
        let _ = http::request("POST", &address, "/fault", Some(&body)).await;
    };
    say("never-healthy").await;
    sleep(SICK).await;
    say("none").await;
}

/// Flips one bit of the host's staged binary.
fn flip(ground: &Ground, name: &str, sha256: &str) {
    let directory = &ground.cluster.host(name).unwrap().directory;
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
async fn descriptors(ground: &mut Ground, name: &str) -> Result<(), String> {
    let Some(pid) = ground.cluster.host(name).unwrap().daemon_pid() else {
        return Ok(());
    };
    let open = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count) as u64;
    let process = Pid::from_raw(i32::try_from(pid).unwrap());
    let few = Rlimit {
        current: Some(open + DESCRIPTORS_LEFT),
        maximum: rustix::process::getrlimit(Resource::Nofile).maximum,
    };
    let before = prlimit(process, Resource::Nofile, few).map_err(|why| why.to_string())?;
    sleep(CUT).await;
    // If the daemon exited, it is restarted with the limit inherited from this process.
    let _ = prlimit(process, Resource::Nofile, before);
    ground.restart_ended().await;
    answers(ground, name).await
}

/// Starts a member without its data directory and checks that it exits, then restores the
/// directory.
async fn wiped(ground: &mut Ground, name: &str) -> Result<(), String> {
    ground.kill(name).await;
    let data = ground.cluster.host(name).unwrap().directory.join("updater");
    let aside = data.with_extension("aside");
    let moved = |from: &std::path::Path, to: &std::path::Path| {
        fs::rename(from, to).map_err(|why| format!("{}: {why}", from.display()))
    };
    moved(&data, &aside)?;
    ground.start(name).await;
    let refused = wait_for_end(ground, name).await;
    ground.kill(name).await;
    let _ = fs::remove_dir_all(&data);
    moved(&aside, &data)?;
    ground.start(name).await;
    answers(ground, name).await?;
    refused
}

async fn wait_for_end(ground: &mut Ground, name: &str) -> Result<(), String> {
    let end = tokio::time::Instant::now() + PATIENCE;
    while tokio::time::Instant::now() < end {
        if ground.cluster.host_mut(name).unwrap().ended().is_some() {
            return Ok(());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(format!("{name} went on without its data directory"))
}

/// Waits until the member's API responds.
pub async fn answers(ground: &mut Ground, name: &str) -> Result<(), String> {
    let answered = ground.cluster.answers(name).await;
    answered.map_err(|error| error.to_string())
}

/// Waits for a leader and returns its node name.
pub async fn leader(ground: &Ground) -> String {
    wait_for(PATIENCE, "a leader is elected", async || {
        ground.cluster.leader().await.ok()
    })
    .await
}
