//! A simulated operator who creates and executes update plans, and sometimes intervenes in them.
//! The operator is active during the fault phase, the first part of a simulation run, and reads the
//! committed cluster state (`self.oracle.state`) as if from a status page.
//!
//! Choices are random. Some use the remainder of `self.now` instead of the random generator.

use aegis_updates_cluster::state_machine::commands::plan::edit_plan::Source;
use aegis_updates_cluster::state_machine::commands::plan::roll_back_plan::newest_update;
use aegis_updates_cluster::state_machine::commands::{
    CancelPlan, Change, Command, EditPlan, ExecutePlan, LiftQuarantine, MarkNodeDown,
    OpenMembership, PausePlan, QuarantineRelease, ReleaseSlot, RestoreBackups, ResumePlan,
    RetryNode, RollBackPlan, SkipNode, UndrainNode,
};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::Strategy;

use super::{Event, World};

impl World {
    pub fn step_operator(&mut self) {
        if self.now < self.config.faults_end_ms {
            let gap = self.random.between(500, 6_000);
            self.schedule(self.now + gap, Event::Operator);
            self.step_background_actors();
            self.act_as_operator();
        }
    }

    /// Intervenes in the active plan, executes a pending one, or starts something new.
    fn act_as_operator(&mut self) {
        let state = &self.oracle.state;
        if let Some(plan) = state.active_plan().cloned() {
            return self.intervene(&plan);
        }
        // Execute the newest pending plan, or occasionally cancel it.
        if let Some(pending) = state
            .plans
            .values()
            .rfind(|plan| plan.status == Status::Pending)
        {
            let plan = pending.id;
            let (revision, previewed_digest) = self.previewed.remove(&plan).unzip();
            let revision = revision.or(Some(pending.revision));
            if self.config.operator_intervenes && self.random.percent(3) {
                return self.submit("cancel", Command::CancelPlan(CancelPlan { plan }));
            }
            return self.submit(
                "execute",
                Command::ExecutePlan(ExecutePlan {
                    plan,
                    revision,
                    preview_digest: previewed_digest,
                }),
            );
        }
        // No plan is active or pending. Sometimes restore the last update's database backups, roll
        // back the last plan or lift a quarantine.
        let plan_count = state.plans.len();
        let last_plan = state
            .plans
            .values()
            .next_back()
            .map(|plan| (plan.id, plan.status.clone()));
        let backed_up = newest_update(state).filter(|plan| plan.strategy.snapshot);
        if let Some(plan) = backed_up.map(|plan| plan.id)
            && self.config.operator_intervenes
            && self.random.percent(40)
        {
            let data = Default::default();
            return self.submit("restore", RestoreBackups { plan, data }.into());
        }
        if let Some((plan, status)) = last_plan
            && matches!(status, Status::Completed | Status::Failed)
            && self.config.operator_intervenes
            && self.random.percent(25)
        {
            self.inject_rollback_fault();
            let (nodes, data) = (None, self.data_flags());
            let rollback = Command::RollBackPlan(RollBackPlan { plan, nodes, data });
            return self.submit("rollback of a final plan", rollback);
        }
        let quarantined = self.oracle.state.quarantine.keys().next().copied();
        if let Some(sha256) =
            quarantined.filter(|_| self.config.operator_intervenes && self.random.percent(40))
        {
            let command = Command::LiftQuarantine(LiftQuarantine { sha256 });
            return self.submit("unquarantine", command);
        }
        // Otherwise roll out the next release. After the last one, sometimes do other maintenance.
        if plan_count < self.config.releases.len() {
            // Sometimes repeat the previous release, which some nodes may already run.
            let repeats_release = plan_count > 0 && self.random.percent(15);
            self.create_plan(
                "create",
                if repeats_release {
                    plan_count - 1
                } else {
                    plan_count
                },
            );
        } else if self.config.operator_intervenes && self.random.percent(8) {
            self.create_plan("create an older one", 0);
        } else if self.config.operator_intervenes && self.random.percent(15) {
            self.create_maintenance_plan();
        } else if self.config.operator_intervenes && self.random.percent(30) {
            self.remove_lost_member();
        }
    }

    /// Issues a random command for an active plan.
    fn intervene(&mut self, plan: &Plan) {
        let id = plan.id;
        // A paused plan is resumed, repaired or cancelled.
        if let Status::Paused {
            direction: paused_direction,
            quorum_lost,
        } = plan.status
        {
            match self.random.between(0, 99) {
                0..=44 => {
                    let should_roll_back =
                        paused_direction == Direction::Back || self.random.percent(20);
                    let new_direction = if should_roll_back {
                        Direction::Back
                    } else {
                        Direction::Forward
                    };
                    let direction =
                        (quorum_lost || self.random.percent(50)).then_some(new_direction);
                    self.submit(
                        "resume",
                        Command::ResumePlan(ResumePlan {
                            plan: id,
                            direction,
                        }),
                    );
                }
                45..=59 => self.retry(plan),
                // `true` skips only a failed node.
                60..=69 => self.skip(plan, true),
                70..=72 => self.submit("cancel", Command::CancelPlan(CancelPlan { plan: id })),
                _ => {}
            }
            return;
        }
        if !self.config.operator_intervenes {
            return;
        }
        // Sometimes edit the plan while hosts are still downloading the release.
        if !plan.all_staged() && self.now.is_multiple_of(3) {
            return self.edit(plan, plan.strategy.deadlines.clone());
        }
        // The width of each range is the command's probability in percent.
        match self.random.between(0, 99) {
            0..=9 => self.submit("pause", Command::PausePlan(PausePlan { plan: id })),
            10..=10 => self.submit("cancel", Command::CancelPlan(CancelPlan { plan: id })),
            11..=12 => {
                // Alternate between a longer deadline and the original one.
                let mut deadlines = self.config.strategy.deadlines.clone();
                deadlines.verify.0 += 2_000 * (self.now % 2);
                self.edit(plan, deadlines);
            }
            13..=14 => self.submit(
                "rollback",
                Command::RollBackPlan(RollBackPlan {
                    plan: id,
                    nodes: None,
                    data: Default::default(),
                }),
            ),
            18..=27 => self.retry(plan),
            // `false` skips any node, and `true` only a failed one.
            28..=29 => self.skip(plan, false),
            30..=33 => self.skip(plan, true),
            34..=51 => self.release_slots(),
            52..=55 => self.create_plan("second plan", 0),
            56..=60 => self.remove_lost_member(),
            61 => self.quarantine_release(plan),
            62..=69 => {
                if let Some(node) = plan.nodes.keys().next().cloned() {
                    // Half of the time, extend the drain instead of ending it.
                    let after_ms = 20_000 * (self.now % 2);
                    let undrain = UndrainNode { node, after_ms };
                    self.submit("undrain", Command::UndrainNode(undrain));
                }
            }
            _ => {}
        }
    }

    /// Edits a plan's deadlines. Half of the edits also change the release URL, and some of those
    /// try to change the digest.
    fn edit(&mut self, plan: &Plan, deadlines: Deadlines) {
        let release_to_move = plan.release.as_ref().filter(|_| self.now % 4 < 2);
        let source = release_to_move.map(|release| Source {
            url: format!("{}-mirror", release.url),
            sha256: match self.now % 5 {
                0 => Digest::of(b"another file"),
                _ => release.sha256,
            },
        });
        let label = source.as_ref().map_or("edit", |_| "edit the source");
        let edit = EditPlan {
            plan: plan.id,
            deadlines,
            source,
            revision: Some(plan.revision),
            kept_waits: Default::default(),
        };
        self.submit(label, Command::EditPlan(edit));
    }

    /// Creates a plan that restarts all databases, or one that drains a node for a while.
    fn create_maintenance_plan(&mut self) {
        let drained = if self.random.percent(50) {
            self.random.pick(&self.member_ids()).copied()
        } else {
            None
        };
        let node = drained.map(|id| self.member(id).name.clone());
        let spec = Spec {
            release: None,
            drain_ms: node.is_some().then(|| self.random.between(1, 60) * 1_000),
            nodes: node.map(|node| [node].into()),
            strategy: Strategy {
                hard_fork: false,
                ..self.config.strategy.clone()
            },
            data: self.data_flags(),
            kept_waits: Default::default(),
        };
        let label = match spec.drain_ms {
            Some(_) => "create a drain",
            None => "create a restart",
        };
        self.submit(label, Command::CreatePlan(spec));
    }

    /// Quarantines the release that the plan is rolling out.
    fn quarantine_release(&mut self, plan: &Plan) {
        if let Some(release) = &plan.release {
            let (sha256, version) = (release.sha256, release.version.to_string());
            let command = QuarantineRelease { sha256, version };
            self.submit("quarantine", Command::QuarantineRelease(command));
        }
    }

    /// Sometimes injects a fault aimed at a rollback plan, because those plans are too rare for
    /// random faults to cover. Either a member lags so that it never sees the plan, or a database
    /// becomes unhealthy after it is rolled back.
    fn inject_rollback_fault(&mut self) {
        if !self.in_fault_phase() || !self.random.percent(30) {
            return;
        }
        let Some(&victim) = self.random.pick(&self.member_ids()) else {
            return;
        };
        if self.random.percent(50) {
            self.member_mut(victim).lags_until_ms = self.now + self.random.between(55, 90) * 1_000;
        } else {
            let gap = self.random.between(3_000, 20_000);
            self.schedule(self.now + gap, Event::DegradeDatabase(victim));
        }
    }

    /// Creates a plan for the release at `release_index` in the configuration. `label` names the
    /// command in the trace.
    pub fn create_plan(&mut self, label: &'static str, release_index: usize) {
        let (release, strategy) = (
            self.config.releases[release_index].clone(),
            self.config.strategy.clone(),
        );
        let spec = Spec {
            release: Some(release),
            drain_ms: None,
            nodes: None,
            strategy,
            data: self.data_flags(),
            kept_waits: Default::default(),
        };
        self.submit(label, Command::CreatePlan(spec));
    }

    pub fn roll_back(&mut self, plan: PlanId) {
        self.submit(
            "rollback",
            Command::RollBackPlan(RollBackPlan {
                plan,
                nodes: None,
                data: Default::default(),
            }),
        );
    }

    /// Retries the first failed or skipped node.
    fn retry(&mut self, plan: &Plan) {
        let is_retryable = |status: &progress::Status| {
            matches!(
                status,
                progress::Status::Failed { .. } | progress::Status::Skipped { .. }
            )
        };
        let retryable_node = plan
            .nodes
            .iter()
            .find(|(_, node)| is_retryable(&node.status))
            .map(|(name, _)| name.clone());
        if let Some(node) = retryable_node {
            // Sometimes request a rollback before the retried node has started.
            if self.random.percent(20) {
                let gap = self.random.between(1, 300);
                self.schedule(self.now + gap, Event::RollBack(plan.id));
            }
            self.submit(
                "retry",
                Command::RetryNode(RetryNode {
                    plan: plan.id,
                    node,
                }),
            );
        }
    }

    /// Skips a random node, or a random failed node if `failed_only` is set.
    fn skip(&mut self, plan: &Plan, failed_only: bool) {
        let is_failed = |status: &progress::Status| {
            matches!(
                status,
                progress::Status::Failed { .. } | progress::Status::NeedsOperator { .. }
            )
        };
        let names: Vec<NodeName> = plan
            .nodes
            .iter()
            .filter(|(_, node)| !failed_only || is_failed(&node.status))
            .map(|(name, _)| name.clone())
            .collect();
        if let Some(node) = self.random.pick(&names).cloned() {
            self.submit(
                "skip",
                Command::SkipNode(SkipNode {
                    plan: plan.id,
                    node,
                }),
            );
        }
    }

    /// Tries to release a random node's slot. The operator declares the host off only if it is
    /// permanently lost.
    fn release_slots(&mut self) {
        let slot_holders: Vec<(NodeName, MemberId)> = self
            .oracle
            .state
            .nodes
            .values()
            .filter(|node| node.slot.is_some())
            .map(|node| (node.name.clone(), node.member))
            .collect();
        if let Some((node, member)) = self.random.pick(&slot_holders).cloned() {
            let host_is_off = self.member(member).off_until_ms == Some(u64::MAX);
            let is_host_reachable = self.is_reachable_from_leader(&node);
            if host_is_off && self.now.is_multiple_of(2) {
                let is_reachable = is_host_reachable;
                return self.submit("mark-down", MarkNodeDown { node, is_reachable }.into());
            }
            self.submit(
                "release-slot",
                Command::ReleaseSlot(ReleaseSlot {
                    node,
                    host_is_off,
                    is_reachable: is_host_reachable,
                }),
            );
        }
    }

    /// Removes a node whose host is permanently lost, if enough members remain.
    fn remove_lost_member(&mut self) {
        let lost_host = self
            .members
            .iter()
            .find(|member| member.off_until_ms == Some(u64::MAX) && !member.removed);
        if let Some(node) = lost_host.map(|member| member.name.clone())
            && self.log.members.len() > 2
            && self.oracle.state.nodes.contains_key(&node)
        {
            let reachable = self.is_reachable_from_leader(&node);
            self.submit(
                "remove member",
                Command::OpenMembership(OpenMembership {
                    change: Change::Remove { node, reachable },
                }),
            );
        }
    }

    fn is_reachable_from_leader(&self, node: &NodeName) -> bool {
        let leadership = self
            .log
            .leader
            .and_then(|leader| self.member(leader).leader_state.as_ref());
        leadership
            .and_then(|leadership| leadership.host_evidence.get(node))
            .and_then(|evidence| evidence.newest.as_ref())
            .is_some_and(|(at, _)| self.now - at <= RECONNECT_GRACE.0)
    }

    /// Submits a command as the operator, as if any member had forwarded it to the leader. `label`
    /// names it in the trace and the coverage. The command is dropped if no leader is available.
    pub fn submit(&mut self, label: &'static str, command: Command) {
        self.submit_as("operator", Role::Operator, label, command);
    }

    pub fn submit_as(&mut self, user: &str, role: Role, label: &'static str, command: Command) {
        let Some(leader) = self.log.leader.filter(|leader| self.is_awake(*leader)) else {
            return;
        };
        let opened = self.member(leader).state.head.term.opened;
        if opened && self.member(leader).leader_state.is_some() {
            let now = self.now;
            self.trace.record(now, format_args!("{user}: {label}"));
            *self.coverage.user_commands.entry(label).or_default() += 1;
            let actor = Principal::Token {
                id: user.to_owned(),
                role,
            };
            self.append(leader, actor, Some("a reason".to_owned()), command);
        }
    }
}
