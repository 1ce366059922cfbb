//! Runs one leg of a round trip: one plan under traffic behind HAProxy, which may lose its leader.
//!
//! The outcome is checked twice. `rules::scenario` compares it with the expected result, and
//! `rules::violations` checks the safety invariants on the trace.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::final_state::wait_until_settled;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::install_watcher::InstallWatcher;
use aegis_updates_testbed::journal::Record;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::rules::scenario::check_all;
use aegis_updates_testbed::sampler::Sampler;
use aegis_updates_testbed::scenario_result::ScenarioResult;
use aegis_updates_testbed::scenario_run::{PlanAction, ScenarioRun, ScenarioSpec};
use aegis_updates_testbed::trace::{
    FORMAT, Fault, FinalState, Header, Plan, Trace, TraceEvent, Traffic,
};
use aegis_updates_testbed::{rules, scenario_result};
use tokio::time::{Instant, sleep};

use super::script::Kill;
use crate::real_aegis::under_load::{AGENT_CHECK_INTERVAL, scenarios};

/// How long to wait for a host to return to rotation, or for a new leader after a kill.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which the plan must end or pause. It exceeds the time that `ScenarioRun` waits
/// for its plan.
const SETTLE_WITHIN_MS: u64 = 250_000;
/// How often the journal is polled for the step at which to kill the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// One request in this many is a write. The database rewrites its whole key file on every write, so
/// more writes would only measure that.
const REQUESTS_PER_WRITE: u64 = 4;

/// The parameters of one leg.
#[derive(Debug)]
pub struct Leg<'a> {
    /// Unique within the run.
    pub name: String,
    pub action: PlanAction,
    /// The release that every node must run afterwards.
    pub to: &'a Release,
    pub kill: Option<Kill>,
}

#[derive(Debug)]
pub struct LegOutcome {
    pub plan: PlanId,
    pub result: ScenarioResult,
    /// The leader whose daemon was killed, if any.
    pub killed: Option<String>,
    pub violations: Vec<String>,
}

/// Runs a leg, writes its trace file, and returns the outcome with any violations.
pub async fn run_leg(cluster: &mut Cluster, leg: Leg<'_>) -> Result<LegOutcome, Error> {
    let before = cluster.installed.clone();
    let clock = cluster.tools.clock;
    // Watch the installed binaries, then start the traffic and the plan.
    let paths = cluster.hosts.iter();
    let paths = paths.map(|host| (host.name.clone(), host.install_path()));
    let install_watcher = InstallWatcher::start(paths.collect(), clock)
        .map_err(Error::io("watch", "the install paths"))?;
    let spec = ScenarioSpec {
        name: leg.name.clone(),
        title: format!("{} → {}", before.version, leg.to.version),
        action: leg.action,
        quiet: true,
        write_every: REQUESTS_PER_WRITE,
    };
    let balancer = Haproxy::start(cluster, AGENT_CHECK_INTERVAL)?;
    let mut run = ScenarioRun::start_behind(Box::new(balancer), cluster, spec).await?;
    let (plan, initial_record_count) = (run.plan, run.journal.records.len());
    let sampler = Sampler::start(cluster.api.clone(), plan.to_string(), clock);
    // Kill the leader if requested, then wait for the plan to end and the nodes to become ready.
    let fault = match leg.kill {
        Some(kill) => kill_leader(cluster, &mut run, kill).await?,
        None => None,
    };
    let status = run.wait_for_plan(cluster).await?;
    let (at_ms, ready) = wait_until_settled(cluster, || run.observations(), TIMEOUT).await;
    let plan_response = cluster.api.get(&format!("/plans/{plan}"), TIMEOUT).await?;
    // Collect the trace events, ending with the plan's final state.
    let mut events = sampler.finish();
    events.push(TraceEvent::Plan(describe_plan(plan, leg.to)));
    events.extend(fault.clone().map(TraceEvent::Fault));
    events.push(TraceEvent::FinalState(FinalState {
        at_ms,
        plan: plan.to_string(),
        status: status.clone(),
        mixed: plan_response["plan"]["mixed"].as_bool().unwrap_or_default(),
        next_steps: plan_response["plan"]["next"].as_array().map_or(0, Vec::len),
        ready,
    }));
    // Read the rest of the audit journal, and derive the expected result.
    run.follow().await?;
    let records = run.journal.records.clone();
    let mut expected = scenarios::expected_roll(cluster, leg.to, &before);
    // After a leader change, require only that no node was updated while it was the leader.
    if leg.kill.is_some()
        || leader_changed_early(
            records.get(initial_record_count..).unwrap_or_default(),
            plan,
            cluster.hosts.len(),
        )
    {
        expected.order = scenario_result::UpdateOrder::NoneWhileLeading;
    }
    if status == "Completed" {
        cluster.installed = leg.to.clone();
    }
    let result = run.finish(cluster, status, expected).await?;
    // Assemble the trace and write it to a file.
    let mut trace = Trace {
        header: header(cluster, &before, &result),
        events,
    };
    trace.add_facts(&records);
    trace.add_observations(&result.observations);
    trace
        .events
        .extend(install_watcher.finish().into_iter().map(TraceEvent::Path));
    let traffic = Traffic::summarize(&result.load, &result.read_back);
    trace.events.push(TraceEvent::Traffic(traffic));
    trace.write(&cluster.directory().join(format!("{}.jsonl", leg.name)))?;
    Ok(LegOutcome {
        plan,
        killed: fault.and_then(|fault| fault.daemons.into_iter().next()),
        violations: violations(&result, &trace),
        result,
    })
}

/// Returns the unmet expectations and the violated invariants.
fn violations(result: &ScenarioResult, trace: &Trace) -> Vec<String> {
    let failed = check_all(result).into_iter().filter(|verdict| !verdict.ok);
    // Ignore the verdict that the process list was scanned often enough, because the trace rules
    // allow for gaps between observations.
    let failed = failed.filter(|verdict| verdict.name != "observer");
    let mut messages: Vec<String> = failed
        .map(|verdict| format!("{}: {}", verdict.name, verdict.detail))
        .collect();
    messages.extend(rules::violations(trace));
    messages
}

/// Returns true if a new Raft term began before all nodes but the last were updated. A busy machine
/// can cause spontaneous elections. The update order follows the current leader, so the initial
/// leader may then not be last.
fn leader_changed_early(records: &[Record], plan: PlanId, nodes: usize) -> bool {
    let is_updated = |record: &&Record| matches!(&record.fact, Fact::NodeStatus { plan: fact_plan, to, .. } if *fact_plan == plan && to == "Updated");
    let next_to_last_update = records
        .iter()
        .filter(is_updated)
        .nth(nodes.saturating_sub(2));
    let opened = |record: &&Record| matches!(record.fact, Fact::TermOpened { .. });
    let first_new_term = records.iter().find(opened).map(|record| record.position);
    first_new_term
        .is_some_and(|opened| next_to_last_update.is_none_or(|update| opened < update.position))
}

/// Waits for the step in `kill`, then kills and restarts the current leader's daemon. Returns
/// `None` if the plan ends or the wait times out first.
async fn kill_leader(
    cluster: &mut Cluster,
    run: &mut ScenarioRun,
    kill: Kill,
) -> Result<Option<Fault>, Error> {
    let deadline = Instant::now() + 2 * TIMEOUT;
    // Poll the audit journal until enough nodes have entered the step.
    loop {
        let facts = run.follow().await?;
        let entered = facts.iter().filter(|fact| fact.step == kill.step.name());
        if entered.count() > kill.nodes_before {
            break;
        }
        if run.has_ended() || Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(POLL_INTERVAL).await;
    }
    let leader = run.journal.leader().map(ToString::to_string);
    let leader = leader.ok_or_else(|| Error("the journal names no leader".to_owned()))?;
    let from_ms = cluster.tools.clock.now_ms();
    cluster.host_mut(&leader)?.kill().await?;
    // If requested, keep the daemon down until another member is the leader.
    let deadline = Instant::now() + TIMEOUT;
    while kill.wait_for_new_leader
        && run
            .journal
            .leader()
            .is_some_and(|current_leader| current_leader.as_str() == leader)
    {
        if Instant::now() >= deadline {
            return Err(Error(format!(
                "no new leader was elected after {leader} was killed"
            )));
        }
        run.follow().await?;
        sleep(POLL_INTERVAL).await;
    }
    cluster.start_daemon(&leader)?;
    cluster.wait_for_api(&leader).await?;
    Ok(Some(Fault {
        kind: "kill_daemon".to_owned(),
        from_ms,
        until_ms: cluster.tools.clock.now_ms(),
        daemons: [leader].into(),
        databases: [].into(),
        may_fail_plan: false,
    }))
}

fn describe_plan(plan: PlanId, release: &Release) -> Plan {
    Plan {
        id: plan.to_string(),
        sha256: release.sha256.clone(),
        version: release.version.clone(),
        release_works: true,
        harms_clients: false,
    }
}

fn header(cluster: &Cluster, before: &Release, result: &ScenarioResult) -> Header {
    Header {
        format: FORMAT,
        cluster: "three daemons beside aegis-server, behind HAProxy".to_owned(),
        nodes: cluster.names(),
        max_unavailable: 1,
        quorum_loss_grace_ms: cluster.tools.timings.quorum_loss_grace.0,
        settle_within_ms: SETTLE_WITHIN_MS,
        initial_sha256: before.sha256.clone(),
        from_ms: result.from_ms,
        to_ms: result.to_ms,
    }
}
