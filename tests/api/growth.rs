//! Measures how the cost of rolling updates grows with cluster size (10 and 1,000 nodes) and with a
//! long history of update plans. `cargo xtask bench` runs the first. A third test runs a
//! slow roll (rolling update) for manual inspection.
//!
//! One real, in-process member (`Rig`) runs the real `decide`, the function with which the leader
//! selects the next node to update. The hosts are simulated.

use std::time::Duration;

use aegis_updates_cluster::decision::decide::decide;
use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, CancelPlan, ChangeSettings, Command, ExecutePlan, Tick,
};
use aegis_updates_cluster::state_machine::snapshots::blocking_snapshot;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Observation, Rejoin, Report,
};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_server::testing::{StatusService as _, encode_submission, run_approvals};
use aegis_updates_testbed::in_process::fixtures::{
    healthy_database, old_binary, secret_of, spec, submission,
};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::variables::env_number;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::client_rejections::ApiRequest;

/// The steps that a simulated host reports for one update.
const STEPS: [Step; 7] = [
    Step::BackingUp,
    Step::Draining,
    Step::Swapping,
    Step::Restarting,
    Step::Verifying,
    Step::Rejoining,
    Step::Soaking,
];
const SMALL_CLUSTER: u64 = 10;
const LARGE_CLUSTER: u64 = 1_000;
const SECOND: Duration = Duration::from_secs(1);

/// Drives rolls on a `Rig` by acting as the leader's loop and as every host.
pub struct SimulatedRoll {
    pub rig: Rig,
    /// The total size of the entries that `append` has written.
    log_bytes: usize,
    last_sampled: Instant,
    /// How long a simulated host spends in each of `STEPS`.
    pub step_duration: Duration,
}

/// Measures the log bytes and the CPU time per updated node, in a small and a large cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: `cargo xtask bench`"]
async fn nodes() {
    let mut small = SimulatedRoll::new(SMALL_CLUSTER, Duration::ZERO).await;
    let mut large = SimulatedRoll::new(LARGE_CLUSTER, Duration::ZERO).await;
    let (mut small_cpu_ms, started) = (0.0, cpu_ms());
    let plan = large.stage().await;
    // Update the same total number of nodes in both clusters, because a single roll of ten ends
    // before the store first flushes its tables. Interleave the two, because the machine's speed
    // varies.
    for _ in 0..LARGE_CLUSTER / SMALL_CLUSTER {
        let started = cpu_ms();
        small.run_to_completion().await;
        small_cpu_ms += cpu_ms() - started;
        for _ in 0..SMALL_CLUSTER {
            large.update_next_node().await;
        }
    }
    let large_cpu_ms = cpu_ms() - started - small_cpu_ms;
    assert_eq!(large.rig.state().plans[&plan].status, Status::Completed);
    for (nodes, roll, used_ms) in [
        (SMALL_CLUSTER, small, small_cpu_ms),
        (LARGE_CLUSTER, large, large_cpu_ms),
    ] {
        let (bytes, cpu_ms) = (
            roll.log_bytes / LARGE_CLUSTER as usize,
            used_ms / LARGE_CLUSTER as f64,
        );
        roll.rig.shutdown().await;
        println!("measure growth: bytes_{nodes}={bytes} cpu_ms_{nodes}={cpu_ms:.2}");
    }
}

/// Runs a slow roll to inspect with the CLI or a browser. Set `MINUTES` to change its duration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "an hour: `cargo xtask measure crowd`"]
async fn an_hour_with_a_thousand_nodes() {
    let minutes = env_number("MINUTES").unwrap_or(60) as u32;
    // Spread the duration evenly over all steps of the 1,000 nodes.
    let mut roll =
        SimulatedRoll::new(1_000, SECOND * 60 * minutes / 1_000 / STEPS.len() as u32).await;
    println!(
        "http://{} with the token {}",
        roll.rig.api,
        secret_of(Role::Operator)
    );
    roll.run_to_completion().await;
    roll.rig.shutdown().await;
}

/// Measures the 99th percentile latency of `/summary` and the restart time after 100,000 plans.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: `cargo xtask measure history`"]
async fn history() {
    let rig = Rig::with_nodes(3).await;
    // Run the task that approves state snapshots, as a daemon would.
    let (stop, stopped) = watch::channel(false);
    let approval_task = tokio::spawn(run_approvals(rig.member_service.clone(), stopped));
    for plan in (1..=100_000).map(PlanId) {
        rig.create_plan(spec(None, Strategy::default())).await;
        rig.must_apply(
            ME,
            ExecutePlan {
                plan,
                revision: None,
                preview_digest: None,
            }
            .into(),
        )
        .await;
        rig.must_apply(ME, CancelPlan { plan }.into()).await;
        // The cluster periodically takes a state snapshot. Its write fence blocks new plans until
        // the snapshot is approved.
        while blocking_snapshot(&rig.state()).is_some() {
            tokio::task::yield_now().await;
        }
    }
    drop(stop);
    approval_task.await.unwrap();
    let mut latencies = Vec::new();
    for _ in 0..1_000 {
        let started = Instant::now();
        assert_eq!(ApiRequest::get("/summary").send(&rig.api).await.status, 200);
        latencies.push(started.elapsed());
    }
    latencies.sort_unstable();
    let started = Instant::now();
    let rig = rig.restart().await;
    let (status_ms, restart_ms) = (
        latencies[990].as_secs_f64() * 1e3,
        started.elapsed().as_millis(),
    );
    println!("measure growth: status_ms={status_ms:.2} restart_ms={restart_ms}");
    rig.shutdown().await;
}

impl SimulatedRoll {
    pub async fn new(nodes: u64, step_duration: Duration) -> Self {
        let rig = Rig::with_nodes(nodes).await;
        // Nothing approves state snapshots here, so disable the automatic ones.
        let no_snapshots = ChangeSettings {
            snapshot_every: Some(0),
            ..ChangeSettings::default()
        };
        rig.must_apply(ME, no_snapshots.into()).await;
        rig.send_health_samples();
        Self {
            rig,
            log_bytes: 0,
            last_sampled: Instant::now(),
            step_duration,
        }
    }

    async fn run_to_completion(&mut self) {
        let plan = self.stage().await;
        while self.rig.state().active_plan().is_some() {
            self.update_next_node().await;
        }
        assert_eq!(self.rig.state().plans[&plan].status, Status::Completed);
    }

    /// Starts a plan, and reports that every node has staged its release.
    pub async fn stage(&mut self) -> PlanId {
        let names: Vec<NodeName> = self.rig.state().nodes.keys().cloned().collect();
        self.rig.create_plan(spec(None, Strategy::default())).await;
        let plan = PlanId(self.rig.state().head.plans_created);
        let (revision, preview_digest) = (None, None);
        self.rig
            .must_apply(
                ME,
                ExecutePlan {
                    plan,
                    revision,
                    preview_digest,
                }
                .into(),
            )
            .await;
        for name in &names {
            let (rollback_target, outcome) = (old_binary(), IntentResult::Staged);
            self.report(
                name,
                healthy_database(),
                Report::Preflight { rollback_target },
            )
            .await;
            self.report(
                name,
                healthy_database(),
                Report::Finished {
                    outcome,
                    used_restart_permit: false,
                },
            )
            .await;
        }
        plan
    }

    /// Updates the node that `decide` selects next.
    pub async fn update_next_node(&mut self) {
        let (replica, state) = (self.rig.member_service.replica(), self.rig.state());
        let decision = decide(
            &state,
            &replica.evidence().view(&state, &replica.consensus()),
        );
        let Some(Command::Grant(grant)) = decision.proposal else {
            panic!("{decision:?}");
        };
        // Drop the state, as the leader's loop does. Holding it would force the next entry to copy
        // part of it.
        drop(state);
        let name = grant.node.clone();
        self.append(ME, grant.into()).await;
        self.update(&name).await;
    }

    /// Acts as the node's host: requests the permits (leases) to drain and restart, and reports
    /// each step and the result.
    async fn update(&mut self, name: &NodeName) {
        let node = self.rig.state().nodes[name].clone();
        let new_binary = spec(None, Strategy::default()).release.unwrap().binary();
        let mut database = healthy_database();
        for step in STEPS {
            let kind = match step {
                Step::BackingUp => Some(PermitKind::Drain),
                Step::Restarting => Some(PermitKind::Restart),
                _ => None,
            };
            if let Some(kind) = kind {
                let permit = Permit {
                    generation: node.generation,
                    kind,
                    attempt: 1,
                };
                self.append(
                    node.member,
                    AcceptPermit {
                        node: name.clone(),
                        permit,
                    }
                    .into(),
                )
                .await;
            }
            // The database is out of rotation from draining until soaking, the monitoring period
            // after the update. It runs the new binary from verification on.
            database.drained = !matches!(step, Step::BackingUp | Step::Soaking);
            if step == Step::Verifying {
                (database.digest, database.installed) =
                    (Some(new_binary.digest), Some(new_binary.digest));
                database.version = Some(new_binary.version.clone());
            }
            self.report(name, database.clone(), Report::Entered(step))
                .await;
            if !self.step_duration.is_zero() {
                sleep(self.step_duration).await;
            }
        }
        let outcome = IntentResult::Updated {
            rejoin: Rejoin::Peers,
        };
        self.report(
            name,
            database,
            Report::Finished {
                outcome,
                used_restart_permit: true,
            },
        )
        .await;
    }

    async fn report(&mut self, name: &NodeName, database: Database, report: Report) {
        let node = self.rig.state().nodes[name].clone();
        let observation = Observation {
            node: node.name,
            generation: node.generation,
            sequence: node.sequence + 1,
            database,
            report,
            outlook: None,
        };
        self.append(node.member, observation.into()).await;
    }

    /// Appends a command and counts its bytes. Once per second it also sends health samples and
    /// commits a `Tick`, which advances the replicated clock.
    async fn append(&mut self, member: MemberId, command: Command) {
        let mut entries = vec![submission(member, command)];
        if self.last_sampled.elapsed() >= SECOND {
            self.last_sampled = Instant::now();
            self.rig.send_health_samples();
            let mut tick = submission(ME, Tick { previous_ms: 1 }.into());
            (tick.elapsed_ms, tick.wall_ms) = (1_000, self.rig.member_service.wall_ms());
            entries.push(tick);
        }
        for entry in entries {
            let bytes = encode_submission(&entry).unwrap();
            self.log_bytes += bytes.len();
            self.rig.append_bytes(bytes).await.unwrap();
        }
    }
}

/// Returns the CPU time that this process has used.
fn cpu_ms() -> f64 {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    used.tv_sec as f64 * 1e3 + used.tv_nsec as f64 / 1e6
}
