//! Injects a round's faults and heals them.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::client::SECOND_PASSWORD;
use super::history::InjectedFault;
use super::round::Round;
use super::script::{Fault, FaultKind, Moment};
use super::{disk, processes};
use crate::rounds::harness::hosts::{MEMBER_PORT, name};
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase};

/// The space that a full disk has left. Aegis rewrites its files in place, so with no space at all
/// it would destroy them by itself.
const SPACE_LEFT: u64 = 4 << 20;
/// How long a release that crashes later serves clients first.
const TIME_TO_CRASH: Duration = Duration::from_millis(700);
/// How long Aegis keeps trying to reach a peer that refuses connections.
const REPLICATION_TIME: Duration = Duration::from_millis(800);

pub async fn inject(round: Arc<Round>, fault: Fault) {
    let node = round.reach(fault.moment).await;
    sleep(fault.delay).await;
    let announce = |node: usize| {
        let (kind, now) = (fault.kind, round.timeline.now());
        let (target, end) = match kind {
            FaultKind::Partition => ("all daemons".to_owned(), now + fault.duration),
            FaultKind::KilledHelper | FaultKind::KilledListener => (name(node), now),
            // A daemon without a credentials file never gets the new login.
            FaultKind::ChangedLogin => (name(node), Duration::MAX),
            _ => (name(node), now + fault.duration),
        };
        round.timeline.log(format!("fault: {kind:?} ({target})"));
        let period = now..end;
        round
            .history()
            .faults
            .push(InjectedFault { kind, node, period });
    };
    match fault.kind {
        FaultKind::Stall => {
            let find = || round.lab.database_process(node);
            let Some(pid) = poll(fault.duration, find).await else {
                return;
            };
            processes::signal(pid, Signal::STOP);
            announce(node);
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
            let apply = |rules: &str| {
                (0..round.script.nodes).for_each(|node| round.lab.hosts.nft(node, rules))
            };
            apply(&rules);
            announce(node);
            sleep(fault.duration).await;
            apply("flush table ip partition");
        }
        FaultKind::FullDisk => {
            disk::fill(&round.lab.disk(node), SPACE_LEFT);
            announce(node);
            sleep(fault.duration).await;
            disk::free(&round.lab.disk(node));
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
            announce(node);
            sleep(fault.duration).await;
            round.lab.hosts.start_daemon(node);
        }
        FaultKind::KilledHelper | FaultKind::KilledListener => {
            let host = round.lab.hosts.host(node);
            let find = || processes::helpers(&host, fault.kind == FaultKind::KilledListener).pop();
            let helper = tokio::select! {
                helper = poll(fault.duration, find) => helper,
                () = round.timeline.reach_phase(Phase::Healing) => None,
            };
            if helper.is_some_and(|pid| processes::signal(pid, Signal::KILL)) {
                announce(node);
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
    let _paused = round.workloads[node].pause().await;
    sleep(REPLICATION_TIME).await;
    fs::write(&round.lab.releases.crash_marker, "").unwrap();
    let Some(pid) = round.lab.database_process(node) else {
        return;
    };
    let size = |path: &std::path::Path| fs::metadata(path).map(|file| file.len()).ok();
    if size(format!("/proc/{pid}/exe").as_ref()) == size(&round.lab.releases.candidate.path) {
        processes::signal(pid, Signal::TERM);
        round.history().crash = Some((node, round.timeline.now()));
        round
            .timeline
            .log(format!("the release crashes on {}", name(node)));
        let has_exited = || (round.lab.database_process(node) != Some(pid)).then_some(());
        poll(Duration::from_secs(20), has_exited).await;
    }
}

/// Changes the login on each node as soon as it responds. Returns whether any login changed.
async fn change_logins(round: &Round, announce: impl Fn(usize)) -> bool {
    let mut pending = Vec::from_iter(0..round.script.nodes);
    loop {
        for node in pending.clone() {
            if round.workloads[node].client.change_login().await.is_ok() {
                announce(node);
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
            sleep(Duration::from_millis(80)).await;
        }
    };
    timeout(limit, search).await.ok()
}
