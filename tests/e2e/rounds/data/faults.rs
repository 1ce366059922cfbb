//! Injects a round's faults and heals them.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::client::SECOND_PASSWORD;
use super::processes;
use super::round::Round;
use super::script::{Fault, FaultKind, Moment};
use crate::rounds::harness::hosts::{MEMBER_PORT, name, run_tool};
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase};

/// The space that a full disk has left. Aegis rewrites its files in place, so with no space at all
/// it would destroy them by itself.
const SPACE_LEFT: u64 = 4 << 20;
/// How long a release that crashes later serves clients first.
const TIME_TO_CRASH: Duration = Duration::from_millis(1_500);

pub async fn inject(round: Arc<Round>, fault: Fault) {
    let node = round.reach(fault.moment).await;
    sleep(fault.delay).await;
    let announce = |target: &str| {
        round
            .timeline
            .log(format!("fault: {:?} ({target})", fault.kind));
        round.history().injected.insert(format!("{:?}", fault.kind));
    };
    match fault.kind {
        FaultKind::Stall => {
            let find = || processes::database(&round.lab.data_dir(node));
            let Some(pid) = poll(fault.duration, find).await else {
                return;
            };
            processes::signal(pid, Signal::STOP);
            announce(&name(node));
            sleep(fault.duration).await;
            processes::signal(pid, Signal::CONT);
        }
        FaultKind::Partition => {
            let rules = format!(
                "add table ip partition; \
                 add chain ip partition output {{ type filter hook output priority 0; }}; \
                 add rule ip partition output tcp dport {MEMBER_PORT}-{} drop",
                MEMBER_PORT + round.script.nodes - 1
            );
            run_tool("nft", &[&rules]);
            announce("all daemons");
            sleep(fault.duration).await;
            run_tool("nft", &["delete table ip partition"]);
        }
        FaultKind::FullDisk => {
            let disk = round.lab.disk(node);
            let (space, filler) = (statvfs(&disk).unwrap(), disk.join("filler"));
            let size = space.f_bavail * space.f_frsize - SPACE_LEFT;
            fallocate(
                File::create(&filler).unwrap(),
                FallocateFlags::empty(),
                0,
                size,
            )
            .unwrap();
            announce(&name(node));
            sleep(fault.duration).await;
            fs::remove_file(filler).unwrap();
        }
        FaultKind::ChangedLogin => {
            if !change_logins(&round, announce).await {
                return;
            }
            round.timeline.reach_phase(Phase::Healing).await;
            round.lab.write_credentials(SECOND_PASSWORD);
        }
        FaultKind::KilledDaemon => {
            round.lab.hosts.kill_daemon(node);
            announce(&name(node));
            sleep(fault.duration).await;
            round.lab.hosts.start_daemon(node);
        }
        FaultKind::KilledHelper | FaultKind::KilledListener => {
            let find = || processes::helpers(fault.kind == FaultKind::KilledListener).pop();
            let helper = poll(fault.duration, find).await;
            if helper.is_some_and(|pid| processes::signal(pid, Signal::KILL)) {
                announce("one process");
            }
            return;
        }
    }
    round.timeline.log(format!("healed: {:?}", fault.kind));
}

/// Stops the new release on one node, and keeps it from starting again.
///
/// The signal is SIGTERM and the node's clients pause, because Aegis by itself loses unsaved time
/// series and tears files when it is killed.
pub async fn crash_release(round: Arc<Round>, moment: Moment) {
    let node = round.reach(moment).await;
    sleep(TIME_TO_CRASH).await;
    let _paused = round.workloads[node].lock().await;
    fs::write(&round.lab.releases.crash_marker, "").unwrap();
    let data_dir = round.lab.data_dir(node);
    let Some(pid) = processes::database(&data_dir) else {
        return;
    };
    let size = |path: &std::path::Path| fs::metadata(path).map(|file| file.len()).ok();
    if size(format!("/proc/{pid}/exe").as_ref()) == size(&round.lab.releases.candidate.path) {
        processes::signal(pid, Signal::TERM);
        round
            .timeline
            .log(format!("the release crashes on {}", name(node)));
        let has_exited = || (processes::database(&data_dir) != Some(pid)).then_some(());
        poll(Duration::from_secs(20), has_exited).await;
    }
}

/// Changes the login on each node as soon as it responds. Returns whether any login changed.
async fn change_logins(round: &Round, announce: impl Fn(&str)) -> bool {
    let mut pending = Vec::from_iter(0..round.script.nodes);
    loop {
        for node in pending.clone() {
            if round.workloads[node]
                .lock()
                .await
                .client
                .change_login()
                .await
                .is_ok()
            {
                announce(&name(node));
                pending.retain(|other| *other != node);
            }
        }
        if pending.is_empty() || round.timeline.phase() >= Phase::Healing {
            return pending.len() < round.script.nodes;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls often enough to find a process that lives for a fraction of a second.
async fn poll<T>(limit: Duration, find: impl Fn() -> Option<T>) -> Option<T> {
    let search = async {
        loop {
            if let Some(found) = find() {
                return found;
            }
            sleep(Duration::from_millis(40)).await;
        }
    };
    timeout(limit, search).await.ok()
}
