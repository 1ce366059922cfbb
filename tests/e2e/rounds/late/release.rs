//! Makes the release fail.

use std::fs::File;
use std::future::pending;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::sleep;

use super::history::{Deadlock, Incident};
use super::round::Round;
use super::script::{Afterwards, Damage, Failure, Remainder};
use super::{checker, clients};
use crate::real_aegis::NEW;
use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::processes::{self, signal};
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::timeline::POLL_INTERVAL;

const DEADLOCK_TOOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/deadlock.py");
const STOP_SIGNALS: [Signal; 2] = [Signal::TERM, Signal::INT];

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
            (Failure::Deadlocks, _) => deadlock(round, node, pid).await,
            (_, Some(damage)) => {
                crash_with_damage(round, node, pid, damage).await;
                if damage.afterwards == Afterwards::RewrittenEmpty {
                    clients::rewrite_empty(&round.workloads[node], damage.dataset).await;
                }
            }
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
    while processes::has_pending(pid, &STOP_SIGNALS) == Some(false) {
        sleep(3 * POLL_INTERVAL).await;
    }
    signal(pid, Signal::CONT);
}

/// Freezes the process until it is killed. Once the checker objects to the wait, the round kills it.
async fn deadlock(round: &Round, node: usize, pid: i32) {
    // A frozen write would leave a torn file.
    let paused = round.workloads[node].pause().await;
    let mut tracer = Command::new("python3")
        .args([DEADLOCK_TOOL, &pid.to_string()])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let is_frozen = tracer.stdout.as_mut().unwrap().read_u8().await.is_ok();
    drop(paused);
    if !is_frozen {
        return;
    }
    record_incident(round, node, processes::age(pid), false);
    let began = round.timeline.now();
    let mut deadlock = Deadlock {
        period: began..began,
        signalled: None,
    };
    let index = round.history().deadlocks.len();
    round.history().deadlocks.push(deadlock.clone());
    while tracer.try_wait().unwrap().is_none() {
        deadlock.period.end = round.timeline.now();
        if processes::has_pending(pid, &STOP_SIGNALS) == Some(true) {
            deadlock.signalled.get_or_insert(deadlock.period.end);
        }
        round.history().deadlocks[index] = deadlock.clone();
        if checker::outage::is_too_long(&deadlock) {
            round
                .timeline
                .log(format!("the operator kills {}", name(node)));
            signal(pid, Signal::KILL);
            tracer.wait().await.unwrap();
        }
        sleep(3 * POLL_INTERVAL).await;
    }
    round.timeline.log(format!("{deadlock:.1?} has ended"));
}

async fn crash_with_damage(round: &Round, node: usize, pid: i32, damage: Damage) {
    let workload = &round.workloads[node];
    round.is_damaged.store(true, Ordering::Relaxed);
    if damage.remainder == Remainder::NoRecords {
        clients::delete_all(round, node, damage.dataset).await;
    }
    let _paused = workload.pause().await;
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
        Remainder::NoRecords => size,
    };
    if left < size {
        file.set_len(left).unwrap();
    }
    round
        .timeline
        .log(format!("{path} has {left} of {size} bytes"));
    crash(round, node, pid);
    signal(pid, Signal::CONT);
}

fn strike(round: &Round, node: usize, pid: i32, kind: Signal) {
    let age = processes::age(pid);
    if signal(pid, kind) {
        record_incident(round, node, age, kind == Signal::ABORT);
    }
}

fn record_incident(round: &Round, node: usize, age: Option<Duration>, is_crash: bool) {
    let now = round.timeline.now();
    round.history().incidents.push(Incident {
        node,
        is_crash,
        uptime: now.saturating_sub(age.unwrap_or_default())..now,
    });
    let verb = if is_crash { "crashes" } else { "hangs" };
    round.timeline.log(format!("{} {verb}", name(node)));
}
