//! The simulated clients of a chaos round. They read the state, create tokens and control plans
//! (rolling updates) as operators do. Each sends one request at a time to a random member, and
//! records the response in the history that is checked after the round.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::Consistency;
use aegis_updates_cluster::state_machine::commands::{
    CancelPlan, Command, ExecutePlan, PausePlan, ResumePlan, RetryNode, RollBackPlan, SkipNode,
};
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_server::testing::{StateService as _, WriteError};
use tokio::sync::watch;
use tokio::time::sleep;

use super::checks::linearizability::OpKind;
use super::cluster::ChaosCluster;
use super::round_config::add_release;
use crate::simulation::random::Random;

/// The maximum number of plans that clients create in a round. Rollbacks of finished plans can
/// exceed it.
const PLANS_MAX: usize = 6;

/// One simulated operator.
pub struct Client {
    pub cluster: Arc<ChaosCluster>,
    pub random: Random,
    /// The percentage of requests that create or control a plan.
    pub plan_command_percent: u64,
    /// The minimum and maximum delay between two requests, in milliseconds.
    pub pause_ms: (u64, u64),
    /// The number of tokens written so far, which makes their names unique.
    pub tokens_written: u64,
    /// Distinguishes this client's token names from those of other clients.
    pub number: u64,
}

impl Client {
    pub async fn run(mut self, stop: watch::Receiver<bool>) {
        let mut last_state = None;
        while !*stop.borrow() {
            let (min_ms, max_ms) = self.pause_ms;
            let pause = self.random.between(min_ms, max_ms);
            sleep(Duration::from_millis(pause)).await;
            let percentile = self.random.between(0, 99);
            match &last_state {
                Some(state) if percentile < self.plan_command_percent => {
                    self.send_plan_command(&Arc::clone(state)).await
                }
                // A further 15% of the requests write a token, and the rest are reads.
                _ if percentile < self.plan_command_percent + 15 => self.write_token().await,
                _ => last_state = self.read().await.or(last_state),
            }
        }
    }

    async fn read(&self) -> Option<Arc<State>> {
        let began_ns = self.cluster.history.now_ns();
        let target = self.cluster.pick_member();
        let read = self.cluster.call(&target, async move |member_service| {
            member_service.read(Consistency::Linearizable).await
        });
        let state = read.await?.ok()?.state;
        self.cluster.history.record_read(began_ns, &state);
        // Digests are expensive, so check one state in four. ID 0 stands for a client.
        if state.head.applied.is_multiple_of(4) {
            self.cluster.checker.compare(MemberId(0), &state);
        }
        // Return a deep copy, so that the client does not hold on to the member's own state.
        Some(Arc::new(State::clone(&state)))
    }

    /// Sends a random plan command that suits `state`.
    async fn send_plan_command(&mut self, state: &State) {
        // `percentile` selects the command. Prefer the active plan, then a pending one.
        let percentile = self.random.between(0, 99);
        if let Some(plan) = state.active_plan() {
            let chosen = match plan.status {
                Status::Paused {
                    direction: paused_direction,
                    quorum_lost,
                } => self.command_for_paused(plan, paused_direction, quorum_lost, percentile),
                _ => self.command_for_running(plan, percentile),
            };
            if let Some((event, command)) = chosen {
                self.submit_plan_command(plan.id, event, command).await;
            }
            return;
        }
        let pending = |plan: &&Plan| plan.status == Status::Pending;
        if let Some(plan) = state.plans.values().find(pending) {
            let (id, revision) = (plan.id, Some(plan.revision));
            let (event, command) = match percentile {
                0..=4 => ("cancel", Command::CancelPlan(CancelPlan { plan: id })),
                _ => (
                    "execute",
                    Command::ExecutePlan(ExecutePlan {
                        plan: id,
                        revision,
                        preview_digest: None,
                    }),
                ),
            };
            return self.submit_plan_command(id, event, command).await;
        }
        // Otherwise roll back the last plan, or create a new one.
        let last = state.plans.values().next_back();
        match last {
            Some(plan) if percentile < 20 && plan.status.is_final() => {
                let (plan, nodes) = (plan.id, None);
                let command = Command::RollBackPlan(RollBackPlan {
                    plan,
                    nodes,
                    data: Default::default(),
                });
                self.submit_plan_command(plan, "rollback", command).await;
            }
            _ if state.plans.len() < PLANS_MAX => self.create_plan().await,
            _ => {}
        }
    }

    /// Creates a plan for a new release. In a round with faults, 40% of the releases are faulty.
    async fn create_plan(&mut self) {
        let (number, bad) = (self.cluster.next_number(), self.random.percent(40));
        let bad = bad && !self.cluster.config.calm;
        let random = &mut self.random;
        let release = self
            .cluster
            .fleet
            .with(|hosts| add_release(hosts, random, number, bad));
        let spec = Spec {
            release: Some(release),
            drain_ms: None,
            nodes: None,
            strategy: self.cluster.config.strategy.clone(),
            data: Default::default(),
            kept_waits: Default::default(),
        };
        // The plan has no ID yet, so 0 is a placeholder.
        self.submit_plan_command(PlanId(0), "create", Command::CreatePlan(spec))
            .await;
    }

    /// Picks a command for a paused plan. `percentile` is a random number from 0 to 99.
    fn command_for_paused(
        &mut self,
        plan: &Plan,
        paused_direction: Direction,
        quorum_lost: bool,
        percentile: u64,
    ) -> Option<(&'static str, Command)> {
        match percentile {
            // Resume, and always name a direction after a quorum loss.
            0..=49 => {
                let should_roll_back =
                    paused_direction == Direction::Back || self.random.percent(20);
                let resume_direction = if should_roll_back {
                    Direction::Back
                } else {
                    Direction::Forward
                };
                let direction =
                    (quorum_lost || self.random.percent(50)).then_some(resume_direction);
                let plan = plan.id;
                Some((
                    "resume",
                    Command::ResumePlan(ResumePlan { plan, direction }),
                ))
            }
            50..=64 => retry(plan),
            65..=74 => self.skip(plan, true),
            75..=77 => Some(("cancel", Command::CancelPlan(CancelPlan { plan: plan.id }))),
            _ => None,
        }
    }

    /// Picks a command for a running plan, or usually none. `percentile` is a random number from 0
    /// to 99.
    fn command_for_running(
        &mut self,
        plan: &Plan,
        percentile: u64,
    ) -> Option<(&'static str, Command)> {
        let id = plan.id;
        match percentile {
            _ if self.cluster.config.calm => None,
            0..=9 => Some(("pause", Command::PausePlan(PausePlan { plan: id }))),
            10 => Some(("cancel", Command::CancelPlan(CancelPlan { plan: id }))),
            11..=13 => {
                let nodes = None;
                Some((
                    "rollback",
                    Command::RollBackPlan(RollBackPlan {
                        plan: id,
                        nodes,
                        data: Default::default(),
                    }),
                ))
            }
            14..=21 => retry(plan),
            22..=23 => self.skip(plan, false),
            24..=26 => self.skip(plan, true),
            _ => None,
        }
    }

    /// Builds a command that skips a random node, or a random failed node if `failed_only` is set.
    fn skip(&mut self, plan: &Plan, failed_only: bool) -> Option<(&'static str, Command)> {
        let is_failed = |status: &progress::Status| {
            matches!(
                status,
                progress::Status::Failed { .. } | progress::Status::NeedsOperator { .. }
            )
        };
        let names = plan.nodes.iter();
        let names = names.filter(|(_, node)| !failed_only || is_failed(&node.status));
        let names: Vec<NodeName> = names.map(|(name, _)| name.clone()).collect();
        let (plan, node) = (plan.id, self.random.pick(&names)?.clone());
        Some(("skip", Command::SkipNode(SkipNode { plan, node })))
    }

    /// Submits a plan command and records its outcome in the history. `event` names the command.
    pub async fn submit_plan_command(&self, plan: PlanId, event: &'static str, command: Command) {
        let history = &self.cluster.history;
        let began_ns = history.now_ns();
        let response = match self.write(None, command).await {
            Ok(response) => response,
            Err(WriteError::OutcomeUnknown) => {
                if let Some(kind) = unknown_outcome(event) {
                    // `false` means that the outcome is unknown.
                    history.record_write(plan, began_ns, false, kind);
                }
                return;
            }
            Err(_) => return,
        };
        history.record_index(event, began_ns, response.index);
        // Any other reply changed nothing, and the reads already sample the state often enough.
        let Reply::Plan { id, revision } = response.reply else {
            return;
        };
        self.cluster.coverage.count(event);
        let kind = match event {
            "create" => OpKind::Created("Pending"),
            // Rolling back a finished plan creates a new plan.
            "rollback" if id != plan => OpKind::Created("InProgress"),
            "execute" => OpKind::Executed { known: true },
            _ => OpKind::Controlled {
                event: history_event(event),
                revision: Some(revision),
            },
        };
        history.record_write(id, began_ns, true, kind);
    }
}

/// Returns the history entry for a command whose outcome is unknown.
fn unknown_outcome(event: &'static str) -> Option<OpKind> {
    match event {
        // If the plan was created, it appears in a later read.
        "create" => None,
        "execute" => Some(OpKind::Executed { known: false }),
        _ => Some(OpKind::Controlled {
            event: history_event(event),
            revision: None,
        }),
    }
}

/// Maps a command's name to the event in the linearizability model, which treats a retry and a skip
/// alike.
fn history_event(event: &'static str) -> &'static str {
    match event {
        "retry" | "skip" => "node",
        _ => event,
    }
}

/// Builds a command that retries the first failed or skipped node, if there is one.
fn retry(plan: &Plan) -> Option<(&'static str, Command)> {
    let is_retryable = |status: &progress::Status| {
        matches!(
            status,
            progress::Status::Failed { .. } | progress::Status::Skipped { .. }
        )
    };
    let mut nodes = plan.nodes.iter();
    let (node, _) = nodes.find(|(_, node)| is_retryable(&node.status))?;
    let (plan, node) = (plan.id, node.clone());
    Some(("retry", Command::RetryNode(RetryNode { plan, node })))
}
