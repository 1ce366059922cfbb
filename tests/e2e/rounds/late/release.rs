//! Makes the release fail.

use std::fs::File;
use std::future::pending;
use std::sync::atomic::Ordering;

use rustix::process::Signal;
use tokio::time::sleep;

use super::history::Incident;
use super::round::Round;
use super::script::{Damage, Failure, Remainder};
use crate::real_aegis::NEW;
use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::processes::{self, signal};
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::timeline::POLL_INTERVAL;

/// Fails the release's process, and then each later one unless it crashes only once. Never returns.
pub async fn fail(round: &Round) {
    let (script, node) = (&round.script, round.script.failing_node());
    let (mut previous, mut damage) = (None, script.damage);
    loop {
        sleep(3 * POLL_INTERVAL).await;
        let find = || round.lab.process_on(node, NEW);
        let Some(pid) = find().filter(|pid| previous != Some(*pid)) else {
            continue;
        };
        if previous.replace(pid).is_some() {
            sleep(script.uptime).await;
        }
        if find() != Some(pid) {
            continue;
        }
        match (script.failure, damage.take()) {
            (Failure::Hangs, _) => hang(round, node, pid).await,
            (_, Some(damage)) => crash_in_save(round, node, pid, damage).await,
            (_, None) => crash(round, node, pid),
        }
        if script.failure == Failure::CrashesOnce {
            return pending().await;
        }
    }
}

/// Ends a hang that the recovery has not ended, so that the node's records can be read.
pub fn thaw(round: &Round) {
    if let Some(pid) = round.lab.database_process(round.script.failing_node()) {
        signal(pid, Signal::CONT);
    }
}

pub fn crash(round: &Round, node: usize, pid: i32) {
    strike(round, node, pid, Signal::ABORT);
}

/// Freezes the process until it is asked to stop. systemd thaws it then anyway.
async fn hang(round: &Round, node: usize, pid: i32) {
    strike(round, node, pid, Signal::STOP);
    while processes::has_pending(pid, &[Signal::TERM, Signal::INT]) == Some(false) {
        sleep(3 * POLL_INTERVAL).await;
    }
    signal(pid, Signal::CONT);
}

async fn crash_in_save(round: &Round, node: usize, pid: i32, damage: Damage) {
    let _paused = round.workloads[node].pause().await;
    round.is_damaged.store(true, Ordering::Relaxed);
    // A frozen process cannot repair the file.
    signal(pid, Signal::STOP);
    let path = match damage.dataset {
        Dataset::Documents => "documents/items.json",
        dataset => dataset.files(),
    };
    let file = File::options()
        .write(true)
        .open(round.lab.data_dir(node).join(path))
        .unwrap();
    let size = file.metadata().unwrap().len();
    let left = match damage.remainder {
        Remainder::Nothing => 0,
        Remainder::Half => size / 2,
    };
    file.set_len(left).unwrap();
    round
        .timeline
        .log(format!("{path} has {left} of {size} bytes"));
    crash(round, node, pid);
    signal(pid, Signal::CONT);
}

fn strike(round: &Round, node: usize, pid: i32, kind: Signal) {
    let (age, now) = (
        processes::age(pid).unwrap_or_default(),
        round.timeline.now(),
    );
    if signal(pid, kind) {
        let is_crash = kind == Signal::ABORT;
        let uptime = now.saturating_sub(age)..now;
        round.history().incidents.push(Incident {
            node,
            is_crash,
            uptime,
        });
        let verb = if is_crash { "crashes" } else { "hangs" };
        round.timeline.log(format!("{} {verb}", name(node)));
    }
}
