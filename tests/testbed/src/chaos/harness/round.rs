//! Runs one round of the chaos suite: forms a cluster, runs plans (rolling updates) while injecting
//! random faults, stops the faults, waits for the cluster to settle, and checks the recorded
//! history.
//!
//! A cluster has settled when no plan or membership change is running, every healthy node is in
//! rotation, and all members have applied the same log index. A cluster that does not settle
//! violates invariant I11, and members with different states at one log index violate I14.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::Consistency;
use aegis_updates_cluster::state_machine::commands::{Command, ResumePlan};
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_raft::view::Participation;
use aegis_updates_server::testing::{PlanningService as _, StateService as _, WriteError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::linearizability::OpKind;
use super::clients::Client;
use super::cluster::ChaosCluster;
use super::coverage::Coverage;
use super::faults::{FaultInjector, supervise};
use super::helpers::admin_call;
use super::round_config::RoundConfig;
use crate::simulation::random::Random;

/// How long the cluster may take to settle. The longest plan deadlines are a minute, and several
/// can run in sequence.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(240);
/// The interval at which a round that has not settled prints the reason.
const REPORT_INTERVAL: Duration = Duration::from_secs(20);
const TICK_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct RoundResult {
    /// Every violation that the round found.
    pub violations: Vec<String>,
    /// A one-line summary with the time of each phase.
    pub summary: String,
    /// A digest of the run. It depends only on the seed if time is simulated.
    pub trace: Digest,
}

pub async fn run(seed: u64, config: RoundConfig, coverage: Arc<Coverage>) -> RoundResult {
    let started_at = Instant::now();
    // The XOR gives this generator a different sequence from the cluster's.
    let mut random = Random::new(seed ^ 0x5eed);
    let cluster = ChaosCluster::form(seed, config, coverage).await;
    let formed = started_at.elapsed();
    // The fault phase: the clients and two fault injectors run until `stop` is set.
    let (stop, stopped) = watch::channel(false);
    let mut background = JoinSet::new();
    background.spawn(tick_databases(cluster.clone()));
    background.spawn(supervise(cluster.clone()));
    let mut tasks = spawn_clients(&cluster, &mut random, &stopped);
    if !cluster.config.calm {
        // Vary the fault rate, so that plans make progress in some rounds and hardly any in others.
        let fault_interval_ms = if random.percent(60) {
            (500, 3_000)
        } else {
            (100, 900)
        };
        for number in 0..2 {
            let injector = FaultInjector {
                cluster: cluster.clone(),
                random: random.split(),
                stop: stopped.clone(),
                changes_membership: number == 0,
                interval_ms: fault_interval_ms,
            };
            tasks.spawn(injector.run());
        }
    }
    sleep(Duration::from_millis(cluster.config.fault_phase_ms)).await;
    let _ = stop.send(true);
    let mut violations = Vec::new();
    while let Some(task_result) = tasks.join_next().await {
        if let Err(panicked) = task_result {
            violations.push(format!("a test task panicked: {panicked}"));
        }
    }
    // The settling phase. Some rounds resume a paused plan, and the others leave it paused.
    let faults_ended = started_at.elapsed();
    if random.percent(60) {
        resume_paused_plan(&cluster).await;
    }
    if let Err(unsettled_reason) = wait_until_settled(&cluster).await {
        violations.push(format!(
            "I11: the cluster did not settle within {SETTLE_TIMEOUT:?}: {unsettled_reason}"
        ));
    }
    let settled = started_at.elapsed();
    violations.extend(collect_violations(&cluster).await);
    background.shutdown().await;
    let requests = cluster.history.size();
    stop_members(&cluster).await;
    let summary_line = format!(
        "{} members, formed {formed:.1?}, faults ended {faults_ended:.1?}, settled {settled:.1?}, \
         {requests} requests, {} violations",
        cluster.config.members,
        violations.len()
    );
    let trace = cluster.checker.trace(&cluster.history);
    RoundResult {
        violations,
        summary: summary_line,
        trace,
    }
}

fn spawn_clients(
    cluster: &Arc<ChaosCluster>,
    random: &mut Random,
    stopped: &watch::Receiver<bool>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for number in 0..cluster.config.clients {
        let client = Client {
            cluster: cluster.clone(),
            random: random.split(),
            // Client 0 acts as the main operator, and the others mostly read.
            plan_command_percent: if number == 0 { 40 } else { 3 },
            pause_ms: cluster.config.pause_ms,
            tokens_written: 0,
            number,
        };
        tasks.spawn(client.run(stopped.clone()));
    }
    tasks
}

/// Advances the model databases periodically, independently of the daemons.
pub async fn tick_databases(cluster: Arc<ChaosCluster>) {
    loop {
        cluster.fleet.with(|_| ());
        sleep(TICK_INTERVAL).await;
    }
}

/// Resumes the active plan if it is paused, as an operator would after the faults have stopped.
async fn resume_paused_plan(cluster: &Arc<ChaosCluster>) {
    let Some(state) = read(cluster).await else {
        return;
    };
    let Some(plan) = state.active_plan() else {
        return;
    };
    let Status::Paused {
        direction: paused_direction,
        ..
    } = plan.status
    else {
        return;
    };
    let (plan, direction) = (plan.id, Some(paused_direction));
    drop(state);
    let began_ns = cluster.history.now_ns();
    let call = admin_call(Command::ResumePlan(ResumePlan { plan, direction }));
    let target = cluster.pick_member();
    let response = cluster.call(&target, move |member_service| async move {
        member_service.submit(call).await
    });
    let resume_op = |revision| OpKind::Controlled {
        event: "resume",
        revision,
    };
    // Record the write in the history, with a known (`true`) or unknown (`false`) outcome.
    match response.await {
        Some(Ok(Reply::Plan { revision, .. })) => {
            cluster.coverage.count("resumed_in_the_end");
            let op = resume_op(Some(revision));
            cluster.history.record_write(plan, began_ns, true, op);
        }
        Some(Ok(_) | Err(WriteError::Refused(_))) => {}
        Some(Err(WriteError::NotWritten(_) | WriteError::OutcomeUnknown)) | None => {
            cluster
                .history
                .record_write(plan, began_ns, false, resume_op(None));
        }
    }
}

async fn wait_until_settled(cluster: &Arc<ChaosCluster>) -> Result<(), String> {
    let (started_at, mut next_report) = (Instant::now(), REPORT_INTERVAL);
    loop {
        if let Some(name) = find_diverged(cluster) {
            return Err(format!("false alarm: {name} reports that histories differ"));
        }
        let Some(unsettled_reason) = unsettled_reason(cluster).await else {
            return Ok(());
        };
        let waited = started_at.elapsed();
        if waited > SETTLE_TIMEOUT {
            return Err(unsettled_reason);
        }
        if waited > next_report {
            eprintln!("not settled after {waited:.0?}: {unsettled_reason}");
            next_report += REPORT_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a member that reports a fork. No fault in these rounds can cause one.
fn find_diverged(cluster: &ChaosCluster) -> Option<NodeName> {
    let members = cluster.members.lock().unwrap();
    let names: Vec<NodeName> = members.keys().cloned().collect();
    drop(members);
    names
        .into_iter()
        .find(|name| cluster.participation(name) == Some(Participation::Diverged))
}

/// Returns the reason why the cluster has not settled, if any. Also kills the daemons of removed
/// members.
pub async fn unsettled_reason(cluster: &Arc<ChaosCluster>) -> Option<String> {
    let Some(state) = read(cluster).await else {
        return Some(format!(
            "a member does not respond\n{}",
            cluster.describe_members()
        ));
    };
    kill_removed_member(cluster, &state).await;
    let unfinished_plan = state.plans.values().find_map(|plan| match plan.status {
        Status::InProgress | Status::RollingBack => Some(format!("{} is {}", plan.id, plan.status)),
        Status::Paused { .. } if plan.cancelling => Some(format!("{} is being cancelled", plan.id)),
        _ => None,
    });
    if let Some(unfinished_plan) = unfinished_plan {
        return Some(format!(
            "{unfinished_plan}; {}",
            describe_waits(cluster).await
        ));
    }
    if let Some(change) = &state.head.membership.open_change {
        return Some(format!("a membership change is in progress: {change:?}"));
    }
    if let Some(stuck_drain) = cluster.fleet.with(|hosts| hosts.find_stuck_drain()) {
        let nodes: Vec<_> = state.nodes.values().collect();
        return Some(format!("{stuck_drain}: {nodes:?}"));
    }
    // No member is added while a node holds a slot, which a paused plan can do indefinitely. Ignore
    // members that are still waiting to be added.
    let slot_held = state.nodes.values().any(|node| node.slot.is_some());
    let mut states = cluster.states();
    states.retain(|(_, state)| !slot_held || state.head.applied > 0);
    let has_same_index = |state: &Arc<State>| state.head.applied == states[0].1.head.applied;
    let applied_indexes: Vec<_> = states
        .iter()
        .map(|(id, state)| (id, state.head.applied))
        .collect();
    if states.iter().all(|(_, state)| has_same_index(state)) {
        return None;
    }
    Some(format!(
        "members have different applied indexes: {applied_indexes:?}\n{}",
        cluster.describe_members()
    ))
}

/// Performs a linearizable read at a random member, and records it in the history.
async fn read(cluster: &Arc<ChaosCluster>) -> Option<Arc<State>> {
    let began_ns = cluster.history.now_ns();
    let target = cluster.pick_member();
    let read = cluster.call(&target, async |member_service| {
        member_service.read(Consistency::Linearizable).await
    });
    let state = read.await?.ok()?.state;
    cluster.history.record_read(began_ns, &state);
    Some(state)
}

/// Kills the daemon of one member that has been removed from the cluster, if there is one.
async fn kill_removed_member(cluster: &Arc<ChaosCluster>, state: &State) {
    let removed = {
        let mut members = cluster.members.lock().unwrap();
        let removed = members.keys().find(|name| !state.nodes.contains_key(*name));
        let removed = removed.cloned();
        removed.and_then(|name| members.remove(&name))
    };
    if let Some(daemon) = removed.and_then(|entry| entry.daemon) {
        daemon.kill().await;
    }
}

/// Formats what the cluster reports that it is waiting for.
pub async fn describe_waits(cluster: &Arc<ChaosCluster>) -> String {
    let target = cluster.pick_member();
    let explained = cluster.call(&target, async |member_service| {
        member_service.explain().await
    });
    match explained.await {
        Some(Ok(waits)) => {
            let descriptions = waits.iter();
            let descriptions: Vec<String> = descriptions
                .map(|wait| format!("{} {:?}: {}", wait.code, wait.subject, wait.detail))
                .collect();
            descriptions.join("; ")
        }
        other => format!("explain reports {other:?}"),
    }
}

/// Removes and returns the violations that the hosts and the log have shown so far.
pub fn take_violations(cluster: &ChaosCluster) -> Vec<String> {
    let mut violations = cluster
        .fleet
        .with(|hosts| std::mem::take(&mut hosts.violations));
    violations.extend(cluster.checker.take_violations());
    violations
}

/// Collects the violations found during the round, and checks the final states and the client
/// history.
pub async fn collect_violations(cluster: &Arc<ChaosCluster>) -> Vec<String> {
    let mut violations = take_violations(cluster);
    let states = cluster.states();
    let digests: Vec<_> = states
        .iter()
        .map(|(id, state)| (*id, state.head.applied, persistence::digest(state).unwrap()))
        .collect();
    for (id, applied, digest) in &digests {
        let (first_id, first_applied, first_digest) = &digests[0];
        if applied == first_applied && digest != first_digest {
            violations.push(format!(
                "I14: members {first_id} and {id} differ at {first_applied}"
            ));
        }
    }
    match states.first() {
        Some((_, state)) => violations.extend(cluster.history.check(state)),
        None => violations.push("no member is running".to_owned()),
    }
    violations
}

pub async fn stop_members(cluster: &Arc<ChaosCluster>) {
    let members = std::mem::take(&mut *cluster.members.lock().unwrap());
    for daemon in members.into_values().filter_map(|entry| entry.daemon) {
        daemon.end().await;
    }
}
