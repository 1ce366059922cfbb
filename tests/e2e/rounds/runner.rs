//! Runs one round of the fault-injection test, on real daemon and database processes.
//!
//! A round starts traffic and an update plan, injects the fault that its `Script` selects, waits
//! for the plan to settle (end or pause), optionally rolls back, and builds the trace. It then
//! recovers the cluster for the next round.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::install_watcher::InstallWatcher;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::load::{self, Load};
use aegis_updates_testbed::load_balancer::LoadBalancer;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::sampler::Sampler;
use aegis_updates_testbed::scenario_run::start_load;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::trace::{Fault, FinalState, Plan, Trace, TraceEvent};
use aegis_updates_testbed::{final_state, stage};
use tokio::time::{Instant, sleep};

use super::background::BackgroundActivity;
use super::fault_cluster::{EXTRA_HOST, FaultCluster};
use super::faults::inject_fault;
use super::operator::{execute, publish, request_rollback, trace_plan};
use super::script::{FaultKind, FaultTarget, ReleaseKind, Script};
use super::{membership, recovery, trace};

/// A plan that has neither ended nor paused after this long is recorded as still running.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(60);
/// How often HAProxy asks each daemon whether its database is ready. Much shorter than the time
/// that a drain waits for the balancer (`drain_grace`).
const AGENT_CHECK_INTERVAL: Millis = Millis(250);

/// The balancer, the load and the observers that run during a round.
pub struct Monitors {
    pub balancer: Box<dyn LoadBalancer>,
    pub load: Load,
    pub observer: Observer,
    pub install_watcher: InstallWatcher,
    pub journal: Journal,
    /// The number of journal records that precede the round.
    pub first_record: usize,
    /// The time at which the round started, on the test's clock.
    pub from_ms: u64,
}

/// The result of a round.
pub struct RoundResult {
    pub trace: Trace,
    /// The final status of the update plan, followed by that of the rollback if one was requested.
    pub statuses: Vec<String>,
    /// Failures that the round itself detected, apart from the trace rules.
    pub errors: Vec<String>,
    /// Whether the fault was injected while the plan was running.
    pub injected: bool,
}

/// Runs a round with the script's own fault.
pub async fn run_round(test_cluster: &mut FaultCluster, script: &Script) -> RoundResult {
    run_round_with(
        test_cluster,
        script,
        async |test_cluster, observer, target, sha256| {
            inject_fault(test_cluster, observer, script, target, sha256).await
        },
    )
    .await
}

/// Runs a round in which `inject` injects the fault. It receives the target node and the release's
/// digest.
pub async fn run_round_with<Inject>(
    test_cluster: &mut FaultCluster,
    script: &Script,
    inject: Inject,
) -> RoundResult
where
    Inject: AsyncFnOnce(&mut FaultCluster, &Observer, &str, &str) -> Result<Fault, String>,
{
    // Start the traffic and the plan. An `Added` fault needs a fourth host that is ready to join.
    let previous_release = test_cluster.cluster.installed.clone();
    if script.fault == FaultKind::Added {
        test_cluster.prepare_extra_host().await;
    }
    let mut monitors = Monitors::start(test_cluster, script).await;
    let (release, body) = publish(test_cluster, script).await;
    let plan = execute(test_cluster, script, &release, &body).await;
    let activity = script
        .with_background_activity
        .then(|| BackgroundActivity::start(&test_cluster.cluster, plan));
    let sampler = Sampler::start(
        test_cluster.api().clone(),
        plan.to_string(),
        test_cluster.cluster.tools.clock,
    );
    let mut events = vec![TraceEvent::Plan(trace_plan(plan, &release, script))];
    let mut errors = Vec::new();
    // Inject the fault when the plan reaches the script's step.
    let target = wait_for_target(test_cluster, &mut monitors, script, plan).await;
    let injected = match target {
        Some(target) => {
            let observer = &monitors.observer;
            Some(inject(test_cluster, observer, &target, &release.sha256).await)
        }
        None => None,
    };
    match injected {
        Some(Ok(ref fault)) => events.push(TraceEvent::Fault(fault.clone())),
        Some(Err(ref message)) => errors.push(message.clone()),
        None => {}
    }
    // Wait for the plan's outcome, and roll back if the script asks for it.
    let settled = wait_until_settled(test_cluster, &mut monitors, plan).await;
    let mut statuses = vec![settled.status.clone()];
    events.push(TraceEvent::FinalState(settled));
    events.extend(sampler.finish());
    if statuses == ["Completed"] {
        test_cluster.cluster.installed = release.clone();
    }
    if statuses == ["Completed"] && script.roll_back {
        statuses.push(
            roll_back(
                test_cluster,
                &mut monitors,
                script,
                plan,
                &previous_release,
                &mut events,
            )
            .await,
        );
    }
    // Stop the traffic, build the trace and recover the cluster.
    if let Some(activity) = activity {
        events.extend(activity.finish(&test_cluster.cluster).await);
    }
    if script.fault == FaultKind::Added {
        errors.extend(clean_up_extra_host(test_cluster).await);
        errors.extend(monitors.unexpected_grant(EXTRA_HOST).await);
    }
    // The balancer outlives the recovery, because the daemons warn a minute after its last poll.
    let (trace, _balancer) =
        trace::build_trace(test_cluster, monitors, events, &previous_release).await;
    // A database that ignores SIGTERM blocks every release, so no command can recover it.
    if script.release != ReleaseKind::IgnoreTerm {
        errors.extend(run_suggested_commands(test_cluster, release, previous_release).await);
    }
    RoundResult {
        trace,
        statuses,
        errors,
        injected: matches!(injected, Some(Ok(_))),
    }
}

/// Rolls back a completed plan, and returns the resulting status.
async fn roll_back(
    test_cluster: &mut FaultCluster,
    monitors: &mut Monitors,
    script: &Script,
    plan: PlanId,
    previous_release: &Release,
    events: &mut Vec<TraceEvent>,
) -> String {
    let rollback = request_rollback(test_cluster, script, plan).await;
    let rejection = rollback.clone().err();
    events.push(TraceEvent::RollbackRequested {
        plan,
        error_code: rejection,
    });
    let Ok(rollback) = rollback else {
        return "rollback rejected".to_owned();
    };
    events.push(TraceEvent::Plan(Plan {
        // A database that ignores SIGTERM also blocks the rollback.
        release_works: script.release != ReleaseKind::IgnoreTerm,
        harms_clients: false,
        ..trace_plan(rollback, previous_release, script)
    }));
    let settled = wait_until_settled(test_cluster, monitors, rollback).await;
    if settled.status == "Completed" {
        test_cluster.cluster.installed = previous_release.clone();
    }
    let status = format!("rollback {}", settled.status);
    events.push(TraceEvent::FinalState(settled));
    status
}

/// Removes the host that an `Added` fault joined to the cluster. Returns the error if that fails.
async fn clean_up_extra_host(test_cluster: &mut FaultCluster) -> Option<String> {
    match test_cluster.extra_host.take() {
        // The fault's step was never reached, so the host never joined.
        Some(_) => None,
        None => membership::remove_extra_host(test_cluster).await.err(),
    }
}

/// Runs the commands that `status` suggests until the cluster is healthy on one of the two
/// releases. Returns the error if that fails.
async fn run_suggested_commands(
    test_cluster: &mut FaultCluster,
    release: Release,
    previous_release: Release,
) -> Option<String> {
    match recovery::follow_suggestions(test_cluster).await {
        Ok(version) if version == release.version => test_cluster.cluster.installed = release,
        Ok(_) => test_cluster.cluster.installed = previous_release,
        Err(message) => return Some(message),
    }
    None
}

impl Monitors {
    /// Starts the monitors, and waits until all databases are in rotation and traffic is flowing.
    async fn start(test_cluster: &FaultCluster, script: &Script) -> Self {
        let cluster = &test_cluster.cluster;
        let clock = cluster.tools.clock;
        let observer_targets = test_cluster
            .observed_hosts()
            .map(|host| host.observer_target())
            .collect();
        let observer = Observer::start(observer_targets, clock).unwrap();
        stage::wait_all_healthy(cluster, &observer).await;
        let paths = test_cluster.observed_hosts();
        let paths = paths.map(|host| (host.name.clone(), host.install_path()));
        let watcher = InstallWatcher::start(paths.collect(), clock).unwrap();
        let load_balancer = start_balancer(test_cluster, script).await;
        let prefix = format!("round-{}", script.seed);
        let load = start_load(cluster, &*load_balancer, &prefix, load::WRITE_EVERY);
        let load = load.await.unwrap();
        wait_until(
            WAIT_TIMEOUT,
            "the load generator is sending requests",
            async || load.sent() > 50,
        )
        .await;
        let journal = Journal::read(&cluster.api).await.unwrap();
        Self {
            first_record: journal.records.len(),
            from_ms: clock.now_ms(),
            balancer: load_balancer,
            load,
            observer,
            install_watcher: watcher,
            journal,
        }
    }

    /// Reports a violation if the leader granted an update to this node, which is in no plan.
    async fn unexpected_grant(&mut self, name: &str) -> Option<String> {
        let facts = self.facts().await;
        let granted = facts
            .iter()
            .find(|fact| matches!(fact, Fact::Granted { node, .. } if node.as_str() == name));
        granted.map(|fact| format!("{name} was granted an update but is in no plan: {fact:?}"))
    }

    /// Returns the journal's events (`Fact`) since the round started. After a failed read, the next
    /// call catches up.
    async fn facts(&mut self) -> Vec<Fact> {
        let _ = self.journal.fetch_new().await;
        let records = self.journal.records[self.first_record..].iter();
        records.map(|record| record.fact.clone()).collect()
    }
}

/// Starts HAProxy or the built-in test balancer in front of the databases.
async fn start_balancer(test_cluster: &FaultCluster, script: &Script) -> Box<dyn LoadBalancer> {
    let cluster = &test_cluster.cluster;
    if script.haproxy {
        return Box::new(Haproxy::start(cluster, AGENT_CHECK_INTERVAL).unwrap());
    }
    Box::new(cluster.start_balancer().await.unwrap())
}

/// Waits for the script's step, and returns the fault's target node. Returns `None` if the plan
/// ends first.
async fn wait_for_target(
    test_cluster: &FaultCluster,
    monitors: &mut Monitors,
    script: &Script,
    plan: PlanId,
) -> Option<String> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let updating_node = loop {
        let facts = monitors.facts().await;
        // The nodes that have reached the step, in order. A fault that corrupts the staged binary
        // waits for the end of staging instead.
        let mut entered = facts.iter().filter_map(|fact| match fact {
            Fact::StepEntered { node, step, .. }
                if script.fault != FaultKind::FlipStaged && *step == script.step =>
            {
                Some(node.to_string())
            }
            Fact::NodeStatus { node, to, .. }
                if script.fault == FaultKind::FlipStaged && to == "Staged" =>
            {
                Some(node.to_string())
            }
            _ => None,
        });
        if let Some(node) = entered.nth(script.nodes_before_fault as usize) {
            break node;
        }
        if settled_status(&facts, plan).is_some() || Instant::now() >= deadline {
            return None;
        }
        sleep(POLL_INTERVAL).await;
    };
    let known_leader = monitors.journal.leader().map(ToString::to_string);
    Some(match script.target {
        _ if script.fault == FaultKind::Added => EXTRA_HOST.to_owned(),
        // The faults that remove a member are exactly those for which `keeps_backups` is false.
        _ if !script.fault.keeps_backups() => {
            membership::choose_node_to_remove(test_cluster, &updating_node, known_leader.as_deref())
        }
        FaultTarget::Updating => updating_node,
        FaultTarget::Leader => match known_leader {
            Some(known_leader) => known_leader,
            None => test_cluster.cluster.wait_for_leader().await,
        },
        FaultTarget::Other => {
            let names = test_cluster.cluster.names();
            let other = names.into_iter().find(|name| *name != updating_node);
            other.unwrap()
        }
    })
}

/// Returns the plan's latest status if the plan has ended or paused.
fn settled_status(facts: &[Fact], plan: PlanId) -> Option<String> {
    let last_status = facts.iter().rev().find_map(|fact| match fact {
        Fact::PlanStatus {
            plan: plan_id, to, ..
        } if *plan_id == plan => Some(to.clone()),
        _ => None,
    })?;
    let settled_statuses = ["Completed", "Failed", "RolledBack", "Cancelled", "Paused"];
    settled_statuses
        .contains(&last_status.as_str())
        .then_some(last_status)
}

/// Waits until the plan has ended or paused, and every host that can be ready is.
async fn wait_until_settled(
    test_cluster: &mut FaultCluster,
    monitors: &mut Monitors,
    plan: PlanId,
) -> FinalState {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut ended_status = None;
    while Instant::now() < deadline {
        test_cluster.restart_exited().await;
        ended_status = settled_status(&monitors.facts().await, plan);
        if ended_status.is_some() {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    let get_observations = || monitors.observer.observations();
    let (at_ms, ready) =
        final_state::wait_until_settled(&test_cluster.cluster, get_observations, WAIT_TIMEOUT)
            .await;
    let path = format!("/plans/{plan}");
    let view = test_cluster
        .api()
        .get(&path, WAIT_TIMEOUT)
        .await
        .unwrap_or_default();
    let view = &view["plan"];
    FinalState {
        at_ms,
        plan: plan.to_string(),
        status: ended_status
            .or_else(|| view["status"].as_str().map(str::to_owned))
            .unwrap_or_default(),
        mixed: view["mixed"].as_bool().unwrap_or_default(),
        // The number of next commands that the plan suggests.
        next_steps: view["next"].as_array().map_or(0, Vec::len),
        ready,
    }
}
