//! Measures leader failover. The leader is killed or frozen at each update step in turn. The result
//! is the time until the journal records progress of the plan in a later Raft term.
//!
//! `N` sets the number of attempts, and `FROZEN=1` uses SIGSTOP instead of SIGKILL. The output also
//! counts the attempts that gave no time: `late` if the plan had already ended, and `gated` if the
//! new leader did not let the node proceed.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::{Journal, Record};
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::variables::env_number;
use aegis_updates_testbed::{scenarios, stage};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::writers::Writers;
use super::{DiskLoad, TIMINGS, percentile};
use crate::outage_clients::principals;

/// A failover that is slower than this, or was not measured, is printed with the record that
/// followed it.
const SLOW_MS: u64 = 5_000;
/// Keeps the polling below the API's limit of 50 requests per second for one token.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure failover [--frozen]`"]
async fn failover() {
    let count = env_number("N").unwrap_or(100);
    let frozen = env_number("FROZEN").unwrap_or(0) == 1;
    let mut cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    let principals = principals(&cluster.api).await;
    let disk_load = DiskLoad::start(cluster.directory());
    let writers = Writers::start(&principals, &cluster.api.members);
    let (mut durations_ms, mut late, mut gated) = (Vec::new(), 0, 0);
    for iteration in 0..count {
        let step = Step::UPDATE_STEPS[(iteration % Step::UPDATE_STEPS.len() as u64) as usize];
        match measure_once(&mut cluster, iteration, step, frozen).await {
            FailoverResult::Resumed { ms } => durations_ms.push(ms),
            FailoverResult::PlanEnded => late += 1,
            FailoverResult::PermitRejected => gated += 1,
        }
    }
    let (outcome, rate) = writers.finish().await;
    assert!(
        !durations_ms.is_empty(),
        "the plan always ended before the leader was stopped"
    );
    durations_ms.sort_unstable();
    let mode = if frozen { "frozen" } else { "killed" };
    println!(
        "measure failover ({mode}): n={} late={late} gated={gated} median_ms={} p90_ms={} p99_ms={} max_ms={} writes={} rate={rate:.0}/s syncs={}",
        durations_ms.len(),
        percentile(&durations_ms, 0.5),
        percentile(&durations_ms, 0.9),
        percentile(&durations_ms, 0.99),
        percentile(&durations_ms, 1.0),
        outcome.calls,
        disk_load.syncs()
    );
}

/// The result of one failover attempt.
enum FailoverResult {
    Resumed {
        ms: u64,
    },
    /// The plan ended before the leader was stopped.
    PlanEnded,
    /// The new leader denied the node permission to proceed, as it must while one of three daemons
    /// is down. There was no progress to time.
    PermitRejected,
}

/// Runs a plan for one follower, and kills or freezes the leader at `step`.
async fn measure_once(
    cluster: &mut Cluster,
    iteration: u64,
    step: Step,
    frozen: bool,
) -> FailoverResult {
    let clock = cluster.tools.clock;
    let leader = cluster.wait_for_leader().await;
    let pid = cluster.host(&leader).unwrap().daemon_pid().unwrap();
    let names = cluster.names();
    let node = names.iter().find(|name| **name != leader).unwrap();
    let (plan, mut journal, term) = start_plan(cluster, iteration, &leader, node).await;
    // Stop the leader when the node enters the step.
    let is_step_entry = |record: &Record| matches!(&record.fact, Fact::StepEntered { plan: plan_id, step: entered_step, .. } if *plan_id == plan && *entered_step == step);
    wait_for_record(&mut journal, is_step_entry).await;
    let from_ms = clock.now_ms();
    stage::signal(pid, if frozen { Signal::STOP } else { Signal::KILL });
    // Measure the time until the plan's first record in a later term.
    let is_completed = |record: &Record| matches!(&record.fact, Fact::PlanStatus { plan: plan_id, to, .. } if *plan_id == plan && to == "Completed");
    let is_progress = |record: &Record| record.term > term && plan_of(&record.fact) == Some(plan);
    let next = wait_for_record(&mut journal, |record| {
        is_progress(record) || is_completed(record)
    })
    .await;
    let is_after_failover = |record: &&Record| record.term > term && record.at_ms >= from_ms;
    let failover_ms = next.as_ref().filter(is_after_failover);
    let failover_ms = failover_ms.map(|record| record.at_ms - from_ms);
    if failover_ms.is_none_or(|ms| ms > SLOW_MS) {
        eprintln!("late or slow at {step}: term {term}, at {from_ms}, then {next:?}");
    }
    // Bring the old leader back, and let the plan finish.
    if frozen {
        stage::signal(pid, Signal::CONT);
    } else {
        // The process is already dead. This reaps it.
        let _ = cluster.host_mut(&leader).unwrap().kill().await;
        cluster.start_daemon(&leader).unwrap();
    }
    cluster.wait_for_api(&leader).await.unwrap();
    let end = wait_for_record(&mut journal, is_completed).await;
    assert!(end.is_some(), "{plan} did not end");
    match next.map(|record| record.fact) {
        Some(Fact::Answered {
            detail: Some(why), ..
        }) if why.contains("voters would remain") => FailoverResult::PermitRejected,
        _ => failover_ms.map_or(FailoverResult::PlanEnded, |ms| FailoverResult::Resumed {
            ms,
        }),
    }
}

/// Starts a plan for `node`. Returns it with the current term, and with a journal reader that
/// avoids the leader.
async fn start_plan(
    cluster: &Cluster,
    iteration: u64,
    leader: &str,
    node: &str,
) -> (PlanId, Journal, u64) {
    let version = format!("1.1.{iteration}");
    let (release, url) = cluster.publish_healthy(&version, &version).await;
    let mut body = scenarios::plan_body(cluster, &release, &url, OnNodeFailure::RollbackNode);
    body["nodes"] = json!([node]);
    let others = cluster.hosts.iter().filter(|host| host.name != leader);
    let api = Api {
        members: others.map(|host| host.ports.api.address()).collect(),
        ..cluster.api.clone()
    };
    // Catch up before the plan starts, or the target step could pass while a long journal is read.
    let mut journal = Journal::new(api.clone());
    let _ = journal.fetch_new().await;
    let plan = api.start_plan(&body, &version).await.unwrap();
    let _ = journal.fetch_new().await;
    let term = journal.records.last().map_or(0, |record| record.term);
    (plan, journal, term)
}

/// Waits for the first matching record. Returns `None` on a timeout.
async fn wait_for_record(
    journal: &mut Journal,
    predicate: impl Fn(&Record) -> bool,
) -> Option<Record> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while Instant::now() < deadline {
        let _ = journal.fetch_new().await;
        if let Some(matching) = journal.records.iter().find(|record| predicate(record)) {
            return Some(matching.clone());
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

fn plan_of(fact: &Fact) -> Option<PlanId> {
    match fact {
        Fact::PlanStatus { plan, .. }
        | Fact::QuorumLost { plan, .. }
        | Fact::Preflight { plan, .. }
        | Fact::Granted { plan, .. }
        | Fact::StepEntered { plan, .. }
        | Fact::Answered { plan, .. }
        | Fact::NodeStatus { plan, .. } => Some(*plan),
        _ => None,
    }
}
